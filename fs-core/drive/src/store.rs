//! The chunk store: what a drive does with its `chunks` file.
//!
//! Chunks are written to free units, then one commit makes data and index durable together for all
//! who wait. Nothing is ever overwritten while it counts. See docs/formats/chunks.md.

mod commit;
mod list;
mod open;
mod read;
mod verify;
mod write;

use crate::chunk::{ChunkHeader, ChunkKey, Incarnation};
use crate::index::{Located, PagedIndex};
use crate::service::{ChunkData, DriveError, DriveReply, DriveRequest, DriveStat, WriteChunk, Writer};
use crate::space::{FreeSpace, LARGEST};
use crate::superblock::Superblock;
use commit::{Change, Commit};
use env::block::SharedBlockFile;
use env::durable::FileLock;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use types::DriveId;
use types::limits::BLOCK_BYTES;

/// Changes that wait for the next commit; more wait for their turn.
const COMMIT_QUEUE: usize = 1024;
/// Headers kept in memory, about 1 KiB each.
const HEADERS_CACHED: usize = 2048;
/// Writers whose epochs a drive remembers.
const WRITERS_MAX: usize = 1024;
/// Blocks on their way from the device, and as many to it: 64 MiB each.
const BLOCKS_IN_FLIGHT: usize = 16 * 1024;

/// Whether drives may split a chunk over several runs of units, which releases before cluster version 13
/// cannot read. Clones share the state. A gate is closed at first, and never closes again.
#[derive(Clone, Default, Debug)]
pub struct SplitGate(Arc<AtomicBool>);

impl SplitGate {
    /// A gate that is open from the start.
    #[must_use]
    pub fn opened() -> SplitGate {
        SplitGate(Arc::new(AtomicBool::new(true)))
    }

    /// Lets the drives behind this gate split chunks from now on.
    pub fn open(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_open(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The chunks of one drive. Cheap to share; [`ChunkStore::close`] it to skip checks at the next open.
pub struct ChunkStore {
    shared: Arc<Shared>,
    commits: Mutex<Option<mpsc::Sender<Commit>>>,
    committer: Mutex<Option<JoinHandle<()>>>,
}

struct Shared {
    /// `None` after [`ChunkStore::release`].
    file: Mutex<Option<SharedBlockFile>>,
    layout: Superblock,
    /// Only the committer changes it, while it holds `state`.
    index: Arc<PagedIndex>,
    state: Mutex<State>,
    headers: Mutex<HeaderCache>,
    corrupt: AtomicU64,
    errors: AtomicU64,
    /// Bounds the memory of transfers on their way, in blocks.
    reads: Semaphore,
    writes: Arc<Semaphore>,
    /// Given back after the file, when the last task that uses it has ended.
    lock: Mutex<Option<Arc<FileLock>>>,
}

struct State {
    space: FreeSpace,
    /// Chunks whose data are on their way.
    writing: HashSet<ChunkKey>,
    /// The sum of their [`Located::records`].
    writing_records: usize,
    split_gate: SplitGate,
    fences: BTreeMap<u64, Fence>,
    sequence: u64,
    /// Why no more writes are taken.
    failed: Option<String>,
}

/// The newest life of a writer.
#[derive(Clone, Copy)]
struct Fence {
    epoch: u64,
    /// The journal has it.
    durable: bool,
}

impl ChunkStore {
    /// The drive's id, from the file itself.
    #[must_use]
    pub fn drive(&self) -> DriveId {
        self.shared.layout.drive
    }

    /// This life of the file.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.shared.layout.incarnation
    }

    /// Makes the store split chunks once `gate` is open. Without this call it only reads split chunks.
    pub fn set_split_gate(&self, gate: SplitGate) {
        self.shared.state.lock().split_gate = gate;
    }

    /// Answers any request; the form in which the fabric will carry it.
    ///
    /// # Errors
    /// Those of the operation.
    pub async fn call(&self, request: DriveRequest) -> Result<DriveReply, DriveError> {
        match request {
            DriveRequest::Write(write) => self.write(write).await.map(|()| DriveReply::Done),
            DriveRequest::Read { key, first, count } => {
                self.read(key, first, count).await.map(DriveReply::Data)
            }
            DriveRequest::Free { keys, writer } => self.free(keys, writer).await.map(|()| DriveReply::Done),
            DriveRequest::List { from, limit } => {
                let listed = self.shared.index.run(move |index| list::list(index, from, limit as usize));
                Ok(DriveReply::Chunks(listed.await?))
            }
            DriveRequest::ListSlots { from, limit, runs } => {
                self.list_slots(from, limit as usize, runs).await.map(DriveReply::Chunks)
            }
            DriveRequest::Stat => Ok(DriveReply::Stat(self.stat())),
            DriveRequest::Fence { writer } => self.fence(writer).await.map(|()| DriveReply::Done),
            DriveRequest::Verify { key } => self.verify(key).await.map(DriveReply::Whole),
        }
    }

    /// Writes a chunk; durable on return. Writing the same chunk again is no error.
    ///
    /// # Errors
    /// `Fenced`, `Conflict` (another chunk of the name), `Busy`, `NoSpace`, `Invalid`, `Corrupt`
    /// (data and checksums disagree), `Failed`, `Closed`.
    pub async fn write(&self, write: WriteChunk) -> Result<(), DriveError> {
        write::write(&self.shared, self.sender()?, write).await
    }

    /// Reads `count` blocks from block `first` of a chunk, verified.
    ///
    /// # Errors
    /// `NotFound`, `Corrupt`, `Invalid` (beyond the chunk), `Failed`.
    pub async fn read(&self, key: ChunkKey, first: u16, count: u16) -> Result<ChunkData, DriveError> {
        read::read(&self.shared, key, first, count).await
    }

    /// Frees chunks; durable on return. What is not there is no error.
    ///
    /// # Errors
    /// `Fenced`, `Busy` (one is just being written: nothing was freed), `Invalid`, `Failed`, `Closed`.
    pub async fn free(&self, keys: Vec<ChunkKey>, writer: Writer) -> Result<(), DriveError> {
        write::free(&self.shared, &self.sender()?, keys, writer).await
    }

    /// Refuses older lives of the writer from now on; durable on return.
    ///
    /// # Errors
    /// `Fenced` when a newer one is known, `Failed`, `Closed`.
    pub async fn fence(&self, writer: Writer) -> Result<(), DriveError> {
        if self.shared.state.lock().hear(writer)? {
            return Ok(());
        }
        send(&self.sender()?, Change::Fence(writer)).await
    }

    /// Up to `limit` chunks in order, beginning at `from`. Unlike [`ChunkStore::call`], it may block on the disk.
    ///
    /// # Errors
    /// `Failed` when the index cannot be trusted.
    pub fn list(&self, from: ChunkKey, limit: usize) -> Result<Vec<crate::ChunkInfo>, DriveError> {
        Ok(list::list(&self.shared.index, from, limit)?)
    }

    /// Where a chunk lies in the `chunks` file: offset of its header in bytes. May block on the disk.
    #[must_use]
    pub fn locate(&self, key: ChunkKey) -> Option<u64> {
        let located = self.shared.index.get(key).ok()??;
        Some(located.unit * BLOCK_BYTES as u64)
    }

    /// The bytes of the `chunks` file that hold a chunk's data, in order: one range unless the chunk is split.
    /// May block on the disk.
    #[must_use]
    pub fn locate_data(&self, key: ChunkKey) -> Option<Vec<Range<u64>>> {
        let chunk = self.shared.index.get(key).ok()??;
        let ranges =
            chunk.runs_of(1..chunk.units()).map(|run| run.offset()..run.offset() + run.bytes() as u64);
        Some(ranges.collect())
    }

    /// Space and health.
    #[must_use]
    pub fn stat(&self) -> DriveStat {
        let mut state = self.shared.state.lock();
        let block = BLOCK_BYTES as u64;
        let longest = if state.split_gate.is_open() {
            state.space.free().min(LARGEST as u64)
        } else {
            state.space.longest()
        };
        DriveStat {
            total: self.shared.data_units() * block,
            free: state.space.free() * block,
            held_back: self.shared.held_back() * block,
            longest: longest * block,
            chunks: self.shared.index.len() as u64,
            corrupt: self.shared.corrupt.load(Ordering::Relaxed),
            errors: self.shared.errors.load(Ordering::Relaxed),
            failed: state.failed.is_some(),
        }
    }

    /// Ends what has begun, then closes; later requests are refused.
    pub async fn close(&self) {
        drop(self.commits.lock().take());
        let committer = self.committer.lock().take();
        if let Some(committer) = committer
            && let Err(error) = committer.await
        {
            tracing::error!(%error, "the drive's commit task failed");
        }
    }

    /// Gives up the file, whose space the next drive needs, and the drive's lock. Call it after
    /// [`ChunkStore::close`] has returned. Blocks on the disk.
    pub fn release(&self) {
        let file = self.shared.file.lock().take();
        drop(file);
        self.shared.index.close();
        *self.shared.lock.lock() = None;
    }

    /// Keeps the drive's lock as long as anything of the store is at work.
    pub(crate) fn keep_lock(&self, lock: Arc<FileLock>) {
        *self.shared.lock.lock() = Some(lock);
    }

    fn sender(&self) -> Result<mpsc::Sender<Commit>, DriveError> {
        self.commits.lock().clone().ok_or(DriveError::Closed)
    }
}

/// Hands a change to the committer and waits until it is durable.
async fn send(commits: &mpsc::Sender<Commit>, change: Change) -> Result<(), DriveError> {
    let (reply, answer) = oneshot::channel();
    commits.send(Commit { change, reply }).await.map_err(|_| DriveError::Closed)?;
    answer.await.map_err(|_| DriveError::Closed)?
}

impl Shared {
    fn file(&self) -> Result<SharedBlockFile, DriveError> {
        self.file.lock().clone().ok_or(DriveError::Closed)
    }

    async fn find(&self, key: ChunkKey) -> Result<Option<Located>, DriveError> {
        self.index.find(key).await.map_err(|error| self.device(error))
    }

    fn data_units(&self) -> u64 {
        self.layout.data_end() - self.layout.data_at()
    }

    /// 3 % for cleaning and repair.
    fn held_back(&self) -> u64 {
        (self.data_units() * 3).div_ceil(100)
    }

    /// Counts a device error on the way.
    fn device(&self, error: env::BlockError) -> DriveError {
        self.errors.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(drive = self.layout.drive.0, %error, "drive");
        error.into()
    }
}

impl State {
    fn check_failed(&self) -> Result<(), DriveError> {
        self.failed.as_ref().map_or(Ok(()), |why| Err(DriveError::Failed(why.clone())))
    }

    /// Refuses an older life of a writer; remembers a newer one. Whether the journal has this life already.
    fn hear(&mut self, writer: Writer) -> Result<bool, DriveError> {
        self.check_fence(writer)?;
        match self.fences.get(&writer.id) {
            Some(known) if known.epoch == writer.epoch => return Ok(known.durable),
            None if self.fences.len() >= WRITERS_MAX => {
                return Err(DriveError::Invalid(format!("more than {WRITERS_MAX} writers")));
            }
            _ => {}
        }
        self.fences.insert(writer.id, Fence { epoch: writer.epoch, durable: false });
        Ok(false)
    }

    /// Refuses an older life of a writer, and everyone when the drive has failed.
    fn check_fence(&self, writer: Writer) -> Result<(), DriveError> {
        self.check_failed()?;
        match self.fences.get(&writer.id) {
            Some(known) if known.epoch > writer.epoch => Err(DriveError::Fenced { newest: known.epoch }),
            _ => Ok(()),
        }
    }

    fn fence_is_durable(&mut self, writer: Writer) {
        if let Some(known) = self.fences.get_mut(&writer.id) {
            known.durable |= known.epoch == writer.epoch;
        }
    }

    fn release(&mut self, chunk: &Located) {
        if !self.space.give_runs(chunk.runs()) {
            // The same units free twice: the free map is wrong, and writing on could destroy chunks.
            self.failed = Some(format!("units of {:?} were free already", chunk.info.key));
            tracing::error!(chunk = ?chunk.info.key, "the free-space index is inconsistent: the drive refuses further writes");
        }
    }
}

/// Headers of chunks lately written or read; oldest out first.
#[derive(Default)]
struct HeaderCache {
    headers: HashMap<ChunkKey, Arc<ChunkHeader>>,
    order: VecDeque<ChunkKey>,
}

impl HeaderCache {
    fn get(&self, key: &ChunkKey, unit: u64) -> Option<Arc<ChunkHeader>> {
        self.headers.get(key).filter(|header| header.unit == unit).cloned()
    }

    fn insert(&mut self, header: Arc<ChunkHeader>) {
        let key = header.info.key;
        if self.headers.insert(key, header).is_none() {
            self.order.push_back(key);
        }
        while self.order.len() > HEADERS_CACHED {
            if let Some(oldest) = self.order.pop_front() {
                self.headers.remove(&oldest);
            }
        }
    }

    fn remove(&mut self, key: &ChunkKey) {
        // Its place in `order` stays until its turn comes, which bounds both.
        self.headers.remove(key);
    }
}

#[cfg(test)]
mod tests;
