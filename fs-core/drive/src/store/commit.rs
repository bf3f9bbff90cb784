//! The committer: takes all changes that wait, writes them into the journal, and makes them and the
//! data they name durable with the sync that goes with that.
//!
//! It also moves the journal's synced mark, once in [`MARK_DELAY`] at most. On a busy drive that write runs
//! concurrently with a batch and shares its sync. A sync from another task could take the error that a batch must see.

use super::{Shared, State};
use crate::MARK_DELAY;
use crate::chunk::{ChunkHeader, ChunkKey};
use crate::index::{Located, PagedIndex};
use crate::journal::{BATCH_RECORDS_MAX, Journal, Living, Record};
use crate::service::{DriveError, FREE_MAX, Writer};
use env::BlockError;
use env::block::IoFuture;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

/// Changes taken into one batch, as long as their records stay within [`BATCH_RECORDS_MAX`].
const BATCH_CHANGES_MAX: usize = 256;
const _: () = assert!(3 * BATCH_CHANGES_MAX + FREE_MAX <= BATCH_RECORDS_MAX);

pub(super) enum Change {
    /// The data are written; the chunk counts once this is durable.
    Put {
        header: Arc<ChunkHeader>,
        replace: bool,
        fence: bool,
    },
    Free {
        keys: Vec<ChunkKey>,
        fence: Option<Writer>,
    },
    Fence(Writer),
}

pub(super) struct Commit {
    pub(super) change: Change,
    pub(super) reply: oneshot::Sender<Result<(), DriveError>>,
}

/// Runs until the store is closed and all its writes have ended.
pub(super) async fn run(shared: Arc<Shared>, mut journal: Journal, mut queue: mpsc::Receiver<Commit>) {
    let mut held: Option<Commit> = None;
    let (mut needs_mark, mut idle) = (!journal.is_marked(), std::pin::pin!(sleep(MARK_DELAY)));
    let mut mark_due = Instant::now() + MARK_DELAY;
    loop {
        trim(&shared.index).await;
        let Some(first) = (match held.take() {
            Some(commit) => Some(commit),
            None => tokio::select! {
                biased;
                commit = queue.recv() => commit,
                () = shared.index.squeezed.notified() => continue,
                () = idle.as_mut(), if needs_mark => {
                    needs_mark = !mark(&shared, &mut journal).await;
                    idle.as_mut().reset(Instant::now() + MARK_DELAY);
                    continue;
                }
            },
        }) else {
            break;
        };
        let mut records = weight(&first.change);
        let mut batch = vec![first];
        while batch.len() < BATCH_CHANGES_MAX
            && let Ok(next) = queue.try_recv()
        {
            let weight = weight(&next.change);
            if records + weight > BATCH_RECORDS_MAX {
                held = Some(next);
                break;
            }
            records += weight;
            batch.push(next);
        }
        let now = Instant::now();
        let is_due = needs_mark && now >= mark_due;
        if is_due || !needs_mark {
            mark_due = now + MARK_DELAY;
        }
        let mark_write = if is_due { journal.write_mark() } else { None };
        let marking = async {
            if let Some(write) = mark_write
                && let Err(error) = write.await
            {
                shared.device(error);
            }
        };
        let ((), has_records) = tokio::join!(marking, commit(&shared, &mut journal, batch));
        if has_records {
            needs_mark = true;
            idle.as_mut().reset(Instant::now() + MARK_DELAY);
        }
    }
    let failed = shared.state.lock().failed.is_some();
    if !failed && let Err(error) = close(&shared, &mut journal).await {
        tracing::warn!(drive = shared.layout.drive.0, %error, "the drive could not be closed cleanly");
    }
}

async fn close(shared: &Shared, journal: &mut Journal) -> Result<(), BlockError> {
    journal.append_clean(shared).await?;
    journal.store_mark().await
}

/// Moves the mark of an idle drive. Returns false if that has to be tried again later.
async fn mark(shared: &Shared, journal: &mut Journal) -> bool {
    {
        let state = shared.state.lock();
        if state.failed.is_some() {
            return true;
        }
        // The batch of these chunks will take the mark along, and must not wait for another sync.
        if !state.writing.is_empty() {
            return false;
        }
    }
    if let Err(error) = journal.store_mark().await {
        fail(shared, &mut shared.state.lock(), &error);
    }
    true
}

async fn trim(index: &Arc<PagedIndex>) {
    if index.is_over_budget() {
        let index = index.clone();
        // It fails only when the runtime ends.
        let _ = tokio::task::spawn_blocking(move || index.trim()).await;
    }
}

/// Brings the keys of a batch into memory, so that the index does not block while the state is locked.
async fn load(shared: &Shared, batch: &[Commit]) {
    let mut absent = Vec::new();
    for commit in batch {
        match &commit.change {
            Change::Put { header, .. } => absent.push(header.info.key),
            Change::Free { keys, .. } => absent.extend_from_slice(keys),
            Change::Fence(_) => {}
        }
    }
    absent.retain(|key| shared.index.peek(*key).is_none());
    if !absent.is_empty()
        && let Err(error) =
            shared.index.run(move |index| absent.into_iter().try_for_each(|key| index.load(key))).await
    {
        fail(shared, &mut shared.state.lock(), &error);
    }
}

fn fail(shared: &Shared, state: &mut State, error: &BlockError) {
    shared.device(error.clone());
    state.failed.get_or_insert_with(|| error.to_string());
}

fn weight(change: &Change) -> usize {
    match change {
        Change::Put { header, .. } => header.located().records() + 1,
        Change::Free { keys, .. } => keys.len() + 1,
        Change::Fence(_) => 1,
    }
}

impl Living for Shared {
    fn chunks(&self, from: ChunkKey, limit: usize) -> IoFuture<Vec<Located>> {
        let index = self.index.clone();
        Box::pin(async move { index.run(move |index| index.list(from, limit)).await })
    }

    fn records(&self) -> usize {
        self.index.records()
    }

    fn fences(&self) -> Vec<Record> {
        let state = self.state.lock();
        state.fences.iter().map(|(&id, fence)| Record::Fence(Writer { id, epoch: fence.epoch })).collect()
    }

    fn sequence(&self) -> u64 {
        self.state.lock().sequence
    }
}

/// Returns whether the batch had records for the journal.
async fn commit(shared: &Shared, journal: &mut Journal, batch: Vec<Commit>) -> bool {
    load(shared, &batch).await;
    let mut records = Vec::new();
    let mut replaces = false;
    let mut accepted = Vec::with_capacity(batch.len());
    {
        let mut state = shared.state.lock();
        for Commit { change, reply } in batch {
            match prepare(&shared.index, &mut state, &change, &mut records) {
                Ok(()) => {
                    replaces |= matches!(change, Change::Put { replace: true, .. });
                    accepted.push(Commit { change, reply });
                }
                Err(error) => {
                    state.undo(&change);
                    // The asker may have gone: then nobody wants the answer.
                    let _ = reply.send(Err(error));
                }
            }
        }
    }
    if accepted.is_empty() {
        return false;
    }
    let result = persist(shared, journal, &records, replaces).await;
    let mut state = shared.state.lock();
    if let Err(error) = &result {
        // After a failed sync nobody knows what is on the device: what is written next could rest on nothing.
        fail(shared, &mut state, error);
    }
    for Commit { change, reply } in accepted {
        let applied = result.clone().and_then(|()| {
            apply(shared, &mut state, change).inspect_err(|error| fail(shared, &mut state, error))
        });
        // On failure units stay taken and keys stay "writing": the drive takes no more writes anyway.
        let _ = reply.send(applied.map_err(DriveError::from));
    }
    !records.is_empty()
}

/// Decides about one change and adds its records.
fn prepare(
    index: &PagedIndex,
    state: &mut State,
    change: &Change,
    records: &mut Vec<Record>,
) -> Result<(), DriveError> {
    state.check_failed()?;
    match change {
        Change::Put { header, fence, replace } => {
            let writer = Writer { id: header.writer, epoch: header.epoch };
            state.check_fence(writer)?;
            if !*replace && index.peek(header.info.key) != Some(None) {
                return Err(DriveError::Busy);
            }
            if *fence {
                records.push(Record::Fence(writer));
            }
            records.extend(Record::put(&header.located()));
        }
        Change::Free { keys, fence } => {
            if keys.iter().any(|key| state.writing.contains(key)) {
                return Err(DriveError::Busy);
            }
            records.extend(fence.map(Record::Fence));
            let there = keys.iter().filter(|key| index.peek(**key) != Some(None));
            records.extend(there.map(|key| Record::Free(*key)));
        }
        Change::Fence(writer) => records.push(Record::Fence(*writer)),
    }
    Ok(())
}

async fn persist(
    shared: &Shared,
    journal: &mut Journal,
    records: &[Record],
    replaces: bool,
) -> Result<(), BlockError> {
    if records.is_empty() {
        return Ok(());
    }
    if replaces {
        // The old chunk must not be given up before the new one is whole.
        shared.file().map_err(|_| BlockError::Gone)?.sync().await?;
    }
    journal.append(records, shared).await
}

fn apply(shared: &Shared, state: &mut State, change: Change) -> Result<(), BlockError> {
    match change {
        Change::Put { header, fence, .. } => {
            if fence {
                state.fence_is_durable(Writer { id: header.writer, epoch: header.epoch });
            }
            let chunk = header.located();
            state.end_write(&chunk);
            if let Some(old) = shared.index.insert(&chunk)? {
                state.release(&old);
            }
            shared.headers.lock().insert(header);
        }
        Change::Free { keys, fence } => {
            if let Some(writer) = fence {
                state.fence_is_durable(writer);
            }
            for key in keys {
                if let Some(old) = shared.index.remove(key)? {
                    shared.headers.lock().remove(&key);
                    state.release(&old);
                }
            }
        }
        Change::Fence(writer) => state.fence_is_durable(writer),
    }
    Ok(())
}

impl State {
    fn end_write(&mut self, chunk: &Located) {
        self.writing.remove(&chunk.info.key);
        self.writing_records -= chunk.records();
    }

    /// Takes back what a change that will not happen has taken.
    pub(super) fn undo(&mut self, change: &Change) {
        if let Change::Put { header, .. } = change {
            let chunk = header.located();
            self.end_write(&chunk);
            self.release(&chunk);
        }
    }
}
