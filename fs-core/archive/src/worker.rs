//! One job of a filesystem: a restore, an upload, a pruning, or the renewal of its claim.

use crate::claim::{Writer, require_original};
use crate::damage::{self, Verdict};
use crate::format::{Rank, Summary, Table};
use crate::jobs::{Job, RENEWAL_PERIOD};
use crate::record::{self, Archive, Place, Record, Restore, SNAPSHOTS_MAX};
use crate::repository::{REPORT_AFTER, Repository};
use crate::restore::{self, Data};
use crate::{ArchiveError, Progress, Result, staged, upload};
use frontend::{Frontend, SnapshotInfo};
use namespace::replica::diff::Span;
use objects::Stores;
use server::{Coherent, Routed};
use std::sync::Arc;
use std::time::Duration;
use types::{Feature, FsError, FsId};

/// An upload is abandoned when a request has failed for this long.
const UPLOAD_RETRY_TIMEOUT: Duration = Duration::from_secs(150);

pub(crate) struct Worker {
    pub(crate) files: Arc<Frontend>,
    pub(crate) shared: Arc<Coherent>,
    pub(crate) stores: Stores,
    pub(crate) fs: FsId,
    /// Whether the archive is that of a cluster of which this one is a copy.
    pub(crate) is_copy: bool,
    pub(crate) progress: Arc<Progress>,
}

impl Worker {
    pub(crate) async fn run(&self, job: &Job) -> Result<()> {
        let (archive, retry_timeout) = match job {
            Job::Restore(restore) => {
                let result = self.restore(restore).await;
                if let Err(error) = &result {
                    self.note_damage(&restore.place, restore.summary.upload, error).await?;
                }
                return result;
            }
            Job::Upload(archive, ..) => (archive, UPLOAD_RETRY_TIMEOUT),
            Job::Prune(archive) | Job::Renew(archive) => (archive, REPORT_AFTER),
        };
        let repository =
            &Repository::open_writable(&self.stores, &archive.place)?.for_job(&self.progress, retry_timeout);
        let writer = &Writer { files: &self.files, fs: self.fs, place: &archive.place, repository };
        let result = self.change_archive(job, writer, archive).await;
        // A server that knows itself for a copy must not stop its original.
        if matches!(result, Err(ArchiveError::Conflict(_))) && !self.is_copy {
            repository.withdraw(archive).await?;
        }
        result
    }

    async fn change_archive(&self, job: &Job, writer: &Writer<'_>, archive: &Archive) -> Result<()> {
        let clearance = self.stores.clearance(&archive.place.store);
        if self.is_copy {
            // Even a claim would shut the original out.
            return writer.check().await.and(require_original(self.is_copy));
        }
        if let Some(clearance) = clearance.filter(|it| !it.has_been_alone() && !self.stores.is_copy()) {
            writer.check().await?;
            if clearance.finds_running_copy().await {
                let why = "another copy of this cluster is running, so this one leaves the archive as it is: stop one \
                           of them";
                return Err(ArchiveError::Conflict(why.to_owned()));
            }
        }
        match job {
            Job::Upload(..) if self.files.snapshots().waits_for_key(self.fs).await => {
                Err(FsError::Delay.into())
            }
            Job::Upload(_, info, is_scheduled) => {
                let previous = self.last_uploaded(archive).map(|(id, _)| id);
                let _held = self
                    .files
                    .snapshots()
                    .hold_snapshots(self.fs, previous.into_iter().chain([info.id]).collect());
                // Uploads that follow each other without a pause must not fill the store. An error here comes
                // back, with its alert, when there is nothing to upload.
                let clearance =
                    self.stores.clearance(&archive.place.store).filter(|_| !self.stores.is_copy());
                if let Some(clearance) = clearance.filter(|_| archive.needs_pruning) {
                    // The result of the last check has expired during a long upload.
                    clearance.finds_running_copy().await;
                }
                if archive.needs_pruning
                    && self.may_delete(archive)
                    && let Err(error) = self.prune(writer, archive).await
                {
                    tracing::warn!(fs = self.fs.0, %error, "cannot delete unneeded objects of an archive");
                }
                self.upload(writer, info, *is_scheduled).await
            }
            Job::Prune(_) => self.prune(writer, archive).await,
            _ => {
                let is_due = writer.repository.has_due_objects(self.files.tier().deletion_delay()).await?;
                writer.claim(is_due).await.map(drop)
            }
        }
    }

    /// Records an upload as damaged if `error`, which came from reading it, means that. Returns whether it has.
    async fn note_damage(&self, place: &Place, upload: u64, error: &ArchiveError) -> Result<bool> {
        if !matches!(error, ArchiveError::Damaged(_)) || !damage::can_record(&self.files) {
            return Ok(false);
        }
        tracing::warn!(upload, %error, "an archived snapshot is damaged");
        damage::remember(&self.files, place, upload, Verdict::Damaged(&[])).await.map(|()| true)
    }

    async fn restore(&self, restore: &Restore) -> Result<()> {
        let (fs, progress, files) = (self.fs, &*self.progress, Routed::new(self.shared.clone()));
        let repository =
            Repository::open(&self.stores, &restore.place)?.for_job(&self.progress, Duration::ZERO);
        if self.files.archive_restore().serves_archives()
            || self.files.archive_restore().restore_stage(fs).await?.is_some()
        {
            staged::run((&self.files, &files), fs, (restore, &repository), progress).await?;
        } else {
            let table = repository.table(restore.summary.upload).await?;
            let target = (&files as &dyn vfs::Vfs, Data::Copied);
            restore::Restorer::new(target, (&repository, &table), progress).below_root(fs).await?;
            restore::Restorer::new(target, (&repository, &table), progress).root(fs).await?;
            let done = |record: &mut Record| {
                record.restore = None;
                Ok(())
            };
            record::update(&self.files, fs, done).await?;
        }
        tracing::info!(fs = fs.0, snapshot = restore.summary.name, "snapshot restored from its archive");
        Ok(())
    }

    /// Whether a filesystem of this cluster is being restored from an upload that `archive` has dropped.
    async fn has_dependent_restore(&self, archive: &Archive) -> Result<bool> {
        for (_, fs) in self.files.filesystems().await? {
            if let Some(Restore { place, summary }) = record::read(&self.files, fs).await?.0.restore
                && place.key == archive.place.key
                && !archive.snapshots.iter().any(|(kept, _)| kept.upload == summary.upload)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn may_delete(&self, archive: &Archive) -> bool {
        // A known copy exchanges no marks, and gets here only with an archive that it has begun itself.
        let clearance = self.stores.clearance(&archive.place.store).filter(|_| !self.stores.is_copy());
        self.files.tier().may_free() && clearance.is_none_or(|it| it.request())
    }

    async fn prune(&self, writer: &Writer<'_>, archive: &Archive) -> Result<()> {
        // The first check only saves claims while the pruning waits.
        if !self.may_delete(archive) || self.has_dependent_restore(archive).await? {
            return Err(FsError::Delay.into());
        }
        let (fenced, history) = writer.claim(false).await?;
        if self.has_dependent_restore(&fenced).await? {
            return Err(FsError::Delay.into());
        }
        writer.repository.prune(&fenced, history, self.files.tier().deletion_delay()).await?;
        let done = |now: &mut Archive| {
            now.needs_pruning = now.snapshots != fenced.snapshots;
            Ok(())
        };
        writer.update(done).await
    }

    /// The last upload, if an intact snapshot of its name and time still exists.
    fn last_uploaded<'a>(&self, archive: &'a Archive) -> Option<(FsId, &'a Summary)> {
        let (last, _) = archive.snapshots.last()?;
        let mut own = self.files.snapshots().list(self.fs).snapshots.into_iter();
        own.find(|it| it.name == last.name && it.created.seconds == last.created)
            .filter(|it| !self.files.snapshots().is_damaged(it.id))
            .map(|it| (it.id, last))
    }

    /// The table that an upload builds on, and the rank of its snapshot.
    async fn base(&self, repository: &Repository, archive: &Archive) -> Result<(Table, Option<Rank>)> {
        let Some((base, _)) = archive.snapshots.last() else { return Ok(Default::default()) };
        let rank = match repository.summary(base.upload).await {
            Err(error) if error.is_of_object() => {
                if self.note_damage(&archive.place, base.upload, &error).await? {
                    return Ok(Default::default());
                }
                None
            }
            summary => summary?.1,
        };
        match repository.complete_table(base.upload).await {
            Err(error) if error.is_of_object() => {
                tracing::warn!(fs = self.fs.0, %error, "the previous upload is unreadable; uploading everything");
                self.note_damage(&archive.place, base.upload, &error).await?;
                Ok((Table::default(), rank))
            }
            table => Ok((table?, rank)),
        }
    }

    async fn upload(&self, writer: &Writer<'_>, info: &SnapshotInfo, is_scheduled: bool) -> Result<()> {
        let (archive, _) = writer.claim(true).await?;
        if archive.snapshots.len() >= SNAPSHOTS_MAX {
            return Err(ArchiveError::Conflict("the archive has too many snapshots: delete some".to_owned()));
        }
        let (upload, name, created) = (archive.last_upload, info.name.clone(), info.created.seconds);
        let is_encrypted = self.files.encodings().is_encrypted(self.fs).await?;
        let summary = Summary { upload, name, created, files: 0, bytes: 0, uploaded_bytes: 0, is_encrypted };
        let (mut base, rank) = self.base(writer.repository, &archive).await?;
        let (pages, highest) = (base.pages.len(), rank.map_or(0, |rank| rank.highest));
        base.pages.retain(|page| page.packs.iter().all(|(upload, _)| *upload > archive.damage.distrusted));
        let number = info.id.snapshot_number().unwrap_or_default();
        let has_diff = self.files.supports(Feature::SnapshotDiff);
        let old = rank
            .map(|rank| rank.number)
            .filter(|old| has_diff && *old <= number && pages > 0 && pages == base.pages.len());
        let oldest = self.files.snapshots().oldest_base(self.fs).await?;
        let since =
            self.last_uploaded(&archive).filter(|(id, _)| *id >= oldest && id.snapshot_number() == old);
        let since = since.map(|(_, summary)| (Span { fs: self.fs, old, new: number }, summary));
        let snapshot = (info.id, summary, Rank { number, highest: highest.max(number) });
        let uploaded = tokio::select! {
            biased;
            done = upload::upload(&self.files, snapshot, (writer.repository, &base), since, &self.progress) => done,
            conflict = keep_claiming(writer) => return Err(conflict),
        };
        if let (Err(error), Some((last, _))) = (&uploaded, archive.snapshots.last())
            && self.note_damage(&archive.place, last.upload, error).await?
        {
            return Err(FsError::Delay.into());
        }
        let summary = uploaded?;
        // A copy that was made meanwhile takes this upload for an abandoned one. Either it has claimed the archive,
        // and may have deleted packs, or this claim shuts it out.
        writer.claim(false).await?;
        let local: Vec<_> = self.files.snapshots().list(self.fs).snapshots.iter().map(|it| it.id).collect();
        let commit = |now: &mut Archive| {
            // Damage that was found meanwhile may be in what this upload has used again.
            if base.packs().any(|(upload, _)| upload <= now.damage.distrusted) {
                return Err(ArchiveError::Fs(FsError::Delay));
            }
            now.snapshots.push((summary.clone(), is_scheduled));
            if !self.progress.unreadable.lock().is_empty() {
                now.damage.damaged.retain(|old| now.snapshots.iter().any(|(kept, _)| kept.upload == *old));
                now.damage.damaged.insert(upload);
            }
            now.requested.retain(|other| *other != number && local.contains(&FsId::snapshot(*other)));
            now.last_scheduled = if is_scheduled { number } else { now.last_scheduled };
            now.expire();
            Ok(())
        };
        writer.update(commit).await?;
        tracing::info!(
            fs = self.fs.0,
            snapshot = summary.name,
            bytes = summary.uploaded_bytes,
            "snapshot archived"
        );
        Ok(())
    }
}

/// Renews the claim during a long upload, until the archive has another writer.
async fn keep_claiming(writer: &Writer<'_>) -> ArchiveError {
    loop {
        tokio::time::sleep(RENEWAL_PERIOD).await;
        if let Err(conflict @ ArchiveError::Conflict(_)) = writer.claim(false).await {
            return conflict;
        }
    }
}
