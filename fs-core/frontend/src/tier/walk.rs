//! Walks the extents of a tree, and knows the path of each file.

use crate::Frontend;
use namespace::queries::sparse::Part;
use namespace::records::Stripe;
use namespace::tier::queries;
use std::collections::VecDeque;
use types::{Cookie, Cred, FileId, FileKind, FsError};
use vfs::{Ctx, ReadDir, Vfs};

/// Directory entries or extents read in one step.
const PAGE: usize = 64;
/// A path grows no further beyond this length.
const PATH_BYTES_MAX: usize = 4096;

fn child(directory: &str, name: &[u8]) -> String {
    if directory.len() > PATH_BYTES_MAX {
        return format!("{}/...", directory.trim_end_matches("/..."));
    }
    format!("{}/{}", directory.trim_end_matches('/'), String::from_utf8_lossy(name))
}

/// The extents of all files of a tree, depth first.
pub(super) struct TreeWalk {
    /// Each directory on the way, with the last entry that was visited.
    directories: Vec<(FileId, String, Cookie)>,
    /// Files to visit, each with the offset at which to go on.
    files: VecDeque<(FileId, String, u64)>,
    path: String,
}

impl TreeWalk {
    pub(super) fn new(top: FileId, kind: FileKind, path: &str) -> TreeWalk {
        TreeWalk {
            directories: (kind == FileKind::Directory)
                .then(|| (top, path.to_owned(), Cookie(0)))
                .into_iter()
                .collect(),
            files: (kind == FileKind::File).then(|| (top, path.to_owned(), 0)).into_iter().collect(),
            path: String::new(),
        }
    }

    /// The file whose extents [`Self::next`] has returned last.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Some extents of one file, perhaps none; `None` at the end. What is deleted meanwhile is passed over.
    pub(super) async fn next(&mut self, frontend: &Frontend) -> Result<Option<Vec<(Part, Stripe)>>, FsError> {
        tokio::task::yield_now().await;
        if let Some((file, path, from)) = self.files.pop_front() {
            let look = || frontend.query(|map| queries::parts(map, file, from, PAGE));
            let (parts, next) = match frontend.unlocked(look).await {
                Err(FsError::Stale) => (Vec::new(), None),
                found => found?,
            };
            next.into_iter().for_each(|from| self.files.push_front((file, path.clone(), from)));
            self.path = path;
            return Ok(Some(parts));
        }
        let Some((dir, path, after)) = self.directories.pop() else { return Ok(None) };
        let request = ReadDir { dir, after, limit: PAGE as u32, attrs: false };
        let listing = match frontend.readdir(&Ctx::new(Cred::root()), request).await {
            Err(FsError::Stale | FsError::NotFound) => return Ok(Some(Vec::new())),
            listing => listing?,
        };
        self.directories.extend(
            listing.entries.last().filter(|_| !listing.end).map(|last| (dir, path.clone(), last.cookie)),
        );
        // A directory of snapshots is another filesystem.
        for entry in listing.entries.into_iter().filter(|entry| entry.file.fs == dir.fs) {
            let path = child(&path, entry.name.as_bytes());
            match entry.kind {
                FileKind::Directory => self.directories.push((entry.file, path, Cookie(0))),
                FileKind::File => self.files.push_back((entry.file, path, 0)),
                _ => {}
            }
        }
        Ok(Some(Vec::new()))
    }
}
