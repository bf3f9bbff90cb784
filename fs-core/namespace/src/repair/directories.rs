//! A directory's place in the tree, its parts, its entries and its counts.

use super::Edit;
use super::census::{Naming, entries, entry_at};
use super::patch::touch;
use super::planner::{Done, Draft, Planner, each, intact, record};
use crate::cookie::{natural, neighbours};
use crate::inodes::has_any;
use crate::keys;
use crate::records::{Body, Directory, Entry, EntryName, Filesystem, Inode, Record, Split};
use crate::split::{Place, part_at, parts_from, whole_of};
use map::MapError;
use std::collections::BTreeSet;
use types::{Cookie, FileId, FileKind, Guard, InodeId};

/// The entries that decide which hash key a directory has.
const SAMPLE: usize = 16;

/// The key of an inode or a part.
pub(super) fn key_of(holder: FileId) -> Vec<u8> {
    if whole_of(holder.ino) == holder.ino { keys::inode(holder) } else { keys::part(holder) }
}

/// The parts that `dir` has if it is split.
fn parts(dir: FileId) -> impl Iterator<Item = FileId> {
    parts_from(dir.ino, 0)
        .filter(move |part| whole_of(*part) == dir.ino)
        .map(move |ino| FileId { ino, ..dir })
}

/// Everything that may hold entries of `dir`.
pub(super) fn holders(dir: FileId) -> impl Iterator<Item = FileId> {
    std::iter::once(dir).chain(parts(dir))
}

/// Whether a lookup reaches `cookie` from the natural one.
fn is_near(natural: Cookie, cookie: Cookie) -> bool {
    cookie.0.checked_sub(natural.0).is_some_and(|distance| distance <= u64::from(u16::MAX))
}

fn directory_in(inode: &Inode) -> Option<&Directory> {
    if let Body::Directory(body) = &inode.body { Some(body) } else { None }
}

impl Planner<'_> {
    /// Also gives `holder` a new change attribute, so that clients list it again.
    pub(super) fn touching<'a>(&self, draft: Draft<'a>, holder: FileId) -> Result<Draft<'a>, MapError> {
        let key = key_of(holder);
        let is_listed = |it: Inode| it.links > 0 && directory_in(&it).is_some();
        Ok(match intact::<Inode>(self.merged, &key)?.is_some_and(is_listed) {
            true => draft.edit(Edit::Raise { key: key.into(), by: Vec::new() }),
            false => draft,
        })
    }

    pub(super) fn intact_part(&self, dir: FileId) -> Result<Option<Inode>, MapError> {
        for part in parts(dir) {
            if let Some(found) = intact::<Inode>(self.merged, &keys::part(part))? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// A directory has one name, in its parent, and is not its own ancestor. The root has none.
    pub(super) fn place_in_tree(&self, dir: FileId, inode: &Inode) -> Done {
        let (Some(body), names) = (directory_in(inode), self.census.names(dir)) else { return Ok(()) };
        let parent_of = |naming: &Naming| whole_of(naming.holder.ino);
        let own = names.iter().find(|it| parent_of(it) == body.parent).or(names.first());
        let own = own.filter(|_| dir.ino != InodeId::ROOT);
        let others: Vec<&Naming> =
            names.iter().filter(|it| own.is_none_or(|own| own.key != it.key)).collect();
        if !others.is_empty() {
            return others
                .into_iter()
                .try_for_each(|it| self.remove_name(dir, it, "is a directory with another name"));
        }
        let parent = own.map_or(InodeId::ROOT, parent_of);
        if parent != body.parent {
            let right =
                Inode { body: Body::Directory(Directory { parent, ..body.clone() }), ..inode.clone() };
            return self.update(dir, right, format!("correct the parent of directory {dir}"))?.push();
        }
        match own {
            Some(own) if self.is_in_loop(dir)? => self.remove_name(dir, own, "is its own ancestor"),
            _ => Ok(()),
        }
    }

    /// Whether both the parents and the entries lead from `dir` back to it.
    fn is_in_loop(&self, dir: FileId) -> Result<bool, MapError> {
        let (mut links, mut at) = (BTreeSet::new(), dir);
        loop {
            let inode = record::<Inode>(self.merged, &keys::inode(at))?;
            let Some(ino) = inode.as_ref().and_then(directory_in).map(|it| it.parent) else {
                return Ok(false);
            };
            let parent = FileId { ino, ..dir };
            if ino == InodeId::ROOT || !links.insert((parent, at.ino)) {
                return Ok(false);
            }
            if parent == dir {
                break;
            }
            at = parent;
        }
        for (parent, child) in links {
            let mut has_entry = false;
            for holder in holders(parent) {
                each(self.merged, entries(holder), |_, value| {
                    has_entry |= Entry::decode(value)?.ino == child;
                    Ok(())
                })?;
            }
            if !has_entry {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The key under which most entries of `holder` are found. Any one record of it may be the damaged one.
    pub(super) fn hash_key(&self, holder: FileId, own: Option<&Inode>) -> Result<[u8; 16], MapError> {
        let root = intact::<Inode>(self.merged, &keys::inode(FileId::root(holder.fs)))?;
        let filesystem = intact::<Filesystem>(self.stored, &keys::filesystem(holder.fs))?;
        let ((from, to), mut sample) = (entries(holder), Vec::<(Cookie, Entry)>::new());
        self.merged.scan(&from, &to, &mut |key, value| {
            sample.extend(keys::entry_cookie(key).zip(Entry::decode(value).ok()));
            sample.len() < SAMPLE
        })?;
        let child = match sample.iter().find(|(_, it)| it.kind == FileKind::Directory) {
            Some((_, it)) => intact::<Inode>(self.merged, &keys::inode(FileId { ino: it.ino, ..holder }))?,
            None => None,
        };
        let inodes = [child.as_ref(), own, root.as_ref()];
        let of_inodes = inodes.into_iter().flatten().filter_map(directory_in).map(|it| it.hash_key);
        let found =
            |key: &[u8; 16]| sample.iter().filter(|(at, it)| is_near(natural(key, &it.name), *at)).count();
        // Among equals the last wins, which is the root's: a replica's differs from that of its filesystem.
        Ok(filesystem
            .map(|it| it.hash_key)
            .into_iter()
            .chain(of_inodes)
            .max_by_key(found)
            .unwrap_or_default())
    }

    /// The entries of `holder`, its links, and its displaced entries.
    pub(super) fn tally(&self, holder: FileId, hash_key: &[u8; 16]) -> Result<[u64; 3], MapError> {
        let (mut size, mut links, mut displaced) = (0, 2, 0);
        each(self.merged, entries(holder), |key, value| {
            if let Some((_, cookie)) = entry_at(key) {
                let entry = Entry::decode(value)?;
                size += 1;
                links += u64::from(entry.kind == FileKind::Directory);
                displaced += u64::from(natural(hash_key, &entry.name) != cookie);
            }
            Ok(())
        })?;
        Ok([size, links, displaced])
    }

    pub(super) fn directory(&self, dir: FileId, inode: &Inode) -> Done {
        let Some(body) = directory_in(inode).filter(|_| inode.links > 0) else { return Ok(()) };
        if body.split.is_none() {
            if self.intact_part(dir)?.is_none() {
                return self.holder(dir, inode);
            }
            let body = Body::Directory(Directory { split: Some(Split::default()), ..body.clone() });
            return self
                .update(dir, Inode { body, ..inode.clone() }, format!("mark directory {dir} as split"))?
                .push();
        }
        self.holder(dir, inode)?;
        parts(dir).try_for_each(|part| self.part(part, inode, body))
    }

    /// `base` and `body` are those of its directory.
    fn part(&self, holder: FileId, base: &Inode, body: &Directory) -> Done {
        let (key, dir) = (keys::part(holder), FileId { ino: whole_of(holder.ino), ..holder });
        let value = self.merged.get(&key)?;
        let is_part = |it: &Inode| it.split().is_some() && it.links > 0;
        if let Some(part) = value.as_ref().and_then(|it| Inode::decode(it).ok()).filter(is_part) {
            let shared = |it: &Inode| {
                (it.mode, it.uid, it.gid, it.extension.flags, it.extension.project, it.extension.acl.clone())
            };
            if shared(&part) == shared(base) {
                return self.holder(holder, &part);
            }
            let right = Inode {
                mode: base.mode,
                uid: base.uid,
                gid: base.gid,
                extension: base.extension.clone(),
                ..part
            };
            let what = format!("give part {} the permissions of directory {dir}", holder.ino);
            return self.update(holder, right, what)?.depend_on(&keys::inode(dir))?.push();
        }
        let [size, links, displaced] = self.tally(holder, &body.hash_key)?;
        let body = Directory {
            parent: dir.ino,
            displaced: u32::try_from(displaced).unwrap_or(u32::MAX),
            guard: Guard::default(),
            split: Some(Split::default()),
            ..body.clone()
        };
        let links = u32::try_from(links).unwrap_or(u32::MAX);
        // It keeps the directory's change attribute, which is more than the part has added to the sum.
        let mut part = Inode { size, links, xattrs: 0, body: Body::Directory(body), ..base.clone() };
        touch(&mut part, holder.ino, self.now);
        if value.is_none() {
            let what = format!("rebuild part {} of directory {dir}", holder.ino);
            return self.change_file(dir, what).put(&key, &part)?.depend_on(&keys::inode(dir))?.push();
        }
        // A clone that only inherits the damage is repaired with its base.
        if self.stored.get(&key)?.is_none() { Ok(()) } else { self.rewrite(&key, &part) }
    }

    /// The entries and counts of a directory itself, or of one part.
    fn holder(&self, holder: FileId, inode: &Inode) -> Done {
        let Some(body) = directory_in(inode) else { return Ok(()) };
        let hash_key = self.hash_key(holder, Some(inode))?;
        if hash_key != body.hash_key {
            let right =
                Inode { body: Body::Directory(Directory { hash_key, ..body.clone() }), ..inode.clone() };
            return self.update(holder, right, format!("correct the hash key of directory {holder}"))?.push();
        }
        let before = self.tried();
        each(self.merged, entries(holder), |key, value| match entry_at(key) {
            Some((_, cookie)) => self.entry(holder, &hash_key, cookie, Entry::decode(value)?),
            None => Ok(()),
        })?;
        if self.tried() > before {
            return Ok(());
        }
        let recorded = [inode.size, inode.links.into(), body.displaced.into()];
        let what = format!("the counts of entries of directory {holder}");
        self.recount(holder.fs, &key_of(holder), &what, &recorded, &self.tally(holder, &hash_key)?)
    }

    /// Whether a lookup that begins at the cookie `home` comes to `holder`.
    fn leads_to(&self, holder: FileId, home: Cookie) -> Result<bool, MapError> {
        let (dir, near) = (FileId { ino: whole_of(holder.ino), ..holder }, neighbours(home));
        Ok(dir == holder
            || (Place::Part(part_at(home)).of(dir.ino) == holder.ino
                && !has_any(self.merged, &keys::entry(dir, near.start), &keys::entry(dir, near.end))?))
    }

    fn entry(&self, holder: FileId, hash_key: &[u8; 16], cookie: Cookie, entry: Entry) -> Done {
        let (key, name_key) = (keys::entry(holder, cookie), entry.name_key(holder));
        let (file, home) = (FileId { ino: entry.ino, ..holder }, natural(hash_key, &entry.name));
        let by_name = record::<EntryName>(self.merged, &name_key)?;
        let is_duplicate = match by_name.as_ref().filter(|it| it.cookie != cookie) {
            Some(other) => {
                let other = record::<Entry>(self.merged, &keys::entry(holder, other.cookie))?;
                other.is_some_and(|it| it.name == entry.name)
            }
            None => false,
        };
        let is_reached = !is_duplicate && self.leads_to(holder, home)?;
        if is_reached && is_near(home, cookie) {
            if by_name == Some(entry.by_name(cookie)) {
                return Ok(());
            }
            let what = format!("rebuild the record by name of the entry {} of inode {file}", entry.name);
            let draft = self.change_file(file, what).put(&name_key, &entry.by_name(cookie))?;
            return self.touching(draft.depend_on(&key)?, holder)?.push();
        }
        if is_reached && self.merged.get(&keys::entry(holder, home))?.is_none() {
            let what = format!("move the entry {} of inode {file} to where lookups find it", entry.name);
            let draft =
                self.change_file(file, what).set(&key, None)?.put(&keys::entry(holder, home), &entry)?;
            return self.touching(draft.put(&name_key, &entry.by_name(home))?, holder)?.push();
        }
        let naming = Naming { key, holder, entry: Some((cookie, entry)) };
        self.remove_name(file, &naming, "is not found under this name")
    }
}
