//! A marker file that tells the next run of the daemon whether clients may still hold leases.

use env::durable;
use std::path::PathBuf;
use std::{fs, io};
use tokio::sync::Mutex;

/// A file that exists while any client may hold a lease.
pub struct LeaseMarker {
    path: PathBuf,
    trusted: bool,
    there: Mutex<bool>,
}

impl LeaseMarker {
    /// Checks whether `path` exists. The file is created when the first client that may get leases
    /// subscribes.
    ///
    /// # Errors
    /// The file's existence cannot be determined.
    pub fn open(path: PathBuf) -> io::Result<LeaseMarker> {
        let trusted = path.try_exists()?;
        Ok(LeaseMarker { path, trusted, there: Mutex::new(trusted) })
    }

    /// Whether clients may hold leases from a previous run.
    pub(crate) fn is_trusted(&self) -> bool {
        self.trusted
    }

    /// Records that this run may grant leases. Durable on return.
    pub(crate) async fn note(&self) -> io::Result<()> {
        let mut there = self.there.lock().await;
        if !*there {
            let path = self.path.clone();
            off_runtime(move || durable::replace(&path, b"")).await?;
            *there = true;
        }
        Ok(())
    }

    /// Removes the marker if `nobody` confirms that no client holds a lease.
    pub(crate) async fn clear(&self, nobody: impl FnOnce() -> bool) -> io::Result<()> {
        let mut there = self.there.lock().await;
        if *there && nobody() {
            let path = self.path.clone();
            off_runtime(move || fs::remove_file(path)).await?;
            *there = false;
        }
        Ok(())
    }
}

/// Runs blocking disk I/O off the async runtime.
pub(crate) async fn off_runtime(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_marker_survives_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let open = || LeaseMarker::open(directory.path().join("trusted")).unwrap();
        let run = open();
        assert!(!run.is_trusted());
        run.note().await.unwrap();
        assert!(open().is_trusted());
        run.clear(|| false).await.unwrap();
        assert!(open().is_trusted(), "a client still holds a lease");
        run.clear(|| true).await.unwrap();
        assert!(!open().is_trusted());
        run.note().await.unwrap();
        assert!(open().is_trusted(), "a client subscribed again");
    }
}
