//! Applies a sender's changes to the live keys of a replica.
//!
//! Nothing is stored as it was sent. Records are decoded, checked and encoded again, and every count is derived here:
//! bytes used, entries, subdirectories and attributes. So usage and references stay exact whatever a sender says.

use super::records::{Lane, lane_key};
use super::{Change, FileRange, SEQUENCE_END, require};
use crate::cookie::natural;
use crate::extents::{EXTENTS_PER_COMMAND, Run, less};
use crate::inodes::{Step, Work};
use crate::outcome::Reply;
use crate::queries::stream::{self, STREAMS_MAX, Stream};
use crate::quotas::PROJECTS_FROM;
use crate::records::{Body, Entry, Extent, Inode, Intent, Orphan, Record, Source, SystemValue, Xattr};
use crate::split::{Place, part_at, whole_of};
use crate::{Changed, NewStripe, keys, queries};
use bytes::Bytes;
use types::limits::{
    FILE_BYTES_MAX, INLINE_FILE_BYTES_MAX, LINKS_MAX, SYMLINK_BYTES_MAX, SYSTEM_ATTRIBUTES_MAX,
    XATTR_LIST_BYTES_MAX, XATTR_VALUE_BYTES_MAX,
};
use types::{ByteRange, Device, FileKind, FsError, InodeId, Name, Slot};

/// Changes and removed extents in one command. Each writes at most seven keys.
pub const CHANGES_MAX: usize = EXTENTS_PER_COMMAND;
/// Pieces of one stripe, and extents that they replace.
pub const PIECES_MAX: usize = 64;
/// The length of one missing extent.
const MISSING_BYTES_MAX: u64 = 4 << 20;
const POSITION_BYTES_MAX: usize = 512;
/// Above the largest inode, with an ACL that inheritance has grown.
const INODE_BYTES_MAX: usize = 48 << 10;

struct Receiver<'a, 'w> {
    work: &'a mut Work<'w>,
    lane: Lane,
    budget: usize,
}

pub(super) fn apply(
    work: &mut Work<'_>,
    slot: Slot,
    changes: Vec<Change>,
    position: Option<Bytes>,
) -> Step<Reply> {
    let key = lane_key(work.fs, slot);
    let mut lane: Lane = work.read().record(&key)?.ok_or(FsError::Busy)?;
    if let Some(position) = position {
        require(position.len() <= POSITION_BYTES_MAX)?;
        lane.position = position;
    }
    let (mut receiver, mut done) = (Receiver { work, lane, budget: CHANGES_MAX }, 0);
    for change in changes {
        require(change.ino().slot() == slot)?;
        if receiver.budget == 0 {
            break;
        }
        receiver.budget -= 1;
        if !receiver.change(change)? {
            break;
        }
        done += 1;
    }
    receiver.work.put(&key, &receiver.lane);
    Ok(Reply::Received { changes: done })
}

pub(super) fn write(work: &mut Work<'_>, new: &NewStripe, pieces: &[FileRange]) -> Step<Reply> {
    require((1..=PIECES_MAX).contains(&pieces.len()))?;
    require(pieces.windows(2).all(|two| (two[0].0, two[0].1.end) <= (two[1].0, two[1].1.offset)))?;
    work.adopt(std::slice::from_ref(new))?;
    let (mut at, mut budget) = (0, PIECES_MAX);
    for &(ino, range) in pieces {
        require(ino.slot() == InodeId(new.stripe.0).slot() && range.end <= FILE_BYTES_MAX)?;
        let length = u32::try_from(range.len()).map_err(|_| FsError::Invalid)?;
        let source = work.settle_source(&Changed::Stripe { stripe: new.stripe, at, length })?;
        let mut inode = stored(work, ino)?.filter(|it| it.kind == FileKind::File).ok_or(FsError::Invalid)?;
        work.spill_inline(ino, &mut inode)?;
        budget -= work.punch(ino, &mut inode, range, budget)?;
        work.add_run(
            ino,
            &mut inode,
            &Run { offset: range.offset, extent: Extent { length: range.len(), source } },
        );
        put_changed(work, ino, inode);
        at += length;
    }
    Ok(Reply::Done)
}

fn key_of(work: &Work<'_>, ino: InodeId) -> Vec<u8> {
    if whole_of(ino) == ino { keys::inode(work.file(ino)) } else { keys::part(work.file(ino)) }
}

fn stored(work: &Work<'_>, ino: InodeId) -> Step<Option<Inode>> {
    Ok(work.read().record(&key_of(work, ino))?)
}

/// Clients must notice the change even if the source's record is the same in both snapshots.
fn put_changed(work: &mut Work<'_>, ino: InodeId, mut inode: Inode) {
    inode.change = inode.change.saturating_add(1);
    work.put_holder(ino, &inode);
}

/// Decodes a record, and checks all that it says by itself.
fn checked(ino: InodeId, record: &[u8]) -> Step<Inode> {
    let whole = whole_of(ino);
    require(record.len() <= INODE_BYTES_MAX && (1..SEQUENCE_END).contains(&whole.sequence()))?;
    let inode = Inode::decode(record).map_err(|_| FsError::Invalid)?;
    require(match (inode.kind, &inode.body) {
        (FileKind::Directory, Body::Directory(body)) if whole != ino => {
            body.split.is_some() && body.parent == whole && inode.links > 0
        }
        (FileKind::Directory, Body::Directory(body)) if ino == InodeId::ROOT => {
            body.parent == ino && body.depth == 0 && inode.links > 0
        }
        (FileKind::Directory, Body::Directory(body)) => {
            body.parent != ino && (inode.links > 0 || body.split.is_none())
        }
        _ if whole != ino || ino == InodeId::ROOT || inode.links > LINKS_MAX => false,
        (FileKind::File, Body::File(body)) => {
            let inline = body.inline.as_ref().map_or(0, Bytes::len);
            inline <= INLINE_FILE_BYTES_MAX && (inline as u64..=FILE_BYTES_MAX).contains(&inode.size)
        }
        (FileKind::Symlink, Body::Symlink(target)) => {
            (1..=SYMLINK_BYTES_MAX).contains(&target.len())
                && !target.contains(&0)
                && inode.size == target.len() as u64
        }
        (FileKind::File | FileKind::Directory | FileKind::Symlink, _) => false,
        (_, body) => *body == Body::None && inode.size == 0,
    })?;
    // A source stores any Windows change time, and what it stores must not stop its replication.
    let modified = inode.split().and_then(|split| split.modified);
    let mut times = [inode.atime, inode.mtime, inode.ctime, inode.btime].into_iter().chain(modified);
    require(times.all(|time| time.nanoseconds < 1_000_000_000))?;
    require(
        matches!(inode.kind, FileKind::CharDevice | FileKind::BlockDevice)
            || inode.device == Device::default(),
    )?;
    require(inode.mode.0 <= 0o7777 && inode.content <= inode.change && inode.change < u64::MAX / 32)?;
    require(inode.extension.acl.as_ref().is_none_or(|acl| acl.is_valid()))?;
    Ok(inode)
}

impl Receiver<'_, '_> {
    /// Returns `false` if the change needs a further command.
    fn change(&mut self, change: Change) -> Step<bool> {
        let (file, found) = (self.work.file(change.ino()), stored(self.work, change.ino())?);
        match change {
            Change::Inode { ino, record } => {
                return self.inode(ino, found, record.map(|record| checked(ino, &record)).transpose()?);
            }
            Change::Hole { ino, range } => {
                require(!range.is_empty())?;
                let Some(mut inode) = found.filter(|it| it.kind == FileKind::File) else { return Ok(true) };
                self.work.spill_inline(ino, &mut inode)?;
                let is_done = self.punch(ino, &mut inode, range)?;
                put_changed(self.work, ino, inode);
                return Ok(is_done);
            }
            Change::Missing { ino, range } => {
                require(
                    !range.is_empty() && range.end <= FILE_BYTES_MAX && range.len() <= MISSING_BYTES_MAX,
                )?;
                let mut inode = found.filter(|it| it.kind == FileKind::File).ok_or(FsError::Invalid)?;
                self.work.spill_inline(ino, &mut inode)?;
                let is_done = self.punch(ino, &mut inode, range)?;
                if is_done {
                    let extent = Extent { length: range.len(), source: Source::Missing };
                    self.work.add_run(ino, &mut inode, &Run { offset: range.offset, extent });
                }
                put_changed(self.work, ino, inode);
                return Ok(is_done);
            }
            Change::Link { ino, name, target, kind } => {
                let entry = Entry { name: name.clone(), ino: target, kind };
                self.entry(ino, found, &name, Ok(entry))?;
            }
            Change::Unlink { ino, name, is_directory } => self.entry(ino, found, &name, Err(is_directory))?,
            Change::Xattr { ino, name, value } => {
                require(value.as_ref().is_none_or(|value| value.len() <= XATTR_VALUE_BYTES_MAX))?;
                let value = value.map(|value| Xattr { value }.encode());
                if self.attribute(ino, found, &keys::xattr(file, &name), value)? {
                    let names = queries::xattr::names(&self.work.read(), ino)?;
                    require(
                        names.iter().map(|it| it.as_bytes().len() + 1).sum::<usize>() <= XATTR_LIST_BYTES_MAX,
                    )?;
                }
            }
            Change::System { ino, name, value } => {
                require(value.as_ref().is_none_or(|(_, value)| value.len() <= XATTR_VALUE_BYTES_MAX))?;
                let value = value.map(|(content, value)| SystemValue { content, value }.encode());
                if self.attribute(ino, found, &keys::system(file, &name), value)? {
                    require(queries::system::count(&self.work.read(), ino)? <= SYSTEM_ATTRIBUTES_MAX)?;
                }
            }
            Change::Stream { ino, name, hidden } => self.stream(ino, found, &name, hidden)?,
            Change::Orphan { ino, exists } => {
                require(!exists || found.is_some_and(|inode| inode.links == 0))?;
                let (key, weight) = (keys::orphan(file), self.lane.of_disposal(ino));
                self.lane.replace(self.work.map.get(&key)?.map(|_| weight), exists.then_some(weight));
                self.set(&key, exists.then_some(Orphan { since: self.work.now }.encode()));
            }
            Change::Intent { ino, deletes } => {
                let new = match (deletes, found) {
                    (None, _) => None,
                    (Some(true), Some(Inode { links: 0, .. })) => Some(Intent::DELETE),
                    (Some(false), Some(Inode { body: Body::File(body), .. })) => {
                        Some(Intent::Cut { from: body.cut.ok_or(FsError::Invalid)? })
                    }
                    _ => return Err(FsError::Invalid.into()),
                };
                let (key, weight) = (keys::intent(file), self.lane.of_disposal(ino));
                let weigh = |it: Option<Intent>| matches!(it, Some(Intent::Delete { .. })).then_some(weight);
                self.lane.replace(weigh(self.work.read().record(&key)?), weigh(new));
                self.set(&key, new.map(|intent| intent.encode()));
            }
        }
        Ok(true)
    }

    fn set(&mut self, key: &[u8], value: Option<Bytes>) {
        match value {
            Some(value) => self.work.map.put(key, value),
            None => self.work.map.delete(key),
        }
    }

    /// Removes as many extents of a range as the budget allows. Returns whether these were all.
    fn punch(&mut self, ino: InodeId, inode: &mut Inode, range: ByteRange) -> Step<bool> {
        for run in self.work.read().runs(ino, range, self.budget + 1)? {
            if self.budget == 0 {
                return Ok(false);
            }
            self.budget -= 1;
            self.work.punch_run(ino, inode, &run, range)?;
        }
        Ok(true)
    }

    fn inode(&mut self, ino: InodeId, mut old: Option<Inode>, mut new: Option<Inode>) -> Step<bool> {
        require(new.is_some() || ino != InodeId::ROOT)?;
        if let Some(old) = old.as_mut().filter(|old| old.kind == FileKind::File) {
            if new.as_ref().is_some_and(Inode::may_have_extents) {
                self.work.spill_inline(ino, old)?;
            } else if old.may_have_extents() && !self.punch(ino, old, ByteRange::ALL)? {
                self.work.put_inode(ino, old);
                return Ok(false);
            }
        }
        if let Some(old) = old.as_ref().filter(|old| new.as_ref().is_none_or(|new| new.kind != old.kind)) {
            require(
                (old.kind != FileKind::Directory || old.size == 0) && (new.is_some() || old.xattrs == 0),
            )?;
            let intent: Option<Intent> = self.work.read().record(&keys::intent(self.work.file(ino)))?;
            require(!matches!(intent, Some(Intent::Cut { .. })))?;
        }
        if let Some(new) = &mut new {
            self.derive(ino, old.as_ref(), new)?;
            self.follow_cut(ino, new)?;
        }
        let weights = [&old, &new].map(|inode| inode.as_ref().map(|inode| self.lane.of_inode(ino, inode)));
        self.lane.replace(weights[0], weights[1]);
        let [before, after] = [&old, &new].map(|inode| inode.as_ref().map_or(0, |inode| inode.used));
        self.work.change_used(ino.slot(), before, after);
        // Before the counters are read: in a clone, this write adds an inherited inode to them.
        let key = key_of(self.work, ino);
        self.set(&key, new.as_ref().map(Inode::encode));
        if whole_of(ino) == ino && old.is_some() != new.is_some() {
            let mut counters = self.work.counters(ino.slot())?;
            counters.inode = counters.inode.max(ino.sequence());
            counters.inodes = counters.inodes.saturating_add_signed(if new.is_some() { 1 } else { -1 });
            self.work.put_counters(ino.slot(), &counters);
        }
        Ok(true)
    }

    /// A pending truncation begins at the inode's cut. The source's record of it holds only its progress, which two
    /// different truncations can have in common.
    fn follow_cut(&mut self, ino: InodeId, inode: &Inode) -> Step<()> {
        if let Some(from) = inode.as_file().ok().and_then(|body| body.cut) {
            let key = keys::intent(self.work.file(ino));
            let intent: Option<Intent> = self.work.read().record(&key)?;
            if matches!(intent, Some(Intent::Cut { .. })) {
                self.work.put(&key, &Intent::Cut { from });
            }
        }
        Ok(())
    }

    /// Replaces what a sender must not decide.
    fn derive(&self, ino: InodeId, old: Option<&Inode>, new: &mut Inode) -> Step<()> {
        new.xattrs = old.map_or(0, |old| old.xattrs);
        new.change = new.change.max(old.map_or(0, |old| old.change.saturating_add(1)));
        new.used = match &new.body {
            Body::File(body) => {
                body.inline.as_ref().map_or(old.map_or(0, |old| old.used), |it| it.len() as u64)
            }
            _ => 0,
        };
        if let Body::Directory(body) = &mut new.body {
            (new.size, body.displaced, new.links) = match old {
                Some(Inode { size: size @ 1.., links, body: Body::Directory(was), .. }) => {
                    require(new.links > 0 && was.hash_key == body.hash_key)?;
                    (*size, was.displaced, *links)
                }
                _ => (0, 0, if new.links == 0 { 0 } else { 2 }),
            };
        }
        // Each cluster numbers its own directory quotas. A part has the project of its directory.
        let whole =
            if old.is_none() && whole_of(ino) != ino { stored(self.work, whole_of(ino))? } else { None };
        let own = old.or(whole.as_ref()).map(|it| it.extension.project).filter(|it| *it > PROJECTS_FROM);
        new.extension.project =
            own.or(Some(new.extension.project).filter(|it| *it <= PROJECTS_FROM)).unwrap_or(0);
        Ok(())
    }

    /// `wanted` is the new entry, or whether the one to remove is that of a directory.
    fn entry(
        &mut self,
        holder: InodeId,
        dir: Option<Inode>,
        name: &Name,
        wanted: Result<Entry, bool>,
    ) -> Step<()> {
        let Some(mut dir) = dir.filter(|dir| dir.kind == FileKind::Directory && dir.links > 0) else {
            return require(wanted.is_err());
        };
        // The counts of this copy change, and its times are dropped.
        let mut counted = dir.clone();
        let (whole, hash_key) = (whole_of(holder), dir.as_directory()?.hash_key);
        if let Some((cookie, old)) = self.work.read().entry_of_any(holder, dir.as_directory()?, name)?
            && wanted != Err(old.kind != FileKind::Directory)
        {
            self.work.remove_entry(holder, &mut counted, cookie, &old)?;
            self.lane.replace(Some(self.lane.of_entry(old.ino, old.kind, whole, &hash_key)), None);
        }
        if let Ok(entry) = wanted {
            require(holder == whole || holder == Place::Part(part_at(natural(&hash_key, name))).of(whole))?;
            self.lane.replace(None, Some(self.lane.of_entry(entry.ino, entry.kind, whole, &hash_key)));
            self.work.add_any_entry(holder, &mut counted, entry)?;
        }
        (dir.size, dir.links) = (counted.size, counted.links);
        dir.as_directory_mut()?.displaced = counted.as_directory()?.displaced;
        put_changed(self.work, holder, dir);
        Ok(())
    }

    /// Sets a record that counts in [`Inode::xattrs`]. Returns whether it is new.
    fn attribute(
        &mut self,
        ino: InodeId,
        inode: Option<Inode>,
        key: &[u8],
        value: Option<Bytes>,
    ) -> Step<bool> {
        let Some(mut inode) = inode.filter(|_| whole_of(ino) == ino) else {
            return require(value.is_none()).map(|()| false);
        };
        let (existed, exists) = (self.work.map.get(key)?.is_some(), value.is_some());
        inode.xattrs = less(inode.xattrs, u32::from(existed))?.saturating_add(u32::from(exists));
        self.set(key, value);
        put_changed(self.work, ino, inode);
        Ok(exists && !existed)
    }

    fn stream(
        &mut self,
        ino: InodeId,
        inode: Option<Inode>,
        name: &Name,
        hidden: Option<InodeId>,
    ) -> Step<()> {
        require(hidden.is_none_or(|hidden| hidden.slot() == ino.slot() && hidden != ino))?;
        // While a file is being deleted, the record of a stream may outlive its data.
        let hidden = match hidden {
            Some(hidden) => stored(self.work, hidden)?.filter(|it| it.kind == FileKind::File).map(|_| hidden),
            None => None,
        };
        let key = keys::stream(self.work.file(ino), name);
        let old = self.work.read().record::<Stream>(&key)?.map(|stream| stream.ino);
        let weights = [old, hidden].map(|it| it.map(|it| self.lane.of_name(it, FileKind::File)));
        self.lane.replace(weights[0], weights[1]);
        if self.attribute(ino, inode, &key, hidden.map(|ino| Stream { ino }.encode()))? {
            require(stream::entries(&self.work.read(), ino)?.len() <= STREAMS_MAX)?;
        }
        Ok(())
    }
}
