//! System attributes, the system directory, and listings in the order of names.

use super::{Answer, read_ahead, reader};
use crate::commands::system;
use crate::inodes::{Reader, allow};
use crate::keys;
use crate::records::{EntryName, Inode, Record, SystemValue};
use crate::split::{PARTS, parts_from};
use map::{MapError, OrderedMap};
use std::cmp::Ordering;
use types::{AccessMask, Cred, FileId, FileKind, FsId, InodeId, Name};

/// Entries that a part is asked for beyond its share of a page.
const BEYOND_SHARE: usize = 32;

/// A page of a listing ends once its system attributes have this many bytes, so that it fits one message.
pub const PAGE_VALUE_BYTES: usize = 512 << 10;

/// The system directory of a filesystem, where it has been made.
///
/// # Errors
/// [`types::FsError::Stale`] where there is no such filesystem.
pub fn directory(map: &dyn OrderedMap, fs: FsId) -> Answer<Option<FileId>> {
    let read = reader(map, fs);
    let name = system::name()?;
    let (holder, root) = read.holder(InodeId::ROOT, read.directory(InodeId::ROOT)?, &name)?;
    let found = read.entry_of_any(holder, root.as_directory()?, &name)?;
    Ok(found.map(|(_, entry)| read.file(entry.ino)))
}

/// The inode and all its system attributes, in the order of names.
///
/// # Errors
/// [`types::FsError::Stale`].
pub fn all(map: &dyn OrderedMap, file: FileId) -> Answer<(Inode, Vec<(Name, SystemValue)>)> {
    let read = reader(map, file.fs);
    let inode = read.whole(file.ino)?;
    let values = if inode.xattrs == 0 { Vec::new() } else { values(&read, file)? };
    Ok((inode, values))
}

fn values(read: &Reader<'_>, file: FileId) -> Result<Vec<(Name, SystemValue)>, MapError> {
    let (from, to) = keys::systems(file);
    let mut found = Vec::new();
    read.map.scan(&from, &to, &mut |key, value| {
        let name = keys::system_name(key)
            .ok_or_else(|| MapError::Inconsistent("a system attribute has no name".into()));
        found.push(name.and_then(|name| Ok((name, SystemValue::decode(value)?))));
        true
    })?;
    found.into_iter().collect()
}

/// Number of system attributes of an inode.
pub(crate) fn count(read: &Reader<'_>, ino: InodeId) -> Result<usize, MapError> {
    let (from, to) = keys::systems(read.file(ino));
    let mut count = 0;
    read.map.scan(&from, &to, &mut |_, _| {
        count += 1;
        true
    })?;
    Ok(count)
}

/// One entry of a listing by name.
#[derive(Clone, Debug)]
pub struct Named {
    /// Its name.
    pub name: Name,
    /// The inode.
    pub file: FileId,
    /// What stands behind it, where that was asked for.
    pub found: Option<(Inode, Option<SystemValue>)>,
    holder: InodeId,
    is_directory: bool,
}

impl Named {
    /// What it is listed by: its name, with the `/` of a directory.
    pub fn listed(&self) -> impl Iterator<Item = u8> {
        self.name.as_bytes().iter().copied().chain(self.is_directory.then_some(b'/'))
    }

    fn order(&self, other: &Named) -> Ordering {
        self.listed().cmp(other.listed())
    }
}

/// What is asked of a listing by name.
#[derive(Clone, Copy, Debug)]
pub struct From<'a> {
    /// The first name that is not less, with the `/` of a directory.
    pub from: &'a [u8],
    /// Without what is exactly there.
    pub past: bool,
    /// Most entries.
    pub limit: usize,
}

/// Up to `limit` entries in the order of names, and whether the directory ends there; with inode and the system
/// attribute `value` of those for which `near` says so, given what keeps the entry and the inode, but for split directories.
/// Entries beyond [`PAGE_VALUE_BYTES`] get neither. It needs no two shards at one moment.
///
/// # Errors
/// [`types::FsError::NotDirectory`], [`types::FsError::AccessDenied`].
pub fn list(
    map: &dyn OrderedMap,
    cred: &Cred,
    dir: FileId,
    at: From<'_>,
    value: Option<&Name>,
    near: impl Fn(InodeId, InodeId) -> bool,
) -> Answer<(Vec<Named>, bool)> {
    let read = reader(map, dir.fs);
    let inode = read.directory(dir.ino)?;
    allow(cred, &inode, AccessMask::READ)?;
    let (mut entries, end) =
        if inode.split().is_some() { merged(&read, dir.ino, at)? } else { page(&read, dir.ino, at, None)? };
    let nearby = entries.iter_mut().filter(|entry| near(entry.holder, entry.file.ino));
    add_inodes(&read, nearby.collect(), value)?;
    Ok((entries, end))
}

/// Gives each entry but those of split directories its inode and its system attribute `value`, until the attributes
/// have [`PAGE_VALUE_BYTES`].
fn add_inodes(read: &Reader<'_>, entries: Vec<&mut Named>, value: Option<&Name>) -> Answer<()> {
    let inodes: Vec<Option<Inode>> =
        read_ahead::records(read.map, entries.iter().map(|entry| Some(entry.file)), keys::inode);
    let with_attributes = entries
        .iter()
        .zip(&inodes)
        .map(|(entry, inode)| inode.as_ref().is_some_and(|inode| inode.xattrs > 0).then_some(entry.file));
    let values =
        value.map(|name| read_ahead::records(read.map, with_attributes, |file| keys::system(file, name)));
    let mut values = values.into_iter().flatten();
    let mut value_bytes = 0;
    for (entry, inode) in entries.into_iter().zip(inodes) {
        if value_bytes >= PAGE_VALUE_BYTES {
            break;
        }
        let scanned_value = values.next().flatten();
        // Only a lookup checks whether an inode without links is still open.
        let inode = match inode {
            Some(inode) if inode.links > 0 => inode,
            _ => read.inode(entry.file.ino)?,
        };
        if inode.split().is_none() {
            let (_, found) = entry.found.insert(match scanned_value {
                Some(scanned) => (inode, Some(scanned)),
                None => with_value(read, entry.file, inode, value)?,
            });
            value_bytes += found.as_ref().map_or(0, |found| found.value.len());
        }
    }
    Ok(())
}

/// A page of a split directory. It ends where the first of them ends that has more, so it may be short.
fn merged(read: &Reader<'_>, dir: InodeId, at: From<'_>) -> Answer<(Vec<Named>, bool)> {
    let share = From { limit: at.limit.min(at.limit / usize::from(PARTS) + BEYOND_SHARE), ..at };
    let (mut entries, mut until) = (Vec::new(), None::<Vec<u8>>);
    let mut all_read = Ok(());
    for (holder, at) in parts_from(dir, 0).map(|part| (part, share)).chain([(dir, at)]) {
        // All are asked before an error counts: from shards that are far away they are fetched together then.
        let (more, is_all) = match page(read, holder, at, until.as_deref()) {
            Ok(page) => page,
            Err(error) => {
                all_read = all_read.and(Err(error));
                continue;
            }
        };
        if !is_all {
            until = Some(more.last().into_iter().flat_map(Named::listed).collect());
        }
        entries.extend(more);
    }
    all_read?;
    if let Some(until) = &until {
        entries.retain(|entry| entry.listed().le(until.iter().copied()));
    }
    entries.sort_by(Named::order);
    // A name may have left the base, and come to a part, between the looks at them.
    entries.dedup_by(|a, b| a.order(b).is_eq());
    let end = until.is_none() && entries.len() <= at.limit;
    entries.truncate(at.limit);
    Ok((entries, end))
}

/// What a directory or a part keeps itself, as far as `until`, and whether that is all of it.
fn page(
    read: &Reader<'_>,
    holder: InodeId,
    at: From<'_>,
    until: Option<&[u8]>,
) -> Answer<(Vec<Named>, bool)> {
    let mut entries: Vec<Result<Named, MapError>> = Vec::new();
    let mut end = true;
    let (from, to) = keys::entry_names_from(read.file(holder), at.from);
    read.map.scan(&from, &to, &mut |key, record| {
        let listed = keys::listed_name(key).unwrap_or_default();
        // What ends where the bound goes on stands behind the bound among keys, and before it among names.
        if listed < at.from || at.past && listed == at.from {
            return true;
        }
        if until.is_some_and(|until| listed > until) {
            return false;
        }
        if entries.len() == at.limit {
            end = false;
            return false;
        }
        let named = EntryName::decode(record).and_then(|EntryName { ino, kind, .. }| {
            let is_directory = kind == FileKind::Directory;
            let name = if is_directory { listed.strip_suffix(b"/") } else { Some(listed) };
            let name = name.and_then(|name| Name::new(name.to_vec()).ok());
            let name = name.ok_or_else(|| MapError::Inconsistent("an entry's key has no name".into()))?;
            Ok(Named { name, file: read.file(ino), found: None, holder, is_directory })
        });
        if !matches!(&named, Ok(named) if system::is_hidden(holder, &named.name)) {
            entries.push(named);
        }
        true
    })?;
    Ok((entries.into_iter().collect::<Result<_, _>>()?, end))
}

/// An inode and one of its system attributes.
///
/// # Errors
/// [`types::FsError::Stale`].
pub fn of(map: &dyn OrderedMap, file: FileId, value: Option<&Name>) -> Answer<(Inode, Option<SystemValue>)> {
    let read = reader(map, file.fs);
    with_value(&read, file, read.whole(file.ino)?, value)
}

fn with_value(
    read: &Reader<'_>,
    file: FileId,
    inode: Inode,
    value: Option<&Name>,
) -> Answer<(Inode, Option<SystemValue>)> {
    let value = match value.filter(|_| inode.xattrs > 0) {
        Some(name) => read.record(&keys::system(file, name))?,
        None => None,
    };
    Ok((inode, value))
}
