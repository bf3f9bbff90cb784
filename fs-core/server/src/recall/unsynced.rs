//! Tracks unsynced writes, which mounts keep until they are durable and replay after a restart of the daemon.
//!
//! A client that overwrites such bytes therefore first makes the mount drop its replay data. Concurrent
//! overlapping writes of two clients are made durable before either is acknowledged.

use parking_lot::Mutex;
use rpc::callback::WriteSeq;
use std::collections::{BTreeMap, HashMap};
use types::{ByteRange, FileId};
use vfs::ClientId;
use vfs::Overwrite;

/// Maximum number of tracked files. Beyond it, writes are made durable immediately.
const FILES_MAX: usize = 1 << 16;
/// Maximum number of separate byte ranges tracked per client and file.
const RUNS_MAX: usize = 4096;

/// Disjoint, non-adjacent byte ranges by offset: the end of each, and the sequence number of its last write.
#[derive(Default)]
struct Runs(BTreeMap<u64, (u64, WriteSeq)>);

impl Runs {
    fn overlap(&self, range: &ByteRange) -> bool {
        self.0.range(..range.end).next_back().is_some_and(|(_, (end, _))| *end > range.offset)
    }

    fn add(&mut self, range: ByteRange, turn: WriteSeq) {
        let (mut offset, mut end) = (range.offset, range.end);
        while let Some((&first, &(last, earlier))) = self.0.range(..=end).next_back()
            && last >= offset
        {
            debug_assert!(earlier < turn, "write sequence numbers rise");
            self.0.remove(&first);
            (offset, end) = (offset.min(first), end.max(last));
        }
        self.0.insert(offset, (end, turn));
        if self.0.len() > RUNS_MAX {
            // Merge all ranges into one, including the gaps.
            let (first, last) = (self.0.keys().next().copied(), self.0.values().next_back().copied());
            if let (Some(first), Some((end, _))) = (first, last) {
                self.0 = BTreeMap::from([(first, (end, turn))]);
            }
        }
    }

    fn cut(&mut self, range: &ByteRange) {
        while let Some((&offset, &(end, turn))) = self.0.range(..range.end).next_back()
            && end > range.offset
        {
            self.0.remove(&offset);
            if range.end < end {
                self.0.insert(range.end, (end, turn));
            }
            if offset < range.offset {
                self.0.insert(offset, (range.offset, turn));
            }
        }
    }
}

struct Change {
    number: u64,
    client: ClientId,
    bytes: Overwrite,
    /// Another client has concurrently overwritten some of the same bytes.
    met: bool,
}

#[derive(Default)]
struct OfFile {
    written: HashMap<ClientId, Runs>,
    changes: Vec<Change>,
}

#[derive(Default)]
struct Table {
    turn: WriteSeq,
    files: HashMap<FileId, OfFile>,
}

/// The unsynced writes of all mounts, and the overwrites in progress, by file.
#[derive(Default)]
pub(crate) struct Unsynced(Mutex<Table>);

/// An overwrite in progress.
pub(crate) struct OverwriteGuard<'a> {
    unsynced: &'a Unsynced,
    file: FileId,
    bytes: Overwrite,
    number: u64,
}

impl OverwriteGuard<'_> {
    /// The new bytes are durable, and `client` no longer keeps its earlier writes to that range.
    pub(crate) fn done(&self, client: ClientId) {
        if let Overwrite::Of(range) = self.bytes {
            self.unsynced.forgotten(client, self.file, range);
        }
    }
}

impl Drop for OverwriteGuard<'_> {
    fn drop(&mut self) {
        self.unsynced.0.lock().edit(self.file, |of| of.changes.retain(|one| one.number != self.number));
    }
}

impl Table {
    fn edit<T>(&mut self, file: FileId, edit: impl FnOnce(&mut OfFile) -> T) -> T {
        let of = self.files.entry(file).or_default();
        let value = edit(of);
        of.written.retain(|_, runs| !runs.0.is_empty());
        if of.written.is_empty() && of.changes.is_empty() {
            self.files.remove(&file);
        }
        value
    }
}

impl Unsynced {
    /// Begins an overwrite. Returns `None` if it replaces no bytes.
    pub(crate) fn replace(
        &self,
        client: ClientId,
        file: FileId,
        bytes: Overwrite,
    ) -> Option<OverwriteGuard<'_>> {
        if bytes == Overwrite::None {
            return None;
        }
        let mut table = self.0.lock();
        table.turn += 1;
        let number = table.turn;
        let of = table.files.entry(file).or_default();
        let mut met = false;
        for other in of.changes.iter_mut().filter(|other| other.client != client) {
            if other.bytes.meets(bytes) {
                (other.met, met) = (true, true);
            }
        }
        of.changes.push(Change { number, client, bytes, met });
        Some(OverwriteGuard { unsynced: self, file, bytes, number })
    }

    /// The other clients that keep unsynced writes to any of these bytes.
    pub(crate) fn kept_by_others(&self, client: ClientId, file: FileId, bytes: Overwrite) -> Vec<ClientId> {
        let Overwrite::Of(range) = bytes else { return Vec::new() };
        let table = self.0.lock();
        let Some(of) = table.files.get(&file) else { return Vec::new() };
        let others = of.written.iter().filter(|(other, runs)| **other != client && runs.overlap(&range));
        let mut others: Vec<ClientId> = others.map(|(other, _)| *other).collect();
        others.sort_unstable();
        others
    }

    /// The files in which the client has unsynced writes.
    pub(crate) fn files_of(&self, client: ClientId) -> Vec<FileId> {
        let table = self.0.lock();
        table.files.iter().filter(|(_, of)| of.written.contains_key(&client)).map(|(file, _)| *file).collect()
    }

    /// The files of a filesystem in which any client has unsynced writes.
    pub(crate) fn files_in(&self, fs: types::FsId) -> Vec<FileId> {
        self.0.lock().files.keys().copied().filter(|file| file.fs == fs).collect()
    }

    /// Returns a sequence number that precedes all later writes.
    pub(crate) fn turn(&self) -> WriteSeq {
        let mut table = self.0.lock();
        table.turn += 1;
        table.turn
    }

    /// The client has dropped its replay data for these bytes.
    pub(crate) fn forgotten(&self, client: ClientId, file: FileId, range: ByteRange) {
        self.0.lock().edit(file, |of| {
            if let Some(runs) = of.written.get_mut(&client) {
                runs.cut(&range);
            }
        });
    }

    /// Records that the client has written these bytes and keeps them for replay. `None`: it must not keep
    /// them, and they have to be made durable now.
    pub(crate) fn written(&self, replacing: &OverwriteGuard<'_>, range: ByteRange) -> Option<WriteSeq> {
        let mut table = self.0.lock();
        if table.files.len() > FILES_MAX {
            return None;
        }
        table.turn += 1;
        let turn = table.turn;
        debug_assert!(
            table.files.contains_key(&replacing.file),
            "an overwrite stays registered until it ends"
        );
        let of = table.files.get_mut(&replacing.file)?;
        let change = of.changes.iter().find(|one| one.number == replacing.number)?;
        let (client, met) = (change.client, change.met);
        // The data before this append may never be replayed: its mount may miss the restart, or die with the
        // daemon.
        let follows_others =
            change.bytes == Overwrite::AtEnd && of.written.keys().any(|other| *other != client);
        if met || follows_others {
            return None;
        }
        of.written.entry(client).or_default().add(range, turn);
        Some(turn)
    }

    /// The client's writes to the file up to sequence number `turn` are durable.
    pub(crate) fn synced(&self, client: ClientId, file: FileId, turn: WriteSeq) {
        let mut table = self.0.lock();
        if table.files.contains_key(&file) {
            table.edit(file, |of| {
                if let Some(runs) = of.written.get_mut(&client) {
                    runs.0.retain(|_, (_, last)| *last > turn);
                }
            });
        }
    }

    /// Drops all records of a client that is gone.
    pub(crate) fn end_client(&self, client: ClientId) {
        self.0.lock().files.retain(|_, of| {
            of.written.remove(&client);
            !of.written.is_empty() || !of.changes.is_empty()
        });
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use types::{FsId, InodeId};

    const FILE: FileId = FileId { fs: FsId(1), ino: InodeId(7) };
    const ONE: ClientId = ClientId(1);
    const TWO: ClientId = ClientId(2);

    fn range(offset: u64, end: u64) -> ByteRange {
        ByteRange { offset, end }
    }

    fn write(unsynced: &Unsynced, client: ClientId, range: ByteRange) -> Option<WriteSeq> {
        let replacing = unsynced.replace(client, FILE, Overwrite::Of(range)).unwrap();
        unsynced.written(&replacing, range)
    }

    #[test]
    fn an_overwrite_finds_other_clients_unsynced_writes() {
        let unsynced = Unsynced::default();
        let others = |offset, end| unsynced.kept_by_others(TWO, FILE, Overwrite::Of(range(offset, end)));
        write(&unsynced, ONE, range(0, 10)).unwrap();
        write(&unsynced, ONE, range(10, 20)).unwrap();
        assert_eq!((others(19, 30), others(20, 30)), (vec![ONE], vec![]));
        assert!(unsynced.kept_by_others(ONE, FILE, Overwrite::Of(range(0, 5))).is_empty());
        assert!(unsynced.kept_by_others(TWO, FILE, Overwrite::AtEnd).is_empty());
        unsynced.forgotten(ONE, FILE, range(5, 15));
        assert_eq!((others(4, 5), others(5, 15), others(15, 16)), (vec![ONE], vec![], vec![ONE]));

        let before = unsynced.turn();
        write(&unsynced, ONE, range(30, 40)).unwrap();
        unsynced.synced(ONE, FILE, before);
        assert_eq!((others(0, 30), others(30, 31)), (vec![], vec![ONE]));
        unsynced.end_client(ONE);
        assert!(unsynced.0.lock().files.is_empty());
    }

    #[test]
    fn concurrent_overlapping_writes_are_kept_by_neither_client() {
        let unsynced = Unsynced::default();
        let begin = |client, bytes| unsynced.replace(client, FILE, bytes).unwrap();
        for (one, other, together) in [
            (Overwrite::Of(range(0, 10)), Overwrite::Of(range(9, 12)), false),
            (Overwrite::Of(range(0, 10)), Overwrite::Of(range(10, 12)), true),
            (Overwrite::Of(range(0, 10)), Overwrite::AtEnd, false),
            (Overwrite::AtEnd, Overwrite::AtEnd, false),
        ] {
            let (first, second) = (begin(ONE, one), begin(TWO, other));
            assert_eq!(unsynced.written(&first, range(0, 10)).is_some(), together);
            drop(first);
            assert_eq!(unsynced.written(&second, range(10, 12)).is_some(), together);
        }
        assert_eq!(unsynced.replace(ONE, FILE, Overwrite::None).map(drop), None);
    }

    #[test]
    fn tracked_ranges_are_bounded() {
        let unsynced = Unsynced::default();
        for at in 0..RUNS_MAX as u64 * 3 {
            write(&unsynced, ONE, range(at * 10, at * 10 + 1)).unwrap();
        }
        assert!(unsynced.0.lock().files[&FILE].written[&ONE].0.len() <= RUNS_MAX);
        assert_eq!(unsynced.kept_by_others(TWO, FILE, Overwrite::Of(range(0, 1))), [ONE]);
    }

    proptest! {
        /// Compares with a model that has one flag per byte.
        #[test]
        fn runs_are_the_bytes_that_were_written(steps in proptest::collection::vec((0..40u64, 1..9u64, any::<bool>()), 1..60)) {
            let (mut runs, mut bytes) = (Runs::default(), [false; 50]);
            for (turn, (offset, length, adds)) in steps.into_iter().enumerate() {
                let range = range(offset, offset + length);
                if adds { runs.add(range, turn as WriteSeq) } else { runs.cut(&range) }
                bytes[offset as usize..][..length as usize].fill(adds);
                for (at, written) in bytes.iter().enumerate() {
                    let byte = ByteRange::new(at as u64, 1);
                    prop_assert_eq!(runs.overlap(&byte), *written, "{}", at);
                }
            }
        }
    }
}
