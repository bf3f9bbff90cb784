//! Gathers a head's sequential writes to a staged file into full stripes for direct I/O.
//!
//! No other client can name a staged file, so its writes need no delegation to stay here for a while. They are
//! sent before any other request on the file, and a file that has lost one is neither committed nor put.

use super::{Shared, WriteRun};
use crate::run_buffer::RunBuffer;
use crate::write_behind::STREAM_RUN_BYTES;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{Mutex as AsyncMutex, OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use types::limits::{FILE_BYTES_MAX, IO_BYTES_MAX};
use types::{FileId, FsError};
use vfs::{Ctx, Durability, FsResult, OpenId, Write, WriteOffset};

/// The limit on gathered bytes of all uploads. Beyond it, each write is sent by itself.
const BYTES_MAX: usize = 96 << 20;

/// The staged files of a head session.
pub(crate) struct Uploads {
    files: Mutex<HashMap<FileId, Arc<AsyncMutex<Upload>>>>,
    memory: Arc<Semaphore>,
}

#[derive(Default)]
struct Upload {
    run: Option<Run>,
    /// The run before it.
    sending: Option<JoinHandle<FsResult<()>>>,
    failure: Option<FsError>,
}

struct Run {
    ctx: Ctx,
    open: Option<OpenId>,
    offset: u64,
    data: RunBuffer,
    memory: OwnedSemaphorePermit,
}

impl Default for Uploads {
    fn default() -> Uploads {
        Uploads { files: Mutex::default(), memory: Arc::new(Semaphore::new(env::share::budget(BYTES_MAX))) }
    }
}

impl Uploads {
    pub(super) fn begin(&self, file: FileId) {
        self.files.lock().entry(file).or_default();
    }

    /// Discards what has not been sent.
    pub(super) fn end(&self, file: FileId) {
        self.files.lock().remove(&file);
    }

    fn find(&self, file: FileId) -> Option<Arc<AsyncMutex<Upload>>> {
        self.files.lock().get(&file).cloned()
    }
}

impl Upload {
    /// Waits for the run in flight. Cancel-safe.
    async fn sent(&mut self) -> FsResult<()> {
        if let Some(sending) = &mut self.sending {
            let outcome = sending.await.unwrap_or(Err(FsError::Io));
            (self.sending, self.failure) = (None, self.failure.or(outcome.err()));
        }
        self.failure.map_or(Ok(()), Err)
    }
}

impl Run {
    fn is_continued_by(&self, write: &Write) -> bool {
        self.open == write.open
            && write.offset == WriteOffset::At(self.offset + self.data.len() as u64)
            && self.data.len() + write.data.len() <= STREAM_RUN_BYTES
    }
}

impl Shared {
    /// Keeps a write to a staged file. `false`: the caller must send it.
    pub(super) async fn gather(self: &Arc<Self>, ctx: &Ctx, write: &Write) -> FsResult<bool> {
        let (file, Some(upload)) = (write.file, self.uploads.find(write.file)) else { return Ok(false) };
        let mut upload = upload.lock().await;
        let is_wanted = write.durability == Durability::Unstable
            && write.data.len() <= IO_BYTES_MAX
            && !ctx.again
            && self.direct.may_write(file);
        let memory = || self.uploads.memory.clone().try_acquire_many_owned(write.data.len() as u32).ok();
        let (WriteOffset::At(offset @ ..=FILE_BYTES_MAX), Some(memory)) =
            (write.offset, is_wanted.then(memory).flatten())
        else {
            return Box::pin(self.send_rest(file, &mut upload)).await.map(|()| false);
        };
        if let Some(run) = upload.run.as_mut().filter(|run| run.is_continued_by(write)) {
            run.data.append(&write.data);
            run.memory.merge(memory);
            return Ok(true);
        }
        upload.sent().await?;
        let (ctx, data) = (Ctx { request: None, ..ctx.clone() }, RunBuffer::of(&write.data));
        if let Some(full) = upload.run.replace(Run { ctx, open: write.open, offset, data, memory }) {
            let this = self.clone();
            upload.sending = Some(env::spawn(async move { this.send_run(file, full).await }));
        }
        Ok(true)
    }

    /// Sends all that was gathered for `file`, if it is staged. Fails, every time, if any of it was lost.
    pub(crate) async fn flush_upload(&self, file: FileId) -> FsResult<()> {
        let Some(upload) = self.uploads.find(file) else { return Ok(()) };
        Box::pin(async { self.send_rest(file, &mut *upload.lock().await).await }).await
    }

    async fn send_rest(&self, file: FileId, upload: &mut Upload) -> FsResult<()> {
        upload.sent().await?;
        let Some(run) = upload.run.take() else { return Ok(()) };
        // It stays so if the caller is cancelled.
        upload.failure = Some(FsError::Io);
        let outcome = self.send_run(file, run).await;
        upload.failure = outcome.err();
        outcome
    }

    async fn send_run(&self, file: FileId, run: Run) -> FsResult<()> {
        let Run { ctx, open, offset, data, memory: _memory } = run;
        // A deferral would lose the run, so it is waited out.
        let ctx = Ctx { client: self.client_at_owner(ctx.client), impatient: false, ..ctx };
        let run = WriteRun { file, open, offset, data: data.freeze(), durability: Durability::Unstable };
        self.write_run(&ctx, run, false).await.map(drop)
    }
}
