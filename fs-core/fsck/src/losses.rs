//! Finds the files that have data in lost stripes.

use crate::keys::{self, Key};
use crate::records::{Extent, Source, decode};
use crate::snapshots::{COPY, Preserved};
use map::{MapError, OrderedMap};
use std::collections::{BTreeMap, BTreeSet};
use types::{FileId, StripeId};

/// The most files that are collected, over all stripes.
const FILES_MAX: usize = 100_000;
/// The position of a key's kind.
const KIND: usize = 10;

/// A file, and whether only a snapshot has this version of it.
pub(crate) type User = (FileId, bool);

/// The users of each of `stripes`, from a pass over all extents.
pub(crate) fn users(
    view: &dyn OrderedMap,
    stripes: &BTreeSet<StripeId>,
) -> Result<BTreeMap<StripeId, BTreeSet<User>>, MapError> {
    let (mut users, mut count) = (BTreeMap::<_, BTreeSet<_>>::new(), 0);
    if !stripes.is_empty() {
        view.scan(&[], &[0xff; 64], &mut |key, value| {
            let is_copy = key.get(KIND) == Some(&COPY);
            let found = if is_copy { copied_extent(key, value) } else { extent(key, value) };
            if let Some((file, stripe)) = found.filter(|(_, stripe)| stripes.contains(stripe)) {
                count += usize::from(users.entry(stripe).or_default().insert((file, is_copy)));
            }
            count < FILES_MAX
        })?;
    }
    Ok(users)
}

fn extent(key: &[u8], value: &[u8]) -> Option<(FileId, StripeId)> {
    let key = Key::parse(key).filter(|key| key.kind == keys::EXTENT)?;
    let Source::Piece { stripe, .. } = decode::<Extent>(value).ok()?.source else { return None };
    Some((FileId { fs: key.fs, ino: key.inode_and_number()?.0 }, StripeId(stripe)))
}

fn copied_extent(key: &[u8], value: &[u8]) -> Option<(FileId, StripeId)> {
    let (copied, _snapshot) = key.get(KIND + 1..)?.split_last_chunk::<4>()?;
    extent(&[&key[..KIND], copied].concat(), &decode::<Preserved>(value).ok()?.value?)
}

/// The end of a finding about a stripe with these users.
pub(crate) fn describe(users: &BTreeSet<User>, paths: &BTreeMap<FileId, String>) -> String {
    let name = |(file, is_copy): &User| {
        let path = paths.get(file).cloned().unwrap_or_else(|| format!("inode {file}"));
        if *is_copy { format!("{path} (in a snapshot)") } else { path }
    };
    format!("; it has data of {}", users.iter().map(name).collect::<Vec<_>>().join(", "))
}
