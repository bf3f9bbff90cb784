//! The first blocks of `chunks`: what the file is, and where its parts begin.
//!
//! The first copy is written when the drive is created or grown. The second also holds the journal's synced mark.

use crate::chunk::{Incarnation, crc_without, get};
use types::DriveId;
use types::limits::BLOCK_BYTES;

const MAGIC: &[u8; 8] = b"PLXDRIVE";
const VERSION: u16 = 1;
/// The version of a file that was grown: its journal is at its end.
const VERSION_GROWN: u16 = 2;
pub(crate) const CRC_AT: usize = 64;
/// Copies, one a block, at the start of the file.
pub(crate) const COPIES: u64 = 2;
/// The offset in the file of the copy that holds the synced mark.
pub(crate) const MARKED_COPY_AT: u64 = BLOCK_BYTES as u64;
/// Smallest file: room for a few chunks of full size.
pub(crate) const FILE_BYTES_MIN: u64 = 8 << 20;
/// Part of the file that each half of the journal takes.
const JOURNAL_SHARE: u64 = 128;
const JOURNAL_PAGES_MIN: u64 = 64;

/// A position in the journal. Positions only increase while the layout stays the same.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Position {
    pub(crate) generation: u64,
    /// The pages of that generation before the position.
    pub(crate) pages: u64,
}

/// The layout of a `chunks` file, in units of 4 KiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Superblock {
    pub(crate) drive: DriveId,
    pub(crate) incarnation: Incarnation,
    pub(crate) units: u64,
    /// Units of each of the journal's two halves.
    pub(crate) journal_units: u64,
    /// The journal follows the chunks. Otherwise it precedes them.
    pub(crate) is_grown: bool,
}

impl Superblock {
    /// The layout for a file of `length` bytes.
    pub(crate) fn plan(drive: DriveId, incarnation: Incarnation, length: u64) -> Superblock {
        let units = length / BLOCK_BYTES as u64;
        let journal_units = (units / JOURNAL_SHARE).max(JOURNAL_PAGES_MIN);
        Superblock { drive, incarnation, units, journal_units, is_grown: false }
    }

    /// The layout after growing to `length` bytes; `None` unless the new journal fits into the added space. It is
    /// written there while the old one is still valid.
    pub(crate) fn grown(&self, length: u64) -> Option<Superblock> {
        let grown = Superblock { is_grown: true, ..Superblock::plan(self.drive, self.incarnation, length) };
        (grown.units >= self.units + 2 * grown.journal_units).then_some(grown)
    }

    /// First unit of half 0 or 1 of the journal.
    pub(crate) fn journal_at(&self, half: usize) -> u64 {
        let first = if self.is_grown { self.data_end() } else { COPIES };
        first + half as u64 * self.journal_units
    }

    /// First unit that chunks may use.
    pub(crate) fn data_at(&self) -> u64 {
        if self.is_grown { COPIES } else { COPIES + 2 * self.journal_units }
    }

    /// The unit after the last that chunks may use.
    pub(crate) fn data_end(&self) -> u64 {
        if self.is_grown { self.units - 2 * self.journal_units } else { self.units }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_marked(Position::default())
    }

    /// The mark and the checksum share the first sector, so a power loss leaves the old copy or the new one.
    pub(crate) fn encode_marked(&self, mark: Position) -> Vec<u8> {
        let mut out = vec![0; BLOCK_BYTES];
        out[..8].copy_from_slice(MAGIC);
        let version = if self.is_grown { VERSION_GROWN } else { VERSION };
        out[8..10].copy_from_slice(&version.to_le_bytes());
        out[12..16].copy_from_slice(&self.drive.0.to_le_bytes());
        out[16..32].copy_from_slice(&self.incarnation.0);
        out[32..40].copy_from_slice(&self.units.to_le_bytes());
        out[40..48].copy_from_slice(&self.journal_units.to_le_bytes());
        out[48..56].copy_from_slice(&mark.generation.to_le_bytes());
        out[56..64].copy_from_slice(&mark.pages.to_le_bytes());
        let crc = crc_without(&out, CRC_AT);
        out[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// The synced mark in `block`; `None` unless that is an intact copy of this superblock.
    pub(crate) fn mark_in(&self, block: &[u8]) -> Option<Position> {
        let is_copy = Superblock::decode(block, self.units * BLOCK_BYTES as u64) == Ok(*self);
        let field = |at: usize| u64::from_le_bytes(get(block, at));
        is_copy.then(|| Position { generation: field(48), pages: field(56) })
    }

    /// Reads one copy; an error says in words what is wrong.
    pub(crate) fn decode(block: &[u8], length: u64) -> Result<Superblock, String> {
        if block.len() != BLOCK_BYTES || &block[..8] != MAGIC {
            return Err("not a chunks file of a Plexus drive".into());
        }
        if u32::from_le_bytes(get(block, CRC_AT)) != crc_without(block, CRC_AT) {
            return Err("the superblock's checksum is wrong".into());
        }
        let version = u16::from_le_bytes(get(block, 8));
        if ![VERSION, VERSION_GROWN].contains(&version) {
            return Err(format!(
                "format version {version}, this release knows {VERSION} and {VERSION_GROWN}"
            ));
        }
        let found = Superblock {
            drive: DriveId(u32::from_le_bytes(get(block, 12))),
            incarnation: Incarnation(get(block, 16)),
            units: u64::from_le_bytes(get(block, 32)),
            journal_units: u64::from_le_bytes(get(block, 40)),
            is_grown: version == VERSION_GROWN,
        };
        // An interrupted growth leaves a file that is longer.
        let recorded = found.units.saturating_mul(BLOCK_BYTES as u64);
        let planned = Superblock::plan(found.drive, found.incarnation, recorded);
        if found.journal_units == planned.journal_units && (FILE_BYTES_MIN..=length).contains(&recorded) {
            Ok(found)
        } else {
            Err(format!("a file of chunks is short or missing: found {length} of {recorded} bytes"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_changes_only_the_first_sector_and_belongs_to_its_layout() {
        let plan = Superblock::plan(DriveId(4), Incarnation([9; 16]), 64 << 20);
        let mark = Position { generation: 2, pages: 3 };
        let (plain, marked) = (plan.encode(), plan.encode_marked(mark));
        assert_eq!(marked[48..64], [2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]);
        assert!(marked[..48] == plain[..48] && marked[68..] == plain[68..]);
        assert_eq!(plan.mark_in(&marked), Some(mark));
        assert_eq!(plan.grown(128 << 20).unwrap().mark_in(&marked), None);
    }

    #[test]
    fn a_superblock_reads_back_and_refuses_what_is_not_its_own() {
        let length = 64 << 20;
        let plan = Superblock::plan(DriveId(4), Incarnation([9; 16]), length);
        assert_eq!((plan.units, plan.journal_units, plan.data_at()), (16384, 128, 258));
        let block = plan.encode();
        assert_eq!(Superblock::decode(&block, length), Ok(plan));
        assert!(Superblock::decode(&block, length / 2).is_err());
        assert_eq!(Superblock::decode(&block, length * 2), Ok(plan));
        let grown = plan.grown(length * 2).unwrap();
        assert_eq!((grown.data_at(), grown.data_end(), grown.journal_at(1)), (2, 32256, 32512));
        assert_eq!(grown.encode()[8..12], [2, 0, 0, 0]);
        assert_eq!(Superblock::decode(&grown.encode(), length * 2), Ok(grown));
        assert_eq!(plan.grown(length + (1 << 20)), None);
        assert!(Superblock::decode(&[0; BLOCK_BYTES], length).is_err());
        assert!(Superblock::decode(&[], length).is_err());
        for byte in 0..68 {
            let mut flipped = block.clone();
            flipped[byte] ^= 4;
            assert!(Superblock::decode(&flipped, length).is_err(), "byte {byte}");
        }
    }
}
