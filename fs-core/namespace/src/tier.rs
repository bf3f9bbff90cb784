//! The object tier: stripes whose stored bytes are in an object store instead of on the drives.
//!
//! An object bundles stripes of one filesystem and one range of 4,096 slots, and its record is in the first slot of that
//! range, so every command here stays in one shard. The record exists before the upload begins and until the object
//! is deleted. A stripe that has moved never returns to the drives under its id, so its chunks may be freed at any
//! later time.
//!
//! The reasons are in `docs/internals/tier.md`, the bytes in `docs/formats/tier.md`.

pub mod queries;
pub mod records;
#[cfg(test)]
mod tests;

use crate::inodes::{Step, Work};
use crate::keys;
use crate::outcome::Reply;
use crate::records::Stripe;
use records::{Ages, LastObject, Member, Object, ObjectId, ObjectState, Policy, TIERED_GROUP};
use serde::{Deserialize, Serialize};
use types::{FsError, FsId, GroupId, InodeId, Slot};

/// Most stripes in one object. A commit writes a record and at worst a usage counter for each.
pub const MEMBERS_MAX: usize = 400;
/// Most marks in a slot's [`Ages`].
pub const MARKS_MAX: usize = 32;

const _: () = assert!(2 * MEMBERS_MAX + 10 < types::limits::COMMAND_KEYS_MAX);

/// A command about the tier. It is proposed for filesystem 0.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TierAction {
    /// Sets or removes a filesystem's policy.
    SetPolicy {
        /// The filesystem.
        fs: FsId,
        /// `None` removes it.
        policy: Option<Policy>,
    },
    /// Replaces what is known of the age of a slot's stripes.
    NoteAges {
        /// The slot.
        slot: Slot,
        /// The new record.
        ages: Ages,
    },
    /// Records an object that is about to be uploaded.
    Begin {
        /// Its number must be higher than all earlier ones of its range.
        id: ObjectId,
        /// The filesystem of its stripes.
        fs: FsId,
        /// The store, which must be that of the filesystem's policy.
        store: String,
        /// The random part of its key.
        nonce: [u8; 16],
        /// Its stripes.
        members: Vec<Member>,
    },
    /// The object is durable: its stripes are there from now on. Repeating it changes nothing.
    Commit {
        /// The object.
        id: ObjectId,
        /// The group and cells from which each member was read. A stripe that is no longer there stays as it is.
        from: Vec<(GroupId, u32)>,
    },
    /// Allows an object to be deleted, unless a stripe is in it. An upload can no longer be committed afterwards.
    Retire {
        /// The object.
        id: ObjectId,
    },
    /// Removes the record of a retired object that has been deleted.
    Forget {
        /// The object.
        id: ObjectId,
    },
}

impl TierAction {
    pub(crate) fn home(&self) -> Slot {
        match self {
            TierAction::SetPolicy { .. } => Slot(0),
            TierAction::NoteAges { slot, .. } => *slot,
            TierAction::Begin { id, .. }
            | TierAction::Commit { id, .. }
            | TierAction::Retire { id }
            | TierAction::Forget { id } => id.range,
        }
    }
}

pub(crate) fn run(work: &mut Work<'_>, action: TierAction) -> Step<Reply> {
    match action {
        TierAction::SetPolicy { fs, policy } => set_policy(work, fs, policy)?,
        TierAction::NoteAges { slot, ages } if ages.marks.len() <= MARKS_MAX => {
            work.put(&Ages::key(slot), &ages)
        }
        TierAction::NoteAges { .. } => return Err(FsError::Invalid.into()),
        TierAction::Begin { id, fs, store, nonce, members } => {
            let (created, state) = (work.now.seconds, ObjectState::Uploading);
            begin(work, id, &Object { fs, store, nonce, created, state, members })?;
        }
        TierAction::Commit { id, from } => commit(work, id, &from)?,
        TierAction::Retire { id } => retire(work, id)?,
        TierAction::Forget { id } => match work.read().record::<Object>(&id.key())? {
            Some(object) if !object.state.is_retired() => return Err(FsError::Busy.into()),
            _ => work.map.delete(&id.key()),
        },
    }
    Ok(Reply::Done)
}

/// Each range has a copy, so that [`begin`] finds it in its own shard.
fn set_policy(work: &mut Work<'_>, fs: FsId, policy: Option<Policy>) -> Step<()> {
    if policy.is_some() && work.map.get(&keys::filesystem(fs))?.is_none() {
        return Err(FsError::NotFound.into());
    }
    for key in ObjectId::ranges().map(|range| Policy::key(range, fs)) {
        match &policy {
            Some(policy) => work.put(&key, policy),
            None => work.map.delete(&key),
        }
    }
    Ok(())
}

fn begin(work: &mut Work<'_>, id: ObjectId, object: &Object) -> Step<()> {
    let members = &object.members;
    let is_here = |member: &Member| ObjectId::range_of(member.stripe) == id.range && member.length > 0;
    if !(1..=MEMBERS_MAX).contains(&members.len())
        || !members.iter().all(is_here)
        || !members.is_sorted_by(|a, b| a.stripe < b.stripe)
    {
        return Err(FsError::Invalid.into());
    }
    let policy: Option<Policy> = work.read().record(&Policy::key(id.range, object.fs))?;
    if policy.is_none_or(|policy| policy.store != object.store) {
        return Err(FsError::NotFound.into());
    }
    let last: LastObject = work.read().record(&LastObject::key(id.range))?.unwrap_or_default();
    if id.number <= last.number {
        return Err(FsError::Exists.into());
    }
    work.put(&LastObject::key(id.range), &LastObject { number: id.number });
    work.put(&id.key(), object);
    Ok(())
}

fn commit(work: &mut Work<'_>, id: ObjectId, from: &[(GroupId, u32)]) -> Step<()> {
    let object: Object = work.read().record(&id.key())?.ok_or(FsError::NotFound)?;
    match object.state {
        ObjectState::Uploading if from.len() == object.members.len() => {}
        ObjectState::Uploading => return Err(FsError::Invalid.into()),
        ObjectState::Stored => return Ok(()),
        ObjectState::Emptied | ObjectState::Abandoned => return Err(FsError::NotFound.into()),
    }
    // The usage counters are those of this filesystem.
    work.fs = object.fs;
    for (member, from) in object.members.iter().zip(from) {
        let (key, slot) = (keys::stripe(object.fs, member.stripe), InodeId(member.stripe.0).slot());
        let old = work.read().record::<Stripe>(&key)?;
        let Some(old) = old.filter(|old| !old.is_tiered() && (old.group, old.cells) == *from) else {
            continue;
        };
        let new =
            Stripe { group: TIERED_GROUP, data_chunks: 0, parity_chunks: 0, cells: id.number, ..old.clone() };
        work.put(&key, &new);
        work.lose(slot).add_live(&old);
        work.gain(slot).add_live(&new);
    }
    work.put(&id.key(), &Object { state: ObjectState::Stored, ..object });
    Ok(())
}

fn retire(work: &mut Work<'_>, id: ObjectId) -> Step<()> {
    let object: Object = work.read().record(&id.key())?.ok_or(FsError::NotFound)?;
    let state = match object.state {
        ObjectState::Uploading => ObjectState::Abandoned,
        ObjectState::Stored if queries::contents(work.map, id, &object)?.is_empty() => ObjectState::Emptied,
        ObjectState::Stored => return Err(FsError::Busy.into()),
        ObjectState::Emptied | ObjectState::Abandoned => return Ok(()),
    };
    work.put(&id.key(), &Object { state, ..object });
    Ok(())
}
