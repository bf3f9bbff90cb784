//! Making and opening a chunk store; recovery after a stop of any kind.

use super::{
    BLOCKS_IN_FLIGHT, COMMIT_QUEUE, ChunkStore, Fence, HeaderCache, Shared, SplitGate, State, commit, read,
};
use crate::chunk::{ChunkKey, Incarnation};
use crate::index::{Located, PagedIndex, Paging};
use crate::journal::{Journal, Record, RecoverError, recover};
use crate::scan::scan;
use crate::service::{DriveError, LIST_MAX};
use crate::space::FreeSpace;
use crate::superblock::{COPIES, FILE_BYTES_MIN, Superblock};
use env::block::SharedBlockFile;
use env::{AlignedBuf, BlockError, Random};
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Semaphore, mpsc};
use types::DriveId;
use types::limits::BLOCK_BYTES;

/// Numbers skipped at each open: chunks that were in flight may carry them.
const SEQUENCE_SKIP: u64 = 1 << 20;
/// Generations skipped after damage: pages that could not be read may carry them.
const GENERATION_SKIP: u64 = 1 << 32;

struct Recovered {
    journal: Journal,
    index: Arc<PagedIndex>,
    fences: BTreeMap<u64, u64>,
    sequence: u64,
    tail: Vec<ChunkKey>,
    /// The journal must begin anew with a checkpoint.
    rebuilt: bool,
}

impl ChunkStore {
    /// Makes an empty store in a new file of zeros; durable on return. What the file held is lost.
    ///
    /// # Errors
    /// `Invalid` for a file under 8 MiB, `Failed` with the device's words.
    #[env::boxed]
    pub async fn format(
        file: &SharedBlockFile,
        drive: DriveId,
        incarnation: Incarnation,
        random: &dyn Random,
    ) -> Result<(), DriveError> {
        if file.len() < FILE_BYTES_MIN || file.len() / BLOCK_BYTES as u64 > u64::from(u32::MAX) * 64 {
            return Err(DriveError::Invalid(format!(
                "a drive of {} bytes: at least {FILE_BYTES_MIN}",
                file.len()
            )));
        }
        let layout = Superblock::plan(drive, incarnation, file.len());
        let mut journal = Journal::start(file.clone(), layout, random.next(), 0);
        journal.turn(&()).await?;
        file.write_at(0, AlignedBuf::padded_copy(&layout.encode())).await?;
        // This writes the superblock's second copy, and syncs both.
        journal.store_mark().await?;
        Ok(())
    }

    /// Opens a store: replays the journal, checks what was in flight, and rebuilds the index from
    /// the chunks when it is damaged. The whole index stays in memory, since there is no directory for it.
    ///
    /// # Errors
    /// `Invalid` when the file is no store of this release, `Failed` with the device's words.
    #[env::boxed]
    pub async fn open(file: SharedBlockFile, random: &dyn Random) -> Result<ChunkStore, DriveError> {
        ChunkStore::open_paged(file, random, None).await
    }

    /// [`ChunkStore::open`] with a budget for the index.
    #[env::boxed]
    pub(crate) async fn open_paged(
        file: SharedBlockFile,
        random: &dyn Random,
        paging: Option<&Paging>,
    ) -> Result<ChunkStore, DriveError> {
        let layout = superblock(&file).await?;
        let recovered = replay(&file, &layout, random.next(), paging).await?;
        let (shared, journal) = ChunkStore::resume(file, layout, recovered, random, paging).await?;
        let (commits, queue) = mpsc::channel(COMMIT_QUEUE);
        let committer = env::spawn(commit::run(shared.clone(), journal, queue));
        Ok(ChunkStore { shared, commits: Mutex::new(Some(commits)), committer: Mutex::new(Some(committer)) })
    }

    /// Makes a closed store use all of its file, which has been extended with zeros. The index goes into a new journal
    /// in the added space, and the superblock switches to it, so a crash leaves the old store or the new one.
    pub(crate) async fn grow(
        file: SharedBlockFile,
        random: &dyn Random,
        paging: Option<&Paging>,
    ) -> Result<(), DriveError> {
        let old = superblock(&file).await?;
        let too_little = || DriveError::Invalid("a drive must grow by at least 2 %".to_owned());
        let layout = old.grown(file.len()).ok_or_else(too_little)?;
        let recovered = replay(&file, &old, random.next(), paging).await?;
        if free_space(&old, &recovered.index)?.is_none() {
            return Err(DriveError::Failed("the index lists overlapping chunks".into()));
        }
        let journal = Journal::start(file.clone(), layout, random.next(), 0);
        let recovered = Recovered { journal, rebuilt: true, ..recovered };
        // No committer runs: its mark would put the new layout into the second copy before the first has it.
        ChunkStore::resume(file.clone(), layout, recovered, random, paging).await?;
        for copy in 0..COPIES {
            write_superblock(&file, &layout, copy).await?;
        }
        Ok(())
    }

    /// The bytes of the file that a closed store uses.
    pub(crate) async fn recorded_bytes(file: &SharedBlockFile) -> Result<u64, DriveError> {
        Ok(superblock(file).await?.units * BLOCK_BYTES as u64)
    }

    /// Builds the store's state, and makes the journal agree with it.
    async fn resume(
        file: SharedBlockFile,
        layout: Superblock,
        mut recovered: Recovered,
        random: &dyn Random,
        paging: Option<&Paging>,
    ) -> Result<(Arc<Shared>, Journal), DriveError> {
        let space = match free_space(&layout, &recovered.index)? {
            Some(space) => space,
            None => {
                tracing::error!(drive = layout.drive.0, "the index lists overlapping chunks");
                let generation = recovered.journal.generation() + GENERATION_SKIP;
                recovered = rebuild(&file, &layout, random.next(), generation, paging).await?;
                free_space(&layout, &recovered.index)?
                    .ok_or_else(|| DriveError::Failed("chunks overlap after a rebuild".into()))?
            }
        };
        let Recovered { mut journal, index, fences, sequence, tail, rebuilt } = recovered;
        let state = State {
            space,
            writing: HashSet::new(),
            writing_records: 0,
            split_gate: SplitGate::default(),
            fences: fences.into_iter().map(|(id, epoch)| (id, Fence { epoch, durable: true })).collect(),
            sequence: sequence + SEQUENCE_SKIP,
            failed: None,
        };
        let shared = Arc::new(Shared {
            file: Mutex::new(Some(file)),
            layout,
            index,
            state: Mutex::new(state),
            headers: Mutex::new(HeaderCache::default()),
            corrupt: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            reads: Semaphore::new(BLOCKS_IN_FLIGHT),
            writes: Arc::new(Semaphore::new(BLOCKS_IN_FLIGHT)),
            lock: Mutex::new(None),
        });
        drop_torn(&shared, &mut journal, &tail, rebuilt).await?;
        Ok((shared, journal))
    }
}

async fn superblock(file: &SharedBlockFile) -> Result<Superblock, DriveError> {
    let mut why = String::new();
    for copy in 0..COPIES {
        match file.read_at(copy * BLOCK_BYTES as u64, BLOCK_BYTES).await {
            Ok(block) => match Superblock::decode(&block, file.len()) {
                // A crash between the two copies must not leave the old layout to fall back on.
                Ok(layout) if layout.is_grown && copy == 0 => {
                    let second = file.read_at(BLOCK_BYTES as u64, BLOCK_BYTES).await;
                    if second.is_ok_and(|block| Superblock::decode(&block, file.len()) != Ok(layout)) {
                        write_superblock(file, &layout, 1).await?;
                    }
                    return Ok(layout);
                }
                Ok(layout) => {
                    // Marks overwrite the second copy, so it must not stay the only one.
                    if copy > 0
                        && let Err(error) = write_superblock(file, &layout, 0).await
                    {
                        tracing::warn!(drive = layout.drive.0, %error, "cannot repair the superblock");
                    }
                    return Ok(layout);
                }
                Err(error) => why = error,
            },
            Err(error) => why = error.to_string(),
        }
    }
    Err(DriveError::Invalid(why))
}

async fn write_superblock(file: &SharedBlockFile, layout: &Superblock, copy: u64) -> Result<(), DriveError> {
    file.write_at(copy * BLOCK_BYTES as u64, AlignedBuf::padded_copy(&layout.encode())).await?;
    Ok(file.sync().await?)
}

async fn replay(
    file: &SharedBlockFile,
    layout: &Superblock,
    session: u64,
    paging: Option<&Paging>,
) -> Result<Recovered, DriveError> {
    match recover(file, layout, session, paging).await {
        Ok(found) => Ok(Recovered {
            journal: found.journal,
            index: found.index,
            fences: found.fences,
            sequence: found.sequence,
            tail: found.tail,
            rebuilt: false,
        }),
        Err(RecoverError::Damaged { generation }) => {
            tracing::error!(drive = layout.drive.0, "the index is damaged: reading all chunks");
            rebuild(file, layout, session, generation + GENERATION_SKIP, paging).await
        }
        Err(RecoverError::Device(error)) => Err(error.into()),
        Err(error @ RecoverError::Version(_)) => Err(DriveError::Invalid(error.to_string())),
    }
}

async fn rebuild(
    file: &SharedBlockFile,
    layout: &Superblock,
    session: u64,
    generation: u64,
    paging: Option<&Paging>,
) -> Result<Recovered, DriveError> {
    let scanned = scan(file, layout, paging).await?;
    Ok(Recovered {
        journal: Journal::start(file.clone(), *layout, session, generation),
        index: scanned.index,
        fences: scanned.fences,
        sequence: scanned.sequence,
        tail: Vec::new(),
        rebuilt: true,
    })
}

/// What no chunk takes; `None` when chunks overlap or lie outside.
fn free_space(layout: &Superblock, index: &PagedIndex) -> Result<Option<FreeSpace>, BlockError> {
    let failure = Cell::new(None);
    let page = |from: ChunkKey| index.list(from, LIST_MAX).map_err(|error| failure.set(Some(error))).ok();
    let pages = std::iter::successors(page(ChunkKey::FIRST), |last: &Vec<Located>| {
        page(last.last()?.info.key.next()?)
    });
    let taken = pages.flatten().flat_map(Located::into_runs).map(|run| (run.start, run.length));
    let space = FreeSpace::beside(layout.data_at()..layout.data_end(), taken);
    failure.take().map_or(Ok(space), Err)
}

/// Chunks of the last batch count only if they are whole: the cut may have come before their data.
/// None of them that is torn was acknowledged.
async fn drop_torn(
    shared: &Arc<Shared>,
    journal: &mut Journal,
    tail: &[ChunkKey],
    rebuilt: bool,
) -> Result<(), DriveError> {
    let mut torn = Vec::new();
    for key in tail {
        let Some(chunk) = shared.index.find(*key).await? else { continue };
        match read::read(shared, *key, 0, chunk.info.blocks).await {
            Ok(_) | Err(DriveError::NotFound) => {}
            Err(DriveError::Corrupt(_)) => torn.push(*key),
            // What cannot be read now is not judged.
            Err(error) => tracing::warn!(drive = shared.layout.drive.0, ?key, %error, "unreadable at open"),
        }
    }
    shared.corrupt.store(0, std::sync::atomic::Ordering::Relaxed);
    {
        let mut state = shared.state.lock();
        for key in &torn {
            if let Some(old) = shared.index.remove(*key)? {
                state.release(&old);
            }
        }
    }
    if rebuilt {
        journal.turn(&**shared).await?;
    }
    if !torn.is_empty() {
        let records: Vec<Record> = torn.into_iter().map(Record::Free).collect();
        journal.append(&records, &**shared).await?;
    }
    Ok(())
}
