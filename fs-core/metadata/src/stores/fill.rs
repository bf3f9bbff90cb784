//! Copies the primary store to an empty replica while the shard serves.
//!
//! The replica copies the keys in order and in small steps, each from a new snapshot of the primary. Between
//! steps it applies the primary's changes to the keys that it has copied already. A change sets or deletes a
//! key, so applying one that a snapshot already contained is harmless. Once the replica has all changes up to
//! the last snapshot, it equals the primary.

use super::Shared;
use super::copy::Copy;
use super::feed::Step;
use crate::MetadataError;
use crate::raft::{Mark, Progress};
use crate::replica_status::StoreState;
use bytes::Bytes;
use map::{MapError, OrderedMap, WriteSet};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Keys of one step at most.
const STEP_KEYS: usize = 4096;

/// Above all keys.
const END: &[u8] = &[0xff; 65_537];

/// How often, and after which pause, a primary that cannot be read is tried again: there may be another one by then.
const TRIES: usize = 20;
const PAUSE: Duration = Duration::from_millis(500);

struct Filling<'a> {
    copy: &'a Copy,
    /// Keys below are in the copy; none: all are.
    below: Option<Vec<u8>>,
    received: Progress,
    /// The sync requests, which are answered when the fill is complete.
    waiting: Vec<oneshot::Sender<Result<(), MetadataError>>>,
}

/// Fills `copy`, whose changes come through `steps` from `progress` on. Whether it came to its end: then it
/// takes part, durably.
pub(super) async fn fill(
    shared: &Shared,
    copy: &Copy,
    progress: Progress,
    steps: &mut mpsc::Receiver<Step>,
) -> Result<bool, MetadataError> {
    let mut filling = Filling { copy, below: Some(Vec::new()), received: progress, waiting: Vec::new() };
    copy.commit_part(&WriteSet::default())?;
    let mut seen = Progress::default();
    let mut tries = 0;
    while let Some(from) = filling.below.clone() {
        loop {
            match steps.try_recv() {
                Ok(step) => filling.take(step)?,
                Err(mpsc::error::TryRecvError::Empty) => break,
                Err(mpsc::error::TryRecvError::Disconnected) => return Ok(false),
            }
        }
        match read(shared, &from) {
            Ok((part, next, at)) => {
                copy.commit_part(&part)?;
                (filling.below, seen) = (next, at);
                tokio::task::yield_now().await;
            }
            Err(e) if tries == TRIES => return Err(e),
            Err(_) => {
                tries += 1;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    if !filling.catch_up(&seen, steps).await? {
        return Ok(false);
    }
    // From here on the log is purged only behind this copy; what was purged before is in the primary now.
    shared.status_table.set_store(copy.incarnation, StoreState::Joining);
    if !filling.catch_up(&shared.progress()?, steps).await? {
        return Ok(false);
    }
    // The content first: the mark must not be durable without it.
    copy.map.persist()?;
    copy.commit(&WriteSet::default(), &filling.received)?;
    copy.map.persist()?;
    for done in filling.waiting {
        let _ = done.send(Ok(()));
    }
    Ok(true)
}

/// Some keys of the primary from `from` on, where the next ones begin, and how far the primary was.
fn read(shared: &Shared, from: &[u8]) -> Result<(WriteSet, Option<Vec<u8>>, Progress), MetadataError> {
    let primary = shared.primary();
    let at = primary.map.snapshot();
    let read = read_part(&at, from, shared.fill_bytes).and_then(|part| Ok((part, at.mark()?)));
    let ((part, next), mark) = read.inspect_err(|_| {
        shared.suspect(primary.incarnation);
    })?;
    let progress = mark.map_or_else(|| Ok(Progress::default()), |m| Mark::decode(&m).map(|m| m.progress))?;
    Ok((part, next, progress))
}

/// About `bytes_max` bytes of `store` from the key `from` on, and the key at which the rest begins.
pub(crate) fn read_part(
    store: &dyn OrderedMap,
    from: &[u8],
    bytes_max: usize,
) -> Result<(WriteSet, Option<Vec<u8>>), MapError> {
    let mut part = WriteSet::default();
    let mut bytes = 0;
    let mut next = None;
    store.scan(from, END, &mut |key: &[u8], value: &[u8]| {
        if bytes >= bytes_max || part.len() >= STEP_KEYS {
            next = Some(key.to_vec());
            return false;
        }
        bytes += key.len() + value.len();
        part.record(key, Some(Bytes::copy_from_slice(value)));
        true
    })?;
    Ok((part, next))
}

impl Filling<'_> {
    fn take(&mut self, step: Step) -> Result<(), MetadataError> {
        match step {
            Step::Apply { changes, progress, .. } => {
                debug_assert!(progress.reaches(&self.received), "changes out of log order");
                self.received = progress;
                let Some(below) = &self.below else { return self.copy.commit_part(&changes) };
                let mut copied = WriteSet::default();
                for (key, change) in changes.iter().take_while(|(key, _)| *key < &below[..]) {
                    copied.record(key, change.clone());
                }
                if copied.is_empty() { Ok(()) } else { self.copy.commit_part(&copied) }
            }
            Step::Persist { done } => {
                self.waiting.push(done);
                Ok(())
            }
            // Only complete replicas are read or promoted. Dropping the channel refuses the request.
            Step::Read { .. } | Step::HandOver { .. } => Ok(()),
        }
    }

    /// Takes steps until everything up to `place` is in. False: there will be no more.
    async fn catch_up(
        &mut self,
        place: &Progress,
        steps: &mut mpsc::Receiver<Step>,
    ) -> Result<bool, MetadataError> {
        while !self.received.reaches(place) {
            match steps.recv().await {
                Some(step) => self.take(step)?,
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}
