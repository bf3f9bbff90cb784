//! An inode, its names, its pending work and its content.
//!
//! The checks run in order, and a pass takes the steps of the first check that has any: each relies on those before
//! it. Where two records contradict each other, the choice is the one that keeps more data.

use super::Edit;
use super::census::{Naming, entries, extent_at, extents};
use super::patch::{guard_above, touch};
use super::planner::{Done, Draft, Planner, Range, each, intact, record};
use super::records::is_possible;
use crate::extents::Run;
use crate::inodes::has_any;
use crate::keys;
use crate::records::{
    Body, Directory, Entry, EntryName, Extension, Extent, File, Inode, Intent, Record, Source, Split,
    SystemValue,
};
use crate::split::whole_of;
use map::MapError;
use types::limits::FILE_BYTES_MAX;
use types::{ByteRange, Device, FileId, FileKind, Guard, InodeId, Mode, Retention};

const NANOSECONDS: u32 = 1_000_000_000;

/// What the extents of a file add up to.
#[derive(Default)]
struct Content {
    used: u64,
    /// The end of the data before the truncation mark.
    end: u64,
    is_beyond_cut: bool,
    is_impossible: bool,
    /// The first two that overlap.
    overlap: Option<(Run, Run)>,
}

fn attribute_ranges(file: FileId) -> [Range; 3] {
    [keys::xattrs(file), keys::systems(file), keys::streams(file)]
}

impl Planner<'_> {
    /// Begins a step that replaces the record of an inode or a part.
    pub(super) fn update(
        &self,
        holder: FileId,
        mut inode: Inode,
        what: String,
    ) -> Result<Draft<'_>, MapError> {
        touch(&mut inode, holder.ino, self.now);
        let file = FileId { ino: whole_of(holder.ino), ..holder };
        self.change_file(file, what).put(&super::directories::key_of(holder), &inode)
    }

    /// Restores the entries whose records by name lead to `file`, as far as its link count has room for them.
    pub(super) fn half_entries(&self, file: FileId) -> Done {
        let Some(halves) = self.census.halves.get(&file) else { return Ok(()) };
        let inode = intact::<Inode>(self.merged, &keys::inode(file))?;
        let wanted = inode.as_ref().map_or(0, |it| match it.kind {
            FileKind::Directory => usize::from(it.links > 0 && file.ino != InodeId::ROOT),
            _ => it.links as usize,
        });
        let mut room = wanted.saturating_sub(self.census.names(file).len());
        for (key, by_name) in halves {
            let Some(holder) = keys::parse_inode(key) else { continue };
            let at = keys::entry(holder, by_name.cookie);
            let there = record::<Entry>(self.merged, &at)?;
            let entry = by_name.entry(key).filter(|entry| {
                inode.as_ref().is_some_and(|it| it.kind == entry.kind)
                    && there.is_none_or(|it| it.name == entry.name)
            });
            let draft = match entry.filter(|_| room > 0) {
                Some(entry) => {
                    room -= 1;
                    let what = format!("restore the entry {} of inode {file}", entry.name);
                    self.change_file(file, what).put(&at, &entry)?.depend_on(key)?
                }
                None => {
                    let what = format!("remove a record by name for inode {file} that no entry matches");
                    self.change_file(file, what).set(key, None)?.depend_on(&at)?
                }
            };
            self.touching(draft.depend_on(&keys::inode(file))?, holder)?.push()?;
        }
        Ok(())
    }

    pub(super) fn file(&self, file: FileId) -> Done {
        let Some(value) = self.merged.get(&keys::inode(file))? else { return self.rebuild(file, false) };
        let has_body = |it: &Inode| {
            it.body != Body::None
                || !matches!(it.kind, FileKind::File | FileKind::Directory | FileKind::Symlink)
        };
        let Some(inode) = Inode::decode(&value).ok().filter(has_body) else {
            return self.rebuild(file, true);
        };
        let before = self.tried();
        let checks: [fn(&Self, FileId, &Inode) -> Done; 7] = [
            Self::attributes,
            Self::pending,
            Self::names,
            Self::directory,
            Self::strays,
            Self::content,
            Self::xattrs,
        ];
        for check in checks {
            check(self, file, &inode)?;
            if self.tried() > before {
                break;
            }
        }
        Ok(())
    }

    fn attributes(&self, file: FileId, inode: &Inode) -> Done {
        let mut right = inode.clone();
        (right.kind, right.size, right.used) = match &inode.body {
            Body::File(_) => (FileKind::File, inode.size.min(FILE_BYTES_MAX), inode.used),
            Body::Directory(_) => (FileKind::Directory, inode.size, 0),
            Body::Symlink(target) => (FileKind::Symlink, target.len() as u64, 0),
            Body::None => (inode.kind, 0, 0),
        };
        right.mode.0 &= 0o7777;
        right.content = inode.content.min(inode.change);
        if !right.kind.is_device() {
            right.device = Device::default();
        }
        for time in [&mut right.atime, &mut right.mtime, &mut right.ctime, &mut right.btime] {
            time.nanoseconds %= NANOSECONDS;
        }
        if right == *inode {
            return Ok(());
        }
        self.update(file, right, format!("correct the impossible attributes of inode {file}"))?.push()
    }

    /// Orphan records and intents. These are urgent, since background work acts on them.
    fn pending(&self, file: FileId, inode: &Inode) -> Done {
        let (orphan, at) = (keys::orphan(file), keys::intent(file));
        let (is_orphan, intent) = (self.merged.get(&orphan)?.is_some(), record::<Intent>(self.merged, &at)?);
        let deletes = matches!(intent, Some(Intent::Delete { .. }));
        let names = u32::try_from(self.census.names(file).len()).unwrap_or(u32::MAX);
        let is_directory = inode.kind == FileKind::Directory;
        let is_kept = inode.links > 0 || (!deletes && (names > 0 || (is_directory && !is_orphan)));
        if is_kept && (is_orphan || deletes || inode.links == 0) {
            let links = inode.links.max(if is_directory { 2 } else { names });
            let what = format!("keep inode {file}, which was about to be deleted");
            let draft = self.update(file, Inode { links, ..inode.clone() }, what)?.set(&orphan, None)?;
            return if deletes { draft.set(&at, None)?.push() } else { draft.push() };
        }
        let cut = if let Body::File(body) = &inode.body { body.cut } else { None };
        if (is_orphan && deletes) || (matches!(intent, Some(Intent::Cut { .. })) && cut.is_none()) {
            let what = format!("cancel the pending removal of data of inode {file}");
            return self.change_file(file, what).set(&at, None)?.depend_on(&keys::inode(file))?.push();
        }
        let (Some(from), None, Body::File(body)) = (cut, intent, &inode.body) else { return Ok(()) };
        if self.measure(file, cut)?.is_beyond_cut && !body.retention.holds(self.now) {
            let what =
                format!("complete the truncation of inode {file} at {from}, and free its data from there");
            let draft = self.change_file(file, what).put(&at, &Intent::Cut { from })?;
            return draft.depend_on(&keys::inode(file))?.lossy(true).push();
        }
        let right = Inode { body: Body::File(File { cut: None, ..body.clone() }), ..inode.clone() };
        self.update(file, right, format!("remove the truncation mark of inode {file}"))?
            .depend_on(&at)?
            .push()
    }

    fn names(&self, file: FileId, inode: &Inode) -> Done {
        if self.is_leaving(file)? {
            return Ok(());
        }
        let (names, before) = (self.census.names(file), self.tried());
        for naming in names {
            match &naming.entry {
                Some((cookie, entry)) if entry.kind != inode.kind => {
                    let right = Entry { kind: inode.kind, ..entry.clone() };
                    let what = format!("correct the kind in the entry {} of inode {file}", entry.name);
                    let draft = self.change_file(file, what).put(&naming.key, &right)?;
                    let draft = draft.set(&entry.name_key(naming.holder), None)?;
                    let draft = draft.put(&right.name_key(naming.holder), &right.by_name(*cookie))?;
                    self.touching(draft, naming.holder)?.push()?;
                }
                None if inode.kind != FileKind::File => {
                    self.remove_name(file, naming, "is no regular file")?
                }
                _ => {}
            }
        }
        if self.tried() > before {
            return Ok(());
        }
        if names.is_empty() && file.ino != InodeId::ROOT {
            let draft = self.change_file(file, format!("link inode {file} into lost+found as #{}", file.ino));
            let draft = draft.depend_on(&keys::inode(file))?.depend_on(&keys::orphan(file))?;
            return draft.depend_on(&keys::intent(file))?.edit(Edit::Adopt { ino: file.ino }).push();
        }
        if inode.kind == FileKind::Directory {
            return self.place_in_tree(file, inode);
        }
        let links = u32::try_from(names.len()).unwrap_or(u32::MAX);
        if links == inode.links {
            return Ok(());
        }
        let draft = self.update(
            file,
            Inode { links, ..inode.clone() },
            format!("correct the link count of inode {file}"),
        )?;
        draft.lowers(vec![inode.links.saturating_sub(links).into()]).push()
    }

    fn is_leaving(&self, file: FileId) -> Result<bool, MapError> {
        let deletes =
            matches!(intact::<Intent>(self.merged, &keys::intent(file))?, Some(Intent::Delete { .. }));
        Ok(deletes || self.merged.get(&keys::orphan(file))?.is_some())
    }

    /// Removes a name of `file`. `why` completes a sentence about that inode.
    pub(super) fn remove_name(&self, file: FileId, naming: &Naming, why: &str) -> Done {
        let dir = FileId { ino: whole_of(naming.holder.ino), ..file };
        let Some((cookie, entry)) = &naming.entry else {
            let what = format!("remove a stream of inode {dir}: inode {file} {why}");
            return self
                .change_file(dir, what)
                .replace(&naming.key, None)?
                .depend_on(&keys::inode(file))?
                .push();
        };
        let what = format!("remove the entry {} of directory {dir}: inode {file} {why}", entry.name);
        let mut draft =
            self.change_file(dir, what).replace(&naming.key, None)?.depend_on(&keys::inode(file))?;
        let by_name = entry.name_key(naming.holder);
        if intact::<EntryName>(self.merged, &by_name)?.is_some_and(|it| it.cookie == *cookie) {
            draft = draft.set(&by_name, None)?;
        }
        self.touching(draft, naming.holder)?.push()
    }

    /// Quarantines the records that an inode of this kind cannot have.
    fn strays(&self, file: FileId, inode: &Inode) -> Done {
        let mut ranges = Vec::new();
        if inode.kind != FileKind::Directory {
            ranges.extend([entries(file), keys::entry_names_from(file, &[])]);
        }
        ranges.extend((inode.kind != FileKind::File).then(|| extents(file)));
        ranges
            .into_iter()
            .try_for_each(|range| each(self.merged, range, |key, _| self.remove_stray(file, key)))
    }

    fn remove_stray(&self, file: FileId, key: &[u8]) -> Done {
        let what = format!(
            "quarantine the record at {}, which inode {file} cannot have: what only it refers to is freed",
            key.escape_ascii()
        );
        self.change_file(file, what).replace(key, None)?.depend_on(&keys::inode(file))?.lossy(true).push()
    }

    fn measure(&self, file: FileId, cut: Option<u64>) -> Result<Content, MapError> {
        let (mut content, mut last) = (Content::default(), None::<Run>);
        each(self.merged, extents(file), |key, value| {
            let Some((_, offset)) = extent_at(key) else { return Ok(()) };
            let run = Run { offset, extent: Extent::decode(value)? };
            content.used = content.used.saturating_add(run.extent.length);
            content.is_impossible |= !is_possible(offset, &run.extent);
            if cut.is_some_and(|cut| offset >= cut) {
                content.is_beyond_cut = true;
            } else if run.extent.source != Source::Unwritten {
                content.end = content.end.max(offset.saturating_add(run.extent.length));
            }
            if let Some(last) = last.replace(run.clone())
                && last.offset.saturating_add(last.extent.length) > offset
            {
                content.overlap.get_or_insert((last, run));
            }
            Ok(())
        })?;
        Ok(content)
    }

    fn content(&self, file: FileId, inode: &Inode) -> Done {
        let Body::File(body) = &inode.body else { return Ok(()) };
        let content = self.measure(file, body.cut)?;
        let inline = body.inline.as_ref().map(|it| it.len() as u64);
        let is_ambiguous = content.overlap.is_some() || (inline.is_some() && content.used > 0);
        // Nothing that can be read is taken from a file under retention.
        if content.is_impossible || (is_ambiguous && body.retention.holds(self.now)) {
            return Ok(());
        }
        if let Some((earlier, later)) = content.overlap {
            let (run, rest) = if content.used.checked_sub(later.extent.length) == Some(inode.used) {
                (later, None)
            } else {
                let rest = earlier.clip(ByteRange { offset: earlier.offset, end: later.offset });
                (earlier, rest)
            };
            let what =
                format!("give up the overlapping bytes of the extent at {} of inode {file}", run.offset);
            let draft = self.update(file, inode.clone(), what)?;
            return draft
                .replace(&keys::extent(file, run.offset), rest.map(|it| it.extent.encode()))?
                .lossy(true)
                .push();
        }
        let mut right = inode.clone();
        if is_ambiguous {
            // The count shows which of the two was added.
            if content.used != inode.used {
                return Ok(());
            }
            right.body = Body::File(File { inline: None, ..body.clone() });
            let what = format!("give up the inline data of inode {file}, which also has extents");
            return self.update(file, right, what)?.lossy(inline != Some(0)).push();
        }
        right.used = content.used.saturating_add(inline.unwrap_or(0));
        right.size = inode.size.max(content.end).max(inline.unwrap_or(0));
        if right == *inode {
            return Ok(());
        }
        let excess = vec![inode.used.saturating_sub(right.used)];
        self.update(file, right, format!("correct the size and the bytes used of inode {file}"))?
            .lowers(excess)
            .push()
    }

    fn count_xattrs(&self, file: FileId) -> Result<u32, MapError> {
        let mut count = 0u32;
        for range in attribute_ranges(file) {
            each(self.merged, range, |_, _| {
                count = count.saturating_add(1);
                Ok(())
            })?;
        }
        Ok(count)
    }

    fn xattrs(&self, file: FileId, inode: &Inode) -> Done {
        each(self.merged, keys::systems(file), |key, value| {
            let it = SystemValue::decode(value)?;
            if it.content <= inode.change {
                return Ok(());
            }
            let what = format!("mark a system attribute of inode {file} as older than its content");
            self.change_file(file, what).put(key, &SystemValue { content: 0, ..it })?.push()
        })?;
        let xattrs = self.count_xattrs(file)?;
        if xattrs == inode.xattrs {
            return Ok(());
        }
        let what = format!("correct the number of attributes of inode {file}");
        let draft = self.update(file, Inode { xattrs, ..inode.clone() }, what)?;
        draft.lowers(vec![inode.xattrs.saturating_sub(xattrs).into()]).push()
    }

    /// Replaces an inode that is damaged or absent. If nothing shows what it held, removes what is left of it.
    fn rebuild(&self, file: FileId, is_damaged: bool) -> Done {
        let (key, names) = (keys::inode(file), self.census.names(file));
        // A clone that only inherits the damage is repaired with its base.
        if is_damaged && self.stored.get(&key)?.is_none() {
            return Ok(());
        }
        let any = |(from, to): Range| has_any(self.merged, &from, &to);
        let part = self.intact_part(file)?;
        let is_named_directory = names
            .iter()
            .any(|it| it.entry.as_ref().is_some_and(|(_, entry)| entry.kind == FileKind::Directory));
        let is_directory = file.ino == InodeId::ROOT
            || part.is_some()
            || any(entries(file))?
            || (is_damaged && is_named_directory);
        let inode = if is_directory {
            self.directory_again(file, part)?
        } else if any(extents(file))? {
            self.file_again(file)?
        } else if is_damaged {
            return self.discard(&key, &format!("inode {file} is lost with the content in that record"));
        } else {
            return self.remove_remains(file);
        };
        let inode = Inode { links: if self.is_leaving(file)? { 0 } else { inode.links }, ..inode };
        let mut then =
            format!("inode {file} is rebuilt, and loses its times, its flags and a hole at its end");
        if inode.split().is_none() {
            then += "; only root has access";
        }
        if inode.retention().hold {
            then += "; a legal hold replaces its retention";
        }
        let draft = match is_damaged {
            true => self.quarantine(&key, Some(inode.encode()), &then)?,
            false => self.change_file(file, format!("replace a missing record: {then}")).put(&key, &inode)?,
        };
        draft.lossy(true).push()
    }

    fn remove_remains(&self, file: FileId) -> Done {
        for naming in self.census.names(file) {
            self.remove_name(file, naming, "does not exist")?;
        }
        for range in attribute_ranges(file) {
            each(self.merged, range, |key, _| self.remove_stray(file, key))?;
        }
        for key in [keys::orphan(file), keys::intent(file)] {
            if self.merged.get(&key)?.is_some() {
                let what = format!("cancel the pending work of inode {file}, which does not exist");
                self.change(file.fs, what).set(&key, None)?.depend_on(&keys::inode(file))?.push()?;
            }
        }
        Ok(())
    }

    /// An inode of the superuser, without counts.
    fn blank(&self, file: FileId, kind: FileKind, body: Body) -> Result<Inode, MapError> {
        let (now, change) = (self.now, self.now.next_change(0));
        Ok(Inode {
            kind,
            mode: Mode(if kind == FileKind::Directory { 0o700 } else { 0o600 }),
            uid: 0,
            gid: 0,
            links: 1,
            device: Device::default(),
            size: 0,
            used: 0,
            atime: now,
            mtime: now,
            ctime: now,
            btime: now,
            change,
            xattrs: self.count_xattrs(file)?,
            content: change,
            body,
            extension: Extension::default(),
        })
    }

    fn file_again(&self, file: FileId) -> Result<Inode, MapError> {
        let intent = intact::<Intent>(self.merged, &keys::intent(file))?;
        let cut = intent.filter(|it| matches!(it, Intent::Cut { .. })).map(|it| it.from());
        let (content, names) = (self.measure(file, cut)?, self.census.names(file));
        // Its retention is unknown, so damage must not make a locked object deletable.
        let mut hold = false;
        for naming in names {
            let dir = FileId { ino: whole_of(naming.holder.ino), ..file };
            hold |= intact::<Inode>(self.merged, &keys::inode(dir))?
                .is_some_and(|it| it.guard().stands(self.now));
        }
        let body = File { cut, retention: Retention { hold, ..Retention::default() }, ..File::default() };
        Ok(Inode {
            links: u32::try_from(names.len()).unwrap_or(u32::MAX).max(1),
            size: content.end.min(FILE_BYTES_MAX),
            used: content.used,
            ..self.blank(file, FileKind::File, Body::File(body))?
        })
    }

    /// `part` is one of its parts, which has its permissions.
    fn directory_again(&self, dir: FileId, part: Option<Inode>) -> Result<Inode, MapError> {
        let parent = self.census.names(dir).first().map_or(InodeId::ROOT, |it| whole_of(it.holder.ino));
        let hash_key = self.hash_key(dir, part.as_ref())?;
        let depth = if dir.ino == InodeId::ROOT { 0 } else { crate::commands::create::SPREAD_DEPTH };
        let [size, links, displaced] = self.tally(dir, &hash_key)?;
        let mut guard = Guard::default();
        for holder in super::directories::holders(dir) {
            each(self.merged, entries(holder), |_, value| {
                let child = FileId { ino: Entry::decode(value)?.ino, ..dir };
                let child = intact::<Inode>(self.merged, &keys::inode(child))?;
                guard = child.map_or(guard, |it| guard.with(guard_above(&it)));
                Ok(())
            })?;
        }
        let body = Directory {
            displaced: u32::try_from(displaced).unwrap_or(u32::MAX),
            guard,
            split: part.as_ref().map(|_| Split::default()),
            ..Directory::new(parent, depth, hash_key)
        };
        let blank = self.blank(dir, FileKind::Directory, Body::Directory(body))?;
        let inode = Inode { size, links: u32::try_from(links).unwrap_or(u32::MAX), ..blank };
        Ok(match part {
            Some(Inode { mode, uid, gid, extension, .. }) => Inode { mode, uid, gid, extension, ..inode },
            None => inode,
        })
    }
}
