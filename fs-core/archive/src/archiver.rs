//! The operations on archives. They change the filesystem's record, and leave the work to `jobs`.

use crate::catalog::Catalog;
use crate::claim::{Writer, require_original};
use crate::damage::Damage;
use crate::format::Summary;
use crate::jobs::{self, Jobs};
use crate::record::{self, Archive, Place, Record, Restore, Retention, SNAPSHOTS_MAX, VerifySchedule};
use crate::repository::Repository;
use crate::verify::{Verification, Verifications};
use crate::{ArchiveError, Result, restore, verify_schedule};
use crypto::Key;
use frontend::Frontend;
use namespace::arrival::Stage;
use objects::Stores;
use server::Coherent;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use types::{Cookie, Cred, Feature, FileId, FsId};
use vfs::{Ctx, Vfs};

/// Uploads that can wait for one filesystem.
const REQUESTS_MAX: usize = 64;
/// How long an operation waits for the store to show whether the archive has another writer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The archives of a node, or of a cluster on its owner. Their jobs end when this is dropped.
pub struct Archiver {
    files: Arc<Frontend>,
    shared: Arc<Coherent>,
    stores: Stores,
    jobs: Arc<Jobs>,
    verifications: Verifications,
    tasks: [JoinHandle<()>; 2],
}

/// How far a job is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Activity {
    /// The snapshot that it uploads or restores.
    pub snapshot: String,
    /// The inodes that are done.
    pub files: u64,
    /// The bytes that they use.
    pub bytes: u64,
}

/// A filesystem's archive, and the restore into it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// `None` if the filesystem has no archive.
    pub locator: Option<String>,
    /// What is uploaded without a request.
    pub retention: Option<Retention>,
    /// How often it is verified without a request.
    pub verify_schedule: Option<VerifySchedule>,
    /// In the order of their uploads.
    pub snapshots: Vec<Summary>,
    /// Those that are known to be damaged.
    pub damaged: Vec<String>,
    /// Those that may share the damage.
    pub suspect: Vec<String>,
    /// The first files that the last upload could not read.
    pub unreadable: Vec<String>,
    /// The snapshots whose upload is requested and not complete.
    pub requested: Vec<String>,
    /// The snapshot that is being restored.
    pub restoring: Option<Summary>,
    /// Whether users can use the filesystem while that restore fetches its data.
    pub is_served: bool,
    /// The bytes that it has yet to fetch then, once they are counted.
    pub missing_bytes: Option<u64>,
    /// The running job.
    pub activity: Option<Activity>,
    /// Why the last job failed. It will be repeated.
    pub error: Option<String>,
    /// Why the schedule gives the archive no more snapshots.
    pub schedule_error: Option<String>,
}

fn conflict<T>(why: impl Into<String>) -> Result<T> {
    Err(ArchiveError::Conflict(why.into()))
}

fn archive_of(record: &mut Record) -> Result<&mut Archive> {
    let none =
        || ArchiveError::NotFound("the filesystem has no archive: see `plexus archive set`".to_owned());
    record.archive.as_mut().ok_or_else(none)
}

impl Drop for Archiver {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Archiver {
    /// Also resumes the jobs of the previous run. Restores write through `shared`, so that clients see them.
    #[must_use]
    pub fn start(files: &Arc<Frontend>, shared: &Arc<Coherent>, stores: Stores) -> Self {
        let jobs = Arc::new(Jobs::default());
        let task = env::spawn(jobs::run(
            Arc::downgrade(files),
            Arc::downgrade(shared),
            stores.clone(),
            jobs.clone(),
        ));
        let tasks = [task, env::spawn(verify_schedule::run(Arc::downgrade(files), stores.clone()))];
        let verifications = Verifications::default();
        Archiver { files: files.clone(), shared: shared.clone(), stores, jobs, verifications, tasks }
    }

    async fn update<T>(&self, fs: FsId, change: impl Fn(&mut Record) -> Result<T>) -> Result<T> {
        let changed = record::update(&self.files, fs, change).await;
        self.jobs.wake(fs);
        changed
    }

    async fn open_own(&self, fs: FsId) -> Result<(Place, Repository)> {
        let place = archive_of(&mut record::read(&self.files, fs).await?.0)?.place.clone();
        Repository::open_writable(&self.stores, &place).map(|repository| (place, repository))
    }

    /// Refuses a change that is known to fail. While the store is away it is accepted, and its job checks again.
    async fn check_writer(&self, fs: FsId) -> Result<()> {
        let (place, repository) = &self.open_own(fs).await?;
        let writer = Writer { files: &self.files, fs, place, repository };
        match tokio::time::timeout(CHECK_TIMEOUT, writer.check()).await {
            Ok(Err(error @ ArchiveError::Conflict(_))) => Err(error),
            _ => require_original(self.jobs.is_copy(&self.stores, fs)),
        }
    }

    /// Makes this cluster the writer of an archive that another copy of it has claimed.
    ///
    /// # Errors
    /// There is no archive, or the other copy has added snapshots; any error of the store.
    #[env::boxed]
    pub async fn take_over(&self, fs: FsId) -> Result<()> {
        let (place, repository) = &self.open_own(fs).await?;
        Writer { files: &self.files, fs, place, repository }.take_over().await.map(|()| self.jobs.wake(fs))
    }

    /// Gives a filesystem an archive in `store`, or changes the one that it has. Returns the locator and the key.
    ///
    /// # Errors
    /// An unknown store or schedule, or another store than before.
    #[env::boxed]
    pub async fn set(
        &self,
        fs: FsId,
        store: Option<String>,
        retention: Option<Option<Retention>>,
    ) -> Result<(String, String)> {
        if let Some(Some(Retention { schedule, keep })) = &retention {
            if !(1..SNAPSHOTS_MAX).contains(&(*keep as usize)) {
                return Err(ArchiveError::Invalid(format!(
                    "an archive keeps 1 to {} snapshots",
                    SNAPSHOTS_MAX - 1
                )));
            }
            if !self.files.snapshots().list(fs).schedules.iter().any(|(name, _)| name == schedule) {
                return Err(ArchiveError::NotFound(format!(
                    "the filesystem has no snapshot schedule {schedule}"
                )));
            }
        }
        let change = |record: &mut Record| {
            if record.restore.is_some() {
                return conflict("the filesystem is being restored");
            }
            if let (None, Some(store)) = (&record.archive, &store) {
                let place = Place { store: store.clone(), key: *Key::generate().as_bytes() };
                Repository::open_writable(&self.stores, &place)?;
                self.jobs.note_new_archive(fs);
                let (requested, snapshots) = (Vec::new(), Vec::new());
                let (retention, last_upload, last_scheduled, needs_pruning) = (None, 0, 0, false);
                record.archive = Some(Archive {
                    place,
                    retention,
                    last_upload,
                    last_scheduled,
                    requested,
                    snapshots,
                    needs_pruning,
                    damage: Damage::default(),
                    verify_schedule: None,
                });
            }
            let Some(archive) = &mut record.archive else {
                return Err(ArchiveError::Invalid(
                    "the filesystem has no archive yet: name a store".to_owned(),
                ));
            };
            if store.as_ref().is_some_and(|store| *store != archive.place.store) {
                return conflict(format!("the archive is in store {}: remove it first", archive.place.store));
            }
            archive.retention = retention.clone().unwrap_or_else(|| archive.retention.clone());
            archive.expire();
            Ok((archive.place.locator()?, archive.place.key()?.to_text()))
        };
        self.update(fs, change).await
    }

    /// Has a filesystem's archive verified once in so many days, at first within a minute. Zero ends that.
    ///
    /// # Errors
    /// There is no archive, or the cluster's version is too low.
    #[env::boxed]
    pub async fn set_verify_days(&self, fs: FsId, days: u32) -> Result<()> {
        if days > 0 {
            self.files.require(Feature::ArchiveVerification)?;
        }
        let change = |record: &mut Record| -> Result<()> {
            let schedule = &mut archive_of(record)?.verify_schedule;
            let last = schedule.and_then(|old| old.last);
            *schedule = (days > 0).then_some(VerifySchedule { days, last });
            Ok(())
        };
        self.update(fs, change).await
    }

    /// Forgets a filesystem's archive and its key. Its objects stay, and can be restored.
    ///
    /// # Errors
    /// There is none.
    #[env::boxed]
    pub async fn remove(&self, fs: FsId) -> Result<()> {
        self.update(fs, |record| archive_of(record).map(drop).map(|()| record.archive = None)).await?;
        self.jobs.cancel(fs);
        Ok(())
    }

    /// Requests the upload of a snapshot.
    ///
    /// # Errors
    /// There is no such snapshot or no archive, or the archive has a snapshot of that name, is full or has another writer.
    #[env::boxed]
    pub async fn upload(&self, fs: FsId, name: &str) -> Result<()> {
        let found = self.files.snapshots().list(fs).snapshots.into_iter().find(|it| it.name == name);
        let number = found.and_then(|it| it.id.snapshot_number());
        let number = number.ok_or_else(|| ArchiveError::NotFound(format!("there is no snapshot {name}")))?;
        if self.files.snapshots().is_damaged(FsId::snapshot(number)) {
            return conflict(format!(
                "snapshot {name} was damaged in a recovery of the cluster: take a new one"
            ));
        }
        self.check_writer(fs).await?;
        let change = |record: &mut Record| {
            let archive = archive_of(record)?;
            if archive.has(name) {
                return conflict(format!("the archive has a snapshot {name} already"));
            }
            archive.requested.retain(|other| *other != number);
            let waiting = archive.requested.len();
            if waiting >= REQUESTS_MAX || waiting + archive.snapshots.len() >= SNAPSHOTS_MAX {
                return conflict("the archive has too many snapshots, or too many are waiting");
            }
            archive.requested.push(number);
            Ok(())
        };
        self.update(fs, change).await
    }

    /// Deletes a snapshot from the archive. Its objects are deleted in the background.
    ///
    /// # Errors
    /// The archive has no such snapshot, or has another writer.
    #[env::boxed]
    pub async fn delete(&self, fs: FsId, name: &str) -> Result<()> {
        self.check_writer(fs).await?;
        let change = |record: &mut Record| {
            let archive = archive_of(record)?;
            if !archive.has(name) {
                return Err(ArchiveError::NotFound(format!("the archive has no snapshot {name}")));
            }
            archive.snapshots.retain(|(summary, _)| summary.name != name);
            archive.needs_pruning = true;
            Ok(())
        };
        self.update(fs, change).await
    }

    /// `None` if the filesystem has neither an archive nor a restore.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn status(&self, fs: FsId) -> Result<Option<Status>> {
        let (Record { archive, restore }, _) = record::read(&self.files, fs).await?;
        let (restoring, (mut activity, error)) = (restore.map(|it| it.summary), self.jobs.state(fs));
        let is_served =
            restoring.is_some() && self.files.archive_restore().restore_stage(fs).await? == Some(Stage::Data);
        let missing_bytes = self.jobs.missing(fs).filter(|_| is_served);
        if let (Some(activity), Some(summary)) = (&mut activity, &restoring) {
            if is_served {
                let arrived = missing_bytes.map_or(0, |missing| summary.bytes.saturating_sub(missing));
                (activity.files, activity.bytes) = (summary.files, arrived);
            } else if self.files.archive_restore().serves_archives() {
                activity.bytes = 0;
            }
        }
        let status = Status { restoring, is_served, missing_bytes, activity, error, ..Status::default() };
        let Some(archive) = archive else { return Ok(status.restoring.is_some().then_some(status)) };
        let is_requested = |id: FsId| id.snapshot_number().is_some_and(|it| archive.requested.contains(&it));
        let local = self
            .files
            .snapshots()
            .list(fs)
            .snapshots
            .into_iter()
            .filter(|it| !self.files.snapshots().is_damaged(it.id));
        Ok(Some(Status {
            schedule_error: jobs::schedule_error(&self.files, fs, &archive),
            damaged: archive.names(&archive.damage.damaged),
            suspect: archive.names(&archive.damage.suspect),
            unreadable: self.jobs.unreadable(fs),
            locator: Some(archive.place.locator()?),
            requested: local.filter(|it| is_requested(it.id)).map(|it| it.name).collect(),
            snapshots: archive.snapshots.into_iter().map(|(summary, _)| summary).collect(),
            retention: archive.retention,
            verify_schedule: archive.verify_schedule,
            ..status
        }))
    }

    /// The snapshots of any archive, as its store has them, in the order of their uploads.
    ///
    /// # Errors
    /// A wrong locator or key, and any error of the store.
    #[env::boxed]
    pub async fn read(&self, locator: &str, key: &str) -> Result<Catalog> {
        Catalog::read(&Repository::open(&self.stores, &Place::parse(locator, key)?)?).await
    }

    /// The snapshot of this name in any archive, or its newest.
    ///
    /// # Errors
    /// As [`Self::read`], if there is no such snapshot, and if the newest may be an unreadable one.
    #[env::boxed]
    pub async fn find(&self, locator: &str, key: &str, name: Option<&str>) -> Result<Summary> {
        let catalog = self.read(locator, key).await?;
        let found = name.map_or_else(|| catalog.newest(), |name| catalog.named(name))?;
        let missing = || format!("the archive {locator} has no snapshot {}", name.unwrap_or("in this store"));
        found.cloned().ok_or_else(|| ArchiveError::NotFound(missing()))
    }

    /// Begins to verify the snapshot of this name in any archive, or all that the store has.
    ///
    /// # Errors
    /// As [`Self::find`], and if too many verifications are running.
    #[env::boxed]
    pub async fn verify(&self, locator: &str, key: &str, name: Option<&str>) -> Result<Verification> {
        let place = Place::parse(locator, key)?;
        let repository = Repository::open(&self.stores, &place)?;
        let mut wanted = Vec::new();
        for upload in repository.snapshots().await? {
            wanted.push(match repository.summary(upload).await {
                Err(ArchiveError::Damaged(_)) => (upload, format!("(upload {upload})")),
                summary => (upload, summary?.0.name),
            });
        }
        self.start_verification(place, repository, wanted, name)
    }

    /// Begins to verify the snapshot of this name in a filesystem's archive, or all that it should have.
    ///
    /// # Errors
    /// There is no such snapshot or no archive, or too many verifications are running.
    #[env::boxed]
    pub async fn verify_own(&self, fs: FsId, name: Option<&str>) -> Result<Verification> {
        let (mut record, _) = record::read(&self.files, fs).await?;
        let archive = archive_of(&mut record)?;
        let repository = Repository::open(&self.stores, &archive.place)?;
        self.start_verification(archive.place.clone(), repository, archive.uploads(), name)
    }

    fn start_verification(
        &self,
        place: Place,
        repository: Repository,
        mut wanted: Vec<(u64, String)>,
        name: Option<&str>,
    ) -> Result<Verification> {
        wanted.retain(|(_, other)| name.is_none_or(|name| other == name));
        if wanted.is_empty() {
            let (locator, name) = (place.locator()?, name.unwrap_or("in this store"));
            return Err(ArchiveError::NotFound(format!("the archive {locator} has no snapshot {name}")));
        }
        self.verifications.start(self.files.clone(), place, repository, wanted)
    }

    /// The running verifications and the last that have ended, the oldest first.
    #[must_use]
    pub fn verifications(&self) -> Vec<Verification> {
        self.verifications.all()
    }

    /// Begins to restore a snapshot that [`Self::find`] has returned.
    ///
    /// # Errors
    /// The filesystem is not empty, or lacks the encryption that the snapshot had.
    #[env::boxed]
    pub async fn restore(&self, fs: FsId, locator: &str, key: &str, summary: Summary) -> Result<()> {
        let place = Place::parse(locator, key)?;
        if summary.is_encrypted && !self.files.encodings().is_encrypted(fs).await? {
            return conflict(
                "the snapshot is of an encrypted filesystem: restore it into one that is encrypted",
            );
        }
        let request = vfs::ReadDir { dir: FileId::root(fs), after: Cookie::START, limit: 1, attrs: false };
        let is_empty = self.files.readdir(&Ctx::new(Cred::root()), request).await?.entries.is_empty();
        let check = |record: &mut Record| match is_empty && *record == Record::default() {
            true => Ok(()),
            false if record.restore.is_some() => conflict("a restore into this filesystem is in progress"),
            false => conflict("the filesystem is in use: restore into a new or empty one"),
        };
        // This fails, before anything has changed, where the cluster's version is too low.
        self.update(fs, check).await?;
        restore::close_root(&*self.shared, fs).await?;
        let restore = Some(Restore { place, summary });
        self.update(fs, |record| check(record).map(|()| record.restore = restore.clone())).await
    }
}
