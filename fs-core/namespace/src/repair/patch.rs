//! The command of a repair.
//!
//! Every patch advances one serial number for the whole cluster. So a delayed or repeated patch, or one that was
//! planned before another repair, never applies. That makes it safe to change a busy count by a difference: clients'
//! commands change the count and what it counts alike, so only a repair changes the difference.

use super::is_unreadable;
use crate::inodes::{Step, Work};
use crate::keys::{self, kind};
use crate::outcome::Reply;
use crate::quotas::keys::kind::USAGE;
use crate::quotas::records::Usage;
use crate::records::{Account, Body, Counters, Directory, Entry, Inode, Record};
use crate::snapshots::keys::{kind_of, numbers, whole};
use crate::snapshots::records::Numbers;
use crate::split::whole_of;
use bytes::Bytes;
use map::{MapError, OrderedMap};
use serde::{Deserialize, Serialize};
use types::{FileKind, FsError, FsId, Guard, InodeId, Mode, Name, Slot, Time};

/// The kind of a damaged record that a repair has replaced.
pub(super) const QUARANTINE: u8 = 0xf4;
/// The kind of [`Repairs`].
pub(super) const REPAIRS: u8 = 0xf5;
/// The kind of a filesystem's [`base_floor`].
pub(super) const BASE_FLOOR: u8 = 0xf6;
/// The most edits, and the most expected records, in one patch.
const EDITS_MAX: usize = 400;
/// How many names are tried for `lost+found`, if users have taken the first.
const NAMES_MAX: u32 = 10;

/// Changes that apply together, and only while the metadata are as they were seen.
///
/// As a command of filesystem 0 it works on the stored keys of any filesystem: snapshots and clones that share a key
/// see the change. As a command of another filesystem it is preserved, metered and refused like any change of files.
///
/// A patch without edits is a *probe* of a damaged record. It fails as a command that needs the record would, which
/// makes the shard compare its stores. A repair of damage that only some stores have would make them diverge.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Patch {
    /// The number of patches that have been applied before.
    pub serial: u64,
    /// Keys, and the values that they must have. Otherwise the command fails with [`FsError::Busy`].
    pub expected: Vec<(Bytes, Option<Bytes>)>,
    /// The changes, in order.
    pub edits: Vec<Edit>,
}

/// A change in a [`Patch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Edit {
    /// Stores a value, or deletes the key.
    Set {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Option<Bytes>,
    },
    /// Adds to the counts of a slot, a quota or a directory. A directory also gets a new change attribute.
    Raise {
        /// The record.
        key: Bytes,
        /// A number for each count, in the order of the record.
        by: Vec<u64>,
    },
    /// Subtracts from such counts.
    Lower {
        /// The record.
        key: Bytes,
        /// A number for each count, in the order of the record.
        by: Vec<u64>,
    },
    /// Gives an inode that has no name its only name, in `lost+found`.
    Adopt {
        /// The inode.
        ino: InodeId,
    },
    /// Raises the [`base_floor`] of a filesystem above all its snapshots.
    RaiseBaseFloor {
        /// The filesystem.
        fs: FsId,
    },
}

#[derive(Serialize, Deserialize)]
struct Repairs {
    count: u64,
}

impl Record for Repairs {}

fn serial_key() -> Vec<u8> {
    whole(FsId(0), Slot(0), REPAIRS, &[])
}

/// The serial number of the next patch. It begins again if its own record is damaged.
pub(super) fn serial(map: &dyn OrderedMap) -> Result<u64, MapError> {
    Ok(map.get(&serial_key())?.and_then(|value| Repairs::decode(&value).ok()).map_or(0, |it| it.count))
}

/// The last snapshot number from before a repair of the filesystem's tree. A replica's copy of such a snapshot lacks the
/// damage, so the changes since then do not fit it.
///
/// # Errors
/// Those of the map.
pub fn base_floor(map: &dyn OrderedMap, fs: FsId) -> Result<u32, MapError> {
    map.get(&whole(fs, Slot(0), BASE_FLOOR, &[]))?.map_or(Ok(0), |it| Numbers::decode(&it).map(|it| it.last))
}

impl Patch {
    /// Fails with [`FsError::Io`] if the record has this damaged value on all voters, and with [`FsError::Busy`] if the
    /// leader has another. Otherwise, as while a voter is absent, it fails with [`FsError::Delay`].
    #[must_use]
    pub fn probe(key: Bytes, value: Bytes) -> Patch {
        Patch { expected: vec![(key, Some(value))], ..Patch::default() }
    }

    pub(crate) fn is_probe(&self) -> bool {
        self.edits.is_empty()
    }

    pub(crate) fn home(&self) -> Slot {
        match self.edits.first() {
            Some(Edit::Set { key, .. } | Edit::Raise { key, .. } | Edit::Lower { key, .. }) => {
                keys::parse_slot(key).unwrap_or_default()
            }
            Some(Edit::Adopt { .. } | Edit::RaiseBaseFloor { .. }) => Slot(0),
            None => self.expected.first().and_then(|(key, _)| keys::parse_slot(key)).unwrap_or_default(),
        }
    }
}

pub(crate) fn run(work: &mut Work<'_>, patch: Patch) -> Step<Reply> {
    if patch.edits.len().max(patch.expected.len()) > EDITS_MAX {
        return Err(FsError::Invalid.into());
    }
    if !patch.is_probe() && serial(work.map)? != patch.serial {
        return Err(FsError::Busy.into());
    }
    for (key, value) in &patch.expected {
        if !is_as_expected(key, work.map.get(key)?.as_deref(), value.as_deref()) {
            return Err(FsError::Busy.into());
        }
    }
    if patch.is_probe() {
        return Err(MapError::Inconsistent("a probed record is damaged".into()).into());
    }
    for edit in patch.edits {
        match edit {
            Edit::Set { key, value: Some(value) } => work.map.put(&key, value),
            Edit::Set { key, value: None } => work.map.delete(&key),
            Edit::Raise { key, by } => adjust(work, &key, &by, u64::saturating_add)?,
            Edit::Lower { key, by } => adjust(work, &key, &by, u64::saturating_sub)?,
            Edit::Adopt { ino } => adopt(work, ino)?,
            Edit::RaiseBaseFloor { fs } => {
                let last: Numbers = work.read().record(&numbers())?.unwrap_or_default();
                work.put(&whole(fs, Slot(0), BASE_FLOOR, &[]), &last);
            }
        }
    }
    work.put(&serial_key(), &Repairs { count: patch.serial.wrapping_add(1) });
    Ok(Reply::Done)
}

/// All undecodable values of a record count as equal. So voters that have different ones take the same step, and none
/// passes for intact.
fn is_as_expected(key: &[u8], found: Option<&[u8]>, expected: Option<&[u8]>) -> bool {
    found == expected || [found, expected].into_iter().all(|it| it.is_some_and(|it| is_unreadable(key, it)))
}

/// The counts of an account, in the order of [`Edit::Raise`].
pub(super) fn counts(it: &mut Account) -> [&mut u64; 12] {
    [
        &mut it.used,
        &mut it.unfolded,
        &mut it.unfolded_bytes,
        &mut it.stripes,
        &mut it.data,
        &mut it.live,
        &mut it.stored,
        &mut it.garbage,
        &mut it.garbage_stored,
        &mut it.reserved,
        &mut it.held,
        &mut it.saved,
    ]
}

fn combine<const N: usize>(counts: [&mut u64; N], by: &[u64], with: fn(u64, u64) -> u64) {
    for (count, by) in counts.into_iter().zip(by) {
        *count = with(*count, *by);
    }
}

fn adjust(work: &mut Work<'_>, key: &[u8], by: &[u64], with: fn(u64, u64) -> u64) -> Step<()> {
    match kind_of(key) {
        kind::COUNTERS => {
            let mut it: Counters = work.read().record(key)?.unwrap_or_default();
            combine([&mut it.inode, &mut it.stripe, &mut it.inodes], by, with);
            work.put(key, &it);
        }
        kind::ACCOUNT => {
            let mut it: Account = work.read().record(key)?.unwrap_or_default();
            combine(counts(&mut it), by, with);
            if it == Account::default() { work.map.delete(key) } else { work.put(key, &it) }
        }
        USAGE => {
            let mut it: Usage = work.read().record(key)?.unwrap_or_default();
            combine([&mut it.amount.bytes, &mut it.amount.files], by, with);
            work.put(key, &Usage { serial: it.serial.saturating_add(1), ..it });
        }
        kind::INODE | kind::PART => {
            let holder = keys::parse_inode(key).ok_or(FsError::Invalid)?.ino;
            let mut dir = work.read().record::<Inode>(key)?.filter(|it| it.links > 0).ok_or(FsError::Busy)?;
            let (mut links, mut displaced) = (u64::from(dir.links), u64::from(dir.as_directory()?.displaced));
            combine([&mut dir.size, &mut links, &mut displaced], by, with);
            dir.links = u32::try_from(links).unwrap_or(u32::MAX).max(1);
            dir.as_directory_mut()?.displaced = u32::try_from(displaced).unwrap_or(u32::MAX);
            touch(&mut dir, holder, work.now);
            work.put(key, &dir);
        }
        _ => return Err(FsError::Invalid.into()),
    }
    Ok(())
}

/// Makes clients see that an inode or a part has changed. The change attributes of parts are added up.
pub(super) fn touch(inode: &mut Inode, holder: InodeId, now: Time) {
    let before = inode.change;
    inode.touch(now);
    if whole_of(holder) != holder {
        inode.change = before.saturating_add(1);
    }
}

/// The guard that the directories above an inode need.
pub(super) fn guard_above(inode: &Inode) -> Guard {
    Guard { until: inode.retention().guarded_until().max(inode.guard().until), itself: false }
}

fn adopt(work: &mut Work<'_>, ino: InodeId) -> Step<()> {
    let mut inode: Inode = work.read().record(&keys::inode(work.file(ino)))?.ok_or(FsError::Busy)?;
    let dir = lost_and_found(work)?;
    let name = Name::new(format!("#{ino}")).map_err(|_| FsError::Invalid)?;
    add_name(work, dir, Entry { name, ino, kind: inode.kind })?;
    if let Body::Directory(body) = &mut inode.body {
        (body.parent, inode.links) = (dir, inode.links.max(2));
    } else {
        (inode.extension.parent, inode.links) = (Some(dir), 1);
    }
    inode.touch(work.now);
    work.put_inode(ino, &inode);
    let guard = guard_above(&inode);
    if guard.stands(work.lock_time()) {
        for above in [dir, InodeId::ROOT] {
            let mut record = work.read().directory(above)?;
            let body = record.as_directory_mut()?;
            body.guard = body.guard.with(guard);
            work.put_inode(above, &record);
        }
    }
    Ok(())
}

fn add_name(work: &mut Work<'_>, dir: InodeId, entry: Entry) -> Step<()> {
    let (holder, mut record) = work.read().holder(dir, work.read().directory(dir)?, &entry.name)?;
    if work.find(holder, &record, &entry.name)?.is_some() {
        return Err(FsError::Exists.into());
    }
    work.add_entry(holder, &mut record, entry)?;
    work.put_holder(holder, &record);
    Ok(())
}

/// Finds or creates the directory. Only the superuser may enter it, since an orphan's former directory may have been
/// all that kept users out.
fn lost_and_found(work: &mut Work<'_>) -> Step<InodeId> {
    let root = work.read().directory(InodeId::ROOT)?;
    for number in 0..NAMES_MAX {
        let text = if number == 0 { "lost+found".to_owned() } else { format!("lost+found.{number}") };
        let name = Name::new(text).map_err(|_| FsError::Invalid)?;
        let (holder, record) = work.read().holder(InodeId::ROOT, root.clone(), &name)?;
        if let Some((_, entry)) = work.find(holder, &record, &name)? {
            let is_private = |it: Inode| it.uid == 0 && it.mode.0 & 0o077 == 0 && it.extension.acl.is_none();
            let found = work.read().record::<Inode>(&keys::inode(work.file(entry.ino)))?;
            if found.filter(|it| it.kind == FileKind::Directory).is_some_and(is_private) {
                return Ok(entry.ino);
            }
            continue;
        }
        let ino = work.new_inode_id(InodeId::ROOT.slot())?;
        // The slot's counter may be damaged too.
        if work.map.get(&keys::inode(work.file(ino)))?.is_some() {
            return Err(FsError::Busy.into());
        }
        let body = Body::Directory(Directory::new(InodeId::ROOT, 1, root.as_directory()?.hash_key));
        let inode = work.new_inode(FileKind::Directory, Mode(0o700), (0, 0), body);
        work.put_inode(ino, &inode);
        add_name(work, InodeId::ROOT, Entry { name, ino, kind: FileKind::Directory })?;
        return Ok(ino);
    }
    Err(FsError::Exists.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Command, Namespace, reply_of};
    use map::{Machine, MemoryMap, OrderedMapMut};
    use types::Cred;

    #[test]
    fn a_record_that_is_damaged_in_another_way_is_confirmed_and_repaired_alike() {
        let (key, intact) = (Bytes::from(keys::counters(FsId(0), Slot(0))), Counters::default().encode());
        let probe = Patch::probe(key.clone(), intact.slice(..1));
        let edits = vec![Edit::Set { key: key.clone(), value: Some(intact.clone()) }];
        let step = Patch { edits, ..probe.clone() };
        let mut map = MemoryMap::default();
        map.put(&key, intact.slice(..2));
        let mut apply = |patch: Patch| {
            let command = Command::new(Time::default(), Cred::root(), FsId(0), Action::Repair(patch));
            Namespace.apply(&mut map, &command.encode().unwrap()).map(|reply| reply_of(&reply).unwrap())
        };
        assert!(matches!(apply(probe.clone()), Err(MapError::Inconsistent(_))));
        assert!(matches!(apply(step), Ok(Ok(Reply::Done))));
        assert_eq!(apply(probe).unwrap(), Err(FsError::Busy.into()));
    }

    #[test]
    fn the_stored_bytes_are_frozen() {
        let edits = vec![
            Edit::Set { key: "b".into(), value: Some("c".into()) },
            Edit::Raise { key: "d".into(), by: vec![3] },
            Edit::Lower { key: "e".into(), by: Vec::new() },
            Edit::Adopt { ino: InodeId(9) },
            Edit::RaiseBaseFloor { fs: FsId(7) },
        ];
        let action = Action::Repair(Patch { serial: 2, expected: vec![("a".into(), None)], edits });
        assert_eq!(action.required_version(), 13);
        let encoded = Command::new(Time::default(), Cred::root(), FsId(0), action).encode().unwrap();
        assert!(hex::encode(encoded).ends_with("f40102010161000500016201016301016401030201650003090407"));
        assert_eq!(hex::encode(serial_key()), "00000000000000000000f5ffffffff");
        assert_eq!(hex::encode(Repairs { count: 3 }.encode()), "0103");
    }
}
