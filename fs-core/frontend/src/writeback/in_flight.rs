//! Tracks stripes that this frontend is writing and has not fully committed. However long that takes, they
//! must not be freed as leftovers, nor compacted before all their extents are committed.
//!
//! The table also has the results of the commands that have brought each stripe, so that no caller has to tell a
//! refusal from a lost reply by its error.

use super::WriteBack;
use crate::owners::peers::Upkeep;
use crate::propose::ProposalResult;
use namespace::replica::ReplicaAction;
use namespace::{Action, BatchStep, NewStripe, PutSource};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{FsError, FsId, StripeId};

/// Poll interval while waiting for a stripe to be committed.
const LOOK: Duration = Duration::from_millis(10);
/// How often to wait for the stripes in flight. Each wait gives up on a transaction after half a second.
const TRIES: u32 = 40;
/// For how long, if an owner is absent.
const TIMEOUT: Duration = Duration::from_secs(60);

/// All in-flight stripes. Each belongs to a write in progress.
#[derive(Clone, Default)]
pub(crate) struct InFlightStripes(Arc<Mutex<BTreeMap<StripeId, Entry>>>);

#[derive(Clone, Copy)]
struct Entry {
    fs: FsId,
    /// Commands that have brought the stripe, and have no reply from the state machine.
    in_doubt: u32,
    is_applied: bool,
}

/// A command on its way to a shard. Its stripes stay in doubt unless [`Proposal::end`] gets another result.
pub(crate) struct Proposal<'a> {
    table: &'a InFlightStripes,
    stripes: Vec<StripeId>,
}

/// Marks a stripe as in flight. Drop it after the last command that commits, or could commit, any of the
/// stripe.
pub(crate) struct InFlightGuard {
    stripes: InFlightStripes,
    pub(crate) stripe: StripeId,
}

impl InFlightStripes {
    /// Must be called before the first chunk of the stripe is written. Use each ID for one write only.
    pub(crate) fn lay(&self, fs: FsId, stripe: StripeId) -> InFlightGuard {
        let earlier = self.0.lock().insert(stripe, Entry { fs, in_doubt: 0, is_applied: false });
        debug_assert!(earlier.is_none(), "a stripe is written once");
        InFlightGuard { stripes: self.clone(), stripe }
    }

    pub(crate) fn has(&self, stripe: StripeId) -> bool {
        self.0.lock().contains_key(&stripe)
    }

    /// Must be called before a command is sent.
    pub(crate) fn propose(&self, action: &Action) -> Proposal<'_> {
        let proposal = Proposal { table: self, stripes: new_stripes(action) };
        proposal.update(|entry| entry.in_doubt += 1);
        proposal
    }

    /// The joint result of all commands that have brought a stripe, which is a refusal also if there was none. A
    /// refusal ends the stripe's flight, so that no rebuild waits for drives that are slow to free it.
    pub(crate) fn withdraw(&self, stripe: StripeId) -> ProposalResult {
        let mut table = self.0.lock();
        match table.get(&stripe).copied() {
            Some(Entry { is_applied: true, .. }) => ProposalResult::Applied,
            Some(Entry { in_doubt: 0, .. }) => {
                table.remove(&stripe);
                ProposalResult::Refused
            }
            _ => ProposalResult::InDoubt,
        }
    }
}

impl Proposal<'_> {
    pub(crate) fn end(self, result: ProposalResult) {
        if result != ProposalResult::InDoubt {
            self.update(|entry| {
                entry.in_doubt = entry.in_doubt.saturating_sub(1);
                entry.is_applied |= result == ProposalResult::Applied;
            });
        }
    }

    fn update(&self, change: impl Fn(&mut Entry)) {
        for stripe in &self.stripes {
            if let Some(entry) = self.table.0.lock().get_mut(stripe) {
                change(entry);
            }
        }
    }
}

/// The stripes to which an action gives their first record. Every action that can do so must be listed.
fn new_stripes(action: &Action) -> Vec<StripeId> {
    let mut ids = Vec::new();
    let mut add = |stripes: &[NewStripe]| ids.extend(stripes.iter().map(|new| new.stripe));
    match action {
        Action::Commit { stripes, .. }
        | Action::Put(namespace::Put { source: PutSource::Laid { stripes, .. }, .. }) => add(stripes),
        Action::Relocate { new: Some(stripe), .. }
        | Action::Replica { action: ReplicaAction::Write { stripe, .. }, .. } => {
            add(std::slice::from_ref(stripe))
        }
        Action::Batch { steps, .. } => {
            for (_, step) in steps {
                if let BatchStep::Append { stripes, .. } = step {
                    add(stripes);
                }
            }
        }
        _ => {}
    }
    ids
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.stripes.0.lock().remove(&self.stripe);
    }
}

impl WriteBack<'_> {
    /// Waits until every stripe begun before the call is committed or abandoned. Covers write-back, puts,
    /// destaging and compaction, at all owners.
    ///
    /// # Errors
    /// An error that means a change may still take effect, or any error from reading the metadata.
    #[env::boxed]
    pub async fn stripes_landed(&self) -> Result<(), FsError> {
        let (mut tries, end) = (1, tokio::time::Instant::now() + TIMEOUT);
        loop {
            match self.core.peers().on_all_owners(Upkeep::LandStripes).await {
                Ok(_) => return self.core.peers().await_all_owners().await,
                Err(FsError::Delay) if tries < TRIES && tokio::time::Instant::now() < end => tries += 1,
                Err(error) => return Err(error),
            }
        }
    }

    pub(crate) async fn own_stripes_landed(self) -> Result<(), FsError> {
        // A write-back that failed definitively has left no stripe.
        if let Err(error @ (FsError::Delay | FsError::Uncertain)) = self.flush_all().await {
            return Err(error);
        }
        let begun = self.state.in_flight.0.lock().clone();
        for (stripe, Entry { fs, .. }) in begun {
            while self.state.in_flight.has(stripe) && !self.core.knows_stripe(fs, stripe).await? {
                tokio::time::sleep(LOOK).await;
            }
        }
        if self.core.shards.settled_own().await { Ok(()) } else { Err(FsError::Delay) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PlacedStripe;
    use ProposalResult::{Applied, InDoubt, Refused};
    use types::GroupId;

    #[test]
    fn a_stripe_counts_as_refused_only_if_every_attempt_was() {
        let (stripe, group) = (StripeId(7), GroupId(0));
        let place = PlacedStripe { stripe, group, data_chunks: 1, parity_chunks: 0, cells: 1, length: 1 };
        let action = Action::Relocate { key: [0; 16], stripe, new: Some(place.as_new()), moves: Vec::new() };
        let after = |attempts: &[ProposalResult]| {
            let table = InFlightStripes::default();
            let _laid = table.lay(FsId(1), stripe);
            attempts.iter().for_each(|result| table.propose(&action).end(*result));
            table.withdraw(stripe)
        };
        assert_eq!([after(&[]), after(&[Refused, Refused])], [Refused; 2]);
        assert_eq!([after(&[InDoubt, Refused]), after(&[Refused, InDoubt])], [InDoubt; 2]);
        assert_eq!([after(&[Applied, Refused]), after(&[InDoubt, Applied])], [Applied; 2]);
        assert_eq!(InFlightStripes::default().withdraw(stripe), InDoubt);
    }
}
