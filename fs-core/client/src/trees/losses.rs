//! Remembers where buffered changes were lost, so that programs learn of it and do not build on what is left.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use types::{FileId, FsError, Name};
use vfs::Target;
use vfs::{FsResult, Request};

/// The size of each exact table.
const INODES_MAX: usize = 1 << 16;
/// The size of the Bloom filter, which is 8 MiB. With a million inodes, it also matches one in 89,000 others.
const FILTER_BITS: usize = 1 << 26;

/// A set of marked inodes in bounded memory. It never forgets a mark. Beyond [`INODES_MAX`] inodes it may report a mark
/// twice, or one that was never set.
#[derive(Default)]
struct Marks {
    /// `None` overrides the filter for an inode whose mark has been cleared.
    exact: HashMap<FileId, Option<FsError>>,
    /// A Bloom filter of the marks that have left `exact`. It is empty until then.
    filter: Vec<u8>,
}

/// The bytes and bits of the filter that stand for `file`.
fn filter_bits(file: FileId) -> [(usize, u8); 4] {
    std::array::from_fn(|round| {
        let mut hasher = DefaultHasher::new();
        (file, round).hash(&mut hasher);
        let bit = hasher.finish() as usize % FILTER_BITS;
        (bit / 8, 1 << (bit % 8))
    })
}

impl Marks {
    fn is_in_filter(&self, file: FileId) -> bool {
        !self.filter.is_empty() && filter_bits(file).iter().all(|&(byte, bit)| self.filter[byte] & bit != 0)
    }

    fn get(&self, file: FileId) -> Option<FsError> {
        self.exact.get(&file).copied().unwrap_or_else(|| self.is_in_filter(file).then_some(FsError::Io))
    }

    fn set(&mut self, file: FileId, mark: Option<FsError>) {
        if mark.is_none() && !self.is_in_filter(file) {
            self.exact.remove(&file);
            return;
        }
        if self.exact.len() >= INODES_MAX && !self.exact.contains_key(&file) {
            self.filter.resize(FILTER_BITS / 8, 0);
            let marked = self.exact.drain().filter_map(|(file, mark)| mark.map(|_| file));
            for (byte, bit) in marked.flat_map(filter_bits) {
                self.filter[byte] |= bit;
            }
        }
        self.exact.insert(file, mark);
    }
}

#[derive(Default)]
pub(super) struct Losses {
    /// The files with lost changes and all directories of their trees, until an fsync(2) of each has reported it.
    inodes: Marks,
    /// The files outside any tree that have lost writes after their close. Only fsync(2) reports these.
    closed: Marks,
    /// The roots of those trees, by directory entry. When this is full, their parents are marked instead.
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
        if self.roots.len() >= INODES_MAX {
            for ((parent, _), root) in self.roots.drain() {
                if let Some(error) = self.inodes.get(root) {
                    self.inodes.set(parent, Some(error));
                }
            }
        }
        for file in inodes.chain([root]) {
            self.inodes.set(file, Some(error));
        }
        self.roots.extend(entry.map(|entry| (entry, root)));
        self.latest = Some((self.latest.map_or(0, |(count, _)| count + 1), error));
        self.is_unreported = true;
    }

    /// Sets or clears the mark of a file outside any tree.
    pub(super) fn mark(&mut self, file: FileId, mark: Option<FsError>) {
        self.closed.set(file, mark);
    }

    /// Differs after each loss.
    pub(super) fn latest(&self) -> Option<(u64, FsError)> {
        self.latest
    }

    pub(super) fn is_marked(&self, file: FileId) -> bool {
        self.inodes.get(file).is_some()
    }

    /// For fsync(2).
    pub(super) fn take(&mut self, file: FileId) -> FsResult<()> {
        let closed = self.closed.get(file);
        self.closed.set(file, None);
        let Some(error) = self.inodes.get(file) else { return closed.map_or(Ok(()), Err) };
        self.inodes.set(file, None);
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
            .find_map(|file| self.inodes.get(*file))
            .filter(|_| publishes || self.is_unreported);
        let overtaken = self.latest.filter(|_| self.latest != before).map(|(_, error)| error);
        self.is_unreported &= met.is_none();
        met.or(overtaken).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{FsId, InodeId};
    use vfs::{Rename, RenameHow};

    fn file(number: usize) -> FileId {
        FileId { fs: FsId(1), ino: InodeId(number as u64) }
    }

    fn name(number: usize) -> Name {
        Name::new(number.to_string()).unwrap()
    }

    #[test]
    fn fsync_reports_every_loss_beyond_the_size_of_the_table() {
        let (mut losses, end) = (Losses::default(), INODES_MAX + 100);
        losses.add((None, file(1)), (2..end).map(file), FsError::NoSpace);
        losses.add((None, file(end)), std::iter::empty(), FsError::NoSpace);
        assert_eq!(losses.take(file(end)), Err(FsError::NoSpace));
        for number in 1..end {
            assert!(losses.take(file(number)).is_err(), "the loss of inode {number} is forgotten");
            assert_eq!(losses.take(file(number)), Ok(()));
            assert!(losses.inodes.exact.len() <= INODES_MAX);
        }
        assert!((end + 1..end + 1000).all(|number| !losses.is_marked(file(number))));
    }

    #[test]
    fn a_mark_outside_a_tree_fails_only_fsync() {
        let mut losses = Losses::default();
        losses.add((None, file(2)), std::iter::empty(), FsError::NoSpace);
        losses.mark(file(3), Some(FsError::Io));
        let (from_name, to_name, how) = (name(3), name(0), RenameHow::Replace);
        let rename = Request::Rename(Rename { from_dir: file(1), from_name, to_dir: file(1), to_name, how });
        let before = losses.latest();
        assert_eq!(losses.admit((&rename, &[][..]), &[file(3)], before), Ok(()));
        assert_eq!((losses.take(file(3)), losses.take(file(3))), (Err(FsError::Io), Ok(())));
        assert!(losses.is_unreported, "the loss of the tree is yet to be reported");
    }

    #[test]
    fn an_incomplete_tree_is_not_renamed_after_many_later_losses() {
        let (mut losses, parent) = (Losses::default(), file(1));
        for number in 2..INODES_MAX + 10 {
            losses.add((Some((parent, name(number))), file(number)), std::iter::empty(), FsError::Io);
        }
        assert!(losses.roots.len() <= INODES_MAX);
        let (from_name, to_name, how) = (name(2), name(0), RenameHow::Replace);
        let rename = Request::Rename(Rename { from_dir: parent, from_name, to_dir: parent, to_name, how });
        let before = losses.latest();
        assert_eq!(losses.admit((&rename, &[][..]), &[parent], before), Err(FsError::Io));
        assert_eq!(losses.take(parent), Err(FsError::Io));
        assert_eq!(losses.admit((&rename, &[][..]), &[parent], before), Ok(()));
    }
}
