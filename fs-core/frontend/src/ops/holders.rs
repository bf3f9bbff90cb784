//! Lists the opens and locks of an inode.

use crate::Frontend;
use locking::{CacheKey, Conflict, Locks, Space};
use types::FsError;
use vfs::{ClientId, Ctx, HeldLock, HeldOpen, ListHolders, ListHoldersReply};

pub(crate) async fn list_holders(
    fe: &Frontend,
    _: &Ctx,
    request: ListHolders,
) -> Result<ListHoldersReply, FsError> {
    Ok(fe.locks.read(request.file, holders))
}

fn holders(locks: &Locks) -> ListHoldersReply {
    let opens = locks.opens().map(|(open, client, mode, handle)| {
        let is_oplock = locks.cache_request(open).and_then(|it| it.key).is_some_and(CacheKey::is_oplock);
        let cache = locks.caching(open).map(|state| (state, is_oplock));
        HeldOpen { client: ClientId(client.0), handle, mode, cache }
    });
    let held = |space: Option<Space>, Conflict { owner, range, mode }| HeldLock {
        owner: owner.into(),
        space: space.map(Into::into),
        range,
        kind: mode.into(),
    };
    let advisory = [Space::Range, Space::Flock]
        .into_iter()
        .flat_map(|space| locks.held_in(space).map(move |lock| held(Some(space), *lock)));
    ListHoldersReply {
        opens: opens.collect(),
        locks: advisory.chain(locks.handle_locks().map(|lock| held(None, lock))).collect(),
        delegations: Vec::new(),
        waiting: locks.counts().1 as u64,
        is_delete_pending: locks.is_delete_pending(),
    }
}

impl Frontend {
    /// The number of a client's opens.
    #[must_use]
    pub fn open_count(&self, client: ClientId) -> usize {
        self.opens.of_client(client).len()
    }
}
