//! What a repair needs from the checker, and the records that a repair leaves (`docs/formats/repair.md`).

use crate::chunks::Chunks;
use crate::damage::Kind;
use crate::keys::{self, Key};
use crate::records::{Filesystem, Record, decode};
use crate::snapshots::{COPY, LAYER, key};
use crate::walk::Walk;
use map::{MapError, OrderedMap};
use placement::ClusterMap;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use types::{FileId, Flaw, FsId, Slot, Suspects};

const QUARANTINE: u8 = 0xf4;
const REPAIRS: u8 = 0xf5;
const BASE_FLOOR: u8 = 0xf6;

#[derive(Deserialize)]
struct Repairs {
    _count: u64,
}

#[derive(Deserialize)]
struct BaseFloor {
    _last: u32,
}

impl Record for Repairs {}
impl Record for BaseFloor {}

/// Checks the metadata alone, and returns the keys at which it has found damage.
///
/// # Errors
/// When the map cannot be read.
pub fn suspects(view: &dyn OrderedMap, map: ClusterMap) -> Result<Suspects, MapError> {
    let mut findings = crate::check(view, Chunks::new(map))?.findings;
    if findings.found.iter().any(|(kind, ..)| *kind == Kind::Filesystem) {
        let (from, to) = keys::filesystems();
        view.scan(&from, &to, &mut |raw, _| {
            findings.suspects.entry(raw.to_vec()).or_insert(Flaw::Contradicted);
            true
        })?;
    }
    Ok(findings.suspects)
}

/// A path of each of `files` that a name leads to. It begins with the filesystem's name.
///
/// # Errors
/// When the map cannot be read.
pub fn paths_of(
    view: &dyn OrderedMap,
    files: &BTreeSet<FileId>,
) -> Result<BTreeMap<FileId, String>, MapError> {
    let (mut filesystems, (from, to)) = (BTreeMap::new(), keys::filesystems());
    view.scan(&from, &to, &mut |_, value| {
        filesystems.extend(decode::<Filesystem>(value).ok().map(|it| (FsId(it.id), it.name)));
        true
    })?;
    let paths = crate::paths::paths(view, files.iter().copied(), &filesystems)?;
    Ok(paths.into_iter().filter_map(|(file, paths)| Some((file, paths.into_iter().next()?))).collect())
}

impl Walk<'_> {
    /// Checks a record that a repair has written. Returns `false` for any other record.
    pub(crate) fn of_repairs(&mut self, raw: &[u8], value: &[u8]) -> bool {
        match raw.get(6..11) {
            // Its value is damaged by definition.
            Some([0, 0, 0, 0, QUARANTINE]) => true,
            Some([0, 0, 0, 0, REPAIRS]) if raw == key(Slot(0), FsId(0), REPAIRS, &[&LAYER]) => {
                self.read::<Repairs>(raw, value);
                true
            }
            Some([0, 0, 0, 0, BASE_FLOOR]) if raw.starts_with(&[0, 0]) && raw[11..] == LAYER => {
                self.read::<BaseFloor>(raw, value);
                true
            }
            _ => false,
        }
    }

    /// Notes a flaw of the sums of a slot, if there are more findings than `before`.
    pub(crate) fn blame_sums(&mut self, before: u64) {
        self.findings.blame(before, &keys::counters(self.part.fs, self.part.slot));
    }

    /// Checks an extent whose bytes are nowhere. It is no damage if a repair has given them up.
    pub(crate) fn missing_range(&mut self, file: FileId, offset: u64, length: u64) -> Result<(), MapError> {
        let extent = keys::extent(file, 0);
        let sequence = Key::parse(&extent).and_then(|key| key.body.get(..6)).unwrap_or_default();
        let (slot, mut is_given_up) = (file.ino.slot(), false);
        let bases = self.merged.bases(file.fs).iter().map(|(base, _)| FsId(*base));
        for fs in bases.chain([file.fs]) {
            let live = key(slot, fs, keys::EXTENT, &[sequence]);
            for prefix in [live, key(slot, fs, COPY, &[&[keys::EXTENT], sequence])] {
                let from = key(slot, fs, QUARANTINE, &[&prefix]);
                self.view.scan(&from, &[&from[..], &[0xff]].concat(), &mut |_, _| {
                    is_given_up = true;
                    false
                })?;
            }
        }
        if is_given_up {
            self.findings.give_up(file);
        }
        self.findings.must(is_given_up, Kind::Extent, file, || {
            format!("inode {file} lacks {length} bytes at {offset}, which the source of the replica could not read")
        });
        Ok(())
    }
}
