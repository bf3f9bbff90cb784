//! A failed drive as a source of the chunks that no other drive has.
//!
//! It is opened only when it is asked for one, and closed when it is idle, so that its disk can be unmounted, and is
//! found when it is mounted again.

use super::DriveSettings;
use data::{ChunkPeer, PeerFuture};
use drive::{ChunkStore, DriveDirectory, DriveError, DriveRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, oneshot};
use tokio::time::{Instant, sleep, timeout};
use types::DriveId;

/// How long the drive stays open without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a caller waits for a drive that may hang.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The open drive, and when it was last used.
type Opened = (Arc<ChunkStore>, Instant);

/// Read access to a failed drive. Clones share it.
#[derive(Clone)]
pub(crate) struct FailedDrive {
    settings: DriveSettings,
    number: u16,
    drive: DriveId,
    open: Arc<AsyncMutex<Option<Opened>>>,
}

impl FailedDrive {
    pub(crate) fn new(settings: &DriveSettings, number: u16, drive: DriveId) -> FailedDrive {
        FailedDrive { settings: settings.clone(), number, drive, open: Arc::default() }
    }

    /// Releases the bay until the next request.
    pub(crate) async fn close(&self) {
        let close = async {
            let mut open = self.open.lock().await;
            if let Some((chunks, _)) = open.take() {
                chunks.close().await;
            }
        };
        // A drive that hangs keeps its lock, which the next user of the bay reports.
        let _ = timeout(WAIT_TIMEOUT, close).await;
    }

    async fn chunks(self) -> Option<Arc<ChunkStore>> {
        let mut open = self.open.clone().lock_owned().await;
        if let Some((chunks, used)) = &mut *open {
            *used = Instant::now();
            return Some(chunks.clone());
        }
        let (done, opened) = oneshot::channel();
        // A thread of its own, because opening blocks, and for ever if the disk hangs.
        let opening = self.settings.platform.workers().start("failed-drive", async move {
            let (settings, path) = (&self.settings, self.settings.path(self.number));
            let (devices, random) = (settings.platform.devices(), &*settings.random);
            let opened = DriveDirectory::open(&path, &settings.cluster, self.drive, devices, random).await;
            let Ok(chunks) = opened.map(|(_, chunks)| Arc::new(chunks)) else { return };
            tracing::info!(bay = self.number, "searching a failed drive for chunks that no other drive has");
            *open = Some((chunks.clone(), Instant::now()));
            drop((open, done.send(chunks)));
            self.close_when_idle().await;
        });
        opening.ok()?;
        opened.await.ok()
    }

    async fn close_when_idle(self) {
        while self.open.lock().await.as_ref().is_some_and(|(_, used)| used.elapsed() < IDLE_TIMEOUT) {
            sleep(IDLE_TIMEOUT / 4).await;
        }
        self.close().await;
    }
}

impl ChunkPeer for FailedDrive {
    fn call(&self, request: DriveRequest) -> PeerFuture {
        let this = self.clone();
        Box::pin(async move {
            if !matches!(request, DriveRequest::Read { .. } | DriveRequest::Stat) {
                return Err(DriveError::Closed);
            }
            let chunks =
                timeout(WAIT_TIMEOUT, this.chunks()).await.ok().flatten().ok_or(DriveError::Closed)?;
            chunks.call(request).await
        })
    }
}
