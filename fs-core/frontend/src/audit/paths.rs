//! The path of an inode, which stores its parent but not its name.
//!
//! Each name comes from the cache of recent requests and is checked against its directory, or else from a bounded
//! search of the parent. If a directory's name is not found, the path begins with `//` and its inode number.

use super::Audit;
use crate::ops;
use map::OrderedMap;
use namespace::queries::system;
use types::limits::READDIR_ENTRIES_MAX;
use types::{Cookie, Cred, FileId, InodeId, Name};
use vfs::Subject;
use vfs::{Ctx, Lookup, ReadDir};

/// Pages of a directory that are searched for an inode.
const PAGES_MAX: usize = 16;
/// A longer path begins with the inode number of a directory on the way.
pub(super) const PATH_BYTES_MAX: usize = 4096;

impl Audit<'_> {
    /// The path from the root. One in the directory of the protocol servers' own files begins with `system:`.
    pub(crate) async fn path_of(self, subject: &Subject) -> Option<Vec<u8>> {
        let (mut at, mut path) = match subject {
            Subject::File(file) => (*file, Vec::new()),
            Subject::Entry(dir, name) => (*dir, [b"/", name.as_bytes()].concat()),
        };
        while at.ino != InodeId::ROOT {
            let entry = if path.len() < PATH_BYTES_MAX { self.entry_of(at).await } else { None };
            let Some((dir, name)) = entry else {
                let of_system = |map: &dyn OrderedMap| system::directory(map, at.fs);
                let is_system =
                    self.core.unlocked(|| self.core.query_across(of_system)).await == Ok(Some(at));
                let start = if is_system { "system:".to_owned() } else { format!("//{}", at.ino.0) };
                return (is_system || !path.is_empty()).then(|| [start.as_bytes(), &path].concat());
            };
            (at, path) = (dir, [b"/", name.as_bytes(), &path].concat());
        }
        Some(if path.is_empty() { b"/".to_vec() } else { path })
    }

    /// A directory and name that lead to `file`.
    pub(crate) async fn entry_of(self, file: FileId) -> Option<(FileId, Name)> {
        let (ctx, names) = (Ctx::new(Cred::root()), &self.state.0.names);
        if let Some((dir, name)) = names.get(&file) {
            let found = ops::lookup(self.core, &ctx, Lookup { dir, name: name.clone() }).await;
            if found.is_ok_and(|found| found.attr.file == file) {
                return Some((dir, name));
            }
        }
        let dir = FileId { ino: self.core.inode(file).await.ok()?.parent()?, ..file };
        let (mut after, limit) = (Cookie::START, READDIR_ENTRIES_MAX as u32);
        for _ in 0..PAGES_MAX {
            let page =
                ops::readdir(self.core, &ctx, ReadDir { dir, after, limit, attrs: false }).await.ok()?;
            after = page.entries.last()?.cookie;
            if let Some(entry) = page.entries.into_iter().find(|entry| entry.file == file) {
                names.insert(file, (dir, entry.name.clone()));
                return Some((dir, entry.name));
            }
        }
        None
    }
}
