//! Small files in a node's data directory that hold one record and its checksum (docs/formats/cluster.md).

use crate::snapshot;
use env::{Random, SystemRandom};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

const BYTES_MAX: u64 = 1 << 20;

fn encode(value: &impl Serialize) -> Vec<u8> {
    let record = snapshot::encode(value);
    [&crc_fast::crc32_iscsi(&record).to_be_bytes()[..], &record].concat()
}

fn naming(path: &Path, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

/// The record; `None` if the file does not exist.
pub fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| naming(path, error))?,
    };
    match bytes.split_first_chunk() {
        Some((crc, record)) if u32::from_be_bytes(*crc) == crc_fast::crc32_iscsi(record) => {
            snapshot::decode(record).map(Some).map_err(|error| naming(path, error))
        }
        _ => Err(naming(path, "its checksum is wrong")),
    }
}

/// Replaces the file atomically and durably.
pub fn replace(path: &Path, value: &impl Serialize) -> io::Result<()> {
    env::durable::replace(path, &encode(value)).map_err(|error| naming(path, error))
}

/// Like [`replace`], for writers that cannot exclude each other. Each has its own temporary file.
pub(crate) fn replace_shared(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let staged = path.with_extension(format!("{:016x}.new", SystemRandom.next()));
    let mut file = File::create_new(&staged).map_err(|error| naming(path, error))?;
    let written = file.write_all(&encode(value)).and_then(|()| file.sync_all());
    let renamed = written.and_then(|()| std::fs::rename(&staged, path));
    if renamed.is_err() {
        let _ = std::fs::remove_file(&staged);
    }
    renamed.and_then(|()| env::durable::sync_parent(path)).map_err(|error| naming(path, error))
}

/// Like [`replace`], but without a sync while the length stays. A power loss may then leave an earlier record.
pub fn overwrite(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let bytes = encode(value);
    match File::options().write(true).open(path) {
        Ok(mut file) if file.metadata()?.len() == bytes.len() as u64 => file.write_all(&bytes),
        _ => replace(path, value),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;

    #[test]
    fn a_record_comes_back_and_damage_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        assert_eq!(read::<u64>(&path).unwrap(), None);
        for value in [300_u64, 301, 5] {
            overwrite(&path, &value).unwrap();
            assert_eq!(read(&path).unwrap(), Some(value));
        }
        let crc = crc_fast::crc32_iscsi(&[1, 5]).to_be_bytes();
        assert_eq!(std::fs::read(&path).unwrap(), [&crc[..], &[1, 5]].concat());
        std::fs::write(&path, [&crc[..], &[1, 6]].concat()).unwrap();
        assert!(read::<u64>(&path).is_err());
    }
}
