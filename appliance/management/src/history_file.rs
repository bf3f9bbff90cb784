//! A month of samples in the data directory, one JSON line each. Format: docs/formats/administration.md.
//!
//! Lines are appended without a sync, since a lost sample does no harm. Nothing is kept in memory.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// For how long a sample is kept at least.
pub(super) const MONTH_SECONDS: i64 = 31 * 86_400;
const VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 32 << 20;
/// A hung disk must not stop the sampling.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Line<T> {
    version: u32,
    time: i64,
    sample: T,
}

/// The file, which one thread uses at a time, and its predecessor `NAME.1`.
pub(super) struct HistoryFile(Arc<Mutex<PathBuf>>);

impl HistoryFile {
    pub(super) fn new(data: &Path, name: &str) -> HistoryFile {
        HistoryFile(Arc::new(Mutex::new(data.join(name))))
    }

    pub(super) async fn append<T: Serialize + Send + 'static>(&self, time: i64, sample: T) {
        let Ok(path) = timeout(APPEND_TIMEOUT, self.0.clone().lock_owned()).await else { return };
        let write = move || {
            if let Err(error) = append(&path, &Line { version: VERSION, time, sample }) {
                tracing::warn!("cannot write {}: {error}; the history will have a gap", path.display());
            }
        };
        drop(timeout(APPEND_TIMEOUT, tokio::task::spawn_blocking(write)).await);
    }

    /// Passes each sample and its time to `add`, in the order in which they were written.
    pub(super) async fn fold<T: DeserializeOwned + 'static, S: Default + Send + 'static>(
        &self,
        add: impl Fn(&mut S, i64, T) + Send + 'static,
    ) -> S {
        let path = self.0.clone().lock_owned().await;
        let read = move || {
            let mut sum = S::default();
            for line in lines::<T>(&path.with_extension("1")).chain(lines::<T>(&path)) {
                add(&mut sum, line.time, line.sample);
            }
            sum
        };
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }
}

/// A line that is torn or has another version is skipped.
fn lines<T: DeserializeOwned>(path: &Path) -> impl Iterator<Item = Line<T>> + use<T> {
    let split = |file: File| BufReader::new(file.take(2 * FILE_BYTES_MAX)).split(b'\n').map_while(Result::ok);
    let texts = File::open(path).into_iter().flat_map(split);
    texts
        .filter_map(|text| serde_json::from_slice::<Line<T>>(&text).ok())
        .filter(|line| line.version == VERSION)
}

fn append<T: Serialize>(path: &Path, line: &Line<T>) -> io::Result<()> {
    let first = lines::<serde::de::IgnoredAny>(path).next();
    if first.is_some_and(|first| {
        env::steady::earliest(line.time).saturating_sub(env::steady::dated(first.time)) > MONTH_SECONDS
    }) || fs::metadata(path).is_ok_and(|it| it.len() >= FILE_BYTES_MAX)
    {
        fs::rename(path, path.with_extension("1"))?;
    }
    let mut file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)?;
    let mut last = *b"\n";
    if let Some(at) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, at)?;
    }
    let after_torn_line = if last == *b"\n" { "" } else { "\n" };
    file.write_all(format!("{after_torn_line}{}\n", serde_json::to_string(line)?).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn version_1_is_frozen_torn_lines_are_skipped_and_old_samples_go() {
        let data = tempfile::tempdir().unwrap();
        let frozen =
            "{\"version\":1,\"time\":0,\"sample\":1}\n{\"version\":2,\"time\":0,\"sample\":9}\n{\"vers";
        fs::write(data.path().join("numbers"), frozen).unwrap();
        let file = HistoryFile::new(data.path(), "numbers");
        for (time, sample, expected) in [
            (5, 2_u8, &[1_u8, 2][..]),
            (MONTH_SECONDS + 1, 3, &[1, 2, 3][..]),
            (3 * MONTH_SECONDS, 4, &[3, 4][..]),
        ] {
            file.append(time, sample).await;
            assert_eq!(file.fold(|all: &mut Vec<u8>, _, sample: u8| all.push(sample)).await, expected);
        }
    }
}
