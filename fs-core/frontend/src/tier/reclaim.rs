//! Deletes the objects that no stripe is in, sums up the others, and checks that the store still has them.
//!
//! It deletes only an object whose record says that it is retired, which the shard decides
//! and never takes back. So a deposed owner, a stale view or another cluster's objects in the bucket cannot cost data.
//! A retired object is condemned first, and keeps its record until the deletion.

use super::Tier;
use super::{TierError, TierUsage, layout};
use crate::{Core, Frontend, Owners};
use namespace::keys;
use namespace::tier::records::{Member, Object, ObjectId, ObjectState};
use namespace::tier::{TierAction, queries};
use objects::{Condemned, Store, StoreError};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::{Feature, FsError, FsId, InodeId, StripeId};

/// The shortest pause between passes; after a long pass it is `REST_FACTOR` times as long as that took.
const PERIOD: Duration = Duration::from_secs(3);
const REST_FACTOR: u32 = 4;
/// The record of an abandoned upload stays this long, since the upload may still arrive.
const UPLOAD_SECONDS_MAX: i64 = 1800;
/// How often a pass is repeated for the sake of such records and of damaged objects.
const REVISIT: Duration = Duration::from_secs(30);
/// Likewise for objects whose stripes have several owners.
const DIVIDED_REVISIT: Duration = Duration::from_secs(3600);
/// The pause before another attempt to delete an object that its bucket retains.
const RETENTION_PAUSE: Duration = Duration::from_secs(3600);
/// The longest pause between passes while objects are condemned.
const CONDEMNED_REVISIT: Duration = Duration::from_secs(3600);
/// Listing the condemned objects can take many requests, each with its own timeout.
const LIST_TIMEOUT: Duration = Duration::from_secs(1800);
/// Objects read in one step.
const PAGE: usize = 8;
/// The longest delay of the first scrub, and the pause after each object.
const SCRUB_FIRST_MAX: Duration = Duration::from_secs(3600);
const SCRUB_PAUSE: Duration = Duration::from_millis(50);

/// All objects in the order of their ids.
struct ObjectWalk {
    /// The position in each range that is left.
    ranges: Vec<ObjectId>,
    is_owned: bool,
}

fn owns(owners: &Owners, member: Option<&Member>) -> bool {
    member.is_some_and(|member| owners.owns_slot(InodeId(member.stripe.0).slot()))
}

impl ObjectWalk {
    fn new() -> ObjectWalk {
        ObjectWalk {
            ranges: ObjectId::ranges().map(|range| ObjectId { range, number: 0 }).collect(),
            is_owned: false,
        }
    }

    /// Only the owner of an object's first stripe knows whether it is being uploaded.
    fn owned(owners: &Owners) -> ObjectWalk {
        let (mut ranges, runs) = (ObjectWalk::new().ranges, owners.map().runs_of(owners.own()));
        let range_of = |slot| ObjectId::range_of(StripeId(InodeId::new(slot, 0).0));
        ranges.retain(|it| owners.owns_slot(it.range) || runs.iter().any(|run| range_of(run.0) == it.range));
        ObjectWalk { ranges, is_owned: true }
    }

    /// The next page, which may be empty; `None` at the end.
    async fn next(&mut self, frontend: &Frontend) -> Result<Option<Vec<(ObjectId, Object)>>, FsError> {
        tokio::task::yield_now().await;
        let Some(&after) = self.ranges.first() else { return Ok(None) };
        let mut page = frontend.query_stale(|map| queries::objects(map, after, PAGE)).await?;
        match page.get(PAGE - 1) {
            Some((last, _)) => self.ranges[0] = *last,
            None => drop(self.ranges.remove(0)),
        }
        page.retain(|(_, object)| !self.is_owned || owns(frontend.owners(), object.members.first()));
        Ok(Some(page))
    }
}

/// The condemned objects of each store, and whether another server shared the store when they were listed.
type Lists = BTreeMap<String, (Condemned, bool)>;

/// The outcome of an attempt to delete an object.
enum Deletion {
    Done,
    Waiting,
    Retained,
}

/// What one pass has found.
#[derive(Default)]
struct Pass {
    usage: BTreeMap<FsId, TierUsage>,
    /// Stores that are not asked again in this pass.
    failing: BTreeSet<String>,
    needs_revisit: bool,
    /// A split has given some stripes of an object to another owner, which frees them without notice.
    has_divided: bool,
    has_condemned: bool,
}

pub(super) async fn run(weak: Weak<Core>) {
    let mut revisit: Option<Duration> = None;
    let mut lists = Lists::new();
    loop {
        let Some(this) = weak.upgrade().map(Frontend) else { return };
        let (tier, begun) = (&this.tier(), this.clock.monotonic());
        if this.owners().is_first()
            && let Err(error) = this.tier().drop_dead_policies().await
        {
            tracing::debug!(%error, "cannot drop the tier policy of a deleted filesystem yet");
        }
        this.tier().probe_failing_stores().await;
        if revisit.is_none_or(|at| at > begun + REVISIT) && !tier.damaged.lock().is_empty() {
            revisit = Some(begun + REVISIT);
        }
        // A copy that has appeared, or that an adoption has replaced, may have condemned objects.
        if lists.iter().any(|(name, (_, was_shared))| tier.stores.is_shared(name) != *was_shared) {
            lists.clear();
            this.tier().reclaim_soon();
        }
        let mut took = Duration::ZERO;
        if this.supports(Feature::Tier)
            && (tier.needs_reclaim.swap(false, Ordering::Relaxed) || revisit.is_some_and(|at| begun >= at))
        {
            let start = this.clock.monotonic();
            let pass = this.tier().reclaim_objects(&mut lists).await.inspect_err(|error| {
                tracing::warn!(%error, "objects not reclaimed; will retry");
            });
            this.maintenance().note_outcome("deletion of tiered objects", None, pass.as_ref().err());
            took = this.clock.monotonic().saturating_sub(start);
            let condemned_revisit = start + CONDEMNED_REVISIT.min(this.options.tier_delete_after);
            revisit = match pass {
                Ok(pass) if pass.failing.is_empty() => pass
                    .needs_revisit
                    .then_some(start + REVISIT)
                    .or(pass.has_condemned.then_some(condemned_revisit))
                    .or(pass.has_divided.then_some(start + DIVIDED_REVISIT)),
                _ => Some(start),
            };
        }
        drop(this);
        tokio::time::sleep(PERIOD.max(took * REST_FACTOR)).await;
    }
}

/// Checks each object once in each scrub period. Reading them in full would cost as much as storing them.
pub(super) async fn scrub(weak: Weak<Core>) {
    let period = weak.upgrade().map_or(Duration::ZERO, |core| core.options.scrub_period);
    let mut pause = (period / 8).min(SCRUB_FIRST_MAX);
    while !period.is_zero() {
        tokio::time::sleep(pause).await;
        pause = period;
        let Some(mut walk) = weak.upgrade().map(|core| ObjectWalk::owned(&core.options.owners)) else {
            return;
        };
        loop {
            let Some(this) = weak.upgrade().map(Frontend) else { return };
            if this.tier().usage.lock().is_empty() {
                break;
            }
            let Ok(Some(page)) = walk.next(&this).await else { break };
            for (id, object) in page.iter().filter(|(_, object)| object.state == ObjectState::Stored) {
                if this.tier().check_object(*id, object).await.is_err() {
                    pause = (period / 16).min(SCRUB_FIRST_MAX);
                }
                tokio::time::sleep(SCRUB_PAUSE).await;
            }
        }
    }
}

impl Tier<'_> {
    /// Whether a policy or an object that is not retired names the store.
    ///
    /// # Errors
    /// Any error from reading or changing the metadata.
    #[env::boxed]
    pub async fn uses_object_store(&self, name: &str) -> Result<bool, FsError> {
        if self.core.owners().is_first() {
            self.drop_dead_policies().await?;
        }
        // Policies first: an object is begun only under one.
        let policies = self.core.unlocked(|| self.core.query_with_removed(queries::policies)).await?;
        let needs_store = |it: &Object| it.store == name && !it.state.is_retired();
        Ok(policies.iter().any(|(_, policy)| policy.store == name) || self.any_object(needs_store).await?)
    }

    /// Whether any object has a record.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn has_objects(&self) -> Result<bool, FsError> {
        self.any_object(|_| true).await
    }

    async fn any_object(self, is_wanted: impl Fn(&Object) -> bool) -> Result<bool, FsError> {
        let mut walk = ObjectWalk::new();
        while let Some(page) = walk.next(self.core).await? {
            if page.iter().any(|(_, object)| is_wanted(object)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn drop_dead_policies(self) -> Result<(), FsError> {
        let filesystems: Vec<FsId> = self.state.policies.read().keys().copied().collect();
        for fs in filesystems {
            if self.core.query_stale(|map| Ok(map.get(&keys::filesystem(fs))?)).await?.is_none() {
                self.set_tier_policy(fs, None).await?;
            }
        }
        Ok(())
    }

    /// Ends the outage of a store that works again, or that has been removed and is not needed.
    async fn probe_failing_stores(self) {
        let failing: Vec<String> = self.state.outages.lock().keys().cloned().collect();
        for name in failing {
            if self.state.stores.get(&name).is_err() && self.uses_object_store(&name).await == Ok(false) {
                self.state.outages.lock().remove(&name);
            } else {
                let _ = self.probe(&name).await;
            }
        }
    }

    async fn reclaim_objects(self, lists: &mut Lists) -> Result<Pass, FsError> {
        let (mut pass, mut walk) = (Pass::default(), ObjectWalk::owned(self.core.owners()));
        while let Some(page) = walk.next(self.core).await? {
            for (id, object) in page {
                pass.has_divided |= !owns(self.core.owners(), object.members.last());
                match self.reclaim_object(id, &object, &mut pass, lists).await {
                    Ok(()) => {}
                    Err(TierError::Fs(FsError::Busy)) => pass.needs_revisit = true,
                    Err(TierError::Fs(error)) => return Err(error),
                    Err(_) => {
                        lists.remove(&object.store);
                        pass.failing.insert(object.store);
                    }
                }
            }
        }
        self.review_foreign_damage().await?;
        // An upload that this pass has missed has asked for another.
        *self.state.usage.lock() = std::mem::take(&mut pass.usage);
        Ok(pass)
    }

    /// Forgets the damage that a read found in another owner's object, once that is whole or gone.
    async fn review_foreign_damage(self) -> Result<(), FsError> {
        let suspects: Vec<ObjectId> = self.state.damaged.lock().keys().copied().collect();
        for id in suspects {
            if let Some(object) = self.core.query_stale(|map| queries::object(map, id)).await? {
                if owns(self.core.owners(), object.members.first()) {
                    continue;
                }
                let contents = self.core.query_stale(|map| Ok(queries::contents(map, id, &object)?)).await?;
                let live: Vec<Member> = contents.into_iter().filter(|it| it.1).map(|it| it.0).collect();
                if !live.is_empty() && self.is_intact(&object, &live).await != Ok(true) {
                    continue;
                }
            }
            self.state.damaged.lock().remove(&id);
        }
        Ok(())
    }

    /// The condemned objects of a store, which are listed at the first use.
    async fn condemned<'l>(self, name: &str, lists: &'l mut Lists) -> Result<&'l mut Condemned, StoreError> {
        if !lists.contains_key(name) && !self.core.options.tier_delete_after.is_zero() {
            let is_shared = self.state.stores.is_shared(name);
            let read = |store: Store| async move { Condemned::read(&store, "tier").await };
            let list = self.request(name, (LIST_TIMEOUT, false), read).await?;
            lists.insert(name.to_owned(), (list, is_shared));
        }
        let empty = || (Condemned::default(), self.state.stores.is_shared(name));
        Ok(&mut lists.entry(name.to_owned()).or_insert_with(empty).0)
    }

    /// Withdraws the entry with which a copy of this server has condemned a needed object.
    async fn keep_object(self, object: &Object, lists: &mut Lists) -> Result<(), StoreError> {
        let stores = &self.state.stores;
        if !stores.is_loaded() {
            self.reclaim_soon();
        }
        let Some(store) = stores.get(&object.store).ok().filter(|it| it.require_writable().is_ok()) else {
            return Ok(());
        };
        let (key, list) = (layout::key(object), self.condemned(&object.store, lists).await?);
        // A server that knows itself for a copy must not stop its original.
        if list.contains(&key) && !stores.is_copy() {
            tracing::warn!(
                store = object.store,
                key,
                "a copy of this server has condemned an object; keeping it"
            );
            list.withdraw(&store, &key).await?;
        }
        Ok(())
    }

    async fn reclaim_object(
        self,
        id: ObjectId,
        object: &Object,
        pass: &mut Pass,
        lists: &mut Lists,
    ) -> Result<(), TierError> {
        let tier = self.state;
        let failed = |error| TierError::Store(object.store.clone(), error);
        // A store with any object is watched for copies of this server.
        tier.stores.clearance(&object.store);
        if object.state == ObjectState::Uploading && tier.uploading.lock().contains(&id) {
            return Ok(());
        }
        let contents = self.core.query_stale(|map| Ok(queries::contents(map, id, object)?)).await?;
        if !contents.is_empty() {
            let live: Vec<Member> =
                contents.into_iter().filter(|(_, is_live)| *is_live).map(|it| it.0).collect();
            *pass.usage.entry(object.fs).or_default() += TierUsage {
                objects: 1,
                bytes: layout::length(object),
                stripes: live.len() as u64,
                live: live.iter().map(|member| u64::from(member.length)).sum(),
            };
            let is_suspect = tier.damaged.lock().contains_key(&id) && !pass.failing.contains(&object.store);
            if is_suspect && self.is_intact(object, &live).await.map_err(failed)? {
                tier.damaged.lock().remove(&id);
            }
            if !pass.failing.contains(&object.store) {
                self.keep_object(object, lists).await.map_err(failed)?;
            }
            return Ok(());
        }
        if !self.core.stripes.may_free() {
            pass.needs_revisit = true;
            return Ok(());
        }
        if !object.state.is_retired() {
            self.propose_tier(TierAction::Retire { id }).await?;
        }
        tier.damaged.lock().remove(&id);
        let is_early = matches!(object.state, ObjectState::Uploading | ObjectState::Abandoned)
            && self.core.clock.earliest().seconds
                < env::steady::dated(object.created).saturating_add(UPLOAD_SECONDS_MAX);
        // In this order: a copy learns that it is one before it gets its stores.
        let store = tier.stores.get(&object.store);
        let keeps = tier.stores.is_shared(&object.store);
        // The store of an abandoned upload may have been removed, and so may that of a copy.
        let is_unreachable = matches!(store, Err(StoreError::Settings(_)))
            && (keeps || object.state == ObjectState::Abandoned);
        let is_retained = tier.retained.get(&id) > Some(self.core.clock.monotonic());
        if (keeps || is_retained) && !is_unreachable {
            pass.needs_revisit = true;
            return Ok(());
        }
        if pass.failing.contains(&object.store) {
            return Ok(());
        }
        if !is_unreachable {
            // The record outlasts the removal of its store, which may be added again.
            let Ok(store) = store else {
                pass.has_condemned = true;
                tier.needs_reclaim.fetch_or(!tier.stores.is_loaded(), Ordering::Relaxed);
                return Ok(());
            };
            let (key, delay) = (layout::key(object), self.deletion_delay());
            let list = self.condemned(&object.store, lists).await.map_err(failed)?;
            if list.is_waiting(&key, delay) {
                pass.has_condemned = true;
                return Ok(());
            }
            if tier.stores.clearance(&object.store).is_some_and(|it| !it.request() || it.has_rival()) {
                tier.needs_reclaim.store(true, Ordering::Relaxed);
                return Ok(());
            }
            let delete = |_| async move {
                if !list.condemn(&store, &key, delay).await? {
                    return Ok(Deletion::Waiting);
                }
                match store.delete(&key).await {
                    // A bucket that retains an object has no outage.
                    Err(error) if error.is_retained() => return Ok(Deletion::Retained),
                    deleted => deleted?,
                }
                if !is_early {
                    list.withdraw(&store, &key).await?;
                }
                Ok(Deletion::Done)
            };
            let deleted: Result<Deletion, StoreError> =
                self.request(&object.store, (self.core.options.tier_wait, false), delete).await;
            match deleted.map_err(failed)? {
                Deletion::Done => {}
                Deletion::Waiting => {
                    pass.has_condemned = true;
                    return Ok(());
                }
                Deletion::Retained => {
                    tier.retained.insert(id, self.core.clock.monotonic() + RETENTION_PAUSE);
                    pass.needs_revisit = true;
                    return Ok(());
                }
            }
        }
        if is_early {
            pass.needs_revisit = true;
            return Ok(());
        }
        self.propose_tier(TierAction::Forget { id }).await?;
        tier.records.remove(&id);
        tier.deleted.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Reads and verifies `members`.
    async fn is_intact(self, object: &Object, members: &[Member]) -> Result<bool, StoreError> {
        if self.find_damage(object).await?.is_some() {
            return Ok(false);
        }
        for &Member { stripe, length } in members {
            let Some(at) = layout::locate(object, stripe, &(0..length)) else { return Ok(false) };
            let framed = self.download(object, at, self.core.options.tier_wait).await?;
            if layout::unframe(&object.nonce, stripe, &(0..length), &framed).is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
