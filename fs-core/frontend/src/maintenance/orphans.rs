//! Frees orphan chunks: those that unfinished writes left and no metadata refers to. The usage audit finds
//! them.
//!
//! Their writer may still commit them, after any delay. So the shard first records a tombstone
//! (`Action::Bury`): it refuses to commit such a stripe, and the writer, if there is one, writes another.

use super::gate::TOMBSTONES_MAX;
use super::{Maintenance, Recorded, Unreferenced};
use crate::PlacedStripe;
use namespace::Action;
use std::collections::BTreeMap;
use types::{Cred, FsError, FsId, InodeId, Slot, StripeId};

impl Maintenance<'_> {
    /// Frees those stripes in `unknown` that no filesystem has a record of, and those in `elsewhere`, which
    /// their writer ended up writing to another group.
    pub(super) async fn free_orphans(
        self,
        unknown: &[PlacedStripe],
        elsewhere: &[Unreferenced],
    ) -> Result<(), FsError> {
        let mut free = self.bury(unknown).await?;
        free.extend_from_slice(elsewhere);
        if !free.is_empty() {
            tracing::info!(stripes = free.len(), "freeing stripes that were never committed");
            self.free_unreferenced(&free).await;
        }
        Ok(())
    }

    /// Frees the chunks at a former place of a committed stripe, unless its record names them. If that cannot be
    /// decided now, they are checked later. Any owner may call this.
    #[env::boxed]
    pub async fn free_if_unreferenced(&self, place: PlacedStripe) {
        let recorded = self.recorded(&self.core.stale_view(), place).await;
        let is_decided = match recorded {
            Ok(Recorded::Here) => true,
            Ok(Recorded::Elsewhere(proof)) => self.free_orphans(&[], &[proof]).await.is_ok(),
            Ok(Recorded::Nowhere) => {
                self.core.stripes.may_free() && self.free_orphans(&[place], &[]).await.is_ok()
            }
            Ok(Recorded::MayMoveHere) | Err(_) => false,
        };
        if !is_decided {
            self.suspect(&[place]);
        }
    }

    /// Deletes tombstones of a previous run, whose stripes can no longer be committed.
    pub(super) async fn delete_tombstones(self, buried: Vec<StripeId>) -> Result<(), FsError> {
        let mut by_slot: BTreeMap<Slot, Vec<StripeId>> = BTreeMap::new();
        for stripe in buried {
            by_slot.entry(InodeId(stripe.0).slot()).or_default().push(stripe);
        }
        for stripes in by_slot.into_values() {
            for stripes in stripes.chunks(TOMBSTONES_MAX) {
                let action = Action::Unbury { stripes: stripes.to_vec() };
                self.core.propose_as(Cred::root(), FsId(0), action).await?;
            }
        }
        Ok(())
    }
}
