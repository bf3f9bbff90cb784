//! The background task: reads every filesystem's record, and runs the restore, upload or pruning that it asks for.
//!
//! A filesystem has one job at a time, so nothing is pruned that an upload is about to use again. A job keeps no
//! state beside the record: after a failure or a restart it begins again.

use crate::archiver::Activity;
use crate::format::{Summary, Table};
use crate::record::{self, Archive, Record, Restore, SNAPSHOTS_MAX};
use crate::repository::Repository;
use crate::restore::{self, Data};
use crate::{ArchiveError, Progress, Result, staged, upload};
use env::SpawnIn;
use frontend::{Frontend, SnapshotInfo};
use objects::Stores;
use parking_lot::Mutex;
use server::{Coherent, Routed};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use telemetry::alerts::{self, Severity};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use types::{FsError, FsId};

const ALERT: &str = "archive_failed";
/// How often the records are read, and how soon a job that met a busy filesystem is repeated.
const PERIOD: Duration = Duration::from_secs(5);
/// The pause after any other failure.
const PAUSE: Duration = Duration::from_secs(60);
const JOBS_MAX: usize = 4;

/// What the operations and the task share.
#[derive(Default)]
pub(crate) struct Jobs {
    states: Mutex<BTreeMap<FsId, State>>,
    more: Notify,
}

#[derive(Default)]
struct State {
    running: Option<(AbortHandle, Option<String>)>,
    /// Of the running job, or of the last.
    progress: Arc<Progress>,
    failure: Option<Failure>,
    not_before: Option<Instant>,
}

/// An error, with its alert.
struct Failure {
    subject: String,
    message: String,
}

impl Drop for Failure {
    fn drop(&mut self) {
        alerts::clear(ALERT, &self.subject);
    }
}

impl Jobs {
    /// The filesystem's record has changed.
    pub(crate) fn wake(&self, fs: FsId) {
        if let Some(state) = self.states.lock().get_mut(&fs) {
            (state.not_before, state.failure) = (None, None);
        }
        self.more.notify_one();
    }

    pub(crate) fn cancel(&self, fs: FsId) {
        if let Some((task, ..)) = self.states.lock().get(&fs).and_then(|state| state.running.as_ref()) {
            task.abort();
        }
    }

    /// The running job, and why the last one failed.
    pub(crate) fn state(&self, fs: FsId) -> (Option<Activity>, Option<String>) {
        let states = self.states.lock();
        let Some(State { running, progress, failure, .. }) = states.get(&fs) else { return (None, None) };
        let activity = running.as_ref().and_then(|(_, snapshot)| {
            let (files, bytes) = progress.read();
            Some(Activity { snapshot: snapshot.clone()?, files, bytes })
        });
        (activity, failure.as_ref().map(|failure| failure.message.clone()))
    }

    /// The bytes that a restore had yet to fetch when it last counted them.
    pub(crate) fn missing(&self, fs: FsId) -> Option<u64> {
        *self.states.lock().get(&fs)?.progress.missing.lock()
    }

    fn is_due(&self, fs: FsId) -> bool {
        self.states.lock().get(&fs).is_none_or(|state| {
            state.running.is_none() && state.not_before.is_none_or(|time| time <= Instant::now())
        })
    }

    fn ended(&self, fs: FsId, name: &str, result: Result<()>) {
        let mut states = self.states.lock();
        let state = states.entry(fs).or_default();
        match result {
            Ok(()) => state.failure = None,
            Err(ArchiveError::Fs(FsError::Delay | FsError::Grace | FsError::Stale)) => {
                state.not_before = Some(Instant::now() + PERIOD);
            }
            Err(error) => {
                tracing::warn!(filesystem = name, %error, "an archive's job failed; will retry");
                let failure = Failure { subject: format!("filesystem {name}"), message: error.to_string() };
                let Failure { subject, message } = state.failure.insert(failure);
                alerts::raise(
                    ALERT,
                    subject,
                    Severity::Warning,
                    format!("the archive of {name} fails: {message}"),
                );
                state.not_before = Some(Instant::now() + PAUSE);
            }
        }
    }
}

enum Job {
    Restore(Restore),
    /// With whether it is for the schedule.
    Upload(Archive, SnapshotInfo, bool),
    Prune(Archive),
}

impl Job {
    fn next(record: Record, local: &[SnapshotInfo]) -> Option<Job> {
        if let Some(restore) = record.restore {
            return Some(Job::Restore(restore));
        }
        let archive = record.archive?;
        let number = |info: &SnapshotInfo| info.id.snapshot_number().unwrap_or_default();
        let schedule = archive.retention.as_ref().map(|retention| &retention.schedule);
        let mut new = local.iter().filter(|info| !archive.has(&info.name));
        let requested = new.clone().find(|info| archive.requested.contains(&number(info)));
        let scheduled = new.rfind(|info| {
            schedule.is_some() && info.schedule.as_ref() == schedule && number(info) > archive.last_scheduled
        });
        match requested.or(scheduled) {
            Some(info) => Some(Job::Upload(archive.clone(), info.clone(), requested.is_none())),
            None => archive.needs_pruning.then_some(Job::Prune(archive)),
        }
    }

    fn snapshot(&self) -> Option<String> {
        match self {
            Job::Restore(restore) => Some(restore.summary.name.clone()),
            Job::Upload(_, info, _) => Some(info.name.clone()),
            Job::Prune(_) => None,
        }
    }
}

pub(crate) async fn run(files: Weak<Frontend>, shared: Weak<Coherent>, stores: Stores, jobs: Arc<Jobs>) {
    let mut tasks: JoinSet<()> = JoinSet::new();
    while let Some((files, shared)) = files.upgrade().zip(shared.upgrade()) {
        while tasks.try_join_next().is_some() {}
        if let Ok(all) = files.filesystems().await {
            jobs.states.lock().retain(|fs, state| {
                let exists = all.iter().any(|(_, other)| other == fs);
                state.running.take_if(|(task, ..)| task.is_finished());
                state.running.iter().filter(|_| !exists).for_each(|(task, ..)| task.abort());
                exists
            });
            for (name, fs) in all {
                if tasks.len() >= JOBS_MAX || !jobs.is_due(fs) {
                    continue;
                }
                let Ok((record, _)) = record::read(&files, fs).await else { continue };
                let Some(job) = Job::next(record, &files.snapshots().list(fs).snapshots) else { continue };
                let (snapshot, progress, ended) =
                    (job.snapshot(), Arc::new(Progress::default()), jobs.clone());
                let (files, shared, stores) = (files.clone(), shared.clone(), stores.clone());
                let worker = Worker { files, shared, stores, fs, progress: progress.clone() };
                let task = tasks.spawn_boxed(async move { ended.ended(fs, &name, worker.run(job).await) });
                let mut states = jobs.states.lock();
                let state = states.entry(fs).or_default();
                (state.running, state.progress) = (Some((task, snapshot)), progress);
            }
        }
        drop((files, shared));
        tokio::select! {
            Some(_) = tasks.join_next() => {}
            () = jobs.more.notified() => {}
            () = tokio::time::sleep(PERIOD) => {}
        }
    }
}

struct Worker {
    files: Arc<Frontend>,
    shared: Arc<Coherent>,
    stores: Stores,
    fs: FsId,
    progress: Arc<Progress>,
}

impl Worker {
    async fn run(self, job: Job) -> Result<()> {
        match job {
            Job::Restore(restore) => self.restore(&restore).await,
            Job::Upload(archive, info, is_scheduled) => {
                // Uploads that follow each other without a pause must not fill the store. An error here comes
                // back, with its alert, when there is nothing to upload.
                if archive.needs_pruning
                    && let Err(error) = self.prune(&archive).await
                {
                    tracing::warn!(fs = self.fs.0, %error, "cannot delete unneeded objects of an archive");
                }
                self.upload(&archive, info, is_scheduled).await
            }
            Job::Prune(archive) => self.prune(&archive).await,
        }
    }

    async fn restore(&self, restore: &Restore) -> Result<()> {
        let (fs, progress, files) = (self.fs, &*self.progress, Routed::new(self.shared.clone()));
        let repository = Repository::open(&self.stores, &restore.place)?;
        if self.files.archive_restore().serves_archives()
            || self.files.archive_restore().restore_stage(fs).await?.is_some()
        {
            staged::run((&self.files, &files), fs, (restore, &repository), progress).await?;
        } else {
            let table = repository.table(restore.summary.upload).await?;
            let target = (&files as &dyn vfs::Vfs, Data::Copied);
            restore::below_root(target, fs, (&repository, &table), progress).await?;
            restore::root(target, fs, (&repository, &table), progress).await?;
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

    /// Changes the record of `archive`, unless that has been removed.
    async fn update<T>(&self, archive: &Archive, change: impl Fn(&mut Archive) -> T) -> Result<T> {
        let change = |record: &mut Record| {
            let same = record.archive.as_mut().filter(|now| now.place == archive.place);
            same.map(&change).ok_or(FsError::Stale.into())
        };
        record::update(&self.files, self.fs, change).await
    }

    async fn prune(&self, archive: &Archive) -> Result<()> {
        // After this change, no delayed command can add an upload that the record lacks.
        let fenced = self.update(archive, |now| now.clone()).await?;
        if self.has_dependent_restore(&fenced).await? {
            return Err(FsError::Delay.into());
        }
        Repository::open(&self.stores, &fenced.place)?.prune(&fenced).await?;
        self.update(archive, |now| now.needs_pruning = now.snapshots != fenced.snapshots).await
    }

    async fn upload(&self, archive: &Archive, info: SnapshotInfo, is_scheduled: bool) -> Result<()> {
        let _held = self.files.snapshots().hold_snapshot(self.fs, info.id);
        let repository = Repository::open(&self.stores, &archive.place)?;
        let begin = |now: &mut Archive| {
            (now.last_upload, now.needs_pruning) = (now.last_upload + 1, true);
            (now.last_upload, now.snapshots.last().map(|(base, _)| base.upload), now.snapshots.len())
        };
        let (upload, base, count) = self.update(archive, begin).await?;
        if count >= SNAPSHOTS_MAX {
            return Err(ArchiveError::Conflict("the archive has too many snapshots: delete some".to_owned()));
        }
        let (name, created, is_encrypted) =
            (info.name, info.created.seconds, self.files.encodings().is_encrypted(self.fs).await?);
        let summary = Summary { upload, name, created, files: 0, bytes: 0, uploaded_bytes: 0, is_encrypted };
        let base = match base {
            Some(base) => repository.complete_table(base).await,
            None => Ok(Table::default()),
        };
        let base = match base {
            Err(error @ ArchiveError::Damaged(_)) => {
                tracing::warn!(fs = self.fs.0, %error, "the previous upload is incomplete; uploading everything");
                Table::default()
            }
            base => base?,
        };
        let summary =
            upload::upload(&self.files, (info.id, summary), (&repository, &base), &self.progress).await?;
        let number = info.id.snapshot_number().unwrap_or_default();
        let local: Vec<_> = self.files.snapshots().list(self.fs).snapshots.iter().map(|it| it.id).collect();
        let commit = |now: &mut Archive| {
            now.snapshots.push((summary.clone(), is_scheduled));
            now.requested.retain(|other| *other != number && local.contains(&FsId::snapshot(*other)));
            now.last_scheduled = if is_scheduled { number } else { now.last_scheduled };
            now.expire();
        };
        self.update(archive, commit).await?;
        tracing::info!(
            fs = self.fs.0,
            snapshot = summary.name,
            bytes = summary.uploaded_bytes,
            "snapshot archived"
        );
        Ok(())
    }
}
