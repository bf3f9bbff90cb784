//! What an independent reader finds wrong with a file system.
//!
//! It reads a consistent view of the shards' maps and the listings of the drives by `docs/formats/` alone, with
//! code of its own: a mistake in the code that writes them shows here. It changes nothing; [`suspects`] guides a repair.
//!
//! The map is read once, in the order of its keys, with a point read for each record that another one names. Held
//! meanwhile are about 150 bytes for each inode and 50 for each piece referred to of the slot that is being read,
//! 24 for each directory of the shard, 16 to 40 for each name or reference that leads to another slot, and 48 for
//! each chunk of the drives; damage is named up to [`DAMAGE_MAX`] times.
//!
//! Use: list the drives into [`Chunks`], take a view of all [`Shards`], [`check`] and [`Checked::look_at_shards`]; while [`Checked::has_doubts`], wait a little and
//! [`Checked::reconsider`], as chunks come and go under a file system in use; then [`Checked::finish`].

#![forbid(unsafe_code)]

mod across;
mod chunks;
mod clones;
mod cookie;
mod damage;
mod encoding;
mod inodes;
mod keys;
mod losses;
mod part;
mod paths;
mod quotas;
mod records;
mod removal;
mod repairs;
mod shards;
mod snapshots;
mod split;
mod streams;
mod stripes;
mod tier;
mod transactions;
mod walk;

pub use chunks::Chunks;
pub use damage::{DAMAGE_MAX, Damage, Kind};
pub use repairs::{paths_of, suspects};
pub use shards::Shards;

use chunks::Doubts;
use damage::Findings;
use drive::ChunkKey;
use map::{MapError, OrderedMap};
use placement::ClusterMap;
use std::collections::{BTreeMap, BTreeSet};
use types::{DriveId, FileId, FsId, InodeId, StripeId};

/// What was looked at, and all that is wrong.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// Inodes looked at.
    pub inodes: u64,
    /// Directory entries looked at.
    pub entries: u64,
    /// Chunks looked at.
    pub chunks: u64,
    /// Records of filesystems that are being removed, which are not counted above.
    pub removing: u64,
    /// Replicas with a transfer in progress, whose inodes and entries are neither checked nor counted.
    pub receiving: Vec<String>,
    /// The files with bytes that a repair has given up, and that cannot be read.
    pub given_up: Vec<String>,
    /// Empty when clean.
    pub damage: Vec<Damage>,
    /// The stripes that `damage` lists as lost.
    pub lost: BTreeSet<StripeId>,
}

/// The map is checked; what the drives have may be looked at again.
pub struct Checked {
    findings: Findings,
    doubts: Doubts,
    map: ClusterMap,
    filesystems: BTreeMap<FsId, String>,
    /// Those that are being removed.
    going: BTreeSet<FsId>,
    inodes: u64,
    entries: u64,
    chunks: u64,
    removing: u64,
    receiving: Vec<String>,
}

/// Checks all of `view` against itself and against `chunks`, which were listed before the view was taken.
///
/// # Errors
/// When the map cannot be read.
pub fn check(view: &dyn OrderedMap, chunks: Chunks) -> Result<Checked, MapError> {
    walk::walk(view, chunks)
}

impl Checked {
    /// Whether there are chunks missing or left over that may have come or gone since they were listed.
    #[must_use]
    pub fn has_doubts(&self) -> bool {
        !self.doubts.is_empty()
    }

    /// Looks again at the chunks in doubt: whether each is `present` on its drive now, and what stripes are live
    /// in a `view` that is taken after that.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn reconsider<V: OrderedMap>(
        &mut self,
        present: impl Fn(DriveId, ChunkKey) -> bool,
        view: impl FnOnce() -> Result<V, MapError>,
    ) -> Result<(), MapError> {
        self.doubts.ask(&present);
        let filesystems: Vec<FsId> = self.filesystems.keys().chain(&self.going).copied().collect();
        self.doubts.look(&view()?, &filesystems, &self.map)
    }

    /// Reports those of `stripes` that are live in `view` as lost. Listings do not show damage inside of chunks, which
    /// reads and scrubbing find.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn add_lost(&mut self, view: &dyn OrderedMap, stripes: &BTreeSet<StripeId>) -> Result<(), MapError> {
        for &stripe in stripes {
            for fs in self.filesystems.keys() {
                if view.get(&keys::stripe(*fs, stripe))?.is_some() {
                    self.findings.add_lost(stripe, || {
                        format!(
                            "stripe {} of filesystem {} is damaged beyond repair",
                            InodeId(stripe.0),
                            fs.0
                        )
                    });
                }
            }
        }
        Ok(())
    }

    /// What is in doubt now is damage. The paths of damaged inodes are those in `view`.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn finish(mut self, view: &dyn OrderedMap) -> Result<Report, MapError> {
        std::mem::take(&mut self.doubts).finish(&mut self.findings);
        let Findings { mut found, omitted, lost, given_up, .. } = std::mem::take(&mut self.findings);
        let files = found.iter().filter_map(|(_, file, _)| *file).chain(given_up.iter().copied());
        let users = losses::users(view, &lost.keys().copied().collect())?;
        let files = files.chain(users.values().flat_map(|it| &it.files).map(|(file, _)| *file));
        let paths = paths::paths(view, files, &self.filesystems)?;
        for (stripe, users) in &users {
            found[lost[stripe]].2 += &users.describe(view, &paths, &self.filesystems)?;
        }
        let named = |(kind, file, what): (Kind, Option<_>, String)| {
            let path = file.and_then(|file| paths.get(&file)?.first());
            Damage { kind, what: path.map_or(what.clone(), |path| format!("{path}: {what}")) }
        };
        let mut damage: Vec<Damage> = found.into_iter().map(named).collect();
        if omitted > 0 {
            damage.push(Damage { kind: Kind::More, what: format!("{omitted} more problems are not listed") });
        }
        let path_or_inode = |file: &FileId| {
            paths.get(file).and_then(|it| it.first().cloned()).unwrap_or_else(|| format!("inode {file}"))
        };
        let (given_up, lost) = (given_up.iter().map(path_or_inode).collect(), lost.into_keys().collect());
        let Checked { inodes, entries, chunks, removing, receiving, .. } = self;
        Ok(Report { inodes, entries, chunks, removing, receiving, given_up, damage, lost })
    }
}
