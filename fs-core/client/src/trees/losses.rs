//! Remembers where buffered changes were lost, so that programs learn of it and do not build on what is left.

use std::collections::HashMap;
use types::{FileId, FsError, Name};
use vfs::Target;
use vfs::{FsResult, Request};

/// Beyond this many inodes, older losses are forgotten.
const INODES_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Losses {
    /// The files with lost changes and all directories of their trees, until an fsync(2) of each has reported it.
    inodes: HashMap<FileId, FsError>,
    /// The roots of those trees, by directory entry.
    roots: HashMap<(FileId, Name), FileId>,
    /// Whether no call has failed since the latest loss.
    is_unreported: bool,
    /// The number of losses, and the latest.
    latest: Option<(u64, FsError)>,
}

impl Losses {
    pub(super) fn add(
        &mut self,
        (entry, root): (Option<(FileId, Name)>, FileId),
        inodes: impl Iterator<Item = FileId>,
        error: FsError,
    ) {
        if self.inodes.len().max(self.roots.len()) > INODES_MAX {
            (self.inodes, self.roots) = Default::default();
        }
        self.inodes.extend(inodes.chain([root]).map(|file| (file, error)));
        self.roots.extend(entry.map(|entry| (entry, root)));
        self.latest = Some((self.latest.map_or(0, |(count, _)| count + 1), error));
        self.is_unreported = true;
    }

    /// Differs after each loss.
    pub(super) fn latest(&self) -> Option<(u64, FsError)> {
        self.latest
    }

    pub(super) fn is_marked(&self, file: FileId) -> bool {
        self.inodes.contains_key(&file)
    }

    /// For fsync(2).
    pub(super) fn take(&mut self, file: FileId) -> FsResult<()> {
        let Some(error) = self.inodes.remove(&file) else { return Ok(()) };
        self.is_unreported = false;
        Err(error)
    }

    /// Whether an unbuffered change of `files` may follow. `before` is [`Self::latest`] from before it waited for the log.
    pub(super) fn admit(
        &mut self,
        (request, places): (&Request, &[Target]),
        files: &[FileId],
        before: Option<(u64, FsError)>,
    ) -> FsResult<()> {
        if self.latest.is_none() {
            return Ok(());
        }
        // These could put an incomplete file in the place of a good one.
        let publishes = matches!(request, Request::Rename(_) | Request::Link(_));
        for place in places {
            if let Target::New(dir, name) = place {
                self.roots.remove(&(*dir, name.clone()));
            }
        }
        let moved = match request {
            Request::Rename(rename) => self.roots.get(&(rename.from_dir, rename.from_name.clone())),
            _ => None,
        };
        let met = files
            .iter()
            .chain(moved)
            .find_map(|file| self.inodes.get(file))
            .filter(|_| publishes || self.is_unreported);
        let overtaken = self.latest.filter(|_| self.latest != before).map(|(_, error)| error);
        self.is_unreported &= met.is_none();
        met.copied().or(overtaken).map_or(Ok(()), Err)
    }
}
