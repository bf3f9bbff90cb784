//! Unstable writes that the daemon has acknowledged but may still lose, retained for replay until committed.

use crate::links::Scope;
use bytes::Bytes;
use parking_lot::Mutex;
use rpc::callback::WriteSeq;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use tokio::sync::RwLock;
use tokio::time::Instant;
use types::{Attr, ByteRange, FileId, Time};
use vfs::Verifier;

/// How many overwrites by other clients are remembered, to apply to writes whose replies are in flight.
const REPLACED_MAX: usize = 1024;
/// Unused gates are kept until there are this many.
const GATES_KEPT: usize = 4096;

/// One acknowledged unstable write, or the part of it that remains after later ranges were discarded.
#[derive(Clone, Debug)]
pub(crate) struct RetainedWrite {
    pub(crate) offset: u64,
    pub(crate) data: Bytes,
    pub(crate) verifier: Verifier,
    /// The sequence number that the daemon gave the write.
    pub(crate) turn: WriteSeq,
}

/// A watermark: all writes to a file up to this sequence number are recorded. Valid for one daemon run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Noted {
    turn: WriteSeq,
    life: u64,
}

impl RetainedWrite {
    fn range(&self) -> ByteRange {
        ByteRange::new(self.offset, self.data.len() as u64)
    }
}

/// The order in which writes were acknowledged, then the offset of the remaining part of a write.
pub(crate) type WriteOrder = (u64, u64);

#[derive(Default)]
struct OfFile {
    writes: BTreeMap<WriteOrder, RetainedWrite>,
    bytes: u64,
    since: Option<Instant>,
    /// The modification time was set explicitly after the last write.
    mtime_pinned: bool,
    /// The value of [`Table::next`] when the last write was recorded.
    last_write: u64,
    /// The modification time that the daemon has reported since.
    mtime_seen: Option<Time>,
}

#[derive(Default)]
struct Table {
    next: u64,
    bytes: u64,
    files: HashMap<FileId, OfFile>,
    gates: HashMap<FileId, Arc<RwLock<()>>>,
    /// How many gates were in use at the last scan. The next scan waits for twice as many.
    gates_in_use: usize,
    /// The latest overwrites by other clients. They also apply to earlier writes that are recorded late.
    replaced: VecDeque<Replaced>,
    turns: HashMap<FileId, Turns>,
    life: u64,
}

/// The sequence numbers of the writes to one file.
#[derive(Default)]
struct Turns {
    /// The highest recorded sequence number.
    last: WriteSeq,
    /// For each write in flight, its local number and the value of `last` when it began.
    begun: Vec<(u64, WriteSeq)>,
}

/// Tracks a write in flight until it is recorded.
pub(crate) struct InFlightWrite<'a> {
    retained: &'a Retained,
    file: FileId,
    number: u64,
}

impl Drop for InFlightWrite<'_> {
    fn drop(&mut self) {
        let mut table = self.retained.table.lock();
        if let Some(turns) = table.turns.get_mut(&self.file) {
            turns.begun.retain(|(number, _)| *number != self.number);
        }
        table.tidy(self.file);
    }
}

/// A range that another client overwrote after all writes with a sequence number below `before`.
struct Replaced {
    file: FileId,
    range: ByteRange,
    before: WriteSeq,
}

impl Table {
    fn note(&mut self, file: FileId, turn: WriteSeq) {
        let turns = self.turns.entry(file).or_default();
        turns.last = turns.last.max(turn);
    }

    fn tidy(&mut self, file: FileId) {
        let is_idle = self.turns.get(&file).is_some_and(|turns| turns.begun.is_empty());
        if is_idle && !self.files.contains_key(&file) {
            self.turns.remove(&file);
        }
    }

    fn keep(&mut self, file: FileId, kept: RetainedWrite) {
        self.next += 1;
        let bytes = kept.data.len() as u64;
        let of_file = self.files.entry(file).or_default();
        of_file.writes.insert((self.next, kept.offset), kept);
        of_file.bytes += bytes;
        (of_file.mtime_pinned, of_file.mtime_seen, of_file.last_write) = (false, None, self.next);
        of_file.since.get_or_insert_with(Instant::now);
        self.bytes += bytes;
    }

    /// Discards the range `gone` from the writes with a sequence number below `before`.
    fn cut(&mut self, file: FileId, gone: ByteRange, before: WriteSeq) {
        self.edit(file, |writes| {
            let touched: Vec<WriteOrder> = writes
                .iter()
                .filter(|(_, kept)| kept.turn < before && kept.range().overlaps(&gone))
                .map(|(place, _)| *place)
                .collect();
            for place in touched {
                let Some(kept) = writes.remove(&place) else { continue };
                let range = kept.range();
                let left = gone.offset.saturating_sub(range.offset).min(range.len()) as usize;
                let right = gone.end.saturating_sub(range.offset).min(range.len()) as usize;
                let mut leave = |part: std::ops::Range<usize>| {
                    let offset = range.offset + part.start as u64;
                    let left_over = RetainedWrite { offset, data: kept.data.slice(part), ..kept };
                    writes.insert((place.0, offset), left_over);
                };
                if left > 0 {
                    leave(0..left);
                }
                if right < kept.data.len() {
                    leave(right..kept.data.len());
                }
            }
        });
    }

    fn edit(&mut self, file: FileId, edit: impl FnOnce(&mut BTreeMap<WriteOrder, RetainedWrite>)) {
        let Some(of_file) = self.files.get_mut(&file) else { return };
        edit(&mut of_file.writes);
        let before = of_file.bytes;
        of_file.bytes = of_file.writes.values().map(|kept| kept.data.len() as u64).sum();
        let now = of_file.bytes;
        if of_file.writes.is_empty() {
            self.files.remove(&file);
            self.tidy(file);
        } else if now < before {
            of_file.since = Some(Instant::now());
        }
        self.bytes = self.bytes + now - before;
    }
}

/// All retained writes of one mount.
#[derive(Default)]
pub(crate) struct Retained {
    table: Mutex<Table>,
}

impl Retained {
    /// The file's gate. Writes hold it shared, and operations that truncate or replace a range hold it
    /// exclusively, so they never overtake the bookkeeping of a write that the daemon executed earlier.
    pub(crate) fn gate(&self, file: FileId) -> Arc<RwLock<()>> {
        let mut table = self.table.lock();
        if table.gates.len() > GATES_KEPT.max(2 * table.gates_in_use) {
            table.gates.retain(|_, gate| Arc::strong_count(gate) > 1);
            table.gates_in_use = table.gates.len();
        }
        table.gates.entry(file).or_default().clone()
    }

    /// Registers a write that is about to be sent. Drop the guard once the write is recorded.
    pub(crate) fn write(&self, file: FileId) -> InFlightWrite<'_> {
        let mut table = self.table.lock();
        table.next += 1;
        let number = table.next;
        let turns = table.turns.entry(file).or_default();
        turns.begun.push((number, turns.last));
        InFlightWrite { retained: self, file, number }
    }

    /// The watermark up to which all writes to the file are recorded. Take it together with [`Self::of`].
    pub(crate) fn noted(&self, file: FileId) -> Noted {
        let table = self.table.lock();
        // A write in flight is later than all writes that were recorded when it began.
        let turn = table
            .turns
            .get(&file)
            .map_or(0, |turns| turns.begun.iter().map(|(_, last)| *last).min().unwrap_or(turns.last));
        Noted { turn, life: table.life }
    }

    /// The watermark's sequence number, or 0 if it is from an earlier run of the daemon.
    pub(crate) fn turn_of(&self, noted: Noted) -> WriteSeq {
        if self.table.lock().life == noted.life { noted.turn } else { 0 }
    }

    pub(crate) fn keep(&self, file: FileId, kept: RetainedWrite) {
        let mut table = self.table.lock();
        let turn = kept.turn;
        let replaced = table.replaced.iter().filter(|one| one.file == file && one.before > turn);
        let replaced: Vec<_> = replaced.map(|one| (one.range, one.before)).collect();
        table.note(file, turn);
        table.keep(file, kept);
        replaced.into_iter().for_each(|(range, before)| table.cut(file, range, before));
    }

    /// Discards a range that another client is about to overwrite from the writes earlier than `before`.
    pub(crate) fn forget(&self, file: FileId, range: ByteRange, before: WriteSeq) {
        let mut table = self.table.lock();
        table.cut(file, range, before);
        if table.replaced.len() >= REPLACED_MAX {
            table.replaced.pop_front();
        }
        table.replaced.push_back(Replaced { file, range, before });
    }

    /// All files of which a write or a sequence number is recorded.
    pub(crate) fn known_files(&self) -> Vec<FileId> {
        let table = self.table.lock();
        table
            .files
            .keys()
            .chain(table.turns.keys())
            .copied()
            .chain(table.replaced.iter().map(|one| one.file))
            .collect()
    }

    /// Resets sequence numbers for a new run of one owner.
    pub(crate) fn new_run(&self, scope: &Scope) {
        let mut table = self.table.lock();
        table.replaced.retain(|one| !scope.has(one.file));
        table.turns.retain(|file, _| !scope.has(*file));
        // The watermarks of other owners' files lapse too, which only costs those owners a callback.
        table.life += 1;
    }

    /// Records that the modification time was set explicitly, so a replay must preserve it.
    pub(crate) fn pin_mtime(&self, file: FileId) {
        if let Some(of_file) = self.table.lock().files.get_mut(&file) {
            of_file.mtime_pinned = true;
        }
    }

    /// A mark for [`Self::saw`], to take before attributes are requested.
    pub(crate) fn mark(&self) -> u64 {
        self.table.lock().next
    }

    /// Records the modification time that a caller is shown, unless the file has been written since `mark`.
    pub(crate) fn saw(&self, mark: u64, attr: &Attr) {
        if let Some(of_file) = self.table.lock().files.get_mut(&attr.file).filter(|it| it.last_write <= mark)
        {
            of_file.mtime_seen = Some(attr.mtime);
        }
    }

    /// The modification time that a caller was shown after the last write.
    pub(crate) fn mtime_seen(&self, file: FileId) -> Option<Time> {
        self.table.lock().files.get(&file)?.mtime_seen
    }

    /// Discards the bytes that later writes have replaced. Replaying them would modify a file that has lost nothing.
    pub(crate) fn flatten(&self, file: FileId) {
        self.table.lock().edit(file, |writes| {
            // The ends of the disjoint ranges that later writes cover, by offset.
            let mut covered = BTreeMap::<u64, u64>::new();
            for ((number, _), kept) in std::mem::take(writes).into_iter().rev() {
                let mut leave = |offset: u64, end: u64| {
                    if offset < end {
                        let data =
                            kept.data.slice((offset - kept.offset) as usize..(end - kept.offset) as usize);
                        writes.insert((number, offset), RetainedWrite { offset, data, ..kept });
                    }
                };
                let (mut rest, mut merged) = (kept.range(), kept.range());
                while let Some((&offset, &end)) = covered.range(..rest.end).next_back()
                    && end > rest.offset
                {
                    leave(end, rest.end);
                    covered.remove(&offset);
                    merged = ByteRange { offset: merged.offset.min(offset), end: merged.end.max(end) };
                    rest.end = offset;
                }
                leave(rest.offset, rest.end);
                covered.insert(merged.offset, merged.end);
            }
        });
    }

    /// Whether a replay must preserve the modification time.
    pub(crate) fn is_mtime_pinned(&self, file: FileId) -> bool {
        self.table.lock().files.get(&file).is_some_and(|of_file| of_file.mtime_pinned)
    }

    /// The file to commit before `bytes` more can be retained within the limit `max`: the one with the most
    /// whole MiB retained, and among equals the oldest. Only the files that `is_near` accepts count, and they may
    /// always have `share` bytes, so that no writer waits for the owner of another's files.
    pub(crate) fn in_the_way(
        &self,
        bytes: u64,
        (max, share): (u64, u64),
        is_near: impl Fn(FileId) -> bool,
    ) -> Option<FileId> {
        let table = self.table.lock();
        let near = || table.files.iter().filter(|(file, _)| is_near(**file));
        if table.bytes + bytes <= max
            || near().map(|(_, of_file)| of_file.bytes).sum::<u64>() + bytes <= share
        {
            return None;
        }
        let weight = |of_file: &OfFile| (of_file.bytes >> 20, Reverse(of_file.since));
        near().max_by_key(|(_, of_file)| weight(of_file)).map(|(file, _)| *file)
    }

    /// Files whose oldest data were written before `before`.
    pub(crate) fn older(&self, before: Instant) -> Vec<FileId> {
        let table = self.table.lock();
        let old = |of_file: &OfFile| of_file.since.is_some_and(|since| since < before);
        table.files.iter().filter(|(_, of_file)| old(of_file)).map(|(file, _)| *file).collect()
    }

    /// Whether any write to the file is retained.
    pub(crate) fn has(&self, file: FileId) -> bool {
        self.table.lock().files.contains_key(&file)
    }

    pub(crate) fn files(&self) -> Vec<FileId> {
        self.table.lock().files.keys().copied().collect()
    }

    /// The retained writes of a file, each with its position in the order.
    pub(crate) fn of(&self, file: FileId) -> Vec<(WriteOrder, RetainedWrite)> {
        let table = self.table.lock();
        let writes = table.files.get(&file).into_iter().flat_map(|of_file| &of_file.writes);
        writes.map(|(place, kept)| (*place, kept.clone())).collect()
    }

    /// Records that a write was replayed to a new run of the daemon.
    pub(crate) fn renewed(&self, file: FileId, place: WriteOrder, verifier: Verifier, turn: WriteSeq) {
        let mut table = self.table.lock();
        table.note(file, turn);
        if let Some(kept) = table.files.get_mut(&file).and_then(|of_file| of_file.writes.get_mut(&place)) {
            (kept.verifier, kept.turn) = (verifier, turn);
        }
    }

    /// Drops these writes: they are durable, or cannot be recovered.
    pub(crate) fn drop_all(&self, file: FileId, places: &[WriteOrder]) {
        self.table.lock().edit(file, |writes| {
            for place in places {
                writes.remove(place);
            }
        });
    }

    /// Like [`Self::drop_all`], but also drops the parts into which the writes have since been split.
    pub(crate) fn drop_writes(&self, file: FileId, places: &[WriteOrder]) {
        let is_one =
            |place: &WriteOrder| places.binary_search_by_key(&place.0, |(number, _)| *number).is_ok();
        self.table.lock().edit(file, |writes| writes.retain(|place, _| !is_one(place)));
    }

    /// Discards a range that was durably overwritten or truncated.
    pub(crate) fn cut(&self, file: FileId, gone: ByteRange) {
        self.table.lock().cut(file, gone, WriteSeq::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{FsId, InodeId};

    #[test]
    fn gates_in_use_are_not_scanned_for_each_write() {
        let retained = Retained::default();
        let gate = |number: usize| retained.gate(FileId { fs: FsId(1), ino: InodeId(number as u64) });
        let count = || retained.table.lock().gates.len();
        let held: Vec<_> = (0..=GATES_KEPT).map(gate).collect();
        (held.len()..=2 * held.len()).for_each(|number| drop(gate(number)));
        assert_eq!(count(), 2 * held.len() + 1);
        assert!(Arc::ptr_eq(&gate(0), &held[0]));
        assert_eq!(count(), held.len());
    }

    #[test]
    fn discarding_a_range_keeps_the_surrounding_data_in_order() {
        let (retained, file) = (Retained::default(), FileId::root(FsId(1)));
        let keep = |offset, data: &'static [u8]| {
            retained
                .keep(file, RetainedWrite { offset, data: data.into(), verifier: Verifier([0; 8]), turn: 5 });
        };
        keep(0, b"0123456789");
        keep(6, b"ab");
        retained.cut(file, ByteRange { offset: 2, end: 4 });
        let now = || {
            let mut bytes = [b'.'; 10];
            for (_, kept) in retained.of(file) {
                bytes[kept.offset as usize..][..kept.data.len()].copy_from_slice(&kept.data);
            }
            String::from_utf8(bytes.to_vec()).unwrap()
        };
        assert_eq!(now(), "01..45ab89");
        assert_eq!(
            (retained.in_the_way(1, (11, 11), |_| true), retained.in_the_way(2, (11, 11), |_| true)),
            (None, Some(file))
        );
        retained.cut(file, ByteRange { offset: 7, end: u64::MAX });
        assert_eq!(now(), "01..45a...");
        let places: Vec<_> = retained.of(file).iter().map(|(place, _)| *place).collect();
        retained.drop_all(file, &places);
        assert_eq!(retained.in_the_way(1, (0, 0), |_| true), None);
        assert!(retained.files().is_empty());
    }

    proptest::proptest! {
        #[test]
        fn flattening_leaves_the_last_write_of_each_byte(
            writes in proptest::collection::vec((0..40usize, 1..20usize), 1..20),
        ) {
            let (retained, file) = (Retained::default(), FileId::root(FsId(1)));
            let (mut expected, mut found) = (BTreeMap::new(), BTreeMap::new());
            for (number, (offset, length)) in writes.into_iter().enumerate() {
                let data: Bytes = (0..length).map(|at| (number * 13 + at) as u8).collect();
                expected.extend((offset as u64..).zip(data.clone()));
                let verifier = Verifier([0; 8]);
                retained.keep(file, RetainedWrite { offset: offset as u64, data, verifier, turn: 1 });
            }
            retained.flatten(file);
            for (at, byte) in retained.of(file).into_iter().flat_map(|(_, kept)| (kept.offset..).zip(kept.data)) {
                assert_eq!(found.insert(at, byte), None);
            }
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn durable_write_is_dropped_with_all_its_parts() {
        let (retained, file) = (Retained::default(), FileId::root(FsId(1)));
        let keep = |offset, turn| {
            let (data, verifier) = (b"0123456789"[..].into(), Verifier([0; 8]));
            retained.keep(file, RetainedWrite { offset, data, verifier, turn });
        };
        keep(0, 1);
        keep(20, 2);
        let places: Vec<_> = retained.of(file).iter().map(|(place, _)| *place).collect();
        retained.forget(file, ByteRange { offset: 2, end: 4 }, 5);
        keep(40, 6);
        retained.drop_writes(file, &places);
        assert_eq!(retained.of(file).iter().map(|(_, kept)| kept.offset).collect::<Vec<_>>(), [40]);
    }

    #[test]
    fn overwritten_range_is_discarded_from_writes_recorded_later() {
        let (retained, file) = (Retained::default(), FileId::root(FsId(1)));
        let keep = |turn| {
            let (data, verifier) = (b"abcd"[..].into(), Verifier([0; 8]));
            retained.keep(file, RetainedWrite { offset: 0, data, verifier, turn });
            retained.of(file).iter().map(|(_, kept)| kept.data.len()).sum::<usize>()
        };
        assert_eq!(keep(1), 4);
        retained.forget(file, ByteRange { offset: 1, end: 3 }, 5);
        assert_eq!(retained.of(file).len(), 2);
        assert_eq!((keep(4), keep(6)), (4, 8));
        retained.forget(file, ByteRange { offset: 0, end: 9 }, 9);
        assert!(retained.files().is_empty());
        retained.new_run(&Scope::Files([FileId::root(FsId(2))].into()));
        assert_eq!(keep(1), 0, "the owner of another file has restarted");
        retained.new_run(&Scope::All);
        assert_eq!(keep(1), 4);
    }
}
