//! The stored form of users and shares: versioned, checksummed JSON rows, in a file of mode 0600.
//!
//! Format: docs/formats/users-and-shares.md.

use crate::table::{Format, Table, TableError};
use admin::{ControlError, ErrorKind};
use crc_fast::{CrcAlgorithm, checksum};
use env::durable;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

const VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The format of version 1 for the table `name`.
pub fn format<R: Serialize + DeserializeOwned>(name: &'static str) -> Format<R> {
    Format { name, encode, decode, write: durable::replace_secret }
}

/// Loads the file `name`; without one, the table holds `initial`.
pub fn open<R: Clone + PartialEq + Serialize + DeserializeOwned + Send + 'static>(
    data: &Path,
    name: &'static str,
    initial: Vec<R>,
) -> Result<Arc<Table<R>>, TableError> {
    open_as(data, format(name), initial)
}

/// As [`open`], for a table with versions of its own.
pub(crate) fn open_as<R: Clone + PartialEq + Send + 'static>(
    data: &Path,
    format: Format<R>,
    initial: Vec<R>,
) -> Result<Arc<Table<R>>, TableError> {
    let path = data.join(format.name);
    let mut text = String::new();
    let rows = match File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text)) {
        Ok(_) => (format.decode)(format.name, &text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(initial),
        Err(error) => Err(error.to_string()),
    };
    let rows = rows.map_err(|reason| TableError { place: path.display().to_string(), reason })?;
    Ok(Table::in_file(data, format, rows))
}

fn encode<R: Serialize>(name: &str, rows: &[R]) -> Result<String, ControlError> {
    encode_as(name, VERSION, rows)
}

/// The stored text of `rows`, marked with `version`.
pub fn encode_as<R: Serialize>(name: &str, version: u32, rows: &[R]) -> Result<String, ControlError> {
    let failed =
        |why: String| ControlError::new(ErrorKind::Failed, format!("cannot write the {name}: {why}"));
    let body = serde_json::to_string(rows).map_err(|error| failed(error.to_string()))? + "\n";
    let text = format!("plexus-{name} {version} {}\n{body}", crc(&body));
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(failed("the table would exceed 64 MiB".to_owned()));
    }
    Ok(text)
}

fn crc(body: &str) -> String {
    format!("{:08x}", checksum(CrcAlgorithm::Crc32Iscsi, body.as_bytes()))
}

fn decode<R: DeserializeOwned>(name: &str, text: &str) -> Result<Vec<R>, String> {
    decode_up_to(name, VERSION, text)
}

/// Reads versions 1 to `newest`, whose rows differ only in optional fields.
pub fn decode_up_to<R: DeserializeOwned>(name: &str, newest: u32, text: &str) -> Result<Vec<R>, String> {
    let damaged = |what: &str| {
        format!("the file is damaged ({what}); restore it, or remove it and create the {name} again")
    };
    let (header, body) = text.split_once('\n').ok_or_else(|| damaged("no header"))?;
    let fields = header.strip_prefix(&format!("plexus-{name} ")).and_then(|rest| rest.split_once(' '));
    let (version, sum) = fields.ok_or_else(|| damaged("no header"))?;
    match version.parse::<u32>() {
        Ok(other) if !(1..=newest).contains(&other) => {
            Err(format!("it has format version {other}; this release reads version {newest}"))
        }
        Ok(_) if sum == crc(body) => serde_json::from_str(body).map_err(|_| damaged("invalid rows")),
        Ok(_) => Err(damaged("checksum mismatch")),
        Err(_) => Err(damaged("no version")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn load(data: &Path) -> Result<Arc<Table<u32>>, TableError> {
        open(data, "numbers", vec![1])
    }

    #[tokio::test]
    async fn the_file_is_private_and_any_damage_is_reported() {
        let data = tempfile::tempdir().unwrap();
        let push = |rows: &mut Vec<u32>| {
            rows.push(2);
            Ok(())
        };
        load(data.path()).unwrap().update(push).await.unwrap();
        assert_eq!(load(data.path()).unwrap().rows(), [1, 2]);
        let path = data.path().join("numbers");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let good = std::fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut flipped = good.clone();
            flipped[at] ^= 2;
            for bad in [&flipped[..], &good[..at]] {
                std::fs::write(&path, bad).unwrap();
                assert!(load(data.path()).is_err(), "byte {at}");
            }
        }
    }
}
