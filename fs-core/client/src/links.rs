//! A session's links, one to each owner, and the choice among them.
//!
//! Each link connects and recovers by itself (`reconnect`), so a request waits only for the owner of its file. The
//! session's tables cover all owners; a recovery restores the part that is in its [`Scope`].

mod scope;

pub(crate) use scope::{Scope, locate};

use crate::heads::CallLimits;
use crate::suspension::Epochs;
use fabric::Client;
use futures_util::future::select_ok;
use parking_lot::Mutex;
use rpc::callback::WriteSeq;
use rpc::wire::{Answer, Call};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedRwLockReadGuard, RwLock, watch};
use tokio::time::Instant;
use types::{FileId, FsError};
use vfs::{FsResult, OpenId, OwnerId, OwnerMap};

/// Beyond this many inodes, a mount with a token forgets the owners of all. Each then costs one call again.
const LOCATIONS_MAX: usize = 1 << 17;
const LOCATE_RETRY: Duration = Duration::from_millis(100);

/// The connection to one owner.
pub(crate) type Member = Client<Call, Answer>;

/// Where a call goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum To {
    File(FileId),
    Owner(OwnerId),
}

impl To {
    pub(crate) const FIRST: To = To::Owner(OwnerId::FIRST);
}

/// What a session keeps for one shard group, over all its owners and connections.
#[derive(Default)]
pub(crate) struct Link {
    pub(crate) owner: OwnerId,
    /// The recovery lock. Each request holds it shared until the effects of its reply are recorded locally.
    /// Recovery holds it exclusively while it restores the owner's state from those records.
    pub(crate) recovery: Arc<RwLock<()>>,
    /// Held, inside the recovery lock, from requesting a write-behind delegation until the reply is recorded.
    pub(crate) asking: AsyncMutex<()>,
    pub(crate) limits: CallLimits,
    /// The number of a head session's latest expiry at this owner.
    pub(crate) expiry: AtomicU64,
    /// Whether the latest connection accepts [`Call::CachesPages`]. Changes only under the recovery lock.
    pub(crate) notifies_changes: AtomicBool,
    /// A forwarded open that the owner has confirmed on this connection. Set under the recovery lock.
    pub(crate) confirmed_open: Mutex<Option<OpenId>>,
    /// Notified by each use, which resumes the link or keeps it from being suspended.
    pub(crate) wanted: Notify,
}

/// A link with a connection on which it has recovered.
#[derive(Clone)]
pub(crate) struct Connected {
    pub(crate) link: Arc<Link>,
    pub(crate) member: Member,
}

/// Blocks recovery at one owner until the reply is recorded. Must not be held while sending another request.
pub(crate) struct RecoveryGuard {
    _recovery: OwnedRwLockReadGuard<()>,
    pub(crate) owner: OwnerId,
    /// The write's sequence number.
    pub(crate) written: WriteSeq,
    /// Whether the reply's information on a file is under an extended lease.
    pub(crate) lasts: bool,
    /// The content of the file that a lookup has found, under an open lease.
    pub(crate) content: Option<bytes::Bytes>,
    /// The write-behind delegation that came with a create, and the verifier of writes.
    pub(crate) delegated: Option<(types::DelegationId, vfs::Verifier)>,
}

impl Connected {
    /// Blocks the next recovery. Returns `None` if the connection has ended.
    pub(crate) async fn guard(&self) -> Option<RecoveryGuard> {
        let _recovery = self.link.recovery.clone().read_owned().await;
        let guard = RecoveryGuard {
            _recovery,
            owner: self.link.owner,
            written: 0,
            lasts: false,
            content: None,
            delegated: None,
        };
        (!self.member.is_closed()).then_some(guard)
    }
}

struct Entry {
    link: Arc<Link>,
    /// The connection, or since when there has been none.
    member: Result<Member, Instant>,
    /// It has no connection by agreement with its owner.
    is_suspended: bool,
}

impl Entry {
    fn connected(&self) -> Option<Connected> {
        let member = self.member.as_ref().ok().filter(|member| !member.is_closed())?;
        Some(Connected { link: self.link.clone(), member: member.clone() })
    }
}

struct State {
    map: OwnerMap,
    /// Counts the changes of `map`.
    generation: u64,
    /// By [`OwnerId`].
    entries: Vec<Entry>,
    /// The known owners of files for a mount with a token, whose inode numbers do not show their slots.
    locations: Option<Mutex<HashMap<FileId, OwnerId>>>,
    /// The error of all requests, once there will be no further connection.
    end: Option<FsError>,
    epochs: Option<Epochs>,
}

impl State {
    fn owner_of(&self, to: To) -> Option<OwnerId> {
        match (to, &self.locations) {
            (To::Owner(owner), _) => Some(owner),
            (To::File(file), Some(known)) if self.entries.len() > 1 => known.lock().get(&file).copied(),
            (To::File(file), _) => Some(self.map.of_file(file)),
        }
    }

    fn is_down(&self, to: To) -> bool {
        match self.owner_of(to) {
            Some(owner) => self.entries.get(usize::from(owner.0)).and_then(Entry::connected).is_none(),
            None => self.connected().next().is_none(),
        }
    }

    fn connected(&self) -> impl Iterator<Item = Connected> {
        self.entries.iter().filter_map(Entry::connected)
    }
}

fn entry(owner: OwnerId) -> Entry {
    Entry {
        link: Arc::new(Link { owner, ..Link::default() }),
        member: Err(Instant::now()),
        is_suspended: false,
    }
}

/// All links of a session.
pub(crate) struct Links(watch::Sender<State>);

impl Links {
    /// Links without connections. `is_sealed`: the session sees encrypted inode numbers.
    pub(crate) fn new(map: OwnerMap, is_sealed: bool) -> Links {
        let entries = map.owners().map(|(owner, _)| entry(owner)).collect();
        let locations = is_sealed.then(Mutex::default);
        Links(watch::Sender::new(State { map, generation: 0, entries, locations, end: None, epochs: None }))
    }

    pub(crate) fn map(&self) -> OwnerMap {
        self.0.borrow().map.clone()
    }

    /// The number of owners.
    pub(crate) fn count(&self) -> usize {
        self.0.borrow().entries.len()
    }

    /// Changes whenever the shards are regrouped.
    pub(crate) fn generation(&self) -> u64 {
        self.0.borrow().generation
    }

    /// All links, by [`OwnerId`].
    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        self.0.borrow().entries.iter().map(|entry| entry.link.clone()).collect()
    }

    /// Returns `None` if a mount with a token has yet to ask.
    pub(crate) fn owner_of(&self, to: To) -> Option<OwnerId> {
        self.0.borrow().owner_of(to)
    }

    /// Whether a call would have to wait for a connection.
    pub(crate) fn is_down(&self, to: To) -> bool {
        let state = self.0.borrow();
        state.end.is_none() && state.is_down(to)
    }

    /// Waits until there is no connection for such a call.
    pub(crate) async fn lost(&self, to: To) {
        drop(self.0.subscribe().wait_for(|state| state.is_down(to)).await);
    }

    /// The owners that lack a connection, and for how long they have had none.
    pub(crate) fn missing(&self) -> Vec<(OwnerId, Duration)> {
        let missing = |entry: &Entry| Some((entry.link.owner, entry.member.as_ref().err()?.elapsed()));
        self.0.borrow().entries.iter().filter(|entry| !entry.is_suspended).filter_map(missing).collect()
    }

    /// Waits until there are connections that `is_wanted` accepts, and returns them.
    pub(crate) async fn connected(&self, is_wanted: impl Fn(&Connected) -> bool) -> FsResult<Vec<Connected>> {
        let mut changes = self.0.subscribe();
        let state =
            changes.wait_for(|state| state.end.is_some() || state.connected().any(|it| is_wanted(&it))).await;
        let state = state.map_err(|_| FsError::Io)?;
        state.end.map_or_else(|| Ok(state.connected().filter(&is_wanted).collect()), Err)
    }

    /// Waits until some owner is connected.
    pub(crate) async fn any(&self) -> FsResult<()> {
        let mut changes = self.0.subscribe();
        let state = changes.wait_for(|state| state.end.is_some() || state.connected().next().is_some()).await;
        state.map_err(|_| FsError::Io)?.end.map_or(Ok(()), Err)
    }

    /// Waits for the connection to an owner. Fails with [`FsError::Stale`] for one that a regrouping has removed.
    pub(crate) async fn reach(&self, to: To) -> FsResult<Connected> {
        let mut changes = self.0.subscribe();
        loop {
            let is_located = {
                let state = changes.borrow_and_update();
                state.end.map_or(Ok(()), Err)?;
                let entry = state.owner_of(to).map(|owner| state.entries.get(usize::from(owner.0)));
                if let Some(entry) = entry {
                    let entry = entry.ok_or(FsError::Stale)?;
                    entry.link.wanted.notify_one();
                    if let Some(connected) = entry.connected() {
                        return Ok(connected);
                    }
                }
                entry.is_some()
            };
            match to {
                To::File(file) if !is_located => Box::pin(self.locate(file)).await?,
                _ => changes.changed().await.map_err(|_| FsError::Io)?,
            }
        }
    }

    /// Like [`Self::reach`], and blocks the next recovery at that owner.
    pub(crate) async fn enter(&self, to: To) -> FsResult<(Connected, RecoveryGuard)> {
        loop {
            let connected = self.reach(to).await?;
            if let Some(guard) = connected.guard().await {
                return Ok((connected, guard));
            }
        }
    }

    /// Tries to learn the owner of a file. Asks all owners, since any may have just failed.
    async fn locate(&self, file: FileId) -> FsResult<()> {
        let (generation, mut calls) = (self.generation(), Vec::new());
        for Connected { member, .. } in self.connected(|_| true).await? {
            calls.push(Box::pin(scope::locate(member, vec![file])));
        }
        if calls.is_empty() {
            return Ok(());
        }
        match select_ok(calls).await.ok() {
            Some((located, _)) => self.learn(generation, located),
            None => tokio::time::sleep(LOCATE_RETRY).await,
        }
        Ok(())
    }

    /// Records the owners of files, unless the shards have been regrouped since `generation`.
    pub(crate) fn learn(&self, generation: u64, located: impl IntoIterator<Item = (FileId, OwnerId)>) {
        let state = self.0.borrow();
        if let Some(known) = state.locations.as_ref().filter(|_| state.generation == generation) {
            let mut known = known.lock();
            if known.len() >= LOCATIONS_MAX {
                known.clear();
            }
            known.extend(located);
        }
    }

    /// Sets or clears the connection to an owner, and closes the previous one.
    pub(crate) fn set(&self, owner: OwnerId, member: Option<Member>) {
        self.0.send_modify(|state| {
            let Some(entry) = state.entries.get_mut(usize::from(owner.0)) else { return };
            entry.member.iter().for_each(Member::close);
            entry.member = member.filter(|_| state.end.is_none()).ok_or_else(Instant::now);
            entry.is_suspended = false;
            *entry.link.confirmed_open.lock() = None;
        });
    }

    /// Closes the connection to an owner, which does not count as missing until the next [`Self::set`].
    pub(crate) fn suspend(&self, owner: OwnerId) {
        self.0.send_modify(|state| {
            let Some(entry) = state.entries.get_mut(usize::from(owner.0)) else { return };
            entry.member.iter().for_each(Member::close);
            (entry.member, entry.is_suspended) = (Err(Instant::now()), true);
        });
    }

    pub(crate) fn is_suspended(&self, owner: OwnerId) -> bool {
        self.0.borrow().entries.get(usize::from(owner.0)).is_some_and(|entry| entry.is_suspended)
    }

    pub(crate) fn set_epochs(&self, epochs: Epochs) {
        self.0.send_modify(|state| state.epochs = Some(epochs));
    }

    /// Returns `None` unless the first link is following them.
    pub(crate) fn epochs(&self) -> Option<Epochs> {
        self.0.borrow().epochs.clone().filter(|epochs| epochs.has_changed().is_ok())
    }

    /// Adopts another map of slots, once every reply under the old one is recorded. No link may be reconnecting.
    pub(crate) async fn regroup(&self, map: OwnerMap) {
        let links = self.all();
        links.iter().for_each(|link| self.set(link.owner, None));
        for link in links {
            drop(link.recovery.write().await);
        }
        self.0.send_modify(|state| {
            state.entries.truncate(1);
            state.entries.extend(map.owners().skip(1).map(|(owner, _)| entry(owner)));
            state.locations.iter_mut().for_each(|known| known.get_mut().clear());
            (state.map, state.generation) = (map, state.generation + 1);
        });
    }

    /// Closes all connections for good. Waiting and later requests fail with `error`.
    pub(crate) fn end(&self, error: FsError) {
        self.0.send_modify(|state| state.end = state.end.or(Some(error)));
        self.all().iter().for_each(|link| self.set(link.owner, None));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures_util::FutureExt;
    use types::{FsId, InodeId, Slot};

    /// An owner that has all files.
    struct Second;

    impl fabric::Handler<Call, Answer> for Second {
        async fn handle(&self, _: &fabric::Peer, _: Call, _: Bytes) -> (Answer, Bytes) {
            (Answer::Located(vec![OwnerId(1)]), Bytes::new())
        }
    }

    /// Two owners, of which only the second is connected.
    fn links(is_sealed: bool) -> Links {
        let map = OwnerMap::new(vec![1, 2], vec![(Slot(0), OwnerId(0)), (Slot(1), OwnerId(1))]).unwrap();
        let links = Links::new(map, is_sealed);
        links.set(OwnerId(1), Some(Member::in_process(Arc::new(Second), &rpc::wire::limits())));
        links
    }

    fn file_in(slot: u16) -> To {
        To::File(FileId { fs: FsId(1), ino: InodeId::new(Slot(slot), 9) })
    }

    #[tokio::test]
    async fn a_request_waits_only_for_its_owner_and_a_regrouping_for_all_replies() {
        let links = links(false);
        assert!(links.enter(file_in(0)).now_or_never().is_none());
        let (connected, guard) = links.enter(file_in(1)).await.unwrap();
        assert!(links.regroup(OwnerMap::single(1)).now_or_never().is_none());
        assert!(connected.member.is_closed() && links.count() == 2);
        drop(guard);
        links.regroup(OwnerMap::single(1)).await;
        assert_eq!(links.owner_of(file_in(1)), Some(OwnerId::FIRST));
        assert_eq!(links.reach(To::Owner(OwnerId(1))).await.err(), Some(FsError::Stale));
    }

    #[tokio::test]
    async fn a_mount_with_a_token_asks_any_owner_where_a_file_is() {
        assert_eq!(links(true).reach(file_in(0)).await.unwrap().link.owner, OwnerId(1));
    }
}
