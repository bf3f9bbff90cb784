//! Finds the files, snapshots and clones that have data in lost stripes.

use crate::clones::PIN;
use crate::keys::{self, Key};
use crate::records::{Extent, Source, decode};
use crate::snapshots::{self, COPY, Preserved, SNAPSHOT, Snapshot};
use map::{MapError, OrderedMap};
use std::collections::{BTreeMap, BTreeSet};
use types::{FileId, FsId, Slot, StripeId};

/// The most files that are collected, over all stripes.
const FILES_MAX: usize = 100_000;
/// The most snapshots and clones that are named for one stripe.
const HOLDERS_MAX: usize = 10;
/// The position of a key's kind.
const KIND: usize = 10;

/// What has data in one stripe.
#[derive(Default)]
pub(crate) struct Users {
    /// Each file, and whether only snapshots have this version of it.
    pub(crate) files: BTreeSet<(FileId, bool)>,
    /// Those snapshots, as ranges of a first and a last number.
    snapshots: BTreeSet<(FsId, u32, u32)>,
}

/// The users of each of `stripes`, from a pass over all extents.
pub(crate) fn users(
    view: &dyn OrderedMap,
    stripes: &BTreeSet<StripeId>,
) -> Result<BTreeMap<StripeId, Users>, MapError> {
    let (mut users, mut count) = (BTreeMap::<_, Users>::new(), 0);
    let mut previous = (Vec::new(), 0u32);
    if !stripes.is_empty() {
        view.scan(&[], &[0xff; 64], &mut |key, value| {
            // A copy serves the snapshots after the key's previous copy, up to its own number.
            let copy =
                key.split_last_chunk().filter(|_| key.get(KIND) == Some(&COPY)).map(|(copied, number)| {
                    let first = if previous.0 == copied { previous.1.saturating_add(1) } else { 0 };
                    previous = (copied.to_vec(), u32::from_be_bytes(*number));
                    (first, previous.1)
                });
            let found = if copy.is_some() { copied_extent(key, value) } else { extent(key, value) };
            if let Some((file, stripe)) = found.filter(|(_, stripe)| stripes.contains(stripe)) {
                let users = users.entry(stripe).or_default();
                count += usize::from(users.files.insert((file, copy.is_some())));
                users.snapshots.extend(copy.map(|(first, last)| (file.fs, first, last)));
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

impl Users {
    /// The end of the finding about their stripe.
    pub(crate) fn describe(
        &self,
        view: &dyn OrderedMap,
        paths: &BTreeMap<FileId, Vec<String>>,
        filesystems: &BTreeMap<FsId, String>,
    ) -> Result<String, MapError> {
        let mut names = Vec::new();
        for (file, is_copy) in &self.files {
            let links = paths.get(file).cloned().unwrap_or_else(|| vec![format!("inode {file}")]);
            names.extend(
                links.into_iter().map(|path| if *is_copy { path + " (in a snapshot)" } else { path }),
            );
        }
        let mut text = format!("; it has data of {}", names.join(", "));
        let holders = self.holders(view, filesystems)?;
        if !holders.is_empty() {
            text += &format!("; kept by {}", holders[..HOLDERS_MAX.min(holders.len())].join(", "));
            text += if holders.len() > HOLDERS_MAX { " and others" } else { "" };
        }
        Ok(text)
    }

    /// The names of the snapshots, and of their clones. It stops when it has more than [`HOLDERS_MAX`].
    fn holders(
        &self,
        view: &dyn OrderedMap,
        filesystems: &BTreeMap<FsId, String>,
    ) -> Result<Vec<String>, MapError> {
        let mut names = Vec::new();
        for &(fs, first, last) in &self.snapshots {
            let Some(filesystem) = filesystems.get(&fs).filter(|_| names.len() <= HOLDERS_MAX) else {
                continue;
            };
            for kind in [SNAPSHOT, PIN] {
                let [from, to] = [first, last.saturating_add(1)]
                    .map(|number| snapshots::key(Slot(0), fs, kind, &[&number.to_be_bytes()]));
                view.scan(&from, &to, &mut |key, value| {
                    let name = if kind == PIN {
                        let clone = key.get(from.len()..).and_then(<[u8]>::first_chunk);
                        clone
                            .and_then(|id| filesystems.get(&FsId(u32::from_be_bytes(*id))))
                            .map(|it| format!("clone {it}"))
                    } else {
                        // A snapshot without a name stays only for its clones or for replication.
                        let snapshot =
                            decode::<Snapshot>(value).ok().filter(|it| !it.deleted && !it.name.is_empty());
                        snapshot.map(|it| format!("{filesystem}@{}", it.name.escape_debug()))
                    };
                    names.extend(name.filter(|name| !names.contains(name)));
                    names.len() <= HOLDERS_MAX
                })?;
            }
        }
        Ok(names)
    }
}
