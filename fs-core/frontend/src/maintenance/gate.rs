//! The gate before every free (law 3). [`crate::Stripes::free`] takes an [`Unreferenced`], which only this module
//! can make. Each proof rests on a fact that no later command can undo:
//!
//! - The stripe has a garbage record, or a tombstone.
//! - The stripe's record names another place, from which it cannot move here.
//! - The stripe was granted to a previous run, which the log refuses, and has no record.
//! - The shard has refused every command that has brought the place.
//!
//! Only `plexus fsck --repair` takes back a garbage record or a tombstone, if damage has left one for a stripe in use.
//!
//! A place without a proof becomes a suspect, which [`super::abandoned`] checks later.

use super::Maintenance;
use crate::metadata_read::read;
use crate::propose::{ProposalResult, unexpected};
use crate::{PlacedStripe, StripeError, View};
use map::OrderedMap;
use metadata::Locking;
use namespace::queries::accounts;
use namespace::queries::pending::{self, StripeAt};
use namespace::{Action, Reply};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{Cred, FsError, FsId, InodeId, Slot, StripeId};

/// Tombstones per command.
pub(super) const TOMBSTONES_MAX: usize = 256;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Proof that no file, snapshot or clone refers to the chunks at a place, or ever will.
#[derive(Clone, Copy, Debug)]
pub struct Unreferenced(PlacedStripe);

impl Unreferenced {
    /// The place whose chunks may be freed.
    #[must_use]
    pub fn place(&self) -> PlacedStripe {
        self.0
    }
}

/// A stripe that has a garbage record.
pub(super) struct Garbage {
    pub(super) at: StripeAt,
    /// `None` for a tiered stripe, which has no chunks.
    pub(super) chunks: Option<Unreferenced>,
    /// Bytes on drives.
    pub(super) stored: u64,
}

/// What a stripe's record says about the chunks at one place.
#[derive(Clone, Copy)]
pub(crate) enum Recorded {
    /// It names their group. Within one group, chunks have the same names wherever they are.
    Here,
    /// It names another group, but a re-encoding may be about to commit these chunks.
    MayMoveHere,
    /// It names another group or a tier object, for good.
    Elsewhere(Unreferenced),
    /// The stripe has no record, but its writer may yet commit it.
    Nowhere,
}

impl Maintenance<'_> {
    /// Returns one result for each proof, in order.
    pub(super) async fn free_chunks(self, proofs: &[Unreferenced]) -> Vec<Result<(), StripeError>> {
        if cfg!(debug_assertions) {
            self.assert_unreferenced(proofs);
        }
        self.core.stripes.free(proofs).await
    }

    /// Checks the proofs against the applied state of the shards that can be read without waiting.
    fn assert_unreferenced(self, proofs: &[Unreferenced]) {
        let view = self.core.shards.view(Locking::AllOthers(None));
        for Unreferenced(place) in proofs {
            if let Ok(Some(known)) = accounts::find_stripe(&view, place.stripe)
                && known.live
                && known.record.group == place.group
            {
                crate::sim::WRONG_FREE.set(true);
                panic!("{place:?} is about to be freed, but a file refers to it");
            }
        }
    }

    /// Frees chunks: now, or when their drives answer again.
    #[env::boxed]
    pub async fn free_unreferenced(&self, proofs: &[Unreferenced]) {
        for (proof, result) in proofs.iter().zip(self.free_chunks(proofs).await) {
            if let Err(error) = result {
                tracing::warn!(%error, "cannot free unused stripe; will retry");
                self.suspect(&[proof.0]);
            }
        }
    }

    /// Gives up stripes in flight, which the caller will not propose again. Safe after any error: a stripe that has
    /// been committed stays, and one that may have been is checked later.
    #[env::boxed]
    pub(crate) async fn free_unneeded(&self, places: &[PlacedStripe]) {
        let mut refused = Vec::new();
        for place in places {
            match self.core.write_back().in_flight.withdraw(place.stripe) {
                ProposalResult::Applied => {}
                ProposalResult::Refused => refused.push(Unreferenced(*place)),
                ProposalResult::InDoubt => self.suspect(&[*place]),
            }
        }
        self.free_unreferenced(&refused).await;
    }

    /// Reads up to `limit` garbage records of a slot, in order, after `after`.
    pub(super) async fn read_garbage(
        self,
        view: &View,
        slot: Slot,
        after: Option<StripeAt>,
        limit: usize,
    ) -> Result<Vec<Garbage>, FsError> {
        let mut garbage = Vec::new();
        let look = |map: &dyn OrderedMap| {
            self.core.undecodable.skip(map, |map| pending::garbage(map, slot, after, limit))
        };
        for (at, record) in read(view, look).await? {
            let chunks = (!record.is_tiered()).then(|| Unreferenced(PlacedStripe::of(at.stripe, &record)));
            garbage.push(Garbage { at, chunks, stored: record.stored_bytes() });
        }
        Ok(garbage)
    }

    /// Looks up the record of a stripe. Take `view` after the chunks at `place` have been seen.
    pub(crate) async fn recorded(self, view: &View, place: PlacedStripe) -> Result<Recorded, FsError> {
        let look = |map: &dyn OrderedMap| {
            self.core.undecodable.unless_damaged(map, |map| accounts::find_stripe(map, place.stripe))
        };
        // An undecodable record may name this place.
        let Some(known) = read(view, look).await? else { return Ok(Recorded::Here) };
        let Some(known) = known else { return Ok(Recorded::Nowhere) };
        let (named, stripes) = (PlacedStripe::of(place.stripe, &known.record), &self.core.stripes);
        Ok(if named.group == place.group {
            Recorded::Here
        } else if !known.record.is_tiered()
            && (stripes.is_reencoding(named.group) || stripes.widening_group(named) == Some(place.group))
        {
            Recorded::MayMoveHere
        } else {
            Recorded::Elsewhere(Unreferenced(place))
        })
    }

    /// The proof for chunks that a previous run has left. `born` is a view from before this run granted any ID, and
    /// `recorded` is newer.
    pub(super) async fn prove_leftover(
        self,
        born: &View,
        place: PlacedStripe,
        recorded: Recorded,
    ) -> Result<Option<Unreferenced>, FsError> {
        if matches!(recorded, Recorded::Here | Recorded::MayMoveHere) {
            return Ok(None);
        }
        let look = |map: &dyn OrderedMap| {
            self.core.undecodable.unless_damaged(map, |map| pending::was_granted(map, place.stripe))
        };
        let is_old = read(born, look).await? == Some(true);
        Ok((is_old || self.state.frees_early).then_some(Unreferenced(place)))
    }

    /// Has the shards write a tombstone for each of these stripes that has no record.
    pub(super) async fn bury(self, places: &[PlacedStripe]) -> Result<Vec<Unreferenced>, FsError> {
        let mut by_slot: BTreeMap<Slot, BTreeSet<StripeId>> = BTreeMap::new();
        for place in places {
            by_slot.entry(InodeId(place.stripe.0).slot()).or_default().insert(place.stripe);
        }
        let mut buried = BTreeSet::new();
        for stripes in by_slot.into_values() {
            let stripes: Vec<StripeId> = stripes.into_iter().collect();
            for stripes in stripes.chunks(TOMBSTONES_MAX) {
                let action = Action::Bury { stripes: stripes.to_vec() };
                match self.core.propose_as(Cred::root(), FsId(0), action).await? {
                    Reply::Buried(stripes) => buried.extend(stripes),
                    reply => return Err(unexpected(&reply)),
                }
            }
        }
        Ok(places.iter().filter(|place| buried.contains(&place.stripe)).copied().map(Unreferenced).collect())
    }

    /// Records that the stripe at `old` is at `new` now, and returns the proof for `old`. If the stripe is no longer
    /// live on the drives, frees the copy and returns `None`. Does not return while the command may yet take effect.
    ///
    /// # Errors
    /// Any other error of the command. Both copies stay.
    #[env::boxed]
    pub async fn restripe(
        &self,
        fs: FsId,
        old: PlacedStripe,
        new: PlacedStripe,
    ) -> Result<Option<Unreferenced>, FsError> {
        let mut is_in_doubt = false;
        loop {
            let action = Action::Restripe { from: old.group, new: new.as_new() };
            match self.core.propose_as(Cred::root(), fs, action).await {
                Ok(_) => return Ok(Some(Unreferenced(old))),
                // The shard's refusal, or that of a removed filesystem, which precedes the command.
                Err(FsError::NotFound | FsError::Stale) => break,
                Err(FsError::Uncertain) => is_in_doubt = true,
                Err(error) if is_in_doubt && error != FsError::Invalid => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if is_in_doubt {
            // The refusal says nothing about the earlier attempt, so the record may name either place.
            self.free_if_unreferenced(old).await;
            self.free_if_unreferenced(new).await;
        } else {
            self.free_unreferenced(&[Unreferenced(new)]).await;
        }
        Ok(None)
    }
}
