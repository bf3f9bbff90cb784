//! Moves stripes of one filesystem into objects: record, upload, commit, and only then free the chunks.

use super::Tier;
use super::{TierError, TierPolicy, TierState, TierUsage, layout};
use crate::maintenance::Recorded;
use crate::{PlacedStripe, StripeError};
use bytes::Bytes;
use env::SpawnIn;
use namespace::queries::accounts;
use namespace::records::Stripe;
use namespace::tier::records::{Member, ObjectId};
use namespace::tier::{MEMBERS_MAX, TierAction, queries};
use objects::StoreError;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use types::{FsError, FsId};

/// The size at which an object is closed, on a fast link and on the slowest.
pub(super) const OBJECT_BYTES: u64 = 32 << 20;
const OBJECT_BYTES_MIN: u64 = 1 << 20;
/// Objects are made small enough for an upload to take about this long.
const UPLOAD_TIME: Duration = Duration::from_secs(60);
/// Well below the time for which the record of an abandoned upload stays. The store itself gives up an upload that hangs.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(900);
/// How long chunks stay for reads that have looked them up. A later read looks again.
const READER_GRACE: Duration = Duration::from_secs(1);
/// Attempts at a commit whose outcome is unknown.
const COMMITS_MAX: u32 = 3;
/// Bundles that wait, are uploaded or are being freed at one time.
const BUNDLES_MAX: usize = 32;

/// Keeps the reclaimer from abandoning an upload.
struct Uploading<'a> {
    tier: &'a TierState,
    id: ObjectId,
}

impl Drop for Uploading<'_> {
    fn drop(&mut self) {
        self.tier.uploading.lock().remove(&self.id);
        self.tier.needs_reclaim.store(true, Ordering::Relaxed);
    }
}

/// The size of the next objects, after an upload of `bytes` has ended. One that took long counts even if it has failed.
fn next_object_bytes(current: u64, bytes: u64, took: Duration, is_stored: bool) -> u64 {
    let fitting = bytes * UPLOAD_TIME.as_secs() / took.as_secs().max(1);
    let next = match (took > UPLOAD_TIME, is_stored) {
        (true, _) => current.min(fitting),
        (false, true) => current.max(fitting),
        (false, false) => current,
    };
    next.clamp(OBJECT_BYTES_MIN, OBJECT_BYTES)
}

/// Splits stripes into objects. Ids grow as a file is written, so in their order a file's data stay together.
fn bundles(mut stripes: Vec<PlacedStripe>, object_bytes: u64) -> Vec<Vec<PlacedStripe>> {
    stripes.sort_unstable_by_key(|place| place.stripe);
    stripes.dedup_by_key(|place| place.stripe);
    let (mut bundles, mut bytes): (Vec<Vec<PlacedStripe>>, u64) = (Vec::new(), 0);
    for place in stripes {
        let has_room = |bundle: &Vec<PlacedStripe>| {
            let is_same_range = ObjectId::range_of(bundle[0].stripe) == ObjectId::range_of(place.stripe);
            is_same_range && bytes < object_bytes && bundle.len() < MEMBERS_MAX
        };
        match bundles.last_mut().filter(|bundle| has_room(bundle)) {
            Some(bundle) => bundle.push(place),
            None => {
                bundles.push(vec![place]);
                bytes = 0;
            }
        }
        bytes += u64::from(place.length);
    }
    bundles
}

impl Tier<'_> {
    /// Moves stripes whose records are in `fs`, as far as its capacity allows. Those that have died or moved since are
    /// left out. An error other than an unreadable stripe ends it. Unless it is urgent, it yields to applications.
    pub(super) async fn move_out(
        self,
        fs: FsId,
        mut stripes: Vec<PlacedStripe>,
        is_urgent: bool,
    ) -> Result<(), TierError> {
        let owners = self.core.owners().map().count() as u64;
        if owners == 1 {
            return self.move_share(fs, stripes, is_urgent).await;
        }
        // The other owners use the same capacity, so check it again after each share.
        stripes.sort_unstable_by_key(|place| place.stripe);
        let mut skipped = Ok(());
        loop {
            self.core.peers().await_first_owner().await?;
            let policy = self.state.policies.read().get(&fs).cloned().ok_or(TierError::NoPolicy)?;
            let (share, mut bytes) = ((self.tier_room(fs, &policy) / (2 * owners)).max(OBJECT_BYTES), 0);
            let is_beyond = |place: &PlacedStripe| {
                bytes += u64::from(place.length);
                bytes > share
            };
            let end = stripes.iter().position(is_beyond).map_or(stripes.len(), |at| at.max(1));
            match self.move_share(fs, stripes.drain(..end).collect(), is_urgent).await {
                Err(TierError::Skipped) => skipped = Err(TierError::Skipped),
                moved => moved?,
            }
            if stripes.is_empty() {
                return skipped;
            }
        }
    }

    async fn move_share(
        self,
        fs: FsId,
        mut stripes: Vec<PlacedStripe>,
        is_urgent: bool,
    ) -> Result<(), TierError> {
        let policy = self.state.policies.read().get(&fs).cloned().ok_or(TierError::NoPolicy)?;
        if self.state.outages.lock().contains_key(&policy.store) {
            // Each failed upload leaves a record until the store is back.
            self.probe(&policy.store).await.map_err(|error| TierError::Store(policy.store.clone(), error))?;
        }
        let (mut room, wanted) = (Some(self.tier_room(fs, &policy)), stripes.len());
        stripes.retain(|place| {
            let needed = layout::framed_length(place.length) + layout::HEADER.len() as u64;
            room = room.and_then(|room| room.checked_sub(needed));
            room.is_some()
        });
        let is_full = stripes.len() < wanted;
        let mut bundles = bundles(stripes, self.state.object_bytes.load(Ordering::Relaxed)).into_iter();
        let (mut running, mut result, mut skipped) = (JoinSet::new(), Ok(()), Ok(()));
        loop {
            while running.len() < BUNDLES_MAX
                && result.is_ok()
                && let Some(bundle) = bundles.next()
            {
                if !is_urgent {
                    let bytes: u64 = bundle.iter().map(|place| u64::from(place.length)).sum();
                    env::share::yield_to_applications(bytes).await;
                }
                let (this, policy) = (self.core.clone(), policy.clone());
                running.spawn_boxed(async move { this.tier().move_bundle(fs, &policy, bundle).await });
            }
            let Some(ended) = running.join_next().await else { break };
            match ended.unwrap_or(Err(FsError::Io.into())) {
                Err(TierError::Skipped) => skipped = Err(TierError::Skipped),
                moved => result = result.and(moved),
            }
        }
        result.and(if is_full { Err(TierError::Full) } else { skipped })
    }

    pub(super) async fn probe(self, name: &str) -> Result<(), StoreError> {
        let [a, b, c, d, e, f, g, h, ..] =
            namespace::digest(&self.core.maintenance().digest_key, [&b"probe"[..]]);
        let probe = |store: objects::Store| async move {
            store.probe(u64::from_le_bytes([a, b, c, d, e, f, g, h])).await
        };
        let _one = self.state.probing.lock().await;
        self.request(name, (self.core.options.tier_wait, false), probe).await
    }

    async fn move_bundle(
        self,
        fs: FsId,
        policy: &TierPolicy,
        bundle: Vec<PlacedStripe>,
    ) -> Result<(), TierError> {
        let queued = self.core.clock.monotonic();
        let permit = self.state.uploads.acquire().await;
        if let Some(outage) =
            self.state.outages.lock().get(&policy.store).filter(|outage| outage.last > queued)
        {
            return Err(TierError::Store(policy.store.clone(), StoreError::Failed(outage.error.clone())));
        }
        // Plain and encrypted stripes go apart, so that the plain objects go when a filesystem has been encrypted.
        let (mut stripes, mut unreadable) = ([Vec::new(), Vec::new()], Ok(()));
        for place in bundle {
            let Some(record) = self.live_at(place).await? else { continue };
            match self.core.stripes.read(place, 0..place.length).await {
                Ok(data) => stripes[usize::from(record.is_encrypted())].push((place, data)),
                Err(_) if self.live_at(place).await?.is_none() => {}
                // A lost stripe must not hold up the others.
                Err(StripeError::Gone(_) | StripeError::Failed(_)) => unreadable = Err(TierError::Skipped),
                Err(error) => return Err(error.into()),
            }
        }
        let places: Vec<PlacedStripe> = stripes.iter().flatten().map(|(place, _)| *place).collect();
        if !places.is_empty() {
            for stripes in stripes {
                if !stripes.is_empty() {
                    self.upload(fs, &policy.store, stripes).await?;
                }
            }
            drop(permit);
            self.free_moved(places).await?;
        }
        unreadable
    }

    /// The record of a stripe that is live at `place`.
    async fn live_at(self, place: PlacedStripe) -> Result<Option<Stripe>, FsError> {
        let known = self.core.query_stale(|map| accounts::find_stripe(map, place.stripe)).await?;
        let live = known.filter(|known| known.live).map(|known| known.record);
        Ok(live.filter(|record| PlacedStripe::of(place.stripe, record) == place))
    }

    /// `stripes` is a bundle, and not empty.
    async fn upload(
        self,
        fs: FsId,
        store: &str,
        stripes: Vec<(PlacedStripe, Bytes)>,
    ) -> Result<(), TierError> {
        let tier = self.state;
        let members = stripes.iter().map(|(place, _)| Member { stripe: place.stripe, length: place.length });
        let (members, range): (Vec<Member>, _) = (members.collect(), ObjectId::range_of(stripes[0].0.stripe));
        let from: Vec<_> = stripes.iter().map(|(place, _)| (place.group, place.cells)).collect();

        let numbering = tier.numbering.lock().await;
        let (id, nonce, _uploading) = loop {
            let last = self
                .core
                .unlocked(|| self.core.query_with_removed(|map| queries::last_object(map, range)))
                .await?;
            let id = ObjectId { range, number: last.checked_add(1).ok_or(FsError::NoSpace)? };
            // The key is random for each run, so no other cluster, owner or copy of this one has the same. The time
            // tells apart virtual machines that were copied or put back together with their memory.
            let now = self.core.clock.now();
            let nonce = namespace::digest(
                &self.core.maintenance().digest_key,
                [
                    &range.0.to_le_bytes()[..],
                    &id.number.to_le_bytes(),
                    &now.seconds.to_le_bytes(),
                    &now.nanoseconds.to_le_bytes(),
                ],
            );
            tier.uploading.lock().insert(id);
            let uploading = Uploading { tier, id };
            let begin =
                TierAction::Begin { id, fs, store: store.to_owned(), nonce, members: members.clone() };
            match self.propose_tier(begin).await {
                Ok(()) => break (id, nonce, uploading),
                // The owner of another part of the range has taken the number.
                Err(FsError::Exists) => {}
                Err(error) => return Err(error.into()),
            }
        };
        drop(numbering);
        let object =
            self.core.unlocked(|| self.core.query_with_removed(|map| queries::object(map, id))).await?;
        let object = object.ok_or(FsError::Stale)?;

        let mut parts = vec![Bytes::from_static(layout::HEADER)];
        for (place, data) in stripes {
            parts.push(layout::frame(&nonce, place.stripe, &data));
            tokio::task::yield_now().await;
        }
        let (key, bytes) = (layout::key(&object), layout::length(&object));
        let begun = self.core.clock.monotonic();
        let put = |store: objects::Store| async move {
            store.put(&key, parts).await?;
            // The drives' copy is about to go, so a store that has dropped the object must be noticed now.
            match store.size(&key).await? {
                size if size == bytes => Ok(()),
                size => Err(StoreError::Failed(format!("object {key} has {size} bytes instead of {bytes}"))),
            }
        };
        let uploaded = self.request(store, (UPLOAD_TIMEOUT, true), put).await;
        let took = self.core.clock.monotonic().saturating_sub(begun);
        let next =
            next_object_bytes(tier.object_bytes.load(Ordering::Relaxed), bytes, took, uploaded.is_ok());
        tier.object_bytes.store(next, Ordering::Relaxed);
        uploaded.map_err(|error| TierError::Store(store.to_owned(), error))?;
        tier.uploaded.fetch_add(bytes, Ordering::Relaxed);

        for attempt in 1.. {
            match self.propose_tier(TierAction::Commit { id, from: from.clone() }).await {
                Ok(()) => break,
                Err(FsError::Uncertain | FsError::Delay) if attempt < COMMITS_MAX => {}
                // If it has taken effect, the usage audit frees the chunks.
                Err(error) => return Err(error.into()),
            }
        }
        let live = object.members.iter().map(|member| u64::from(member.length)).sum();
        *tier.usage.lock().entry(fs).or_default() +=
            TierUsage { objects: 1, bytes, stripes: from.len() as u64, live };
        Ok(())
    }

    /// Frees the chunks of those stripes whose records no longer name them.
    async fn free_moved(self, places: Vec<PlacedStripe>) -> Result<(), FsError> {
        tokio::time::sleep(READER_GRACE).await;
        let mut moved = Vec::new();
        for place in places {
            let recorded = self.core.maintenance().recorded(&self.core.stale_view(), place).await?;
            match recorded {
                Recorded::Elsewhere(proof) => moved.push(proof),
                // If it has died in the tier, garbage collection has freed no chunks.
                Recorded::Nowhere => self.core.maintenance().suspect(&[place]),
                Recorded::Here | Recorded::MayMoveHere => {}
            }
        }
        self.core.maintenance().free_unreferenced(&moved).await;
        self.core.stripes.look_at_usage().await;
        let freed = moved.iter().map(|it| it.place().chunk_stored_bytes() * it.place().width()).sum();
        self.core.maintenance().progress.freed.fetch_add(freed, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_shrink_on_a_slow_link_and_grow_again() {
        let next = |current: u64, mib: u64, seconds, is_stored| {
            next_object_bytes(current << 20, mib << 20, Duration::from_secs(seconds), is_stored) >> 20
        };
        assert_eq!([next(32, 32, 300, false), next(32, 32, 120, true), next(2, 2, 900, false)], [6, 16, 1]);
        assert_eq!([next(4, 4, 30, true), next(4, 4, 0, true)], [8, 32]);
        assert_eq!(
            [next(4, 4, 0, false), next(32, 1, 5, true)],
            [4, 32],
            "neither says how fast the link is"
        );
    }
}
