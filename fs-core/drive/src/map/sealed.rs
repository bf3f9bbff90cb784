//! Encrypts a metadata store under the cluster key, above the LSM, which has no way to encrypt its blocks.
//!
//! Every value is encrypted and bound to its key. Most keys are only numbers, and stay as they are. Keys that end in
//! a name must stay ordered without being readable, so those with the same prefix (a *group*, such as the entries of
//! one directory) move into the encrypted [`pages`] of a B+tree.
//!
//! A store from before the key is converted step by step. Meanwhile each value is either plain or encrypted, and each
//! group is either all plain keys or all pages. Format: docs/formats/encryption.md.

mod pages;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use crypto::Cipher;
use map::{MapError, OrderedMap, Visit, WriteSet};
use pages::Group;

/// Begins an encrypted value. A plain one begins with a small version number.
const MAGIC: &[u8] = b"\xf5SL\x01";
/// The cluster version stays readable, so that an older release refuses the store instead of finding it damaged.
const CLUSTER_VERSION_KEY: &[u8] = b"\0v";
/// The first byte of a state machine's keys, and the position of the record kind in them.
const MACHINE: u8 = 1;
const KIND_AT: usize = 11;
/// Sorts after every key.
pub(super) const END: &[u8] = &[0xff; 2];
/// Keys that one step of the conversion examines.
const STEP_KEYS: usize = 1024;

/// The prefix of the group that `key` belongs to, if it ends in a name (docs/formats/keys.md).
pub(super) fn group_of(key: &[u8]) -> Option<&[u8]> {
    let mut at = KIND_AT;
    if key.first() != Some(&MACHINE) {
        return None;
    }
    loop {
        at += match key.get(at)? {
            // Directory entries, extended and system attributes, and streams: the inode, then the name.
            0x21 | 0x50 | 0x51 | 0x56 => return key.get(..at + 7),
            // Filesystems by name, and snapshot schedules.
            0x09 | 0x84 => return key.get(..at + 1),
            // A snapshot's copy and a clone's whiteout contain another key, the index of copies after a number.
            0x80 | 0xa1 => 1,
            0x81 => 5,
            _ => return None,
        };
    }
}

/// The first key after all that begin with `prefix`.
pub(super) fn behind(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while end.pop_if(|last| *last == 0xff).is_some() {}
    match end.last_mut() {
        Some(last) => *last += 1,
        None => end.extend(END),
    }
    end
}

/// The plain content of the store `raw`. Unless only [`OrderedMap::get`] is used for a key that [`is_simple`], `raw`
/// must not change meanwhile.
#[derive(Clone, Copy)]
pub(super) struct Sealed<'a> {
    pub(super) raw: &'a dyn OrderedMap,
    pub(super) cipher: &'a Cipher,
}

/// Whether one read of the LSM finds `key`.
pub(super) fn is_simple(key: &[u8]) -> bool {
    group_of(key).is_none()
}

impl Sealed<'_> {
    fn seal(&self, key: &[u8], value: &[u8]) -> Bytes {
        if key == CLUSTER_VERSION_KEY {
            return Bytes::copy_from_slice(value);
        }
        [MAGIC, &self.cipher.seal(key, value)].concat().into()
    }

    /// `None` for a plain value.
    fn open(&self, key: &[u8], stored: &[u8]) -> Result<Option<Bytes>, MapError> {
        let Some(sealed) = stored.strip_prefix(MAGIC) else { return Ok(None) };
        let forged =
            || MapError::Broken(format!("the value of key {} fails authentication", key.escape_ascii()));
        Ok(Some(self.cipher.open(key, sealed).ok_or_else(forged)?.into()))
    }

    /// What to write to `raw` for `changes`.
    pub(super) fn write(&self, changes: &WriteSet) -> Result<WriteSet, MapError> {
        let (mut out, mut changes) = (WriteSet::default(), changes.iter().peekable());
        while let Some((key, change)) = changes.next() {
            let Some(prefix) = group_of(key) else {
                out.record(key, change.as_ref().map(|value| self.seal(key, value)));
                continue;
            };
            let mut of_group = vec![(&key[prefix.len()..], change)];
            while let Some((key, change)) = changes.next_if(|(key, _)| key.starts_with(prefix)) {
                of_group.push((&key[prefix.len()..], change));
            }
            Group { store: *self, prefix }.write(&of_group, &mut out)?;
        }
        Ok(out)
    }

    /// One step of the conversion, from the key `from`: what to write to `raw`, and where to go on.
    pub(super) fn convert(&self, from: &[u8]) -> Result<(WriteSet, Option<Vec<u8>>), MapError> {
        let (mut out, mut groups, mut next, mut seen) = (WriteSet::default(), Vec::new(), None, 0);
        self.raw.scan(from, END, &mut |key, stored| {
            seen += 1;
            if seen > STEP_KEYS {
                next = Some(key.to_vec());
                return false;
            }
            match group_of(key) {
                _ if stored.starts_with(MAGIC) || key == CLUSTER_VERSION_KEY => {}
                Some(prefix) => groups.push(prefix.to_vec()),
                None => out.record(key, Some(self.seal(key, stored))),
            }
            true
        })?;
        groups.dedup();
        for prefix in &groups {
            Group { store: *self, prefix }.write(&[], &mut out)?;
        }
        Ok((out, next))
    }

    /// Rebuilds the first group from the key `from` on: what to write to `raw`, and where to go on. `None` at the end.
    pub(super) fn rebuild_group(&self, from: &[u8]) -> Result<Option<(WriteSet, Vec<u8>)>, MapError> {
        let mut found: Option<Vec<u8>> = None;
        self.raw.scan(from, END, &mut |key, _| {
            found = group_of(key).map(<[u8]>::to_vec);
            found.is_none()
        })?;
        let Some(prefix) = found else { return Ok(None) };
        let mut out = WriteSet::default();
        Group { store: *self, prefix: &prefix }.rebuild(&mut out)?;
        Ok(Some((out, behind(&prefix))))
    }

    fn walk(&self, from: &[u8], to: &[u8], is_back: bool, visit: &mut Visit<'_>) -> Result<(), MapError> {
        if from >= to {
            return Ok(());
        }
        // The pages of a group may lie outside the range, also if some of its keys are inside.
        let mut low = group_of(from).unwrap_or(from).to_vec();
        let mut high = group_of(to).map_or_else(|| to.to_vec(), behind);
        while low < high {
            // Only a group of several pages, or of plain keys, interrupts the scan of the LSM.
            let (mut met, mut walked, mut outcome) = (None, Vec::new(), Ok(()));
            let mut step = |key: &[u8], stored: &[u8]| {
                let Some(prefix) = group_of(key) else {
                    return Ok(visit(key, self.open(key, stored)?.as_deref().unwrap_or(stored)));
                };
                // Damage can leave pages that the root does not name.
                if walked == prefix {
                    return Ok(true);
                }
                let group = Group { store: *self, prefix };
                let goes_on = group.walk_only_page((key, stored), (from, to), is_back, visit)?;
                match goes_on {
                    Some(_) => prefix.clone_into(&mut walked),
                    None => met = Some(prefix.to_vec()),
                }
                Ok(goes_on == Some(true))
            };
            let mut each = |key: &[u8], stored: &[u8]| {
                step(key, stored).unwrap_or_else(|error: MapError| {
                    outcome = Err(error);
                    false
                })
            };
            match is_back {
                true => self.raw.scan_back(&low, &high, &mut each)?,
                false => self.raw.scan(&low, &high, &mut each)?,
            }
            outcome?;
            let Some(prefix) = met else { break };
            if !(Group { store: *self, prefix: &prefix }).walk(from, to, is_back, visit)? {
                break;
            }
            if is_back { high = prefix } else { low = behind(&prefix) }
        }
        Ok(())
    }
}

impl OrderedMap for Sealed<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        if let Some(prefix) = group_of(key) {
            return Group { store: *self, prefix }.get(key);
        }
        self.raw.get(key)?.map(|stored| Ok(self.open(key, &stored)?.unwrap_or(stored))).transpose()
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk(from, to, false, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk(from, to, true, visit)
    }
}
