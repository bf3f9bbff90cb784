//! Fills the books from the metadata store, and keeps them up to date from the notes in replies.

use super::Quotas;
use super::{QuotaState, TENANT_QUOTAS};
use crate::owners::peers::Notice;
use futures_util::future::try_join_all;
use map::OrderedMap;
use namespace::queries::{Answer, accounts};
use namespace::quotas::records::{Quota, Target};
use namespace::quotas::{Note, queries};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use types::{Feature, FsError, FsId, Slot};

/// How often the records are read again after a reply was lost: its command may take effect later.
const RELOADS: u8 = 3;
/// The slots whose records are read at the same time.
const CONCURRENT_SLOTS: usize = 32;
/// Ranges of this many slots are searched at the same time.
const RANGE_SLOTS: u16 = 4096;

/// A command whose reply is awaited. If this is dropped, the command's notes are taken to be lost.
pub(crate) struct Awaited<'a> {
    quotas: Quotas<'a>,
    fs: Option<FsId>,
}

impl Awaited<'_> {
    /// The command has not taken effect, or its notes have been entered.
    pub(crate) fn settle(&mut self) {
        self.fs = None;
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let Some(fs) = self.fs.filter(|fs| self.quotas.has_book(*fs)) else { return };
        if self.quotas.core.owners().is_alone() {
            return self.quotas.reload(fs);
        }
        self.quotas.books.lock().unsent.lost.insert(fs);
        self.quotas.core.peers().report_soon();
    }
}

impl QuotaState {
    /// Has the background task read all records of a filesystem again.
    pub(super) fn reload(&self, fs: FsId) {
        self.edit(fs, |book| (book.reloads, book.gaps) = (RELOADS, book.gaps + 1));
        self.more.notify_one();
    }

    /// A filesystem may have been created or removed.
    pub(crate) fn request_review(&self) {
        if self.has_book(TENANT_QUOTAS) {
            self.filesystems_changed.store(true, Ordering::Release);
            self.more.notify_one();
        }
    }
}

impl<'a> Quotas<'a> {
    pub(crate) fn await_reply(self, fs: FsId) -> Awaited<'a> {
        Awaited { quotas: self, fs: Some(fs) }
    }
}

impl Quotas<'_> {
    /// Loads the quotas and usage of all metered filesystems, when the first owner starts.
    pub(crate) async fn load_quotas(self) -> Result<(), FsError> {
        if !self.core.supports(Feature::Quotas) {
            return Ok(());
        }
        let (now, mut slots, mut tenants) = (self.core.clock.now().seconds, None, Vec::new());
        for (name, fs) in self.core.filesystems().await? {
            if self.read_quotas(|map| queries::state(map, fs)).await?.is_some() {
                if slots.is_none() {
                    slots = Some(self.slots_in_use().await?);
                }
                self.state.edit(fs, |book| (book.is_metered, book.counting) = (true, true));
                self.load_book(fs, slots.as_deref().unwrap_or_default()).await?;
                tenants.push((fs, Target::tenant(vfs::tenant::of(&name))));
            }
        }
        // The tenants' quotas come last, so that no grace time ends on partial usage.
        for (fs, tenant) in tenants {
            self.state.books.lock().set_tenant(fs, tenant, now);
        }
        if !self.read_quotas(|map| queries::quotas_in(map, TENANT_QUOTAS, Slot(0))).await?.is_empty() {
            self.load_book(TENANT_QUOTAS, &[Slot(0)]).await?;
        }
        Ok(())
    }

    /// Reads records of quotas, which stay readable while a restore hides the files. It skips undecodable ones.
    pub(super) async fn read_quotas<T>(
        self,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Result<T, FsError> {
        let look = |map: &dyn OrderedMap| self.core.undecodable.skip(map, &query);
        self.core.unlocked(|| self.core.query_with_removed(look)).await
    }

    /// The slots that have any record, or are about to get one.
    pub(super) async fn slots_in_use(self) -> Result<Vec<Slot>, FsError> {
        let mut slots = self.core.shards.held().await.map_err(|_| FsError::Delay)?;
        // Each read of another owner's shard takes a round trip.
        let firsts = (0..=u16::MAX).step_by(RANGE_SLOTS.into());
        let ranges: Vec<_> = firsts.map(|first| self.slots_in_range(first)).collect();
        slots.extend(try_join_all(ranges).await?.into_iter().flatten());
        slots.sort_unstable();
        slots.dedup();
        Ok(slots)
    }

    async fn slots_in_range(self, first: u16) -> Result<Vec<Slot>, FsError> {
        let (mut slots, mut from) = (Vec::new(), Some(Slot(first)));
        while let Some(next) = from
            && let Some(slot) = self.core.query_stale(|map| accounts::used_slot(map, next)).await?
            && slot.0 - first < RANGE_SLOTS
        {
            slots.push(slot);
            from = slot.0.checked_add(1).map(Slot);
        }
        Ok(slots)
    }

    /// Enters a slot's usage and its need of relabelling. Returns its quota records.
    async fn load_slot(self, fs: FsId, slot: Slot, now: i64) -> Result<Vec<(Target, Quota)>, FsError> {
        let quotas = self.state;
        for (owner, usage) in self.read_quotas(|map| queries::usage_in(map, fs, slot)).await? {
            quotas.books.lock().set_usage(fs, (slot, owner), usage, now);
        }
        let found = self.read_quotas(|map| queries::quotas_in(map, fs, slot)).await?;
        if !self.read_quotas(|map| queries::to_relabel(map, fs, slot, 1)).await?.is_empty() {
            quotas.edit(fs, |book| book.queue_relabel(slot));
        }
        Ok(found)
    }

    /// Reads all records of a filesystem into its book. Commands may run meanwhile.
    pub(super) async fn load_book(self, fs: FsId, slots: &[Slot]) -> Result<(), FsError> {
        let (quotas, now) = (&self.state, self.core.clock.now().seconds);
        let _alone = quotas.loading.lock().await;
        let mut records: BTreeMap<_, _> =
            quotas.edit(fs, |book| book.quotas.keys().map(|target| (*target, None)).collect());
        for slots in slots.chunks(CONCURRENT_SLOTS) {
            let loads: Vec<_> = slots.iter().map(|slot| self.load_slot(fs, *slot, now)).collect();
            let found = try_join_all(loads).await?.into_iter().flatten();
            records.extend(found.map(|(target, quota)| (target, Some(quota))));
        }
        // A quota in a slot that came into use after `slots` was made.
        for (target, record) in records.iter_mut().filter(|(_, record)| record.is_none()) {
            *record = self.read_quotas(|map| queries::quota(map, fs, *target)).await?;
        }
        let mut books = quotas.books.lock();
        books.open(fs).enter(records);
        books.review(fs, now);
        drop(books);
        self.core.peers().post(Notice::Book(fs));
        Ok(())
    }

    /// Enters the notes of a reply.
    pub(crate) async fn enter_notes(self, fs: FsId, notes: &[Note]) -> Result<(), FsError> {
        let (quotas, now) = (&self.state, self.core.clock.now().seconds);
        let (mut targets, mut has_work, is_first) = (Vec::new(), false, self.core.owners().is_first());
        {
            let mut books = quotas.books.lock();
            for note in notes {
                if !is_first {
                    books.unsent.note(fs, *note);
                }
                match *note {
                    Note::Usage { .. } if !is_first => {}
                    Note::Usage { slot, owner, after, .. } => books.set_usage(fs, (slot, owner), after, now),
                    Note::Quota(target) => targets.push(target),
                    Note::Relabel(slot) => {
                        // The other owners only need to know that relabelling has begun.
                        has_work |= books.open(fs).relabels.is_empty();
                        books.open(fs).queue_relabel(slot);
                        quotas.more.notify_one();
                    }
                }
            }
        }
        self.core.peers().report_soon();
        let concerns_all = has_work || !targets.is_empty();
        if is_first && !targets.is_empty() {
            Box::pin(self.load_records(fs, targets)).await?;
        }
        if concerns_all {
            // The owners apply new limits and projects before the command is acknowledged.
            self.core.peers().exchange_news().await;
        }
        Ok(())
    }

    pub(super) async fn load_records(self, fs: FsId, targets: Vec<Target>) -> Result<(), FsError> {
        let _alone = self.state.loading.lock().await;
        let mut records = Vec::new();
        for &target in &targets {
            records.push((target, self.read_quotas(|map| queries::quota(map, fs, target)).await?));
        }
        self.state.edit(fs, |book| book.enter(records));
        self.state.books.lock().review(fs, self.core.clock.now().seconds);
        targets.into_iter().for_each(|target| self.core.peers().post(Notice::Quota((fs, target))));
        Ok(())
    }
}
