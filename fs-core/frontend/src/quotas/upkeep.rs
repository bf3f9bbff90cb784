//! The background work of quotas: counts existing files, relabels trees, and stores grace times.

use super::Quotas;
use super::TENANT_QUOTAS;
use crate::maintenance::{CONCURRENT_FILES, ended};
use crate::{Core, Frontend};
use env::SpawnIn;
use namespace::Reply;
use namespace::clones::CloneView;
use namespace::quotas::{QuotaAction, queries};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::{FsError, FsId, Slot};

/// The interval between rounds.
const TICK: Duration = Duration::from_secs(1);
/// The interval while there are no quotas.
const IDLE: Duration = Duration::from_secs(60);
/// The interval between two readings of all records after a reply was lost.
const RELOAD: Duration = Duration::from_secs(5);
/// The interval at which the filesystems are listed, in case a reply was lost.
const REVIEW: Duration = Duration::from_secs(10);
/// Directories of one slot in one round.
const DIRECTORIES: usize = 64;

pub(crate) async fn run(weak: Weak<Core>) {
    let (mut reload, mut review) = (Instant::now(), Instant::now());
    // The filesystems whose slots are being counted, in a task each: a large one takes hours.
    let mut counts: Vec<(FsId, tokio::task::JoinHandle<()>)> = Vec::new();
    while let Some(this) = weak.upgrade().map(Frontend) {
        let (quotas, now) = (this.quotas().state.clone(), Instant::now());
        let mut wait = if quotas.any.load(Ordering::Acquire) { TICK } else { IDLE };
        if quotas.filesystems_changed.swap(false, Ordering::AcqRel) || now >= review {
            review = now + REVIEW;
            if let Err(error) = this.quotas().review_filesystems().await {
                tracing::warn!(%error, "cannot bring quotas in line with the filesystems; will retry");
            }
        }
        counts.retain(|(_, task)| !task.is_finished());
        let may_reload = quotas.is_reload_urgent.swap(false, Ordering::AcqRel) || now >= reload;
        let mut filesystems = quotas.books.lock().filesystems();
        filesystems.retain(|_| this.owners().is_first());
        for fs in filesystems.into_iter().filter(|fs| this.removals().of(*fs).is_none()) {
            let (counting, reloads) = quotas.edit(fs, |book| (book.counting, book.reloads > 0));
            if counting && counts.iter().all(|(other, _)| *other != fs) {
                counts.push((fs, env::spawn(count(weak.clone(), fs))));
            }
            if reloads && may_reload {
                reload = now + RELOAD;
            }
            let result = this.quotas().maintain_quotas(fs, reloads && may_reload).await;
            this.maintenance().note_outcome("quota maintenance", Some(fs), result.err());
            match result {
                Ok(true) => wait = Duration::ZERO,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(fs = fs.0, %error, "background work on quotas failed; will retry")
                }
            }
        }
        drop(this);
        let _ = tokio::time::timeout(wait, quotas.more.notified()).await;
    }
}

/// Counts a filesystem. It holds the frontend only for one step at a time, so that the frontend can end.
async fn count(weak: Weak<Core>, fs: FsId) {
    let frontend = || weak.upgrade().map(Frontend).ok_or(FsError::Stale);
    let counted = async {
        let slots = frontend()?.quotas().slots_in_use().await?;
        for slot in slots {
            loop {
                match frontend()?.quotas().count_some(fs, slot).await {
                    Ok(true) => {}
                    Ok(false) => break,
                    // The quotas apply without the rest of this slot, until the next start counts again.
                    Err(FsError::Io) => {
                        tracing::warn!(fs = fs.0, slot = slot.0, "damaged metadata keep files out of quotas");
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        frontend()?.quotas().books.lock().get_mut(fs).ok_or(FsError::Stale)?.counting = false;
        Ok(())
    };
    match counted.await {
        Ok(()) | Err(FsError::Stale) => {}
        Err(error) => {
            tracing::warn!(fs = fs.0, %error, "counting files for quotas failed; will retry");
            tokio::time::sleep(TICK).await;
        }
    }
}

impl Quotas<'_> {
    /// Drops the books of removed filesystems, and meters the new ones of tenants that have a quota.
    async fn review_filesystems(self) -> Result<(), FsError> {
        let mut gone = self.state.books.lock().filesystems();
        if gone.is_empty() {
            return Ok(());
        }
        let existing = self.core.filesystems().await?;
        gone.retain(|fs| *fs != TENANT_QUOTAS && existing.iter().all(|(_, other)| other != fs));
        gone.into_iter().for_each(|fs| self.state.books.lock().close(fs, self.core.clock.now().seconds));
        self.meter_tenants().await
    }

    /// Returns whether the slot may have more to count.
    async fn count_some(self, fs: FsId, slot: Slot) -> Result<bool, FsError> {
        self.core.removals().present(fs).await?;
        // Of a replica the staged inodes count, not those that clients see.
        if !self.read_quotas(|map| queries::needs_count(&CloneView::new(map), fs, slot)).await? {
            return Ok(false);
        }
        Ok(self.change_quotas(fs, QuotaAction::Count { slot }).await? == Reply::Drained { more: true })
    }

    /// Does one round of work for a filesystem. Returns whether there was any to relabel.
    async fn maintain_quotas(self, fs: FsId, reload: bool) -> Result<bool, FsError> {
        let quotas = self.state;
        if reload {
            let gaps = quotas.edit(fs, |book| book.gaps);
            let slots = if fs == TENANT_QUOTAS { vec![Slot(0)] } else { self.slots_in_use().await? };
            self.load_book(fs, &slots).await?;
            quotas.edit(fs, |book| {
                (book.reloads, book.gaps) = (book.reloads.saturating_sub(1), book.gaps.saturating_sub(gaps))
            });
        }
        while let Some(target) = quotas.edit(fs, |book| book.unsaved.pop_first()) {
            let exceeded = quotas.books.lock().quota((fs, target)).map(|quota| quota.exceeded);
            let Some([bytes, files]) = exceeded else { continue };
            if let Err(error) = self.change_quotas(fs, QuotaAction::Exceeded { target, bytes, files }).await {
                quotas.edit(fs, |book| book.unsaved.insert(target));
                return Err(error);
            }
        }
        let slots = quotas.edit(fs, |book| book.relabels.clone());
        if slots.is_empty() || self.core.snapshots().is_replica(fs) {
            return Ok(false);
        }
        let (mut result, mut steps) = (Ok(()), JoinSet::new());
        for (slot, number) in slots {
            if steps.len() == CONCURRENT_FILES {
                result = result.and(ended(steps.join_next().await));
            }
            let this = self.core.clone();
            steps.spawn_boxed(async move { this.quotas().relabel_some(fs, slot, number).await });
        }
        while !steps.is_empty() {
            result = result.and(ended(steps.join_next().await));
        }
        result?;
        let is_done = {
            let mut books = quotas.books.lock();
            let is_done = books.open(fs).relabels.is_empty();
            if is_done {
                books.end_moves(fs);
            }
            is_done
        };
        if is_done && self.read_quotas(|map| queries::state(map, fs)).await?.is_some_and(|it| it.verifying) {
            self.change_quotas(fs, QuotaAction::Verified).await?;
        }
        Ok(true)
    }

    /// Takes a step in some directories of a slot. `number` is the slot's in the book before they are read.
    async fn relabel_some(self, fs: FsId, slot: Slot, number: u64) -> Result<(), FsError> {
        let dirs = self.read_quotas(|map| queries::to_relabel(map, fs, slot, DIRECTORIES)).await?;
        if dirs.is_empty() {
            self.state.edit(fs, |book| book.relabels.retain(|other, now| (*other, *now) != (slot, number)));
        }
        let mut result = Ok(());
        for dir in dirs {
            // A directory that fails does not hold up the others.
            result = result.and(self.change_quotas(fs, QuotaAction::Relabel { dir }).await.map(drop));
        }
        result
    }
}
