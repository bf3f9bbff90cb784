//! The copies on a single node's drives that are plain directories, and the start that recovers from them.

use super::{IDENTITY_FILE, MAP_FILE, State};
use crate::service::Request;
use crate::{DRIVE, detached, links, private_directory};
use control::cluster_map::{self, ClusterLayout};
use control::data_directory::{self, COPY_FILE, DataDirectory, DataDirectoryError};
use control::node_directory::{NodeDirectory, drive_directories};
use crypto::cluster_key;
use drive::directory::{DriveIdentity, hex};
use env::{SystemRandom, durable};
use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;

/// A drive that has not answered by then counts as absent.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Where a copy is written.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Target {
    /// A disk that Plexus has formatted, by the UUID of its file system.
    Disk(String),
    /// A drive's directory, with the drive that belongs there.
    Directory { path: PathBuf, cluster: String, drive: u32 },
}

impl Target {
    pub(super) fn directory(&self) -> PathBuf {
        match self {
            Target::Disk(uuid) => private_directory(uuid),
            Target::Directory { path, .. } => path.clone(),
        }
    }

    /// Replaces the copy. Returns `false` if the drive is absent or foreign, and leaves its place alone.
    pub(super) fn write(&self, bytes: &[u8]) -> io::Result<bool> {
        if let Target::Directory { path, cluster, drive } = self
            && !DriveIdentity::read(path)
                .is_ok_and(|found| found.cluster == *cluster && found.drive == *drive)
        {
            return Ok(false);
        }
        durable::replace_secret(&self.directory().join(COPY_FILE), bytes).map(|()| true)
    }
}

impl State {
    /// The number of starts and the layout of a single node, if both files are intact and agree. `None` until its
    /// first start is complete: before that, other options replace the drives, which a recovered node must never do.
    pub(super) fn single_node(&self) -> Option<(u64, ClusterLayout)> {
        let text = |name: &str| std::str::from_utf8(self.files.get(name)?).ok();
        let identity = data_directory::parse(Path::new(IDENTITY_FILE), text(IDENTITY_FILE)?).ok()?;
        let layout = cluster_map::parse(Path::new(MAP_FILE), text(MAP_FILE)?).ok()?;
        (identity.complete && identity.cluster == hex(&layout.map.cluster))
            .then_some((identity.starts, layout))
    }

    /// Whether `data` has an intact cluster map of the same node.
    pub(super) fn has_map_in(&self, data: &Path) -> bool {
        let file = data.join(MAP_FILE);
        let stored =
            std::fs::read_to_string(&file).ok().and_then(|text| cluster_map::parse(&file, &text).ok());
        stored.zip(self.single_node()).is_some_and(|(stored, (_, own))| stored.map.cluster == own.map.cluster)
    }

    /// The linked disks, and all other drives in service.
    pub(super) fn targets(&self, data: &Path) -> Vec<Target> {
        let mut targets: Vec<_> = self.links.values().cloned().map(Target::Disk).collect();
        let Some((_, ClusterLayout { map, .. })) = self.single_node() else { return targets };
        for drive in map.drives.iter().filter(|drive| drive.state.is_in_service()) {
            let bay = drive.domain.0;
            if !self.links.keys().any(|linked| u32::from(*linked) == bay) {
                let path = data.join(format!("drive-{bay}"));
                targets.push(Target::Directory { path, cluster: hex(&map.cluster), drive: drive.id.0 });
            }
        }
        targets
    }
}

/// The copy on one drive.
struct Found {
    drive: u32,
    is_sealed: bool,
    state: State,
    starts: u64,
    layout: ClusterLayout,
}

impl Found {
    /// `copy` is the directory with the copy of the drive at `path`.
    fn read(path: &Path, copy: &Path) -> Option<Found> {
        let (identity, stored) = (DriveIdentity::read(path).ok()?, State::stored_in(copy)?);
        let is_sealed = cluster_key::is_sealed(&stored);
        let state = State::decode(&cluster_key::open_file(stored)?)?;
        let (starts, layout) = state.single_node()?;
        let is_own = hex(&layout.map.cluster) == identity.cluster;
        is_own.then_some(Found { drive: identity.drive, is_sealed, state, starts, layout })
    }

    async fn read_all(places: impl Iterator<Item = (PathBuf, PathBuf)>) -> Vec<Found> {
        let reading = places.map(|(path, copy)| detached(READ_TIMEOUT, move || Found::read(&path, &copy)));
        JoinSet::from_iter(reading).join_all().await.into_iter().flatten().flatten().collect()
    }

    /// An encrypted copy wins, since anybody with a drive can write a clear one. The generation follows the wall
    /// clock, so it decides last.
    fn newest(copies: &[Found]) -> Option<&Found> {
        copies
            .iter()
            .max_by_key(|copy| (copy.is_sealed, copy.starts, copy.layout.map.epoch, copy.state.generation))
    }
}

/// Restores a data directory that has a single node's drives and no file `cluster`. Returns whether it did.
#[env::boxed]
pub async fn recover(data: &Path) -> Result<bool, Box<dyn Error>> {
    let has_state = || data.join(IDENTITY_FILE).exists();
    if has_state() || NodeDirectory::is_at(data) {
        return Ok(false);
    }
    let mut copies = Found::read_all(drive_directories(data).map(|path| (path.clone(), path))).await;
    let listed = Found::newest(&copies).into_iter().flat_map(|newest| newest.state.links.values().cloned());
    let uuids = BTreeSet::from_iter(listed.chain(links(data).into_values()));
    if !uuids.is_empty() {
        // A disk that stays absent counts as missing below.
        let _ = Request::Mount { uuids: uuids.iter().cloned().collect() }.call::<Vec<String>>().await;
        let disks = uuids.iter().map(|uuid| private_directory(uuid)).map(|copy| (copy.join(DRIVE), copy));
        copies.extend(Found::read_all(disks).await);
    }
    let Some(newest) = Found::newest(&copies) else { return Ok(false) };
    let (map, place) = (&newest.layout.map, data.display());
    if copies.iter().any(|copy| copy.layout.map.cluster != map.cluster) {
        return Err(format!("{place}: its drives belong to different nodes; remove the foreign ones").into());
    }
    // A drive that left long ago has an old copy, which the drives that stayed would contradict.
    let in_service = || map.drives.iter().filter(|drive| drive.state.is_in_service());
    let present = in_service().filter(|drive| copies.iter().any(|copy| copy.drive == drive.id.0)).count();
    let all = in_service().count();
    if present * 2 <= all {
        return Err(format!(
            "{place} has lost its state, and only {present} of its {all} drives have a readable copy; mount more \
             than half of them as `drive-N`"
        )
        .into());
    }
    let io = |error| DataDirectoryError::Io { path: data.into(), error };
    let lock = durable::lock(&data.join("lock")).map_err(io)?;
    let lock = lock.ok_or_else(|| DataDirectoryError::InUse(data.into()))?;
    // A map that is damaged or of another node is for the administrator to move away.
    if has_state() || data.join(MAP_FILE).exists() && !newest.state.has_map_in(data) {
        return Ok(false);
    }
    newest.state.restore(data)?;
    drop(lock);
    // The copy may be one start behind. Counting another keeps this run's epoch above all earlier ones.
    DataDirectory::open(data, (1, 1, 0), &SystemRandom, |_| Ok(()))?;
    tracing::warn!(drives = present, "the data directory had lost its state: restored from the drives");
    Ok(true)
}
