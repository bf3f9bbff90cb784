//! The counters of a slot: its last numbers, its inodes, its usage, and the usage of its quotas.

use super::patch::counts;
use super::planner::{Done, Planner, each, intact, record};
use crate::id_floor::NUMBER_GAP;
use crate::keys::{self, kind};
use crate::queries::stream::Stream;
use crate::quotas::keys::kind::{COUNTED, STREAM_CHARGE, USAGE};
use crate::quotas::keys::usage;
use crate::quotas::records::{Amount, Counted, Owners, StreamCharge, Usage};
use crate::records::{Account, Counters, Filesystem, Inode, Record, Reserved, Stripe, Unfolded};
use crate::snapshots::keys::kind::COPY;
use crate::snapshots::keys::{body, kind_of, whole};
use crate::snapshots::records::Preserved;
use map::{MapError, OrderedMap};
use std::collections::{BTreeMap, BTreeSet};
use types::{FileId, FsId, InodeId, Slot};

/// A counter that was behind continues this far above the highest number in use, since numbers of deleted inodes and
/// stripes must not return either.
const SEQUENCE_GAP: u64 = 1 << 32;
/// The bits of a filesystem's number that come from the counter.
const NUMBER_MASK: u32 = (1 << 29) - 1;

/// The inode or stripe in a key whose body is just that.
fn sole_id(key: &[u8]) -> Option<FileId> {
    keys::parse_inode(key).filter(|_| body(key).is_some_and(|body| body.len() == 6))
}

/// The highest sequence among the records of a kind, and their number.
fn survey(map: &dyn OrderedMap, fs: FsId, slot: Slot, of: u8) -> Result<(u64, u64), MapError> {
    let (mut highest, mut count) = (0, 0);
    each(map, keys::all_of(fs, slot, of), |key, _| {
        if let Some(id) = sole_id(key).filter(|id| crate::whole_of(id.ino) == id.ino) {
            (highest, count) = (id.ino.sequence().max(highest), count + 1);
        }
        Ok(())
    })?;
    Ok((highest, count))
}

impl Planner<'_> {
    /// The highest numbers in use in a slot, and its inodes. Filesystem 0 numbers stripes and filesystems.
    fn in_use(&self, map: &dyn OrderedMap, fs: FsId, slot: Slot) -> Result<Counters, MapError> {
        let mut it = Counters::default();
        if fs != FsId(0) {
            it.inode = survey(map, fs, slot, kind::INODE)?.0;
            it.inodes = survey(self.stored, fs, slot, kind::INODE)?.1;
            return Ok(it);
        }
        it.stripe = survey(self.stored, fs, slot, kind::BURIED)?.0;
        for user in self.filesystems_of(slot)? {
            for of in [kind::STRIPE, kind::GARBAGE] {
                it.stripe = it.stripe.max(survey(self.stored, user, slot, of)?.0);
            }
        }
        for of in [kind::FILESYSTEM, kind::REMOVAL] {
            each(self.stored, keys::all_of(fs, slot, of), |key, _| {
                it.inode = it.inode.max(keys::removal_of(key).map_or(0, |id| id.0 & NUMBER_MASK).into());
                Ok(())
            })?;
        }
        Ok(it)
    }

    /// The replacement of counters that do not decode.
    pub(super) fn fresh_counters(&self, fs: FsId, slot: Slot) -> Result<Counters, MapError> {
        let it = self.in_use(self.merged, fs, slot)?;
        Ok(match (fs, slot) {
            (FsId(0), Slot(0)) => {
                Counters { inode: it.inode + u64::from(NUMBER_GAP), stripe: it.stripe + SEQUENCE_GAP, ..it }
            }
            (FsId(0), _) => Counters { stripe: it.stripe + SEQUENCE_GAP, ..it },
            _ => Counters { inode: it.inode + SEQUENCE_GAP, ..it },
        })
    }

    /// Raises the counters that would give out a number again.
    pub(super) fn last_numbers(&self, fs: FsId, slot: Slot) -> Done {
        let (key, of) = (keys::counters(fs, slot), format!("slot {} of filesystem {}", slot.0, fs.0));
        let recorded = record::<Counters>(self.stored, &key)?.unwrap_or_default();
        if recorded.closed && self.stored.get(&keys::removal(fs))?.is_none() {
            let draft = self.in_place(fs, format!("open {of} to new inodes"));
            let draft = draft.put(&key, &Counters { closed: false, ..recorded.clone() })?;
            draft.depend_on(&keys::removal(fs))?.push()?;
        }
        let (used, fresh) = (self.in_use(self.stored, fs, slot)?, self.fresh_counters(fs, slot)?);
        let right = [
            if recorded.inode < used.inode { fresh.inode } else { recorded.inode },
            if recorded.stripe < used.stripe { fresh.stripe } else { recorded.stripe },
        ];
        self.recount(
            fs,
            &key,
            &format!("the last numbers of {of}"),
            &[recorded.inode, recorded.stripe],
            &right,
        )
    }

    pub(super) fn sums(&self, fs: FsId, slot: Slot) -> Done {
        let (mut actual, mut inodes) = (Account::default(), 0);
        each(self.stored, keys::all_in(fs, slot), |key, value| {
            let mut one = Account::default();
            match kind_of(key) {
                kind::INODE => (one.used, inodes) = (Inode::decode(value)?.used, inodes + 1),
                kind::UNFOLDED => {
                    (one.unfolded, one.unfolded_bytes) = (1, Unfolded::decode(value)?.bytes.into())
                }
                kind::RESERVED => one.reserved = Reserved::decode(value)?.bytes,
                kind::STRIPE => one.add_live(&Stripe::decode(value)?),
                kind::GARBAGE => one.add_garbage(&Stripe::decode(value)?),
                COPY => one.held = Preserved::decode(value)?.held,
                _ => {}
            }
            actual = actual.plus(&one);
            Ok(())
        })?;
        let (key, of) = (keys::counters(fs, slot), format!("slot {} of filesystem {}", slot.0, fs.0));
        let recorded = record::<Counters>(self.stored, &key)?.map_or(0, |it| it.inodes);
        self.recount(fs, &key, &format!("the count of inodes of {of}"), &[0, 0, recorded], &[0, 0, inodes])?;
        let key = keys::account(fs, slot);
        let mut recorded = record::<Account>(self.stored, &key)?.unwrap_or_default();
        let (recorded, actual) = (counts(&mut recorded).map(|it| *it), counts(&mut actual).map(|it| *it));
        self.recount(fs, &key, &format!("the usage counters of {of}"), &recorded, &actual)?;
        // The usage of a deleted filesystem is no longer kept.
        match intact::<Filesystem>(self.stored, &keys::filesystem(fs))? {
            Some(filesystem) if !filesystem.is_retired() => self.quota_usage(fs, slot),
            _ => Ok(()),
        }
    }

    fn quota_usage(&self, fs: FsId, slot: Slot) -> Done {
        let through = record::<Counted>(self.stored, &whole(fs, slot, COUNTED, &[]))?.map(|it| it.through);
        let is_counted = |file: FileId| through.is_some_and(|through| file.ino.sequence() <= through);
        let inode = |file: FileId| record::<Inode>(self.merged, &keys::inode(file));
        let mut charges = BTreeMap::<FileId, StreamCharge>::new();
        each(self.stored, keys::all_of(fs, slot, STREAM_CHARGE), |key, value| {
            let charge = StreamCharge::decode(value)?;
            charges.extend(sole_id(key).map(|hidden| (hidden, charge)));
            Ok(())
        })?;
        let mut owners: BTreeMap<FileId, Owners> =
            charges.iter().map(|(hidden, it)| (*hidden, it.owners)).collect();
        each(self.merged, keys::all_of(fs, slot, kind::STREAM), |key, value| {
            let hidden = FileId { fs, ino: Stream::decode(value)?.ino };
            if let Some(file) =
                keys::parse_inode(key).filter(|it| is_counted(*it) || charges.contains_key(&hidden))
            {
                owners.extend(inode(file)?.map(|it| (hidden, Owners::of(&it))));
            }
            Ok(())
        })?;
        let before = self.tried();
        for (hidden, owners) in owners {
            let right = StreamCharge { owners, bytes: inode(hidden)?.map_or(0, |it| it.used) };
            if charges.get(&hidden) != Some(&right) {
                let key = whole(fs, slot, STREAM_CHARGE, &hidden.ino.sequence().to_be_bytes()[2..]);
                let what = format!("correct the quota charge of the stream in inode {hidden}");
                self.in_place(fs, what).put(&key, &right)?.depend_on(&keys::inode(hidden))?.push()?;
            }
        }
        if self.tried() > before {
            return Ok(());
        }
        let mut actual = BTreeMap::<Vec<u8>, Amount>::new();
        let mut add = |owners: Owners, amount: Amount| {
            for owner in owners.each() {
                let sum = actual.entry(usage(fs, slot, owner)).or_default();
                *sum = sum.plus(amount);
            }
        };
        charges.values().for_each(|it| add(it.owners, Amount { bytes: it.bytes, files: 0 }));
        each(self.merged, keys::all_of(fs, slot, kind::INODE), |key, value| {
            if sole_id(key).is_some_and(|file| is_counted(file) && !charges.contains_key(&file)) {
                let it = Inode::decode(value)?;
                add(Owners::of(&it), Amount { bytes: it.used, files: 1 });
            }
            Ok(())
        })?;
        let mut all: BTreeSet<Vec<u8>> = actual.keys().cloned().collect();
        each(self.stored, keys::all_of(fs, slot, USAGE), |key, _| {
            all.insert(key.to_vec());
            Ok(())
        })?;
        for key in all {
            let Some(&[tag, a, b, c, d]) = body(&key) else { continue };
            let party = ["user", "group", "project"].get(usize::from(tag)).copied().unwrap_or_default();
            let id = u32::from_be_bytes([a, b, c, d]);
            let what = format!("the quota usage of {party} {id} in slot {} of filesystem {}", slot.0, fs.0);
            let recorded = record::<Usage>(self.stored, &key)?.unwrap_or_default().amount;
            self.recount(
                fs,
                &key,
                &what,
                &recorded.both(),
                &actual.get(&key).copied().unwrap_or_default().both(),
            )?;
        }
        Ok(())
    }

    /// Removes the quota of a directory that is gone for good.
    pub(super) fn directory_quota(&self, key: &[u8]) -> Done {
        let (Some(fs), Some([1, id @ ..])) = (keys::parse_fs(key), body(key)) else { return Ok(()) };
        let Ok(id) = <[u8; 8]>::try_from(id) else { return Ok(()) };
        let dir = FileId { fs, ino: InodeId(u64::from_be_bytes(id)) };
        let (from, to) = super::census::entries(dir);
        // With entries or parts, it is about to be rebuilt.
        if self.merged.get(&keys::inode(dir))?.is_some()
            || crate::inodes::has_any(self.merged, &from, &to)?
            || self.intact_part(dir)?.is_some()
        {
            return Ok(());
        }
        self.quarantine(key, None, "its directory does not exist")?.push()
    }
}
