//! Extends a move of cells to the other writers of the same drives.
//!
//! Each owner of a cluster has a store, and one of them moves cells. Its *siblings* track their own changes and close
//! their own gates for it. Calls are not ordered, so each names its move. Clients that write chunks themselves are
//! covered by [`StripeStore::admit`].
//!
//! Any store may be replaced at any time. A new sibling has tracked nothing, so it fails the move in progress, and
//! changes no chunk before the moving store has confirmed its map. A sibling whose moving store is lost asks the successor.

use super::moves::{GATE_TIMEOUT, Tracked};
use super::sweep::POLL_INTERVAL;
use super::{DEADLINE, Inner, StripeStore};
use crate::{DataError, StripePlace};
use placement::CellState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::{sleep, timeout};

/// The most changed stripes in one reply.
pub(super) const CHANGES_MAX: usize = 4096;
/// How often a sibling asks whether a move is over, and reports unreadable stripes, if it has reason to.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const JOIN_INTERVAL: Duration = Duration::from_millis(50);

/// What the store that moves cells asks of its siblings, and they of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SiblingCall(pub(super) Step);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Waits until no request uses a map older than `epoch`.
    Reach { epoch: u64 },
    /// Ends earlier moves, and begins to track the changes to `rows`.
    Track { id: u64, epoch: u64, rows: BTreeSet<usize> },
    /// Takes changed stripes.
    Changes { id: u64 },
    /// Closes the gate.
    Close { id: u64 },
    /// Stops tracking, and opens the gate once the store has the map of `epoch`.
    End { id: u64, epoch: u64 },
    /// From a sibling. Succeeds if no map after `epoch` is durable or about to be, and the move `id` is over.
    Confirm { epoch: u64, id: Option<u64> },
    /// From a sibling: the stripes that it has found unreadable.
    Unreadable(Vec<StripePlace>),
}

/// The replies of all siblings, joined.
pub type SiblingFuture = Pin<Box<dyn Future<Output = Result<Vec<StripePlace>, DataError>> + Send>>;

/// The other stores that write to the same drives.
pub trait Siblings: Send + Sync + 'static {
    /// Passes `call` to [`StripeStore::serve_sibling`] of each. It fails if any has been deposed or does not answer.
    fn call(&self, call: SiblingCall) -> SiblingFuture;
}

/// The reply of a sibling that does not follow a move, as a new owner does not. Its text is part of the protocol.
pub const MOVE_ENDED: &str = "the move has ended";

/// The state of the store that moves cells.
#[derive(Default)]
pub(super) struct Leading {
    /// The moves that it has begun.
    pub(super) count: u64,
    pub(super) current: Option<u64>,
    /// The durable map may change without a further call to the siblings.
    pub(super) is_switching: bool,
}

/// A sibling's part in the moves.
#[derive(Default)]
pub(super) struct Following {
    current: Option<u64>,
    /// All moves up to this one have ended.
    ended: u64,
    closed: Option<OwnedRwLockWriteGuard<()>>,
}

impl Inner {
    pub(super) async fn ask_siblings(&self, step: Step) -> Result<Vec<StripePlace>, DataError> {
        match self.siblings.get() {
            Some(siblings) => siblings.call(SiblingCall(step)).await,
            None => Ok(Vec::new()),
        }
    }

    async fn reach(&self, epoch: u64) {
        while self.view().map.epoch < epoch {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn reach_in_time(&self, epoch: u64) -> Result<(), DataError> {
        let late = |_| DataError::Unavailable("an owner lacks the newest cluster map".into());
        timeout(DEADLINE, self.reach(epoch)).await.map_err(late)
    }

    async fn close_gate_for_sibling(&self) -> Result<OwnedRwLockWriteGuard<()>, DataError> {
        let closed = timeout(GATE_TIMEOUT, self.gate.clone().write_owned()).await;
        closed.map_err(|_| DataError::Unavailable("a write of another owner does not end".into()))
    }

    fn end_moves(&self, last: u64) {
        let mut following = self.following.lock();
        following.ended = following.ended.max(last);
        if following.current.take_if(|id| *id <= last).is_some() {
            *self.tracked.lock() = None;
            following.closed = None;
        }
    }
}

/// A sibling's calls to the store that moves cells, until the sibling is dropped.
async fn follow(
    weak: Weak<Inner>,
    leader: Arc<dyn Siblings>,
    mut joining: Option<OwnedRwLockWriteGuard<()>>,
) {
    while let Some(inner) = weak.upgrade() {
        let store = StripeStore { inner };
        let id = store.inner.following.lock().current;
        let confirm = SiblingCall(Step::Confirm { epoch: store.epoch(), id });
        if (joining.is_some() || id.is_some()) && leader.call(confirm).await.is_ok() {
            joining = None;
            store.inner.end_moves(id.unwrap_or(0));
        }
        let unreadable = store.take_unreadable();
        if !unreadable.is_empty()
            && leader.call(SiblingCall(Step::Unreadable(unreadable.clone()))).await.is_err()
        {
            unreadable.iter().for_each(|place| store.inner.note_unreadable(place));
        }
        drop(store);
        env::ticks::tick(if joining.is_some() { JOIN_INTERVAL } else { FOLLOW_INTERVAL }).await;
    }
}

impl StripeStore {
    /// Makes this a sibling of the store that `leader` calls. Call it before any use: changes of chunks and listings wait
    /// until that store has confirmed the map.
    pub fn follow(&self, leader: Arc<dyn Siblings>) {
        let closed = self.inner.gate.clone().try_write_owned().ok();
        debug_assert!(closed.is_some(), "the store is in use");
        env::spawn(follow(Arc::downgrade(&self.inner), leader, closed));
    }

    /// Names the other stores, on the one that rebuilds and moves. Only the first call counts.
    pub fn set_siblings(&self, siblings: Arc<dyn Siblings>) {
        self.inner.siblings.get_or_init(|| siblings);
    }

    /// Waits until the siblings have this store's map, and use no older one.
    ///
    /// # Errors
    /// `Unavailable`.
    #[env::boxed]
    pub async fn await_siblings(&self) -> Result<(), DataError> {
        self.inner.ask_siblings(Step::Reach { epoch: self.epoch() }).await.map(drop)
    }

    /// Answers another store.
    ///
    /// # Errors
    /// `Unavailable`; the move must be abandoned then.
    #[env::boxed]
    pub async fn serve_sibling(&self, SiblingCall(step): SiblingCall) -> Result<Vec<StripePlace>, DataError> {
        let inner = &self.inner;
        let check = |is_current: bool| {
            is_current.then_some(()).ok_or_else(|| DataError::Unavailable(MOVE_ENDED.into()))
        };
        match step {
            Step::Reach { epoch } => {
                inner.reach_in_time(epoch).await?;
                self.outlive_former_maps().await;
            }
            Step::Track { id, epoch, rows } => {
                inner.reach_in_time(epoch).await?;
                inner.end_moves(id.saturating_sub(1));
                let _closed = inner.close_gate_for_sibling().await?;
                let mut following = inner.following.lock();
                check(id > following.ended)?;
                following.current = Some(id);
                *inner.tracked.lock() = Some(Tracked { rows, changed: Vec::new() });
            }
            Step::Changes { id } => {
                let following = inner.following.lock();
                check(following.current == Some(id))?;
                if let Some(Tracked { changed, .. }) = &mut *inner.tracked.lock() {
                    return Ok(changed.split_off(changed.len().saturating_sub(CHANGES_MAX)));
                }
            }
            Step::Close { id } => {
                let closed = inner.close_gate_for_sibling().await?;
                let mut following = inner.following.lock();
                check(following.current == Some(id))?;
                following.closed = Some(closed);
            }
            Step::Confirm { epoch, id } => {
                let leading = inner.leading.lock();
                if leading.is_switching || (id.is_some() && leading.current == id) || self.epoch() > epoch {
                    return Err(DataError::Unavailable("the cluster map is changing".into()));
                }
            }
            Step::Unreadable(places) => places.iter().for_each(|place| inner.note_unreadable(place)),
            Step::End { id, epoch } => {
                inner.reach(epoch).await;
                inner.end_moves(id);
            }
        }
        Ok(Vec::new())
    }

    /// Accepts a stripe whose chunks a client has written under the map of `epoch`. Call it when they are durable,
    /// and before the stripe is committed.
    ///
    /// # Errors
    /// `Unavailable` if its row has changed since; `BadPlace`.
    #[env::boxed]
    pub async fn admit(&self, place: &StripePlace, epoch: u64) -> Result<(), DataError> {
        let mut change = self.inner.begin_change().await;
        change.touches(&[*place]);
        let view = self.inner.view();
        super::write::count_if_narrow(&self.inner, &view, place);
        let map = &view.map;
        let is_unchanged = epoch <= map.epoch
            && map.table().has(place.group)
            && place.cells(map)?.iter().all(|cell| cell.epoch <= epoch && cell.state != CellState::Lost);
        if is_unchanged {
            Ok(())
        } else {
            Err(DataError::Unavailable("the stripe's drives have changed".into()))
        }
    }
}
