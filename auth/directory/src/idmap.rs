//! Ids that are computed from the relative id (RID) of a SID, as Samba's `rid` backend and SSSD compute them.

use crate::Mapping;
use types::Sid;

/// Smaller ids belong to the system's own accounts. A directory that hands them out must not make anybody root.
pub(crate) const ID_MIN: u32 = 1000;
/// SSSD's defaults: the first id and the size of a slice, and the number of slices.
const SLICE_IDS: u32 = 200_000;
const SLICES: u32 = 10_000;
/// Enough for RIDs below 10 million.
const SLICES_PER_DOMAIN: u32 = 50;

/// Whether a directory may use this id. 65534 is `nobody`, and the others mean "no id" to some programs.
pub(crate) fn is_usable(id: u32) -> bool {
    id >= ID_MIN && ![65_534, 65_535, u32::MAX - 1, u32::MAX].contains(&id)
}

/// Consecutive RIDs that map to consecutive ids.
#[derive(Clone, Copy, Debug)]
struct Range {
    rid: u32,
    id: u32,
    count: u32,
}

/// The computed mapping of one domain.
#[derive(Debug, Default)]
pub(crate) struct IdMap(Vec<Range>);

impl IdMap {
    /// `None` if the ids are in attributes.
    pub(crate) fn new(mapping: Mapping, domain: &Sid) -> Option<IdMap> {
        match mapping {
            Mapping::Rfc2307 => None,
            Mapping::Rid { first, last } => {
                let count = last.checked_sub(first).map_or(0, |more| more.saturating_add(1));
                Some(IdMap(vec![Range { rid: 0, id: first, count }]))
            }
            Mapping::Sssd => Some(IdMap(sssd_slices(domain))),
        }
    }

    /// Gives up the ranges that share an id with `other`.
    pub(crate) fn yield_to(&mut self, other: &IdMap) {
        let starts_in = |a: &Range, b: &Range| b.offset(a.id, b.id).is_some();
        self.0.retain(|own| !other.0.iter().any(|taken| starts_in(own, taken) || starts_in(taken, own)));
    }

    /// The first and last id of each range.
    pub(crate) fn bounds(&self) -> impl Iterator<Item = (u32, u32)> {
        self.0.iter().map(|range| (range.id, range.id + range.count.saturating_sub(1)))
    }

    pub(crate) fn id(&self, rid: u32) -> Option<u32> {
        let ids = self.0.iter().filter_map(|range| Some(range.id + range.offset(rid, range.rid)?));
        ids.into_iter().find(|id| is_usable(*id))
    }

    pub(crate) fn rid(&self, id: u32) -> Option<u32> {
        self.0.iter().find_map(|range| Some(range.rid + range.offset(id, range.id)?))
    }
}

impl Range {
    fn offset(self, number: u32, first: u32) -> Option<u32> {
        number.checked_sub(first).filter(|offset| *offset < self.count)
    }
}

/// The hash of the domain's SID picks the first slice, and that of `SID-RID` each further one. A slice that is taken
/// yields to the next.
fn sssd_slices(domain: &Sid) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for rid in (0..SLICES_PER_DOMAIN).map(|index| index * SLICE_IDS) {
        let name = if rid == 0 { domain.to_string() } else { format!("{domain}-{rid}") };
        let slice = murmur3(name.as_bytes(), 0xdead_beef) % SLICES;
        let mut ids = (slice..slice + SLICES).map(|slice| (slice % SLICES + 1) * SLICE_IDS);
        let free = ids.find(|id| ranges.iter().all(|range| range.id != *id));
        ranges.extend(free.map(|id| Range { rid, id, count: SLICE_IDS }));
    }
    ranges
}

/// MurmurHash3, x86, 32 bits.
fn murmur3(bytes: &[u8], seed: u32) -> u32 {
    let scramble = |word: u32| word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
    let (words, tail) = bytes.as_chunks::<4>();
    let mix = |hash: u32, word: &[u8; 4]| {
        (hash ^ scramble(u32::from_le_bytes(*word))).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64)
    };
    let tail = tail.iter().rfold(0, |word, byte| word << 8 | u32::from(*byte));
    let hash = words.iter().fold(seed, mix) ^ scramble(tail) ^ bytes.len() as u32;
    let hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
    let hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(mapping: Mapping) -> IdMap {
        IdMap::new(mapping, &Sid::parse("S-1-5-21-2153326666-2176343378-3404031434").unwrap()).unwrap()
    }

    #[test]
    fn ids_are_those_of_libsss_idmap() {
        for (rid, id) in
            [(513, 770_800_513), (199_999, 770_999_999), (200_000, 504_400_000), (654_321, 908_254_321)]
        {
            assert_eq!((map(Mapping::Sssd).id(rid), map(Mapping::Sssd).rid(id)), (Some(id), Some(rid)));
        }
    }

    #[test]
    fn a_range_has_both_ends_and_no_reserved_id() {
        let map = map(Mapping::Rid { first: 10_000, last: 99_999 });
        assert_eq!(
            [0, 89_999, 90_000, 55_534].map(|rid| map.id(rid)),
            [Some(10_000), Some(99_999), None, None]
        );
        assert_eq!([9_999, 11_103, 100_000].map(|id| map.rid(id)), [None, Some(1103), None]);
    }
}
