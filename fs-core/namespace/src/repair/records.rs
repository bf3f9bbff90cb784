//! Records that are invalid or do not decode: each moves to a quarantine key, and gets the best replacement.
//!
//! The replacement is written in place, since the snapshots and clones that share the record cannot read it either.

use super::census::{entries, entry_at, extent_at, extents};
use super::patch::{BASE_FLOOR, REPAIRS};
use super::planner::{Done, Draft, Planner, each, exists, intact, record};
use crate::clones::keys::kind as clone;
use crate::clones::records::{Pin, Whiteout};
use crate::id_floor::NUMBER_GAP;
use crate::keys::{self, kind};
use crate::queries::stream::Stream;
use crate::quotas::keys::kind as quota;
use crate::quotas::records::{Counted, Projects, Quota, Relabel, Usage};
use crate::records::{
    Body, Buried, Counters, Entry, EntryName, Extent, Inode, Intent, Orphan, Piece, Record, Removal, Renames,
    Reserved, Source, Stripe, SystemValue, Unfolded, Xattr, decode_as,
};
use crate::snapshots::archive::{self, Archive};
use crate::snapshots::keys::{body, is_preserved, kind as snapshot, kind_of, whole};
use crate::snapshots::records::{Numbers, Schedule, Snapshot};
use crate::split::whole_of;
use crate::tier::records::{AGES, Object, POLICY};
use bytes::Bytes;
use map::MapError;
use types::limits::{FILE_BYTES_MAX, INLINE_WRITE_BYTES_MAX};
use types::{Cookie, FileId, Flaw, FsId, Slot, Suspects};

/// Kinds whose modules keep them private.
const ID_FLOOR: u8 = 0x0c;
pub(super) const LAST_OBJECT: u8 = 0xc1;
pub(super) const OBJECT: u8 = 0xc2;
const SIZE: u8 = 0xc8;
const RESTORE_STAGE: u8 = 0xda;

/// The value as this release would write it, if this release can read it. Unlike the checker, it ignores bytes after
/// the last field.
pub(super) fn reencoded(of: u8, value: &[u8]) -> Option<Bytes> {
    fn again<R: Record>(value: &[u8]) -> Option<Bytes> {
        R::decode(value).ok().map(|it| it.encode())
    }
    match of {
        kind::COUNTERS => again::<Counters>(value),
        kind::INODE | kind::PART => again::<Inode>(value),
        kind::ENTRY => again::<Entry>(value),
        kind::ENTRY_NAME => again::<EntryName>(value),
        kind::EXTENT => again::<Extent>(value),
        kind::PIECE => again::<Piece>(value),
        kind::STRIPE | kind::GARBAGE => again::<Stripe>(value),
        kind::XATTR => again::<Xattr>(value),
        kind::SYSTEM => again::<SystemValue>(value),
        kind::STREAM => again::<Stream>(value),
        kind::ORPHAN => again::<Orphan>(value),
        kind::INTENT => again::<Intent>(value),
        snapshot::SNAPSHOT => again::<Snapshot>(value),
        snapshot::SCHEDULE => again::<Schedule>(value),
        quota::QUOTA => again::<Quota>(value),
        archive::KIND => again::<Archive>(value),
        OBJECT => again::<Object>(value),
        _ => None,
    }
}

/// Like [`crate::undecodable::is_undecodable`], and also for the records that only commands read.
pub(crate) fn is_unreadable(key: &[u8], value: &[u8]) -> bool {
    let error = match kind_of(key) {
        kind::RENAMES => Renames::decode(value).err(),
        kind::ORPHAN => Orphan::decode(value).err(),
        snapshot::NUMBERS | BASE_FLOOR => Numbers::decode(value).err(),
        quota::PROJECTS => Projects::decode(value).err(),
        quota::RELABEL => Relabel::decode(value).err(),
        ID_FLOOR => decode_as::<u64>(1, value).err(),
        LAST_OBJECT => decode_as::<u32>(1, value).err(),
        OBJECT => Object::decode(value).err(),
        _ => return crate::undecodable::is_undecodable(key, value),
    };
    matches!(error, Some(MapError::Inconsistent(_)))
}

/// Keeps the suspects that are repaired without an administrator: undecodable records that many files share and that
/// follow from other records. If it `recounts`, it also keeps the slots with wrong counts.
pub fn keep_shared(suspects: &mut Suspects, recounts: bool) {
    suspects.retain(|key, flaw| match kind_of(key) {
        kind::COUNTERS if *flaw == Flaw::Contradicted => recounts,
        kind::COUNTERS
        | kind::ACCOUNT
        | kind::RENAMES
        | kind::SCRUB
        | kind::FILESYSTEM
        | kind::FILESYSTEM_NAME
        | ID_FLOOR
        | snapshot::NUMBERS
        | snapshot::STATE
        | quota::STATE
        | quota::COUNTED
        | quota::USAGE
        | quota::PROJECTS
        | clone::LINEAGE
        | clone::REPLACED
        | clone::INHERITED
        | POLICY
        | LAST_OBJECT => *flaw == Flaw::Undecodable,
        _ => false,
    });
}

/// Whether a file can have this extent at `offset`.
pub(super) fn is_possible(offset: u64, extent: &Extent) -> bool {
    let fits =
        extent.length > 0 && offset.checked_add(extent.length).is_some_and(|end| end <= FILE_BYTES_MAX);
    fits && match &extent.source {
        Source::Inline(bytes) => bytes.len() as u64 == extent.length && bytes.len() <= INLINE_WRITE_BYTES_MAX,
        Source::Piece { codec, key_id, raw_length, .. } => (*codec, *key_id, *raw_length) == (0, 0, 0),
        Source::Unwritten | Source::Archived { .. } | Source::Missing => true,
    }
}

impl Planner<'_> {
    /// Begins a step that quarantines a stored record. `then` says what follows.
    pub(super) fn quarantine(
        &self,
        key: &[u8],
        value: Option<Bytes>,
        then: &str,
    ) -> Result<Draft<'_>, MapError> {
        let fs = keys::parse_fs(key).unwrap_or(FsId(0));
        let what = format!("quarantine the record at {}: {then}", key.escape_ascii());
        // Otherwise a clone would show its base's older value.
        let hides = value.is_none() && fs.is_clone() && is_preserved(key) && key[6..10] == [0; 4];
        let mut draft = self.in_place(fs, what).replace(key, value)?;
        if hides {
            draft = draft.put(&crate::clones::keys::whiteout(key), &Whiteout)?;
        }
        Ok(match keys::parse_inode(key).filter(|_| is_preserved(key)) {
            Some(holder) => draft.about(FileId { ino: whole_of(holder.ino), ..holder }),
            None => draft,
        })
    }

    pub(super) fn rewrite(&self, key: &[u8], value: &impl Record) -> Done {
        self.quarantine(key, Some(value.encode()), "it is rebuilt from other records")?.push()
    }

    pub(super) fn discard(&self, key: &[u8], loss: &str) -> Done {
        self.quarantine(key, None, loss)?.lossy(true).push()
    }

    fn drop_derived(&self, key: &[u8]) -> Done {
        self.quarantine(key, None, "it is derived again where it is needed")?.push()
    }

    pub(super) fn damaged(&self, key: &[u8], flaw: Flaw) -> Done {
        // A clone may only inherit it.
        let Some(value) = self.stored.get(key)? else { return Ok(()) };
        let (fs, of) = keys::parse_kind(key).unwrap_or((FsId(0), 0));
        let slot = keys::parse_slot(key).unwrap_or_default();
        if fs != FsId(0) && !exists(self.stored, fs)? {
            if self.stored.get(&keys::removal(fs))?.is_none() {
                return Ok(());
            }
            let what = format!("delete the record at {}, of a deleted filesystem", key.escape_ascii());
            return self.in_place(fs, what).set(key, None)?.push();
        }
        if let Some(again) = reencoded(of, &value).filter(|_| flaw == Flaw::Undecodable) {
            if again == value {
                return Ok(());
            }
            return self.quarantine(key, Some(again), "it is stored again without its excess bytes")?.push();
        }
        match (of, flaw) {
            (snapshot::COPY, _) => self.copy(key, &value),
            (snapshot::CHANGED, _) => self.changed(key),
            (LAST_OBJECT, Flaw::Undecodable) | (OBJECT, _) => self.last_object(slot),
            (clone::PIN, Flaw::Invalid) => Ok(()),
            (kind::ENTRY, _) if entry_at(key).is_some() => self.entry_again(key),
            (kind::REMOVAL, _) => match keys::removal_of(key).filter(|id| keys::removal(*id) == key) {
                Some(id) if self.stored.get(&keys::filesystem(id))?.is_none() => {
                    self.rewrite(key, &Removal { name: format!("filesystem-{}", id.0), since: self.now })
                }
                _ => self.discard(key, "no filesystem is removed for it"),
            },
            (_, Flaw::Undecodable) => self.undecodable(key, (fs, slot)),
            _ => self.discard(key, "nothing can use it"),
        }
    }

    fn undecodable(&self, key: &[u8], (fs, slot): (FsId, Slot)) -> Done {
        // Higher than any count that has grown by one at a time.
        let micros = self.now.next_change(0);
        match kind_of(key) {
            kind::COUNTERS => self.rewrite(key, &self.fresh_counters(fs, slot)?),
            kind::RENAMES => self.rewrite(key, &Renames { count: micros }),
            kind::BURIED => self.rewrite(key, &Buried),
            BASE_FLOOR => self.rewrite(key, &Numbers { last: self.census.last_snapshot }),
            clone::WHITEOUT => self.rewrite(key, &Whiteout),
            clone::PIN => self.rewrite(key, &Pin),
            quota::COUNTED => self.rewrite(key, &Counted::ALL),
            quota::USAGE => self.rewrite(key, &Usage { serial: micros, ..Usage::default() }),
            quota::RELABEL => self.rewrite(key, &Relabel { after: Cookie::START, deep: true }),
            quota::PROJECTS => {
                let last = self.census.last_project.max(crate::quotas::PROJECTS_FROM);
                self.rewrite(key, &Projects { last: last.saturating_add(NUMBER_GAP) })
            }
            kind::ACCOUNT
            | kind::SCRUB
            | kind::UNFOLDED
            | kind::RESERVED
            | kind::ENDED
            | clone::REPLACED
            | clone::INHERITED
            | quota::STREAM_CHARGE
            | AGES
            | SIZE
            | REPAIRS => self.drop_derived(key),
            ID_FLOOR | snapshot::STATE | clone::LINEAGE | quota::STATE | POLICY => self.agree(key),
            kind::FILESYSTEM => keys::removal_of(key).map_or(Ok(()), |id| self.filesystem(id)),
            kind::FILESYSTEM_NAME => self.filesystem_name(key),
            snapshot::NUMBERS => self.snapshot_numbers(),
            snapshot::SNAPSHOT => match body(key).and_then(<[u8]>::first_chunk::<4>) {
                Some(number) => self.snapshot(fs, u32::from_be_bytes(*number)),
                None => Ok(()),
            },
            kind::ENTRY_NAME => self.name_again(key),
            kind::EXTENT => self.lose_extent(key),
            kind::ORPHAN | kind::INTENT => self.pending_again(key),
            kind::GARBAGE => self.discard(key, "the chunks of this unused stripe are freed"),
            kind::XATTR => self.discard(key, "the extended attribute is lost"),
            kind::SYSTEM => self.discard(key, "the attribute is lost, with S3 metadata or a setting"),
            kind::STREAM => self.discard(key, "the stream's name is lost; its data go to lost+found"),
            kind::REPLAY => self.discard(key, "a request that its client repeats may be applied twice"),
            kind::CLIENT => self.discard(key, "the client cannot reclaim its locks after a restart"),
            snapshot::SCHEDULE => self.discard(key, "the snapshot schedule must be set again"),
            quota::QUOTA => self.discard(key, "the quota must be set again"),
            archive::KIND if self.stored.get(&whole(fs, slot, RESTORE_STAGE, &[]))?.is_none() => {
                self.discard(key, "the archive must be set up again")
            }
            // Inodes, parts, pieces and stripes are rebuilt with their subjects. The other kinds say where data are or
            // how they are encrypted, and no other record does.
            _ => Ok(()),
        }
    }

    fn entry_again(&self, key: &[u8]) -> Done {
        let Some((holder, cookie)) = entry_at(key) else { return Ok(()) };
        let mut found = None;
        each(self.merged, keys::entry_names_from(holder, &[]), |key, value| {
            if let Some(by_name) = EntryName::decode(value).ok().filter(|it| it.cookie == cookie) {
                found = by_name.entry(key);
            }
            Ok(())
        })?;
        match found {
            Some(entry) => self.rewrite(key, &entry),
            None => self.discard(key, "the name is lost; a file without another goes to lost+found"),
        }
    }

    fn name_again(&self, key: &[u8]) -> Done {
        let Some(holder) = keys::parse_inode(key) else { return Ok(()) };
        let mut found = None;
        each(self.merged, entries(holder), |at, value| {
            if let Some(entry) = Entry::decode(value).ok().filter(|it| it.name_key(holder) == key) {
                found = keys::entry_cookie(at).map(|cookie| entry.by_name(cookie));
            }
            Ok(())
        })?;
        found.map_or_else(|| self.drop_derived(key), |by_name| self.rewrite(key, &by_name))
    }

    /// An orphan record or an intent follows from its inode.
    fn pending_again(&self, key: &[u8]) -> Done {
        let Some(file) = keys::parse_inode(key) else { return Ok(()) };
        let Some(inode) = intact::<Inode>(self.merged, &keys::inode(file))? else {
            return self.drop_derived(key);
        };
        let is_orphan = self.merged.get(&keys::orphan(file))?.is_some();
        let cut = if let Body::File(body) = &inode.body { body.cut } else { None };
        match (kind_of(key), inode.links, cut) {
            (kind::ORPHAN, 0, _) => self.rewrite(key, &Orphan { since: self.now }),
            (kind::INTENT, 0, _) if !is_orphan => self.rewrite(key, &Intent::DELETE),
            (kind::INTENT, _, Some(from)) => self.rewrite(key, &Intent::Cut { from }),
            _ => self.drop_derived(key),
        }
    }

    /// Makes the bytes of a damaged extent unreadable. A hole would read as zeros, which are wrong bytes.
    fn lose_extent(&self, key: &[u8]) -> Done {
        let Some((file, offset)) = extent_at(key) else { return Ok(()) };
        if let Some(Reserved { bytes }) = intact(self.stored, &keys::reserved(file, offset))? {
            let extent = Extent { length: bytes, source: Source::Unwritten };
            if is_possible(offset, &extent) {
                return self.rewrite(key, &extent);
            }
        }
        let (mut others, mut next) = (0u64, None);
        each(self.merged, extents(file), |at, value| {
            if at != key {
                others = others.saturating_add(Extent::decode(value).map_or(0, |it| it.length));
                next = next.or(keys::extent_offset(at).filter(|other| *other > offset));
            }
            Ok(())
        })?;
        let inode = intact::<Inode>(self.merged, &keys::inode(file))?;
        let end = inode.as_ref().map(|it| it.size).into_iter().chain(next).min().unwrap_or(0);
        let gap = end.min(FILE_BYTES_MAX).saturating_sub(offset);
        // Holes after the extent stay holes, if the inode's count shows the extent's length.
        let counted = inode.map_or(0, |it| it.used.saturating_sub(others));
        let length = if (1..=gap).contains(&counted) { counted } else { gap };
        let missing = (length > 0).then(|| Extent { length, source: Source::Missing }.encode());
        let then =
            format!("{length} bytes at {offset} of inode {file} cannot be read, and their space is freed");
        self.quarantine(key, missing, &then)?.lossy(true).push()
    }

    /// Makes the indexes of inline and reserved extents agree with the stored extent at the place of `key`.
    pub(super) fn index(&self, key: &[u8]) -> Done {
        let Some((file, offset)) = keys::unfolded_at(key) else { return Ok(()) };
        if !exists(self.stored, file.fs)? {
            return Ok(());
        }
        let at = keys::extent(file, offset);
        let (inline, reserved) = match record::<Extent>(self.stored, &at)? {
            Some(extent) if !is_possible(offset, &extent) => return self.lose_extent(&at),
            // At most 16 KiB.
            Some(Extent { length, source: Source::Inline(_) }) => {
                (Some(Unfolded { bytes: length as u32 }.encode()), None)
            }
            Some(Extent { length, source: Source::Unwritten }) => {
                (None, Some(Reserved { bytes: length }.encode()))
            }
            _ => (None, None),
        };
        for (key, value) in [(keys::unfolded(file, offset), inline), (keys::reserved(file, offset), reserved)]
        {
            if self.stored.get(&key)? != value {
                let what = format!("correct the index of the extent at {offset} of inode {file}");
                self.in_place(file.fs, what).about(file).set(&key, value)?.depend_on(&at)?.push()?;
            }
        }
        Ok(())
    }
}
