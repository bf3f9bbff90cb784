//! The transitions between the roles of a filesystem, and rewinding a replica's live keys to a base.

use super::records::{Lane, incoming_key, lane_key};
use super::{Mark, Replication, Role, SEQUENCE_END, Transition, require};
use crate::inodes::{Step, Work, has_any};
use crate::keys::{self, kind};
use crate::outcome::Reply;
use crate::queries::{Answer, reader};
use crate::records::{Body, Counters, Directory, Inode, Record};
use crate::snapshots::keys::state_slots;
use crate::snapshots::queries::{Catalog, state};
use crate::snapshots::records::{Snapshot, State};
use crate::snapshots::{self, SNAPSHOTS_MAX, is_name};
use bytes::Bytes;
use map::OrderedMap;
use types::{FileKind, FsError, FsId, InodeId, Slot};

/// More inodes than a slot of the old source gives out after the last snapshot that it has sent.
const SEQUENCE_GAP: u64 = 1 << 30;
/// Keys that one step removes.
const CLEARED_MAX: usize = 100;

pub(super) fn transition(work: &mut Work<'_>, transition: Transition) -> Step<Reply> {
    let catalog = snapshots::load(work)?;
    if catalog.state.retired {
        return Err(FsError::Stale.into());
    }
    let mut now = catalog.state.replication;
    now.role = match (transition, now.role) {
        (Transition::Close, Role::Writable) if catalog.state.restore.is_none() => {
            crate::arrival::refuse_snapshot(work)?;
            Role::Closing
        }
        (Transition::Show { name }, Role::Closing) => {
            require(name.as_deref().is_none_or(is_name))?;
            let (name, created) = (name.unwrap_or_default(), work.now);
            let snapshot = Snapshot::new(name, created, 0, None);
            now.shown = snapshots::add(work, &catalog, &snapshot)?;
            Role::Idle
        }
        (
            Transition::Begin { incoming, base, key, floor },
            Role::Idle | Role::Rewinding | Role::Receiving,
        ) => {
            require(floor < SEQUENCE_END)?;
            begin(work, &catalog, &incoming, base, key)?;
            (now.base, now.floor) = (base, now.floor.max(floor));
            if now.role == Role::Idle && base == now.shown { Role::Receiving } else { Role::Rewinding }
        }
        (Transition::Abandon, Role::Rewinding | Role::Receiving) => {
            forget(work);
            now.base = now.shown;
            Role::Rewinding
        }
        (Transition::Rewound, Role::Rewinding) if work.map.get(&incoming_key(work.fs))?.is_none() => {
            Role::Idle
        }
        (Transition::Rewound, Role::Rewinding) | (Transition::Resume, Role::Receiving) => Role::Receiving,
        (Transition::Finish { locked_until, schedule }, Role::Receiving) => {
            let Mark { name, created } = work.read().record(&incoming_key(work.fs))?.ok_or(FsError::Busy)?;
            let mut sum = 0u128;
            for slot in state_slots() {
                let lane: Lane = work.read().record(&lane_key(work.fs, slot))?.ok_or(FsError::Busy)?;
                sum = sum.wrapping_add(lane.balance);
            }
            require(sum == 0 && locked_until >= 0 && schedule.as_deref().is_none_or(is_name))?;
            let snapshot = Snapshot::new(name, created, locked_until, schedule);
            now.shown = snapshots::add(work, &catalog, &snapshot)?;
            forget(work);
            Role::Idle
        }
        (Transition::Promote { highest }, Role::Closing | Role::Idle) => {
            crate::quotas::after_restore(work)?;
            (now.shown, now.floor) = (0, now.floor.max(highest).saturating_add(SEQUENCE_GAP));
            Role::Writable
        }
        _ => return Err(FsError::Busy.into()),
    };
    publish(work, now)
}

fn publish(work: &mut Work<'_>, mut replication: Replication) -> Step<Reply> {
    replication.epoch += 1;
    if !replication.is_staging() {
        replication.base = 0;
    }
    snapshots::publish_with(work, |state| State { replication, ..state })
}

fn begin(work: &mut Work<'_>, catalog: &Catalog, incoming: &Mark, base: u32, key: [u8; 16]) -> Step<()> {
    let Mark { name, created } = incoming;
    require(is_name(name) && (0..1 << 33).contains(&created.seconds) && created.nanoseconds < 1_000_000_000)?;
    if catalog.existing().any(|(_, other)| other.name.eq_ignore_ascii_case(name)) {
        return Err(FsError::Exists.into());
    }
    if catalog.snapshots.len() >= SNAPSHOTS_MAX {
        return Err(FsError::QuotaExceeded.into());
    }
    if base != 0 && catalog.existing().all(|(number, _)| number != base) {
        return Err(FsError::Busy.into());
    }
    work.put(&incoming_key(work.fs), incoming);
    for slot in state_slots() {
        work.put(&lane_key(work.fs, slot), &Lane { key, balance: 0, position: Bytes::new() });
    }
    Ok(())
}

pub(crate) fn forget(work: &mut Work<'_>) {
    work.map.delete(&incoming_key(work.fs));
    for slot in state_slots() {
        work.map.delete(&lane_key(work.fs, slot));
    }
}

/// Shuts out the sender of a filesystem that is being removed, and releases its snapshots.
pub(crate) fn before_removal(work: &mut Work<'_>) -> Step<()> {
    let now = state(work.map, work.fs, Slot(0))?.replication;
    if now.role != Role::Writable {
        forget(work);
        publish(work, Replication { role: Role::Writable, shown: 0, ..now })?;
    }
    Ok(())
}

/// New inodes get higher sequences than this, after a recovery or a promotion.
pub(crate) fn inode_floor(work: &Work<'_>) -> Step<u64> {
    let promoted = work.preserver.state(work.map)?.replication.floor;
    Ok(promoted.max(crate::id_floor::of(work.map, work.preserver.home)?))
}

/// The ranges of a slot's preserved keys.
fn preserved(fs: FsId, slot: Slot) -> [(Vec<u8>, Vec<u8>); 2] {
    [(kind::INODE, kind::EXTENT), (kind::XATTR, kind::INTENT)]
        .map(|(first, last)| (keys::all_of(fs, slot, first).0, keys::all_of(fs, slot, last).1))
}

/// Without a base, only an empty root stays.
pub(super) fn rewind(work: &mut Work<'_>, slot: Slot, base: u32, from: &[u8]) -> Step<Reply> {
    if base != 0 {
        return snapshots::restore_keys(work, slot, base, from);
    }
    let mut found = Vec::new();
    for (first, end) in preserved(work.fs, slot) {
        let first = from.max(&first);
        if first < &end[..] && found.len() < CLEARED_MAX {
            work.map.scan(first, &end, &mut |key, value| {
                found.push((key.to_vec(), Bytes::copy_from_slice(value)));
                found.len() < CLEARED_MAX
            })?;
        }
    }
    let next = found.get(CLEARED_MAX - 1).map(|(key, _)| Bytes::from([&key[..], &[0]].concat()));
    for (key, value) in found {
        let mut kept = None;
        if key == keys::inode(work.file(InodeId::ROOT)) {
            let old = Inode::decode(&value)?;
            let body = Directory { guard: old.guard(), ..Directory::new(InodeId::ROOT, 0, [0; 16]) };
            kept =
                Some(work.new_inode(FileKind::Directory, old.mode, (0, 0), Body::Directory(body)).encode());
        }
        if work.fs.is_clone() {
            // Adds an inherited record to the counters, from which its removal takes it.
            work.map.put(&key, value);
        }
        snapshots::restore_key(work, slot, &key, kept)?;
    }
    Ok(Reply::Emptied { next })
}

/// Whether a slot has any record of the filesystem's files.
///
/// # Errors
/// Those of the map.
pub fn has_files(map: &dyn OrderedMap, fs: FsId, slot: Slot) -> Answer<bool> {
    let [one, other] = preserved(fs, slot);
    Ok(has_any(map, &one.0, &one.1)? || has_any(map, &other.0, &other.1)?)
}

/// The highest inode sequence that a slot has seen.
///
/// # Errors
/// Those of the map.
pub fn last_sequence(map: &dyn OrderedMap, fs: FsId, slot: Slot) -> Answer<u64> {
    Ok(reader(map, fs).record::<Counters>(&keys::counters(fs, slot))?.map_or(0, |counters| counters.inode))
}
