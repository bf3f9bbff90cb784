//! Sends large reads and writes straight to the drives of a cluster. Whatever fails here is repeated as an
//! ordinary request, which also yields the error that the caller is to see.

use super::{Saying, Shared, VfsClient};
use crate::connection::Address;
use direct::{DirectClient, DirectError, Parts, READ_BYTES_MIN, WRITE_BYTES_MIN};
use parking_lot::Mutex;
use rpc::ClusterEndpoint;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::limits::IO_BYTES_MAX;
use types::{ByteRange, FileId, FsError};
use vfs::*;

/// The interval at which a client with large I/O asks whether direct I/O is offered, while it is not.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
/// How long all I/O goes through the owner after drives were out of reach: at first, and at most.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(64));
/// How long a file is written through the owner after it has refused a direct write.
const REFUSED_FOR: Duration = Duration::from_secs(1);

/// A mount gathers runs that take about this long to write. After a recall it must send two of them within the
/// delegation's term.
const RUN_TIME: Duration = Duration::from_millis(500);

/// A write of up to [`direct::WRITE_BYTES_MAX`], whose data may lie in several buffers.
pub(crate) struct WriteRun {
    pub(crate) file: FileId,
    pub(crate) open: Option<OpenId>,
    pub(crate) offset: u64,
    pub(crate) data: Parts,
    pub(crate) durability: Durability,
}

impl WriteRun {
    /// Takes as many of the first bytes as one request carries.
    pub(crate) fn take_request(&mut self) -> Write {
        let (offset, data) = (WriteOffset::At(self.offset), self.data.take_front(IO_BYTES_MAX).joined());
        self.offset = self.offset.saturating_add(data.len() as u64);
        Write { file: self.file, open: self.open, offset, data, durability: self.durability }
    }
}

/// A session's state of direct I/O.
pub(crate) struct DirectIo {
    drives: DirectClient,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_offered: bool,
    asked: Option<Instant>,
    reads: Breaker,
    writes: Breaker,
    /// Until when each file is written through the owner.
    refused: HashMap<FileId, Instant>,
}

/// Keeps a client that cannot reach the drives from waiting for them in every request.
#[derive(Default)]
struct Breaker {
    until: Option<Instant>,
    pause: Duration,
}

impl Breaker {
    fn is_open(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() < until)
    }

    fn note<T>(&mut self, outcome: &Result<T, DirectError>) {
        match outcome {
            Ok(_) => self.pause = Duration::ZERO,
            Err(DirectError::BadChunk) => {}
            Err(_) if self.is_open() => {}
            Err(error) => {
                self.pause = (self.pause * 2).clamp(PAUSE.0, PAUSE.1);
                self.until = Some(Instant::now() + self.pause);
                tracing::info!(%error, pause = ?self.pause, "direct I/O failed; going through the owner");
            }
        }
    }
}

/// The cluster's nodes; none for a single node.
fn nodes_of(address: &Address) -> Vec<fabric::Address> {
    match address {
        Address::At(_) | Address::Relay(_) => Vec::new(),
        Address::Cluster(nodes) => nodes(),
        Address::Token(access) => access.addresses(),
        Address::Folder(folder) => {
            let endpoint = ClusterEndpoint::read(folder).ok().flatten();
            endpoint.and_then(|endpoint| endpoint.addresses().ok()).unwrap_or_default()
        }
    }
}

impl DirectIo {
    pub(crate) fn start(address: Address) -> Arc<DirectIo> {
        let drives = DirectClient::new(Box::new(move || nodes_of(&address)));
        let direct = Arc::new(DirectIo { drives, state: Mutex::default() });
        direct.is_usable(|_| true);
        direct
    }

    /// Asks at once whether direct I/O is offered, unless it is. A new owner may have switched it on.
    pub(crate) fn ask_again(self: &Arc<Self>) {
        self.state.lock().asked = None;
        self.is_usable(|_| true);
    }

    /// Whether direct I/O is offered and `allows` it. While it is not offered, asks the nodes in the background.
    fn is_usable(self: &Arc<Self>, allows: impl FnOnce(&State) -> bool) -> bool {
        let mut state = self.state.lock();
        if !state.is_offered && state.asked.is_none_or(|asked| asked.elapsed() >= ASK_INTERVAL) {
            state.asked = Some(Instant::now());
            let this = self.clone();
            env::spawn(async move {
                if this.drives.is_offered().await {
                    this.state.lock().is_offered = true;
                }
            });
        }
        state.is_offered && allows(&state)
    }

    pub(super) fn may_write(self: &Arc<Self>, file: FileId) -> bool {
        let is_refused =
            |state: &State| state.refused.get(&file).is_some_and(|until| Instant::now() < *until);
        self.is_usable(|state| !state.writes.is_open() && !is_refused(state))
    }

    fn note_refusal(&self, file: FileId) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.refused.retain(|_, until| *until > now);
        state.refused.insert(file, now + REFUSED_FOR);
    }
}

impl VfsClient {
    /// Writes up to [`direct::WRITE_BYTES_MAX`] straight to the drives, durably and with one commit. Returns `false` if
    /// the caller must send ordinary writes instead. Only for a session that buffers nothing, like [`Self::read_many`].
    ///
    /// # Errors
    /// [`FsError::Uncertain`].
    #[env::boxed]
    pub async fn try_write_run(&self, ctx: &Ctx, file: FileId, offset: u64, data: &[u8]) -> FsResult<bool> {
        let shared = &*self.shared;
        if data.len() < WRITE_BYTES_MIN || !shared.direct.may_write(file) {
            return Ok(false);
        }
        // The pool has no buffer for a whole run.
        let mut buffers = Vec::new();
        for part in data.chunks(IO_BYTES_MAX) {
            buffers.push(env::aligned::copy_of(&[part]));
        }
        let data = Parts::from_iter(buffers);
        let run = WriteRun { file, open: None, offset, data, durability: Durability::File };
        match shared.write_direct(ctx, &run, false).await {
            Ok(_) => Ok(true),
            Err(FsError::Uncertain) => Err(FsError::Uncertain),
            Err(_) => {
                shared.direct.note_refusal(file);
                Ok(false)
            }
        }
    }
}

impl Shared {
    pub(super) async fn read(&self, ctx: &Ctx, request: Read) -> FsResult<ReadReply> {
        self.deliver(request.file).await;
        if request.length >= READ_BYTES_MIN
            && self.direct.is_usable(|state| !state.reads.is_open())
            && let Some(reply) = Box::pin(self.read_direct(ctx, &request)).await?
        {
            return Ok(reply);
        }
        match self.ask(ctx, request.into()).await? {
            (Reply::Read(reply), _) => Ok(reply),
            _ => Err(FsError::Io),
        }
    }

    async fn read_direct(&self, ctx: &Ctx, request: &Read) -> FsResult<Option<ReadReply>> {
        let &Read { file, open, offset, length } = request;
        let request = ReadLayout { file, open, offset, length, unshared_only: false };
        let reply = self.ask(ctx, request.into()).await?.0;
        let layout = match reply {
            Reply::ReadLayout(ReadLayoutReply::Data(reply)) => return Ok(Some(reply)),
            Reply::ReadLayout(ReadLayoutReply::Layout(layout)) => layout,
            _ => return Err(FsError::Io),
        };
        let read = self.direct.drives.read(&layout).await;
        self.direct.state.lock().reads.note(&read);
        Ok(read.ok().map(|data| ReadReply { data, end: layout.end }))
    }

    /// Whether a buffered write needs [`Shared::write_run`].
    pub(crate) fn goes_direct(&self, write: &WriteRun) -> bool {
        let bytes = write.data.len();
        bytes > IO_BYTES_MAX || bytes >= WRITE_BYTES_MIN && self.direct.may_write(write.file)
    }

    /// Writes straight to the drives if possible, and otherwise like [`Shared::write_now`]. `late`: the mount has
    /// already acknowledged the write.
    pub(crate) async fn write_any_way(&self, ctx: &Ctx, request: Write, late: bool) -> FsResult<WriteReply> {
        let WriteOffset::At(offset) = request.offset else { return self.write_now(ctx, request, late).await };
        if !(WRITE_BYTES_MIN..=IO_BYTES_MAX).contains(&request.data.len()) || ctx.again {
            return self.write_now(ctx, request, late).await;
        }
        let Write { file, open, data, durability, .. } = request;
        self.write_run(ctx, WriteRun { file, open, offset, data: data.into(), durability }, late).await
    }

    /// Writes straight to the drives if possible, and otherwise in parts through the owner.
    pub(crate) async fn write_run(&self, ctx: &Ctx, request: WriteRun, late: bool) -> FsResult<WriteReply> {
        // Waiting for a drive would use up the term of a recalled delegation. Waiting for the owner does not.
        let is_recalled = late && self.behind.is_stopped(request.file);
        if request.data.len() >= WRITE_BYTES_MIN && !is_recalled && self.direct.may_write(request.file) {
            match Box::pin(self.write_direct(ctx, &request, late)).await {
                Ok(reply) => return Ok(reply),
                // The commit may still take effect, after whatever is written next.
                Err(FsError::Uncertain) => return Err(FsError::Uncertain),
                Err(_) => self.direct.note_refusal(request.file),
            }
        }
        self.behind.limit_stream(request.file, 0);
        Box::pin(self.write_in_parts(ctx, request, late)).await
    }

    async fn write_in_parts(&self, ctx: &Ctx, mut run: WriteRun, late: bool) -> FsResult<WriteReply> {
        let offset = run.offset;
        loop {
            let part = run.take_request();
            let reply = self.write_now(ctx, part, late).await?;
            if run.data.is_empty() {
                return Ok(WriteReply { offset, ..reply });
            }
        }
    }

    async fn write_direct(&self, ctx: &Ctx, request: &WriteRun, late: bool) -> FsResult<WriteReply> {
        let (file, open, offset) = (request.file, request.open, request.offset);
        let range = ByteRange::new(offset, request.data.len() as u64);
        if range.len() != request.data.len() as u64 {
            return Err(FsError::FileTooLarge);
        }
        // Requests that wait for a buffered write may hold all channels and request slots.
        let saying = late.then_some(Saying::Late(file, None));
        let asking = Ctx { request: None, ..ctx.clone() };
        let granted = self.send(&asking, &GrantWrite { file, open, range }.into(), saying).await?.0;
        let Reply::GrantWrite(GrantWriteReply { id, stripes }) = granted else { return Err(FsError::Io) };
        let begun = Instant::now();
        let written = self.direct.drives.write(&stripes, request.data.clone()).await;
        let bytes_in_time =
            u128::from(range.len()) * RUN_TIME.as_micros() / begun.elapsed().as_micros().max(1);
        self.behind.limit_stream(file, usize::try_from(bytes_in_time).unwrap_or(usize::MAX));
        self.direct.state.lock().writes.note(&written);
        let receipts = written.map_err(|_| FsError::Io)?;
        let commit = WriteDirect { file, open, range, id, receipts }.into();
        if self.head.is_some() {
            // The owner has the session discard the retained writes that this one replaces.
            let Reply::WriteDirect(reply) = self.change(ctx, commit).await?.0 else {
                return Err(FsError::Io);
            };
            return Ok(reply);
        }
        let gate = self.retained.gate(file);
        let _together = gate.read().await;
        let answer =
            if late { self.send(&asking, &commit, saying).await } else { self.change(ctx, commit).await };
        let (Reply::WriteDirect(reply), _noting) = answer? else {
            return Err(FsError::Io);
        };
        // A replay of older writes must not overwrite durable bytes.
        self.retained.cut(file, range);
        Ok(reply)
    }
}
