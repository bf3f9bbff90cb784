//! Creating a clone, and what the removal of a clone or of its origin does.

use super::keys;
use super::queries::bases;
use super::records::{Base, Lineage, Pin, Usage};
use crate::commands::filesystem::{check_name, next_id};
use crate::encoding::{Settings, settings_key};
use crate::inodes::{Step, Work};
use crate::outcome::Reply;
use crate::records::Filesystem;
use crate::snapshots::keys::{schedule, state_slots};
use crate::snapshots::queries::catalog;
use crate::snapshots::{load, publish, publish_retired};
use types::{FsError, FsId, Slot};

/// Clones of the snapshots of one filesystem.
pub const CLONES_MAX: usize = 4096;
/// Bases of one clone. A read of an inherited key may look into each.
pub const DEPTH_MAX: usize = 16;

pub(super) fn create(work: &mut Work<'_>, number: u32, name: String) -> Step<Reply> {
    check_name(&name)?;
    let (origin, catalog) = (work.fs, load(work)?);
    if !catalog.existing().any(|(other, _)| other == number) {
        return Err(FsError::NotFound.into());
    }
    if catalog.is_damaged(number) {
        return Err(FsError::Io.into());
    }
    if work.map.get(&crate::keys::filesystem_name(&name))?.is_some() {
        return Err(FsError::Exists.into());
    }
    let bases = [vec![Base { fs: origin, number }], bases(work.map, origin, Slot(0))?].concat();
    if bases.len() > DEPTH_MAX {
        return Err(FsError::TooManyLinks.into());
    }
    if catalog.clones.len() >= CLONES_MAX {
        return Err(FsError::QuotaExceeded.into());
    }
    let record: Filesystem = work.read().record(&crate::keys::filesystem(origin))?.ok_or(FsError::Stale)?;
    let id = FsId::of_clone(next_id(work)?.0).ok_or(FsError::NoSpace)?;
    // The hash key stays, since the inherited cookies depend on it.
    let record = Filesystem { id, name, ..record };
    work.put(&crate::keys::filesystem(id), &record);
    work.put(&crate::keys::filesystem_name(&record.name), &record);
    inherit(work, origin, id)?;
    let lineage = Lineage { bases };
    for slot in state_slots() {
        work.put(&keys::lineage(id, slot), &lineage);
    }
    work.put(&keys::pin(origin, number, id), &Pin);
    publish(work, catalog.state.restore)?;
    Ok(Reply::Filesystem(id))
}

/// Gives a clone its origin's compression and key.
fn inherit(work: &mut Work<'_>, origin: FsId, clone: FsId) -> Step<()> {
    match work.read().record::<Settings>(&settings_key(origin))? {
        // The clone would count as encrypted, and keep the unencrypted stripes of its snapshot.
        Some(settings) if settings.is_converting => return Err(FsError::NotPermitted.into()),
        Some(settings) => work.put(&settings_key(clone), &settings),
        None => {}
    }
    Ok(())
}

pub(super) fn measured(work: &mut Work<'_>, usage: Usage) -> Step<Reply> {
    if bases(work.map, work.fs, Slot(0))?.is_empty() {
        return Err(FsError::Stale.into());
    }
    work.put(&keys::inherited(work.fs), &usage);
    Ok(Reply::Done)
}

/// If the command's filesystem has clones, frees its name and closes its files instead of removing it. Returns
/// whether it has any.
pub(crate) fn retire(work: &mut Work<'_>, record: &Filesystem) -> Step<bool> {
    let catalog = catalog(work.map, work.fs)?;
    if catalog.clones.is_empty() || catalog.state.retired {
        return Ok(!catalog.clones.is_empty());
    }
    let retired = Filesystem { name: format!("{}/{}", record.name, record.id.0), ..record.clone() };
    work.map.delete(&crate::keys::filesystem_name(&record.name));
    work.put(&crate::keys::filesystem_name(&retired.name), &retired);
    work.put(&crate::keys::filesystem(record.id), &retired);
    for (name, _) in &catalog.schedules {
        work.map.delete(&schedule(work.fs, name));
    }
    publish_retired(work)?;
    Ok(true)
}

/// If the command's filesystem is a clone, releases its base snapshot. Without its lineage records it has no
/// files, so no command that is still in flight can change it.
pub(crate) fn detach(work: &mut Work<'_>) -> Step<()> {
    let clone = work.fs;
    let Some(&Base { fs: origin, number }) = bases(work.map, clone, Slot(0))?.first() else { return Ok(()) };
    for slot in state_slots() {
        work.map.delete(&keys::lineage(clone, slot));
    }
    work.map.delete(&keys::pin(origin, number, clone));
    work.fs = origin;
    let restore = catalog(work.map, origin)?.state.restore;
    publish(work, restore)?;
    work.fs = clone;
    Ok(())
}

impl Filesystem {
    /// Whether it has been deleted, and stays only for its clones. No other name contains a slash.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.name.contains('/')
    }
}
