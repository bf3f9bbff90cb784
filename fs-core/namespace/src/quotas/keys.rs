//! The keys of quotas (`docs/formats/quotas.md`).

use super::records::{Owner, Target};
use crate::keys::{PREFIX_BYTES, SUFFIX_BYTES, all_of, parse_kind};
use types::{FileId, FsId, InodeId, Slot};

/// Kinds of records. Snapshots do not preserve them.
pub mod kind {
    /// That a filesystem is metered, in every 4,096th slot.
    pub const STATE: u8 = 0x90;
    /// The inodes that a slot's usage includes.
    pub const COUNTED: u8 = 0x91;
    /// The usage of a user, group or project in a slot.
    pub const USAGE: u8 = 0x92;
    /// A quota.
    pub const QUOTA: u8 = 0x93;
    /// A directory whose entries have to get its project.
    pub const RELABEL: u8 = 0x94;
    /// How a named stream is charged.
    pub const STREAM_CHARGE: u8 = 0x95;
    /// The last project given out, in slot 0 of filesystem 0.
    pub const PROJECTS: u8 = 0x96;
}

/// Slots that share a state record. Each of the 16 shards has this many, so a command finds it in its own.
const SLOTS_PER_STATE: u16 = 4096;

fn whole(fs: FsId, slot: Slot, kind: u8, body: &[u8]) -> Vec<u8> {
    [&all_of(fs, slot, kind).0[..], body, &[0xff; SUFFIX_BYTES]].concat()
}

fn of_inode(file: FileId, kind: u8) -> Vec<u8> {
    whole(file.fs, file.ino.slot(), kind, &file.ino.sequence().to_be_bytes()[2..])
}

fn body(key: &[u8]) -> Option<&[u8]> {
    key.get(PREFIX_BYTES..key.len().checked_sub(SUFFIX_BYTES)?)
}

/// Whether a key is of one of these kinds.
#[must_use]
pub fn is_of_quotas(key: &[u8]) -> bool {
    matches!(parse_kind(key), Some((_, kind::STATE..=kind::PROJECTS)))
}

/// The state record that commands with their home in `slot` read.
#[must_use]
pub fn state(fs: FsId, slot: Slot) -> Vec<u8> {
    whole(fs, Slot(slot.0 - slot.0 % SLOTS_PER_STATE), kind::STATE, &[])
}

/// All state records of a filesystem.
pub(super) fn states(fs: FsId) -> impl Iterator<Item = Vec<u8>> {
    (0..=u16::MAX).step_by(SLOTS_PER_STATE.into()).map(move |slot| state(fs, Slot(slot)))
}

pub(super) fn counted(fs: FsId, slot: Slot) -> Vec<u8> {
    whole(fs, slot, kind::COUNTED, &[])
}

/// An owner's usage in a slot.
#[must_use]
pub fn usage(fs: FsId, slot: Slot, owner: Owner) -> Vec<u8> {
    let (tag, id) = match owner {
        Owner::User(uid) => (0, uid),
        Owner::Group(gid) => (1, gid),
        Owner::Project(project) => (2, project),
    };
    whole(fs, slot, kind::USAGE, &[&[tag][..], &id.to_be_bytes()].concat())
}

pub(super) fn parse_usage(key: &[u8]) -> Option<Owner> {
    let (tag, id) = body(key)?.split_first()?;
    let id = u32::from_be_bytes(id.try_into().ok()?);
    [Owner::User(id), Owner::Group(id), Owner::Project(id)].get(usize::from(*tag)).copied()
}

pub(super) fn quota(fs: FsId, target: Target) -> Vec<u8> {
    let (tag, id) = match target {
        Target::Filesystem => (0, 0),
        Target::Directory(dir) => (1, dir.0),
        Target::User(uid) => (2, uid.into()),
        Target::Group(gid) => (3, gid.into()),
        Target::Tenant(tenant) => (4, tenant),
    };
    whole(fs, target.slot(), kind::QUOTA, &[&[tag][..], &id.to_be_bytes()].concat())
}

pub(super) fn parse_quota(key: &[u8]) -> Option<Target> {
    let (tag, id) = body(key)?.split_first()?;
    let id = u64::from_be_bytes(id.try_into().ok()?);
    Some(match tag {
        0 => Target::Filesystem,
        1 => Target::Directory(InodeId(id)),
        2 => Target::User(id.try_into().ok()?),
        3 => Target::Group(id.try_into().ok()?),
        4 => Target::Tenant(id),
        _ => return None,
    })
}

pub(super) fn relabel(dir: FileId) -> Vec<u8> {
    of_inode(dir, kind::RELABEL)
}

pub(super) fn stream_charge(hidden: FileId) -> Vec<u8> {
    of_inode(hidden, kind::STREAM_CHARGE)
}

pub(super) fn projects() -> Vec<u8> {
    whole(FsId(0), Slot(0), kind::PROJECTS, &[])
}
