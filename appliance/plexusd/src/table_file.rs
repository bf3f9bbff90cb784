//! A small table in a file of the data directory: versioned, checksummed, mode 0600, replaced atomically.
//!
//! Format: docs/formats/users-and-shares.md.

use admin::{ControlError, ErrorKind};
use crc_fast::{CrcAlgorithm, checksum};
use env::durable;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Why a table cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[error("cannot load {path}: {reason}")]
pub(crate) struct TableError {
    path: PathBuf,
    reason: String,
}

/// Receives all rows, at load and after each durable change.
type Publish<R> = Box<dyn Fn(&[R]) + Send + Sync>;

/// The file, and the rows that it holds.
pub(crate) struct TableFile<R> {
    path: PathBuf,
    name: &'static str,
    rows: Mutex<Vec<R>>,
    publish: Publish<R>,
}

impl<R: Clone + PartialEq + Serialize + DeserializeOwned + Send + 'static> TableFile<R> {
    /// Loads the file `name`; without one, the table holds `initial`.
    pub(crate) fn open(
        data: &Path,
        name: &'static str,
        initial: Vec<R>,
        publish: impl Fn(&[R]) + Send + Sync + 'static,
    ) -> Result<Arc<TableFile<R>>, TableError> {
        let path = data.join(name);
        let mut text = String::new();
        let rows =
            match File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text)) {
                Ok(_) => decode(name, &text),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(initial),
                Err(error) => Err(error.to_string()),
            };
        let rows = rows.map_err(|reason| TableError { path: path.clone(), reason })?;
        publish(&rows);
        Ok(Arc::new(TableFile { path, name, rows: Mutex::new(rows), publish: Box::new(publish) }))
    }

    /// Applies `change`, makes the result durable, then publishes it. This runs to its end even if the caller
    /// is cancelled, so the file and the published rows do not diverge.
    pub(crate) async fn update<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Vec<R>) -> Result<T, ControlError> + Send + 'static,
    ) -> Result<T, ControlError> {
        let table = self.clone();
        let updated = tokio::task::spawn_blocking(move || {
            let mut rows = table.rows.lock();
            let mut new = rows.clone();
            let result = change(&mut new)?;
            if new != *rows {
                table.write(&new).map_err(|error| table.write_failed(&error))?;
                (table.publish)(&new);
                *rows = new;
            }
            Ok(result)
        });
        updated.await.map_err(|error| self.write_failed(&error))?
    }

    fn write(&self, rows: &[R]) -> io::Result<()> {
        let body = serde_json::to_string(rows)? + "\n";
        let text = format!("plexus-{} {VERSION} {}\n{body}", self.name, crc(&body));
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(io::Error::other("the table would exceed 64 MiB"));
        }
        durable::replace_secret(&self.path, text.as_bytes())
    }

    fn write_failed(&self, error: &dyn std::fmt::Display) -> ControlError {
        ControlError::new(ErrorKind::Failed, format!("cannot write {}: {error}", self.path.display()))
    }
}

fn crc(body: &str) -> String {
    format!("{:08x}", checksum(CrcAlgorithm::Crc32Iscsi, body.as_bytes()))
}

fn decode<R: DeserializeOwned>(name: &str, text: &str) -> Result<Vec<R>, String> {
    let damaged = |what: &str| {
        format!("the file is damaged ({what}); restore it, or remove it and create the {name} again")
    };
    let (header, body) = text.split_once('\n').ok_or_else(|| damaged("no header"))?;
    let fields = header.strip_prefix(&format!("plexus-{name} ")).and_then(|rest| rest.split_once(' '));
    let (version, sum) = fields.ok_or_else(|| damaged("no header"))?;
    match version.parse::<u32>() {
        Ok(VERSION) if sum == crc(body) => serde_json::from_str(body).map_err(|_| damaged("invalid rows")),
        Ok(VERSION) => Err(damaged("checksum mismatch")),
        Ok(other) => Err(format!("it has format version {other}; this release reads version {VERSION}")),
        Err(_) => Err(damaged("no version")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn load(data: &Path) -> Result<Arc<TableFile<u32>>, TableError> {
        TableFile::open(data, "numbers", vec![1], |_| {})
    }

    #[tokio::test]
    async fn the_file_is_private_and_any_damage_is_reported() {
        let data = tempfile::tempdir().unwrap();
        let push = |rows: &mut Vec<u32>| {
            rows.push(2);
            Ok(())
        };
        load(data.path()).unwrap().update(push).await.unwrap();
        assert_eq!(*load(data.path()).unwrap().rows.lock(), [1, 2]);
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
