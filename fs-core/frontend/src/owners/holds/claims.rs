//! Ties a command to the holds that guard it.
//!
//! An operation runs [`under`] the claims of its holds. Its command then reaches each shard through that shard's
//! owner, which logs it only if it still keeps those holds, and keeps them until the shard has replied. From then on
//! the transaction's durable key locks guard the inodes, at a successor too.

use super::files::FileCall;
use super::{ExclusiveOpen, Holds, Opened, Ticket};
use crate::Frontend;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use metadata::{Courier, Course, MetadataError, Proposal, Run, Verdict};
use namespace::{Command, Outcome};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;
use tokio::task::futures::TaskLocalFuture;
use types::{Feature, FsError, Slot};
use vfs::{FsResult, OwnerId};

tokio::task_local! {
    /// Not part of `Ctx`, which clients send.
    static CLAIMS: Vec<Claim>;
}

/// Names a hold that a command relies on.
#[derive(Clone, Serialize, Deserialize)]
pub struct Claim {
    pub(super) holder: OwnerId,
    /// The holder's tenure.
    pub(super) run: Run,
    pub(super) ticket: Ticket,
    #[serde(skip)]
    pub(super) status: Arc<Status>,
}

/// What the coordinator knows about a hold.
#[derive(Default)]
pub(super) struct Status {
    /// The call that carried the hold has returned.
    pub(super) has_ended: AtomicBool,
    /// A command under the hold has an unknown outcome.
    pub(super) is_in_doubt: AtomicBool,
}

impl Claim {
    pub(super) fn has_ended(&self) -> bool {
        self.status.has_ended.load(Ordering::Acquire)
    }
}

/// Runs `work` under `claims` and under those of the caller, even if another task polls it. A change of directory
/// entries that it proposes fails with [`FsError::Delay`] if one of the holds is lost.
pub fn under<F: Future>(mut claims: Vec<Claim>, work: F) -> TaskLocalFuture<Vec<Claim>, F> {
    claims.extend(current());
    CLAIMS.scope(claims, work)
}

pub(super) fn current() -> Vec<Claim> {
    CLAIMS.try_with(Vec::clone).unwrap_or_default()
}

/// A hold's guards stay while any clone of this exists.
pub(super) type Retainer = Arc<oneshot::Sender<Infallible>>;

/// The holds whose guards this owner has.
#[derive(Default)]
pub(super) struct Kept(Mutex<BTreeMap<Ticket, Retainer>>);

/// Removes a hold from [`Kept`] when dropped.
struct Listed<'a>(&'a Kept, Ticket);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

impl Kept {
    /// Honours `ticket` until `call` ends, and then waits for the commands that were admitted under it.
    pub(super) async fn during<T>(&self, ticket: Ticket, call: impl Future<Output = T>) -> T {
        let (retainer, released) = oneshot::channel();
        self.0.lock().insert(ticket, Arc::new(retainer));
        let listed = Listed(self, ticket);
        let result = call.await;
        drop(listed);
        // Nothing is ever sent.
        let _ = released.await;
        result
    }
}

impl Holds {
    /// Keeps this owner's holds among `claims` in force. Fails if one has ended, or if any holder has a successor.
    pub(super) fn retain(&self, claims: &[Claim]) -> FsResult<Vec<Retainer>> {
        if self.0.ignores_claims.load(Ordering::Relaxed) {
            return Ok(Vec::new());
        }
        // A third owner's successor may have greeted only this owner's predecessor.
        let epochs = self.owners().epochs().borrow().clone();
        let is_superseded = |claim: &Claim| {
            epochs.get(usize::from(claim.holder.0)).is_some_and(|epoch| *epoch > claim.run.epoch)
        };
        if claims.iter().any(is_superseded) {
            return Err(FsError::Delay);
        }
        let kept = self.0.kept.0.lock();
        let own = claims.iter().filter(|claim| claim.holder == self.owners().own());
        own.map(|claim| kept.get(&claim.ticket).cloned().ok_or(FsError::Delay)).collect()
    }
}

struct HoldCourier {
    holds: Holds,
    claims: Vec<Claim>,
}

impl Courier for HoldCourier {
    fn deliver(&self, slot: Slot, proposal: Proposal) -> BoxFuture<'_, Result<Verdict, MetadataError>> {
        Box::pin(async move {
            if self.claims.iter().any(Claim::has_ended) {
                return Err(MetadataError::Busy);
            }
            let owner = self.holds.owners().map().of_slot(slot);
            match self.holds.call(owner, FileCall::Propose(self.claims.clone(), proposal)).await {
                Ok(verdict) => Ok(verdict),
                Err(FsError::Delay) => Err(MetadataError::Busy),
                Err(error) => {
                    Err(MetadataError::InDoubt(format!("owner {} did not reply: {error}", owner.0)))
                }
            }
        })
    }
}

/// Submits `command`, which `encoded` encodes. Holds guard only changes of entries, and not the write-back or the
/// cleanup that an operation does on its way.
pub(crate) async fn submit(
    fe: &Frontend,
    command: &Command,
    encoded: Bytes,
    course: Course,
) -> Result<Bytes, MetadataError> {
    let claims = current();
    if claims.is_empty()
        || command.action.names()[0].is_none()
        || fe.holds.0.ignores_claims.load(Ordering::Relaxed)
    {
        return fe.shards.submit(None, command.home(), encoded, course).await;
    }
    let courier: Arc<dyn Courier> = Arc::new(HoldCourier { holds: fe.holds.clone(), claims: claims.clone() });
    let result = fe.shards.submit(Some(courier), command.home(), encoded, course).await;
    if !matches!(
        result,
        Ok(_) | Err(MetadataError::Busy | MetadataError::Refused(_) | MetadataError::TooLarge(_))
    ) {
        claims.iter().for_each(|claim| claim.status.is_in_doubt.store(true, Ordering::Release));
    }
    result
}

/// Has `owner` admit and submit a change of entries, and run `open` after it. The caller's own guards count as one
/// more hold.
pub(crate) async fn submit_at(
    fe: &Frontend,
    owner: OwnerId,
    command: &Command,
    open: Option<&ExclusiveOpen<'_>>,
) -> FsResult<Outcome> {
    let (holds, mut claims) = (&fe.holds, current());
    if claims.iter().any(Claim::has_ended) {
        return Err(FsError::Delay);
    }
    let ticket = holds.ticket();
    claims.push(Claim { holder: holds.owners().own(), run: holds.0.run, ticket, status: Arc::default() });
    let (sent, encoded) = (claims.clone(), command.encode()?);
    let call = async {
        let Some(open) = open.filter(|_| fe.supports(Feature::ForwardedOpens)) else {
            return holds.call::<Outcome>(owner, FileCall::Submit(sent, encoded)).await;
        };
        let call = FileCall::SubmitAndOpen(sent, encoded, open.forwarded());
        let (outcome, opened) = holds.call::<(Outcome, Option<Opened>)>(owner, call).await?;
        if let Some(opened) = opened {
            open.opened.get_or_init(|| opened);
        }
        Ok(outcome)
    };
    let result = holds.0.kept.during(ticket, call).await;
    if matches!(result, Err(FsError::Uncertain)) {
        claims.iter().for_each(|claim| claim.status.is_in_doubt.store(true, Ordering::Release));
        // The command may have changed an inode of this owner, and left an orphan or an intent to drain.
        fe.ledger.mark_all();
        fe.maintenance().needs_scan.store(true, Ordering::Relaxed);
        if fe.watches().are_active() {
            fe.watches().overflow(command.fs);
            Box::pin(fe.watches().pass_events_on()).await;
        }
    }
    result
}

/// The shard owner's side of [`submit`].
pub(super) async fn accept(fe: &Frontend, claims: &[Claim], proposal: Proposal) -> FsResult<Verdict> {
    let _retained = fe.holds.retain(claims)?;
    let holders = claims.iter().map(|claim| claim.run).collect();
    Ok(fe.shards.accept(holders, proposal).await)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::poll_immediate;

    #[tokio::test]
    async fn a_lost_hold_admits_nothing_and_outlasts_what_it_has_admitted() {
        let holds = Holds::default();
        let (ticket, (lose, lost)) = (holds.ticket(), oneshot::channel::<()>());
        let claims = [Claim { holder: OwnerId::FIRST, run: Run::default(), ticket, status: Arc::default() }];
        assert!(holds.retain(&claims).is_err());
        let mut keeping = Box::pin(holds.0.kept.during(ticket, lost));
        assert!(poll_immediate(&mut keeping).await.is_none());
        let command = holds.retain(&claims);
        assert!(command.is_ok());
        drop(lose);
        assert!(poll_immediate(&mut keeping).await.is_none());
        assert!(holds.retain(&claims).is_err());
        drop(command);
        assert!(poll_immediate(&mut keeping).await.is_some());
    }
}
