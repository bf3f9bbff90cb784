//! Clones (`docs/formats/clones.md`): their own records, and their trees as they are with what they inherit.
//!
//! The pass over the map counts what a clone or a retired filesystem stores, and leaves their trees alone. A second
//! pass then reads each clone's merged keys, and checks its tree and that all its data exist.

use crate::across::missing_piece;
use crate::damage::Kind;
use crate::keys::{self, Key};
use crate::part::{Part, Uses};
use crate::records::{Extent, Piece, Record, Source, decode};
use crate::snapshots::{COPY, LAYER, Preserved, SLOTS_PER_STATE, SNAPSHOT, Snapshot, key};
use crate::walk::Walk;
use bytes::Bytes;
use map::{MapError, OrderedMap, Visit};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use types::{FileId, FsId, Slot, StripeId};

const LINEAGE: u8 = 0xa0;
const WHITEOUT: u8 = 0xa1;
pub(crate) const PIN: u8 = 0xa2;
const REPLACED: u8 = 0xa3;
const INHERITED: u8 = 0xa4;
/// Of any filesystem (`docs/formats/archive.md`).
const ARCHIVE: u8 = 0xa5;
const RESTORE_STAGE: u8 = 0xda;
/// Set in the number of a clone.
pub(crate) const CLONE_BIT: u32 = 1 << 29;
/// Bytes of slot, filesystem and branch.
const PLACE: usize = 10;
/// Keys read from each layer at once.
const PAGE: usize = 128;

/// Filesystems and snapshots, nearest first.
#[derive(Deserialize, Clone, PartialEq, Eq)]
struct Lineage(Vec<(u32, u32)>);

#[derive(Deserialize)]
struct Mark;

#[derive(Deserialize)]
struct Usage {
    _inodes_and_used: (u64, u64),
}

#[derive(Deserialize)]
struct Archive {
    _revision_and_value: (u64, Bytes),
}

#[derive(Deserialize)]
enum RestoreStage {
    Names,
    Root,
    Data,
}

impl Record for Archive {}
impl Record for RestoreStage {}
impl Record for Lineage {}
impl Record for Mark {}
impl Record for Usage {}

fn is_preserved(raw: &[u8]) -> bool {
    matches!(raw.get(PLACE), Some(0x10..=0x30 | 0x50..=0x6f))
}

fn fs_of(raw: &[u8]) -> Option<FsId> {
    Some(FsId(u32::from_be_bytes(*raw.get(2..)?.first_chunk()?)))
}

/// `raw` in another filesystem, with `kind` put before its own.
fn moved(raw: &[u8], fs: u32, kind: &[u8]) -> Vec<u8> {
    [&raw[..2], &fs.to_be_bytes(), &raw[6..PLACE], kind, &raw[PLACE..]].concat()
}

/// A map in which each clone has the keys that it inherits. A scan that begins at another key passes through.
pub(crate) struct Merged<'a> {
    stored: &'a dyn OrderedMap,
    lineages: BTreeMap<FsId, Lineage>,
}

impl<'a> Merged<'a> {
    pub(crate) fn new(stored: &'a dyn OrderedMap) -> Result<Merged<'a>, MapError> {
        let (mut clones, mut lineages, (from, to)) = (Vec::new(), BTreeMap::new(), keys::filesystems());
        stored.scan(&from, &to, &mut |raw, _| {
            clones.extend(Key::parse(raw).and_then(|key| key.filesystem()).filter(|fs| fs.is_clone()));
            true
        })?;
        for fs in clones {
            let value = stored.get(&key(Slot(0), fs, LINEAGE, &[&LAYER]))?;
            lineages.extend(value.and_then(|value| decode::<Lineage>(&value).ok()).map(|it| (fs, it)));
        }
        Ok(Merged { stored, lineages })
    }

    pub(crate) fn bases(&self, fs: FsId) -> &[(u32, u32)] {
        self.lineages.get(&fs).map_or(&[], |lineage| &lineage.0)
    }

    /// The clone that a preserved key belongs to.
    fn clone_of(&self, raw: &[u8]) -> Option<FsId> {
        fs_of(raw).filter(|fs| is_preserved(raw) && self.lineages.contains_key(fs))
    }

    /// Up to [`PAGE`] stored keys.
    fn page(&self, from: &[u8], to: &[u8]) -> Result<Vec<Vec<u8>>, MapError> {
        let mut found = Vec::new();
        self.stored.scan(from, to, &mut |raw, _| {
            found.push(raw.to_vec());
            found.len() < PAGE
        })?;
        Ok(found)
    }

    /// The first keys of a range that any layer has, without a gap.
    fn candidates(&self, fs: FsId, from: &[u8], to: &[u8]) -> Result<BTreeSet<Vec<u8>>, MapError> {
        let mut pages = vec![self.page(from, to)?];
        for &(base, _) in self.bases(fs) {
            let live = self.page(&moved(from, base, &[]), &moved(to, base, &[]))?;
            pages.push(live.iter().map(|raw| moved(raw, fs.0, &[])).collect());
            let copies = self.page(&moved(from, base, &[COPY]), &moved(to, base, &[COPY]))?;
            let copied = |raw: &Vec<u8>| {
                [&from[..PLACE], raw.get(PLACE + 1..raw.len() - 4).unwrap_or_default()].concat()
            };
            pages.push(copies.iter().map(copied).collect());
        }
        let last = pages.iter().filter_map(|page| page.get(PAGE - 1)).min().cloned();
        let is_covered = |raw: &Vec<u8>| &raw[..] >= from && last.as_ref().is_none_or(|last| raw <= last);
        Ok(pages.into_iter().flatten().filter(is_covered).collect())
    }
}

impl OrderedMap for Merged<'_> {
    fn get(&self, raw: &[u8]) -> Result<Option<Bytes>, MapError> {
        let own = self.stored.get(raw)?;
        let Some(fs) = self.clone_of(raw).filter(|_| own.is_none()) else { return Ok(own) };
        let mut above = fs.0;
        for &(base, number) in self.bases(fs) {
            if self.stored.get(&moved(raw, above, &[WHITEOUT]))?.is_some() {
                break;
            }
            let (copy, mut found) = (moved(raw, base, &[COPY]), None);
            let (from, to) = ([&copy[..], &number.to_be_bytes()].concat(), [&copy[..], &LAYER].concat());
            self.stored.scan(&from, &to, &mut |_, value| {
                found = Some(decode::<Preserved>(value).ok().and_then(|copy| copy.value));
                false
            })?;
            if let Some(value) = found.or(self.stored.get(&moved(raw, base, &[]))?.map(Some)) {
                return Ok(value);
            }
            above = base;
        }
        Ok(None)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        let Some(fs) = self.clone_of(from).filter(|_| to.len() > PLACE) else {
            return self.stored.scan(from, to, visit);
        };
        let mut from = from.to_vec();
        while &from[..] < to {
            let candidates = self.candidates(fs, &from, to)?;
            // Behind the last key and all its copies.
            let Some(last) = candidates.last() else { break };
            from = [&last[..], &LAYER].concat();
            for raw in &candidates {
                if self.get(raw)?.is_some_and(|value| !visit(raw, &value)) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        match self.clone_of(from) {
            None => self.stored.scan_back(from, to, visit),
            Some(_) => Err(MapError::Broken("the check reads clones only forwards".to_owned())),
        }
    }
}

impl Walk<'_> {
    /// Whether the stored records of a filesystem need not form a tree.
    pub(crate) fn is_partial(&self, fs: FsId) -> bool {
        fs.is_clone() || self.retired.contains(&fs)
    }

    /// Compares each clone's lineage records with each other, and with what its origin keeps for it.
    pub(crate) fn find_clones(&mut self) -> Result<(), MapError> {
        for fs in self.filesystems.keys().copied().filter(|fs| fs.is_clone()).collect::<Vec<_>>() {
            let bases = self.merged.bases(fs);
            let mut is_right = !bases.is_empty();
            for slot in (0..=u16::MAX).step_by(SLOTS_PER_STATE.into()) {
                let value = self.view.get(&key(Slot(slot), fs, LINEAGE, &[&LAYER]))?;
                is_right &=
                    value.is_some_and(|value| decode::<Lineage>(&value).is_ok_and(|it| it.0 == bases));
            }
            if let Some((&(origin, number), above)) = bases.split_first() {
                let (origin, number) = (FsId(origin), number.to_be_bytes());
                let snapshot = self.view.get(&key(Slot(0), origin, SNAPSHOT, &[&number, &LAYER]))?;
                let pin =
                    self.view.get(&key(Slot(0), origin, PIN, &[&number, &fs.0.to_be_bytes(), &LAYER]))?;
                is_right &= snapshot.is_some_and(|it| decode::<Snapshot>(&it).is_ok_and(|it| !it.deleted))
                    && pin.is_some()
                    && self.filesystems.contains_key(&origin)
                    && self.merged.bases(origin) == above;
            }
            if !is_right {
                self.findings.add(Kind::Filesystem, None, || {
                    format!(
                        "the snapshot that filesystem {} is a clone of is missing, or not kept for it",
                        fs.0
                    )
                });
            }
        }
        Ok(())
    }

    /// Checks a record of clones. Returns `false` for any other record.
    pub(crate) fn of_clones(&mut self, raw: &[u8], value: &[u8]) -> bool {
        let [s0, s1, f0, f1, f2, f3, 0, 0, 0, 0, kind @ (LINEAGE..=ARCHIVE | RESTORE_STAGE), ref body @ ..] =
            *raw
        else {
            return false;
        };
        let (slot, fs) = (Slot(u16::from_be_bytes([s0, s1])), FsId(u32::from_be_bytes([f0, f1, f2, f3])));
        if (slot, fs) != (self.part.slot, self.part.fs) {
            self.begin_part(slot, fs);
        }
        match (kind, body) {
            (PIN, &[n0, n1, n2, n3, c0, c1, c2, c3, ..]) if slot == Slot(0) => {
                let base = self.merged.bases(FsId(u32::from_be_bytes([c0, c1, c2, c3]))).first();
                if self.read::<Mark>(raw, value).is_some()
                    && base != Some(&(fs.0, u32::from_be_bytes([n0, n1, n2, n3])))
                {
                    self.unreadable(raw, "it keeps a snapshot for a clone that does not exist");
                }
            }
            (ARCHIVE, _) if slot == Slot(0) && body == LAYER => drop(self.read::<Archive>(raw, value)),
            (RESTORE_STAGE, _) if slot == Slot(0) && body == LAYER => {
                self.read::<RestoreStage>(raw, value);
            }
            _ if !fs.is_clone() => self.unreadable(raw, "it is in a filesystem that is no clone"),
            (LINEAGE, _) if body == LAYER => drop(self.read::<Lineage>(raw, value)),
            (WHITEOUT, _) => drop(self.read::<Mark>(raw, value)),
            (REPLACED | INHERITED, _) if body == LAYER => drop(self.read::<Usage>(raw, value)),
            _ => self.unreadable(raw, "its key is not valid for its kind"),
        }
        true
    }

    /// Counts a stored record of a clone or a retired filesystem. Returns `false` for those that must be as in any
    /// other filesystem.
    pub(crate) fn of_partial(&mut self, raw: &[u8], key: Key<'_>, value: &[u8]) -> Result<bool, MapError> {
        match (key.kind, key.inode_and_number()) {
            (keys::EXTENT, Some((ino, offset))) => {
                let Some(Extent { length, source }) = self.read(raw, value) else { return Ok(true) };
                let file = self.part.file(ino);
                match &source {
                    Source::Inline(bytes) => self.holds_bytes(file, offset, bytes.len() as u64)?,
                    Source::Unwritten => self.is_reserved(file, offset, length)?,
                    Source::Piece { .. } | Source::Archived { .. } | Source::Missing => {}
                }
                if !self.is_inherited(file, offset, length, &source)? {
                    self.source(file, (offset, length), &source);
                }
                Ok(true)
            }
            _ if is_preserved(raw) => Ok(self.count_and_read(raw, key, value)),
            _ => Ok(false),
        }
    }

    /// Whether an extent of a clone lies in a stripe of another filesystem. If so, checks that its piece exists.
    pub(crate) fn is_inherited(
        &mut self,
        file: FileId,
        offset: u64,
        length: u64,
        source: &Source,
    ) -> Result<bool, MapError> {
        let &Source::Piece { stripe, piece, within, .. } = source else { return Ok(false) };
        let stripe = StripeId(stripe);
        if !file.fs.is_clone() || self.view.get(&keys::stripe(file.fs, stripe))?.is_some() {
            return Ok(false);
        }
        let mut found = None;
        for &(base, _) in self.merged.bases(file.fs) {
            found = found.or(self.view.get(&keys::piece(FsId(base), stripe, piece))?);
        }
        let found = found.and_then(|value| decode::<Piece>(&value).ok()).map(|piece| piece.length);
        let uses = Uses { count: 1, end: u64::from(within).saturating_add(length), ino: file.ino, offset };
        missing_piece(&mut self.findings, file.fs, (stripe, piece), &uses, found);
        Ok(true)
    }

    /// The second pass. `slots` are all that have any record.
    pub(crate) fn clone_trees(&mut self, slots: &[Slot]) -> Result<(), MapError> {
        let has_tree = |fs: &FsId| !self.retired.contains(fs) && !self.going.contains(fs);
        let clones: Vec<FsId> = self.merged.lineages.keys().copied().filter(has_tree).collect();
        for (fs, &slot) in clones.into_iter().flat_map(|fs| slots.iter().map(move |slot| (fs, slot))) {
            self.part = Part::new(slot, fs);
            for (first, end) in [(keys::INODE, keys::UNFOLDED), (keys::XATTR, keys::REPLAY)] {
                let (view, mut outcome) = (self.view, Ok(()));
                view.scan(&key(slot, fs, first, &[]), &key(slot, fs, end, &[]), &mut |raw, value| {
                    let before = self.findings.count();
                    outcome = self.of_tree(raw, value);
                    self.findings.blame(before, raw);
                    outcome.is_ok()
                })?;
                outcome?;
            }
            self.finish_inodes();
        }
        Ok(())
    }

    fn of_tree(&mut self, raw: &[u8], value: &[u8]) -> Result<(), MapError> {
        // The first pass has named what cannot be read.
        let Some(key) = Key::parse(raw) else { return Ok(()) };
        match (key.kind, key.inode_and_number()) {
            (keys::EXTENT, Some((ino, offset))) => {
                if let Ok(Extent { length, source }) = decode(value) {
                    self.run_in_file(ino, offset, length, &source)?;
                }
                Ok(())
            }
            _ => self.by_kind(raw, key, value),
        }
    }
}
