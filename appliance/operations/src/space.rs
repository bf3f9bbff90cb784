//! Measures directories on request, and keeps the latest results in memory.
//!
//! Scans read the frontend below the coherence layer, so they recall no lease or delegation. They take turns,
//! and together work for at most a quarter of the time.

mod walk;

use admin::errors::{conflict, failed, invalid};
use admin::{ControlError, DirectorySize, DirectorySizes, ResolvedNames, SpaceReport};
use frontend::Frontend;
use namespace::sizes::Size;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use types::{Cred, FileId, FsError, FsId, InodeId};
use walk::Walk;

const RESULTS_MAX: usize = 64;
const RUNNING_PER_TENANT_MAX: usize = 4;
/// A scan works for this long, and then pauses [`PAUSE_FACTOR`] times as long.
const TURN: Duration = Duration::from_millis(10);
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A listing that waits for longer gives up its turn.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How many turns in a row may fail with a temporary error.
const RETRIES_MAX: u32 = 60;

struct Scan {
    tenant: String,
    report: SpaceReport,
}

/// The running and finished scans. Running ones end when this is dropped.
#[derive(Default)]
pub(crate) struct SpaceScans {
    scans: Arc<Mutex<BTreeMap<FileId, Scan>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

async fn find(files: &Frontend, path: &str) -> Result<FileId, ControlError> {
    vfs::find_directory(files, path.trim_start_matches('/')).await.map_err(|error| match error {
        FsError::Invalid => invalid(format!("{path}: expected FILESYSTEM/DIRECTORY, without . or ..")),
        FsError::NotFound | FsError::NotDirectory => failed(path, error),
        error => conflict(format!("{path}: {error}")),
    })
}

impl SpaceScans {
    pub(crate) async fn report(&self, files: &Frontend, path: &str) -> Result<SpaceReport, ControlError> {
        let root = find(files, path).await?;
        Ok(self.scans.lock().get(&root).map(|scan| scan.report.clone()).unwrap_or_default())
    }

    /// Starts a scan, unless one of this directory runs.
    pub(crate) async fn start(&self, files: &Arc<Frontend>, path: &str) -> Result<(), ControlError> {
        let (root, tenant) = (find(files, path).await?, vfs::tenant::of(path));
        let mut scans = self.scans.lock();
        let is_running = |scan: &Scan| scan.report.scanning.is_some();
        if scans.get(&root).is_some_and(is_running) {
            return Ok(());
        }
        let busy = || conflict("too many directories are being measured; try again when one is finished");
        if scans.values().filter(|it| it.tenant == tenant && is_running(it)).count() >= RUNNING_PER_TENANT_MAX
        {
            return Err(busy());
        }
        if scans.len() >= RESULTS_MAX && !scans.contains_key(&root) {
            // A tenant displaces its own results first.
            let finished = scans.iter().filter(|(_, scan)| !is_running(scan));
            let oldest = finished.min_by_key(|(_, scan)| (scan.tenant != tenant, scan.report.measured));
            let oldest = *oldest.ok_or_else(busy)?.0;
            scans.remove(&oldest);
        }
        let former = scans.remove(&root).map(|scan| scan.report).unwrap_or_default();
        let report = SpaceReport { scanning: Some(0), error: None, ..former };
        scans.insert(root, Scan { tenant: tenant.to_owned(), report });
        env::spawn(run(Arc::downgrade(files), Arc::downgrade(&self.scans), self.turn.clone(), root));
        Ok(())
    }
}

async fn run(
    files: Weak<Frontend>,
    scans: Weak<Mutex<BTreeMap<FileId, Scan>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
    root: FileId,
) {
    let (mut walk, mut retries) = (Walk::new(root), 0);
    loop {
        let _turn = turn.lock().await;
        let (begun, mut result) = (Instant::now(), Ok(()));
        while result.is_ok() && !walk.is_done() && begun.elapsed() < TURN {
            let Some(files) = files.upgrade() else { return };
            result =
                tokio::time::timeout(STEP_TIMEOUT, walk.step(&*files)).await.unwrap_or(Err(FsError::Delay));
        }
        {
            let Some(scans) = scans.upgrade() else { return };
            let mut scans = scans.lock();
            let Some(Scan { report, .. }) = scans.get_mut(&root) else { return };
            match result {
                Ok(()) if walk.is_done() => {
                    *report = walk.finish(admin::unix_now());
                    return;
                }
                Ok(()) => (report.scanning, retries) = (Some(walk.entries_read()), 0),
                Err(FsError::Delay | FsError::Grace) if retries < RETRIES_MAX => retries += 1,
                Err(error) => {
                    (report.scanning, report.error) = (None, Some(error.to_string()));
                    return;
                }
            }
        }
        let pause = if retries > 0 { PAUSE_MAX } else { (begun.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX) };
        tokio::time::sleep(pause).await;
    }
}

/// The stored sizes of a directory and its subdirectories. They need no scan.
pub(crate) async fn directory_sizes(files: &Frontend, path: &str) -> Result<DirectorySizes, ControlError> {
    let (dir, sizes) = (find(files, path).await?, files.sizes());
    if !dir.fs.is_live() {
        return Err(invalid("a snapshot has no stored sizes: measure it with `plexus usage space`"));
    }
    let refused = |error: FsError| conflict(format!("{path}: {error}"));
    let total = sizes.of(&Cred::root(), dir).await.map_err(refused)?;
    let (below, is_all) = sizes.of_subdirectories(dir).await.map_err(refused)?;
    let row = |name: &[u8], Size { bytes, used, files, directories, uncounted, .. }: Size| {
        let name = String::from_utf8_lossy(name).into_owned();
        DirectorySize { name, bytes, used, files, directories, uncounted }
    };
    let mut subdirectories: Vec<_> = below.iter().map(|(name, size)| row(name.as_bytes(), *size)).collect();
    subdirectories.sort_by(|one, other| (other.used, &one.name).cmp(&(one.used, &other.name)));
    Ok(DirectorySizes { total: row(b".", total), subdirectories, truncated: !is_all })
}

/// The paths of `inodes`, which are pairs `FILESYSTEM_ID:INODE`, separated by commas.
pub(crate) async fn inode_paths(files: &Frontend, inodes: &str) -> Result<ResolvedNames, ControlError> {
    let parse = |pair: &str| {
        let (fs, ino) = pair.split_once(':')?;
        Some(FileId { fs: FsId(fs.parse().ok()?), ino: InodeId(ino.parse().ok()?) })
    };
    let inodes: Option<Vec<FileId>> = inodes.split(',').map(parse).collect();
    let inodes = inodes.filter(|inodes| inodes.len() <= ResolvedNames::COUNT_MAX);
    let inodes =
        inodes.ok_or_else(|| invalid("expected up to 100 of FILESYSTEM_ID:INODE, separated by commas"))?;
    let mut names = Vec::new();
    for file in inodes {
        names.push(frontend::activity::path_of(files, file).await);
    }
    Ok(ResolvedNames { names })
}
