//! Where damaged inodes are, for people: a path to each, as far as names lead to it.

use crate::keys::{self, Key};
use crate::records::{self, Body};
use crate::split;
use map::{MapError, OrderedMap};
use std::collections::{BTreeMap, BTreeSet};
use types::{FileId, FsId, InodeId};

/// Inodes whose path is looked for.
const PATHS_MAX: usize = 10_000;
/// Hard links that are named for one inode.
const LINKS_MAX: usize = 10;
/// Levels of a path; a loop has no end.
const DEPTH_MAX: usize = 256;

/// A directory and the name in it.
type Place = (FileId, String);

/// The paths of up to [`PATHS_MAX`] of `files`; those that no name leads to have none.
pub(crate) fn paths(
    view: &dyn OrderedMap,
    files: impl Iterator<Item = FileId>,
    filesystems: &BTreeMap<FsId, String>,
) -> Result<BTreeMap<FileId, Vec<String>>, MapError> {
    let wanted: BTreeSet<FileId> = files.collect::<BTreeSet<_>>().into_iter().take(PATHS_MAX).collect();
    let mut places = BTreeMap::new();
    let unnamed: BTreeSet<FileId> = wanted.iter().filter(|file| file.ino != InodeId::ROOT).copied().collect();
    if !unnamed.is_empty() {
        scan_all(view, &unnamed, &mut places)?;
    }
    let mut paths = BTreeMap::<_, Vec<_>>::new();
    for file in wanted {
        let Some(filesystem) = filesystems.get(&file.fs) else { continue };
        let links = places.get(&file).cloned().unwrap_or_default();
        let mut starts = Vec::from_iter(links.into_iter().map(|(dir, name)| (dir, vec![name])));
        starts.extend((file.ino == InodeId::ROOT).then_some((file, Vec::new())));
        for (mut at, mut parts) in starts {
            while at.ino != InodeId::ROOT && parts.len() < DEPTH_MAX {
                let known = places.entry(at).or_default();
                if known.is_empty() {
                    known.extend(in_parent(view, at)?);
                }
                let Some((dir, name)) = known.first().cloned() else { break };
                parts.push(name);
                at = dir;
            }
            if at.ino == InodeId::ROOT {
                parts.reverse();
                paths.entry(file).or_default().push(format!("{filesystem}/{}", parts.join("/")));
            }
        }
    }
    Ok(paths)
}

/// Up to [`LINKS_MAX`] names of each of `wanted`, from a pass over all entries.
fn scan_all(
    view: &dyn OrderedMap,
    wanted: &BTreeSet<FileId>,
    places: &mut BTreeMap<FileId, Vec<Place>>,
) -> Result<(), MapError> {
    view.scan(&[], &[0xff; 64], &mut |key, value| {
        let Some(key) = Key::parse(key).filter(|key| key.kind == keys::ENTRY) else { return true };
        let (Some((dir, _)), Ok(entry)) = (key.inode_and_number(), records::decode::<records::Entry>(value))
        else {
            return true;
        };
        let child = FileId { fs: key.fs, ino: InodeId(entry.ino) };
        if wanted.contains(&child) {
            let dir = split::directory_of(FileId { fs: key.fs, ino: dir });
            let links = places.entry(child).or_default();
            if links.len() < LINKS_MAX {
                links.push((dir, entry.name.escape_ascii().to_string()));
            }
        }
        true
    })
}

/// The name of a directory in the one that it calls its parent.
fn in_parent(view: &dyn OrderedMap, dir: FileId) -> Result<Option<Place>, MapError> {
    let inode = view.get(&keys::inode(dir))?.and_then(|value| records::decode::<records::Inode>(&value).ok());
    let Some(Body::Directory { parent, .. }) = inode.map(|inode| inode.body) else { return Ok(None) };
    let parent = FileId { ino: InodeId(parent), ..dir };
    let mut found = None;
    for (from, to) in split::parts_of(parent).chain([parent]).map(keys::entries) {
        view.scan(&from, &to, &mut |_, value| {
            if let Ok(entry) = records::decode::<records::Entry>(value)
                && entry.ino == dir.ino.0
            {
                found = Some((parent, entry.name.escape_ascii().to_string()));
            }
            found.is_none()
        })?;
    }
    Ok(found)
}
