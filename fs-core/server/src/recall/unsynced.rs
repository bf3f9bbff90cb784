//! What mounts have written and keep until it is durable. After a restart they write it again: so whoever else replaces such bytes has them
//! forgotten first, and what two write at the same moment is made durable before either hears that it is written.

use parking_lot::Mutex;
use rpc::callback::WriteSeq;
use rpc::effects::Overwrite;
use std::collections::{BTreeMap, HashMap};
use types::{ByteRange, FileId};
use vfs::ClientId;

/// Files at once, at most; what is written to others is made durable at once.
const FILES_MAX: usize = 1 << 16;
/// Runs of bytes that one client has written to one file and that are told apart.
const RUNS_MAX: usize = 4096;

/// Runs that do not touch each other, by their offset: their end, and when the last of each was written.
#[derive(Default)]
struct Runs(BTreeMap<u64, (u64, WriteSeq)>);

impl Runs {
    fn overlap(&self, range: &ByteRange) -> bool {
        self.0.range(..range.end).next_back().is_some_and(|(_, (end, _))| *end > range.offset)
    }

    fn add(&mut self, range: ByteRange, turn: WriteSeq) {
        let (mut offset, mut end) = (range.offset, range.end);
        while let Some((&first, &(last, _))) = self.0.range(..=end).next_back()
            && last >= offset
        {
            self.0.remove(&first);
            (offset, end) = (offset.min(first), end.max(last));
        }
        self.0.insert(offset, (end, turn));
        if self.0.len() > RUNS_MAX {
            // All are taken for one, with what is between them.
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
    /// Somebody else has replaced some of the same meanwhile.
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

/// The table.
#[derive(Default)]
pub(crate) struct Unsynced(Mutex<Table>);

/// Bytes of a file are being replaced.
pub(crate) struct OverwriteGuard<'a> {
    unsynced: &'a Unsynced,
    file: FileId,
    bytes: Overwrite,
    number: u64,
}

impl OverwriteGuard<'_> {
    /// What is cut off which file, if that is what happens.
    pub(crate) fn cuts(&self) -> Option<(FileId, ByteRange)> {
        match self.bytes {
            Overwrite::Of(range) if range.end == u64::MAX => Some((self.file, range)),
            _ => None,
        }
    }

    /// They are durable now, and `client` keeps nothing of what it had written there before.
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
    /// Begins to replace bytes. `None` where there are none to replace.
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

    /// Who else keeps any of these bytes, as it has written them.
    pub(crate) fn kept_by_others(&self, client: ClientId, file: FileId, bytes: Overwrite) -> Vec<ClientId> {
        let Overwrite::Of(range) = bytes else { return Vec::new() };
        let table = self.0.lock();
        let Some(of) = table.files.get(&file) else { return Vec::new() };
        let others = of.written.iter().filter(|(other, runs)| **other != client && runs.overlap(&range));
        let mut others: Vec<ClientId> = others.map(|(other, _)| *other).collect();
        others.sort_unstable();
        others
    }

    /// Files of which the client keeps something.
    pub(crate) fn files_of(&self, client: ClientId) -> Vec<FileId> {
        let table = self.0.lock();
        table.files.iter().filter(|(_, of)| of.written.contains_key(&client)).map(|(file, _)| *file).collect()
    }

    /// What is written from now on comes after this.
    pub(crate) fn turn(&self) -> WriteSeq {
        let mut table = self.0.lock();
        table.turn += 1;
        table.turn
    }

    /// The client keeps nothing of these bytes any more.
    pub(crate) fn forgotten(&self, client: ClientId, file: FileId, range: ByteRange) {
        self.0.lock().edit(file, |of| {
            if let Some(runs) = of.written.get_mut(&client) {
                runs.cut(&range);
            }
        });
    }

    /// The client has written these bytes, and keeps them. `None`: it must not, and they have to be made durable.
    pub(crate) fn written(&self, replacing: &OverwriteGuard<'_>, range: ByteRange) -> Option<WriteSeq> {
        let mut table = self.0.lock();
        if table.files.len() > FILES_MAX {
            return None;
        }
        table.turn += 1;
        let turn = table.turn;
        let of = table.files.get_mut(&replacing.file)?;
        let change = of.changes.iter().find(|one| one.number == replacing.number)?;
        let (client, met) = (change.client, change.met);
        // What is before it may never be written there again: its mount may not hear of it, or die with the daemon.
        let follows_others =
            change.bytes == Overwrite::AtEnd && of.written.keys().any(|other| *other != client);
        if met || follows_others {
            return None;
        }
        of.written.entry(client).or_default().add(range, turn);
        Some(turn)
    }

    /// What the client had written to the file up to this turn is durable.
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

    /// The client is gone, with all that it kept.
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
    fn who_replaces_bytes_learns_who_else_keeps_them() {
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
    fn what_two_write_at_once_is_kept_by_neither() {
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
    fn what_is_remembered_is_bounded() {
        let unsynced = Unsynced::default();
        for at in 0..RUNS_MAX as u64 * 3 {
            write(&unsynced, ONE, range(at * 10, at * 10 + 1)).unwrap();
        }
        assert!(unsynced.0.lock().files[&FILE].written[&ONE].0.len() <= RUNS_MAX);
        assert_eq!(unsynced.kept_by_others(TWO, FILE, Overwrite::Of(range(0, 1))), [ONE]);
    }

    proptest! {
        /// Against bytes that are each written or not.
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
