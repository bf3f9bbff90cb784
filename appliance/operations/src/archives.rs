//! The administration of archives, on a single node or on a cluster's owner.

use crate::filesystem_owner;
use admin::errors::failed;
use admin::{
    ArchiveAccess, ArchiveActivity, ArchiveHandler, ArchiveReport, ArchiveVerification, ArchiveVerifications,
    ArchivedSnapshot, ArchivedSnapshots, Archives, ControlError, ErrorKind, Password, RestoreArchive,
    SetArchive, VerifiedSnapshot, VerifyArchive,
};
use archive::{Activity, ArchiveError, Archiver, Retention, Status, Summary, Verification};
use frontend::Frontend;
use server::Coherent;
use std::sync::Arc;
use types::{Feature, FsId};

pub(crate) struct ArchiveAdmin {
    files: Arc<Frontend>,
    archiver: Archiver,
}

pub(crate) fn refused(error: ArchiveError) -> ControlError {
    let kind = match error {
        ArchiveError::Invalid(_) => ErrorKind::Invalid,
        ArchiveError::Conflict(_) | ArchiveError::Diverged(_) | ArchiveError::Blocked(_) => {
            ErrorKind::Conflict
        }
        ArchiveError::NotFound(_) => ErrorKind::NotFound,
        ArchiveError::Damaged(_) | ArchiveError::Store(_) | ArchiveError::Fs(_) => ErrorKind::Failed,
    };
    ControlError::new(kind, error.to_string())
}

fn snapshot(Summary { name, created, files, bytes, uploaded_bytes, .. }: Summary) -> ArchivedSnapshot {
    ArchivedSnapshot { name, created, files, bytes, uploaded_bytes }
}

fn report(filesystem: String, status: Status) -> ArchiveReport {
    let (schedule, keep) = status.retention.map(|it| (it.schedule, it.keep)).unzip();
    let activity = |Activity { snapshot, files, bytes }| ArchiveActivity { snapshot, files, bytes };
    ArchiveReport {
        filesystem,
        locator: status.locator,
        schedule,
        keep,
        verify_days: status.verify_schedule.map(|it| it.days),
        verified: status.verify_schedule.and_then(|it| it.last),
        snapshots: status.snapshots.into_iter().map(snapshot).collect(),
        damaged: status.damaged,
        suspect: status.suspect,
        unreadable: status.unreadable,
        requested: status.requested,
        restoring: status.restoring.map(snapshot),
        served: status.is_served,
        missing_bytes: status.missing_bytes,
        activity: status.activity.map(activity),
        error: status.error,
        schedule_error: status.schedule_error,
    }
}

fn verification(
    Verification { id, locator, total, checked, bytes, result }: Verification,
) -> ArchiveVerification {
    let snapshots = checked.into_iter().map(|(name, damage)| VerifiedSnapshot { name, damage }).collect();
    let (total, done, error) = (total as u64, result.is_some(), result.and_then(Result::err));
    ArchiveVerification { id, locator, total, snapshots, bytes, done, error }
}

impl ArchiveAdmin {
    /// Also runs the uploads and restores, until this is dropped.
    pub(crate) fn start(files: &Arc<Frontend>, shared: &Arc<Coherent>) -> ArchiveAdmin {
        ArchiveAdmin {
            files: files.clone(),
            archiver: Archiver::start(files, shared, files.tier().object_stores().clone()),
        }
    }

    async fn find(&self, name: &str) -> Result<Option<FsId>, ControlError> {
        let known = self.files.filesystems().await.map_err(|error| failed("filesystems", error))?;
        Ok(known.into_iter().find(|(other, _)| other == name).map(|(_, fs)| fs))
    }

    async fn filesystem(&self, name: &str) -> Result<FsId, ControlError> {
        let missing = || ControlError::new(ErrorKind::NotFound, format!("there is no filesystem {name}"));
        self.find(name).await?.ok_or_else(missing)
    }

    /// Creates the filesystem for a restore.
    async fn create(&self, name: &str, summary: &Summary) -> Result<FsId, ControlError> {
        if summary.is_encrypted {
            return Err(admin::errors::conflict(format!(
                "the snapshot is of an encrypted filesystem: run `plexus filesystem create {name} --encrypted` first"
            )));
        }
        let name = crate::snapshots::name_in_tenant_of("", name)?;
        let made = self.files.make_filesystem_for(filesystem_owner(), &name, &env::SystemRandom).await;
        made.map_err(|error| failed(&name, error))
    }
}

#[env::boxed]
impl ArchiveHandler for ArchiveAdmin {
    async fn archives(&self) -> Result<Archives, ControlError> {
        let mut archives = Vec::new();
        for (name, fs) in self.files.filesystems().await.map_err(|error| failed("filesystems", error))? {
            archives
                .extend(self.archiver.status(fs).await.map_err(refused)?.map(|status| report(name, status)));
        }
        Ok(Archives { archives })
    }

    async fn archive_set(&self, name: String, request: SetArchive) -> Result<ArchiveAccess, ControlError> {
        let retention = match (request.schedule, request.keep) {
            (None, None) => None,
            (Some(schedule), None) if schedule.is_empty() => Some(None),
            (Some(schedule), Some(keep)) => Some(Some(Retention { schedule, keep })),
            _ => {
                return Err(ControlError::new(
                    ErrorKind::Invalid,
                    "a schedule and the number to keep go together",
                ));
            }
        };
        let fs = self.filesystem(&name).await?;
        if request.take_over {
            if request.store.is_some() || retention.is_some() || request.verify_days.is_some() {
                return Err(ControlError::new(ErrorKind::Invalid, "a take-over changes no other setting"));
            }
            self.archiver.take_over(fs).await.map_err(refused)?;
        }
        if request.verify_days.is_some_and(|days| days > 0) {
            // A refusal must not follow the other changes.
            self.files.require(Feature::ArchiveVerification).map_err(|error| refused(error.into()))?;
        }
        let (locator, key) = self.archiver.set(fs, request.store, retention).await.map_err(refused)?;
        if let Some(days) = request.verify_days {
            self.archiver.set_verify_days(fs, days).await.map_err(refused)?;
        }
        Ok(ArchiveAccess { locator, key: Password(key) })
    }

    async fn archive_remove(&self, name: String) -> Result<(), ControlError> {
        self.archiver.remove(self.filesystem(&name).await?).await.map_err(refused)
    }

    async fn archive_upload(&self, name: String, snapshot: String) -> Result<(), ControlError> {
        self.archiver.upload(self.filesystem(&name).await?, &snapshot).await.map_err(refused)
    }

    async fn archive_delete(&self, name: String, snapshot: String) -> Result<(), ControlError> {
        self.archiver.delete(self.filesystem(&name).await?, &snapshot).await.map_err(refused)
    }

    async fn archive_show(&self, request: ArchiveAccess) -> Result<ArchivedSnapshots, ControlError> {
        let found = self.archiver.read(&request.locator, &request.key.0).await.map_err(refused)?;
        Ok(ArchivedSnapshots {
            snapshots: found.iter().cloned().map(snapshot).collect(),
            unreadable: found.errors().map(ToString::to_string).collect(),
        })
    }

    async fn archive_restore(
        &self,
        name: String,
        request: RestoreArchive,
    ) -> Result<ArchivedSnapshot, ControlError> {
        let (locator, key) = (&request.locator, &request.key.0);
        let summary = self.archiver.find(locator, key, request.snapshot.as_deref()).await.map_err(refused)?;
        let fs = match self.find(&name).await? {
            Some(fs) => fs,
            None => self.create(&name, &summary).await?,
        };
        self.archiver.restore(fs, locator, key, summary.clone()).await.map_err(refused)?;
        Ok(snapshot(summary))
    }

    async fn archive_verify(&self, request: VerifyArchive) -> Result<ArchiveVerification, ControlError> {
        let name = request.snapshot.as_deref();
        let started = match (&request.filesystem, &request.locator, &request.key) {
            (Some(fs), None, None) => self.archiver.verify_own(self.filesystem(fs).await?, name).await,
            (None, Some(locator), Some(key)) => self.archiver.verify(locator, &key.0, name).await,
            _ => Err(ArchiveError::Invalid("name either a filesystem, or a locator and its key".to_owned())),
        };
        started.map(verification).map_err(refused)
    }

    async fn archive_verifications(&self) -> Result<ArchiveVerifications, ControlError> {
        let verifications = self.archiver.verifications().into_iter().map(verification).collect();
        Ok(ArchiveVerifications { verifications })
    }
}
