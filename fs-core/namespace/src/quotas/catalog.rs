//! The commands that turn metering on, and that set and remove quotas.

use super::records::{Limits, Projects, Quota, State, Target};
use super::{Note, keys};
use crate::inodes::{Step, Work};
use crate::outcome::Reply;
use types::{FsError, FsId, InodeId};

/// Quotas take the projects above this one. Users may have given files low ones with `chattr -p`.
pub(crate) const PROJECTS_FROM: u32 = 1 << 30;
/// More directory quotas than are set while a voter is behind.
const PROJECT_GAP: u32 = 1 << 20;

pub(super) fn publish(work: &mut Work<'_>, state: State) {
    for key in keys::states(work.fs) {
        work.put(&key, &state);
    }
}

pub(super) fn enable(work: &mut Work<'_>, projects: bool) -> Step<Reply> {
    if work.map.get(&crate::keys::filesystem(work.fs))?.is_none() {
        return Err(FsError::Stale.into());
    }
    let old = work.meter.state(work.map)?;
    let mut new = old.unwrap_or_default();
    new.projects |= projects;
    if old != Some(new) {
        publish(work, new);
    }
    Ok(Reply::Done)
}

pub(super) fn verified(work: &mut Work<'_>) -> Step<Reply> {
    if let Some(state) = work.meter.state(work.map)?.filter(|state| state.verifying) {
        publish(work, State { verifying: false, ..state });
    }
    Ok(Reply::Done)
}

fn existing(work: &Work<'_>, target: Target) -> Step<Option<Quota>> {
    Ok(work.read().record(&keys::quota(work.fs, target))?)
}

pub(super) fn keep(work: &mut Work<'_>, target: Target, quota: &Quota) {
    work.put(&keys::quota(work.fs, target), quota);
    work.meter.note(Note::Quota(target));
}

pub(super) fn set(work: &mut Work<'_>, target: Target, limits: Limits, name: String) -> Step<Reply> {
    let state = work.meter.state(work.map)?;
    let is_valid = match target {
        Target::Tenant(_) => work.fs == FsId(0) && target == Target::tenant(&name),
        Target::Directory(dir) => dir != InodeId::ROOT && state.is_some_and(|state| state.projects),
        _ => state.is_some(),
    };
    if !is_valid {
        return Err(FsError::Invalid.into());
    }
    if work.counters(target.slot())?.closed {
        return Err(FsError::Stale.into());
    }
    let mut quota = Quota { limits, name, ..existing(work, target)?.unwrap_or_default() };
    let Target::Directory(dir) = target else {
        keep(work, target, &quota);
        return Ok(Reply::Done);
    };
    if quota.project == 0 {
        let Projects { last } = work.read().record(&keys::projects())?.unwrap_or_default();
        quota.project = last.max(PROJECTS_FROM).checked_add(1).ok_or(FsError::NoSpace)?;
        work.put(&keys::projects(), &Projects { last: quota.project });
    }
    keep(work, target, &quota);
    follow_parent(work, dir)
}

pub(super) fn skip_projects(work: &mut Work<'_>) -> Step<Reply> {
    let Projects { last } = work.read().record(&keys::projects())?.unwrap_or_default();
    work.put(&keys::projects(), &Projects { last: last.max(PROJECTS_FROM).saturating_add(PROJECT_GAP) });
    Ok(Reply::Done)
}

pub(super) fn remove(work: &mut Work<'_>, target: Target) -> Step<Reply> {
    existing(work, target)?.ok_or(FsError::NotFound)?;
    work.map.delete(&keys::quota(work.fs, target));
    work.meter.note(Note::Quota(target));
    if let Target::Directory(dir) = target { follow_parent(work, dir) } else { Ok(Reply::Done) }
}

/// A directory has gained or lost its quota.
fn follow_parent(work: &mut Work<'_>, dir: InodeId) -> Step<Reply> {
    let mut inode = work.read().directory(dir)?;
    let outer = work.read().directory(inode.as_directory()?.parent)?.extension.project;
    if work.label(dir, &mut inode, outer, false)? {
        work.put_inode(dir, &inode);
    }
    Ok(Reply::Done)
}

pub(super) fn exceeded(work: &mut Work<'_>, target: Target, exceeded: [Option<i64>; 2]) -> Step<Reply> {
    if let Some(quota) = existing(work, target)? {
        keep(work, target, &Quota { exceeded, ..quota });
    }
    Ok(Reply::Done)
}
