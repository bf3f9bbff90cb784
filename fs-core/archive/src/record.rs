//! What the cluster remembers of a filesystem's archive, and of a restore into it (`docs/formats/archive.md`).

use crate::damage::Damage;
use crate::format::{Summary, decode, encode};
use crate::{ArchiveError, Result};
use crypto::Key;
use frontend::Frontend;
use serde::{Deserialize, Serialize};
use types::{Feature, FsError, FsId};

/// Snapshots in one archive.
pub(crate) const SNAPSHOTS_MAX: usize = 1000;
/// Changes that lose against others before an operation gives up.
const TRIES: usize = 8;

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) archive: Option<Archive>,
    pub(crate) restore: Option<Restore>,
}

impl Record {
    pub(crate) fn to_bytes(&self) -> Result<Vec<u8>> {
        match &self.archive {
            Some(Archive { damage, verify_schedule: Some(schedule), .. }) => {
                encode(&(self, damage, schedule))
            }
            Some(Archive { damage, .. }) if *damage != Damage::default() => encode(&(self, damage)),
            _ => encode(self),
        }
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Record> {
        let Ok((Record { archive, restore }, damage)) = decode::<(Record, Damage)>(bytes) else {
            return decode(bytes);
        };
        let verify_schedule = decode::<(Record, Damage, VerifySchedule)>(bytes).ok().map(|all| all.2);
        Ok(Record { archive: archive.map(|archive| Archive { damage, verify_schedule, ..archive }), restore })
    }
}

/// An archive in a store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) store: String,
    pub(crate) key: [u8; 32],
}

impl Place {
    pub(crate) fn key(&self) -> Result<Key> {
        Key::from_bytes(&self.key)
            .ok_or_else(|| ArchiveError::Damaged("its key has another length".to_owned()))
    }

    /// `STORE/ID`.
    pub(crate) fn locator(&self) -> Result<String> {
        Ok(format!("{}/{:016x}", self.store, self.key()?.id()))
    }

    pub(crate) fn parse(locator: &str, key: &str) -> Result<Place> {
        let invalid = |why: &str| ArchiveError::Invalid(why.to_owned());
        let (store, _) = locator.split_once('/').ok_or_else(|| invalid("a locator has the form STORE/ID"))?;
        let key = Key::from_text(key).ok_or_else(|| invalid("the key is incomplete or mistyped"))?;
        let place = Place { store: store.to_owned(), key: *key.as_bytes() };
        if place.locator()? == locator {
            Ok(place)
        } else {
            Err(invalid("the key belongs to another archive"))
        }
    }
}

/// Which snapshots are uploaded without a request, and how many of these stay.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Retention {
    /// The snapshot schedule that takes them.
    pub schedule: String,
    /// How many.
    pub keep: u32,
}

/// How often an archive is verified without a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VerifySchedule {
    /// The period.
    pub days: u32,
    /// When the last of these verifications that reached its end began, in seconds since 1970.
    pub last: Option<i64>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Archive {
    pub(crate) place: Place,
    pub(crate) retention: Option<Retention>,
    /// The last claim that was begun. No upload has a higher number.
    pub(crate) last_upload: u64,
    /// The newest snapshot that was uploaded for the schedule.
    pub(crate) last_scheduled: u32,
    /// The numbers of the snapshots whose upload was requested.
    pub(crate) requested: Vec<u32>,
    /// The complete uploads, oldest first, and whether each was for the schedule.
    pub(crate) snapshots: Vec<(Summary, bool)>,
    /// The store may have objects that none of these needs.
    pub(crate) needs_pruning: bool,
    /// It is stored after the record.
    #[serde(skip)]
    pub(crate) damage: Damage,
    /// It is stored after the damage.
    #[serde(skip)]
    pub(crate) verify_schedule: Option<VerifySchedule>,
}

impl Archive {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.snapshots.iter().any(|(summary, _)| summary.name == name)
    }

    /// The number and the snapshot's name of each complete upload.
    pub(crate) fn uploads(&self) -> Vec<(u64, String)> {
        self.snapshots.iter().map(|(summary, _)| (summary.upload, summary.name.clone())).collect()
    }

    /// Drops the schedule's oldest snapshots beyond the number to keep. The newest undamaged one stays, since it may
    /// have the last copy of a file that has become unreadable.
    pub(crate) fn expire(&mut self) {
        let Some(Retention { keep, .. }) = self.retention else { return };
        let scheduled = self.snapshots.iter().filter(|(_, is_scheduled)| *is_scheduled).count();
        let mut surplus = scheduled.saturating_sub(keep as usize);
        let uploads =
            self.snapshots.iter().filter(|(_, is_scheduled)| *is_scheduled).map(|(it, _)| it.upload);
        let spared = uploads.filter(|it| !self.damage.damaged.contains(it)).max();
        let before = self.snapshots.len();
        self.snapshots.retain(|(summary, is_scheduled)| {
            let goes = *is_scheduled && surplus > 0;
            surplus -= usize::from(goes);
            !goes || spared == Some(summary.upload)
        });
        self.needs_pruning |= self.snapshots.len() < before;
    }
}

/// A restore that is not complete.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restore {
    pub(crate) place: Place,
    pub(crate) summary: Summary,
}

/// The record, and its revision.
pub(crate) async fn read(files: &Frontend, fs: FsId) -> Result<(Record, u64)> {
    let (revision, value) = files.snapshots().archive_record(fs).await?;
    Ok((if value.is_empty() { Record::default() } else { Record::from_bytes(&value)? }, revision))
}

/// Changes the record in one step. After an error it may have changed all the same.
pub(crate) async fn update<T>(
    files: &Frontend,
    fs: FsId,
    change: impl Fn(&mut Record) -> Result<T>,
) -> Result<T> {
    for _ in 0..TRIES {
        let (mut record, revision) = read(files, fs).await?;
        let changed = change(&mut record)?;
        match files.snapshots().set_archive_record(fs, revision, record.to_bytes()?.into()).await {
            Err(FsError::Busy) => {}
            Err(FsError::NotSupported) => return Err(types::NeedsUpgrade(Feature::Archives).into()),
            written => return Ok(written.map(|()| changed)?),
        }
    }
    Err(FsError::Busy.into())
}

/// The name of a filesystem that is archived in this object store, or is being restored from it.
///
/// # Errors
/// Any error from reading the metadata.
#[env::boxed]
pub async fn user_of_store(files: &Frontend, store: &str) -> Result<Option<String>> {
    for (name, fs) in files.filesystems().await? {
        let (Record { archive, restore }, _) = read(files, fs).await?;
        if archive.is_some_and(|it| it.place.store == store)
            || restore.is_some_and(|it| it.place.store == store)
        {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether any filesystem has an archive.
///
/// # Errors
/// Any error from reading the metadata.
#[env::boxed]
pub async fn has_archives(files: &Frontend) -> Result<bool> {
    for (_, fs) in files.filesystems().await? {
        if read(files, fs).await?.0.archive.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
