//! Lists the chunks of some slots. Within a group they are adjacent, since a stripe's ID begins with its slot.

use super::ChunkStore;
use crate::index::PagedIndex;
use crate::service::{LIST_MAX, RUNS_MAX};
use crate::{ChunkInfo, ChunkKey, DriveError};
use env::BlockError;
use types::{ChunkId, GroupId, InodeId, Slot, StripeId};

/// Chunks read from the index before the listing may skip ahead.
const STEP: usize = 64;

/// The first key from `key` on that is in one of the runs.
fn next_inside(key: ChunkKey, runs: &[(Slot, Option<Slot>)]) -> Option<ChunkKey> {
    let start = |group, slot| ChunkKey {
        group,
        chunk: ChunkId { stripe: StripeId(InodeId::new(slot, 0).0), index: 0 },
    };
    let slot = InodeId(key.chunk.stripe.0).slot();
    match runs.iter().find(|(_, end)| end.is_none_or(|end| slot < end)) {
        Some((first, _)) => Some(key.max(start(key.group, *first))),
        None => Some(start(GroupId(key.group.0.checked_add(1)?), runs.first()?.0)),
    }
}

pub(super) fn list(index: &PagedIndex, from: ChunkKey, limit: usize) -> Result<Vec<ChunkInfo>, BlockError> {
    Ok(index.list(from, limit.min(LIST_MAX))?.into_iter().map(|located| located.info).collect())
}

impl ChunkStore {
    pub(super) async fn list_slots(
        &self,
        from: ChunkKey,
        limit: usize,
        runs: Vec<(Slot, Option<Slot>)>,
    ) -> Result<Vec<ChunkInfo>, DriveError> {
        if runs.len() > RUNS_MAX || !runs.is_sorted() {
            return Err(DriveError::Invalid("the runs of slots are too many or out of order".into()));
        }
        Ok(self.shared.index.run(move |index| list_runs(index, from, limit, &runs)).await?)
    }
}

fn list_runs(
    index: &PagedIndex,
    from: ChunkKey,
    limit: usize,
    runs: &[(Slot, Option<Slot>)],
) -> Result<Vec<ChunkInfo>, BlockError> {
    let (mut found, mut from, limit) = (Vec::new(), Some(from), limit.min(LIST_MAX));
    while let Some(at) = from.and_then(|key| next_inside(key, runs)).filter(|_| found.len() < limit) {
        let page = list(index, at, STEP)?;
        from = page.last().and_then(|last| last.key.next());
        found.extend(page.into_iter().filter(|chunk| next_inside(chunk.key, runs) == Some(chunk.key)));
    }
    found.truncate(limit);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{DISK_BYTES, content, formatted, key, request};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_chunks_of_the_runs_are_listed() {
        let disk = env::sim::SimDisk::new(1, DISK_BYTES);
        let store = formatted(&disk).await;
        for n in 0..200u16 {
            let stripe = InodeId::new(Slot(n % 5), n.into()).0;
            store.write(request(key(stripe), content(1, 0, 1))).await.unwrap();
        }
        let mut wanted = store.list(ChunkKey::FIRST, LIST_MAX).unwrap();
        wanted.retain(|chunk| matches!(InodeId(chunk.key.chunk.stripe.0).slot(), Slot(1 | 3)));
        let runs = [(Slot(1), Some(Slot(2))), (Slot(3), Some(Slot(4)))];
        assert_eq!(store.list_slots(ChunkKey::FIRST, LIST_MAX, runs.to_vec()).await.unwrap(), wanted);
        assert_eq!(store.list_slots(wanted[5].key, 70, runs.to_vec()).await.unwrap(), wanted[5..75]);
        assert!(store.list_slots(ChunkKey::FIRST, 9, Vec::new()).await.unwrap().is_empty());
        assert!(store.list_slots(ChunkKey::FIRST, 9, vec![runs[1], runs[0]]).await.is_err());
    }
}
