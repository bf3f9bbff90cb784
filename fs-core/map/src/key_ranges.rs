//! A set of keys, kept as ranges.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

/// Disjoint ranges `from..to`, none of which is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRanges(BTreeMap<Vec<u8>, Vec<u8>>);

/// The least key above `key`.
#[must_use]
pub fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

impl KeyRanges {
    /// The ranges in ascending order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|(from, to)| (from.as_slice(), to.as_slice()))
    }

    /// Whether any key of `from..to` is in the set.
    #[must_use]
    pub fn overlaps(&self, from: &[u8], to: &[u8]) -> bool {
        self.last_overlap(from, to).is_some()
    }

    /// Whether `key` is in the set.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.overlaps(key, &key_after(key))
    }

    /// Adds the keys `from..to`.
    pub fn insert(&mut self, from: &[u8], to: &[u8]) {
        if from < to {
            self.remove(from, to);
            self.0.insert(from.to_vec(), to.to_vec());
        }
    }

    /// Removes the keys `from..to`.
    pub fn remove(&mut self, from: &[u8], to: &[u8]) {
        while let Some((start, end)) = self.last_overlap(from, to) {
            self.0.remove(&start);
            if start.as_slice() < from {
                self.0.insert(start, from.to_vec());
            }
            if to < end.as_slice() {
                self.0.insert(to.to_vec(), end);
            }
        }
    }

    fn last_overlap(&self, from: &[u8], to: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let (start, end) = self.0.range::<[u8], _>((Unbounded, Excluded(to))).next_back()?;
        (from < to && from < end.as_slice()).then(|| (start.clone(), end.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_cover_and_split_each_other() {
        let mut set = KeyRanges::default();
        set.insert(&[1], &[4]);
        set.insert(&[3], &[8]);
        set.remove(&[2], &[5]);
        set.remove(&[6], &key_after(&[6]));
        assert_eq!((0..9).filter(|key| set.contains(&[*key])).collect::<Vec<u8>>(), [1, 5, 7]);
        assert!(set.overlaps(&[6], &[7]) && !set.overlaps(&[2], &[5]) && !set.overlaps(&[7], &[7]));
    }
}
