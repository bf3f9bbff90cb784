//! Frees orphan chunks: those that unfinished writes left and no metadata refers to. The usage audit finds
//! them.
//!
//! Their writer may still commit them, after any delay. So the shard first records a tombstone
//! (`Action::Bury`): it refuses to commit such a stripe, and the writer, if there is one, writes another.

use super::Maintenance;
use crate::PlacedStripe;
use crate::propose::unexpected;
use namespace::{Action, Reply};
use std::collections::{BTreeMap, BTreeSet};
use types::{Cred, FsError, FsId, InodeId, Slot, StripeId};

/// Stripes per command.
const STRIPES: usize = 256;

impl Maintenance<'_> {
    /// Frees those stripes in `unknown` that no filesystem has a record of, and those in `elsewhere`, which
    /// their writer ended up writing to another group.
    pub(super) async fn free_orphans(
        self,
        unknown: &[PlacedStripe],
        elsewhere: &[PlacedStripe],
    ) -> Result<(), FsError> {
        let mut by_slot: BTreeMap<Slot, BTreeSet<StripeId>> = BTreeMap::new();
        for place in unknown {
            by_slot.entry(InodeId(place.stripe.0).slot()).or_default().insert(place.stripe);
        }
        let mut buried = BTreeSet::new();
        for stripes in by_slot.into_values() {
            let stripes: Vec<StripeId> = stripes.into_iter().collect();
            for stripes in stripes.chunks(STRIPES) {
                let action = Action::Bury { stripes: stripes.to_vec() };
                match self.core.propose_as(Cred::root(), FsId(0), action).await? {
                    Reply::Buried(stripes) => buried.extend(stripes),
                    reply => return Err(unexpected(&reply)),
                }
            }
        }
        let mut free: Vec<PlacedStripe> =
            unknown.iter().filter(|place| buried.contains(&place.stripe)).copied().collect();
        free.extend(elsewhere);
        if !free.is_empty() {
            tracing::info!(stripes = free.len(), "freeing stripes that were never committed");
            self.free_unneeded(&free).await;
        }
        Ok(())
    }

    /// Deletes tombstones of a previous run, whose stripes can no longer be committed.
    pub(super) async fn delete_tombstones(self, buried: Vec<StripeId>) -> Result<(), FsError> {
        let mut by_slot: BTreeMap<Slot, Vec<StripeId>> = BTreeMap::new();
        for stripe in buried {
            by_slot.entry(InodeId(stripe.0).slot()).or_default().push(stripe);
        }
        for stripes in by_slot.into_values() {
            for stripes in stripes.chunks(STRIPES) {
                let action = Action::Unbury { stripes: stripes.to_vec() };
                self.core.propose_as(Cred::root(), FsId(0), action).await?;
            }
        }
        Ok(())
    }
}
