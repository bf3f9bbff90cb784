//! Opening and closing a drive's log.

use super::commit::{self, Pressures, QUEUE, Request};
use super::engine::{Files, Store};
use super::giving_way::GivingWay;
use super::shard::ShardLog;
use super::synced::{self, Ends, MarkWriter, QUEUES};
use super::watched::{Failed, Watched};
use super::{LogError, LogOptions, Mark, verify};
use crate::DiskThreads;
use crate::headroom::Headroom;
use env::Workers;
use raft_engine::env::{DefaultFileSystem, FileSystem};
use raft_engine::{Config, Engine, ReadableSize, RecoveryMode};
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError};
use tokio::sync::{mpsc, oneshot};
use types::ShardId;

/// Exists from before the engine drops a record until the voter's shards have been marked.
const DROPPING_FILE: &str = "dropping";
/// A synced mark gets this name when its loss is accepted, and keeps it until the shards have been marked.
const LOST_FILE: &str = "lost";

/// The log of one drive. Its thread ends when this and all [`ShardLog`]s are gone, or on
/// [`DriveLog::close`].
pub struct DriveLog {
    queue: mpsc::Sender<Request>,
    store: Arc<dyn Store>,
    pressures: Pressures,
    disk: Arc<DiskThreads>,
}

impl DriveLog {
    /// Opens or creates the log in `dir` and recovers it: a torn tail is cut off. It may also be a
    /// damaged record beyond the synced mark, so a cluster's voter gets [`super::Mark::Incomplete`]. Blocks on the disk.
    ///
    /// # Errors
    /// [`LogError::Open`] says why not; another process may have it. After [`LogError::Damaged`] and
    /// [`LogError::Lost`] no file was changed.
    pub fn open(dir: &Path, options: LogOptions) -> Result<DriveLog, LogError> {
        DriveLog::open_on(dir, options, Arc::new(DefaultFileSystem))
    }

    /// Verifies the log in `dir`, and changes nothing. Blocks on the disk.
    ///
    /// # Errors
    /// As [`DriveLog::open`]. A log without files is damaged.
    pub fn verify(dir: &Path) -> Result<(), LogError> {
        if !matches!(dir.try_exists(), Ok(false)) {
            inspect(dir, LogOptions::default(), &DefaultFileSystem)?.check()?;
        }
        DriveLog::verify_presence(dir)
    }

    /// Verifies that a log which has been in service has files, or that their loss is accepted. Blocks on the disk.
    ///
    /// # Errors
    /// [`LogError::Damaged`].
    pub fn verify_presence(dir: &Path) -> Result<(), LogError> {
        let is_missing = match list(dir) {
            Ok([appended, _]) => appended.is_empty() && !dir.join(LOST_FILE).exists(),
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
        };
        if is_missing {
            return Err(LogError::Damaged(format!("{}: its files are missing", dir.display())));
        }
        Ok(())
    }

    /// As [`DriveLog::accept_loss`], for a log that [`DriveLog::verify`] refuses as damaged or shortened. Only for an
    /// administrator's decision, and after a copy has been made. An interrupted call can be repeated.
    ///
    /// # Errors
    /// [`LogError::Open`].
    pub fn salvage(dir: &Path) -> Result<(), LogError> {
        let failed = |error: std::io::Error| cannot_open(dir, error.to_string());
        fs::create_dir_all(dir).map_err(failed)?;
        fs::File::create(dir.join(LOST_FILE)).and_then(|_| sync_dir(dir)).map_err(failed)?;
        // File numbers are used again, so the old records in a spare file could pass for new ones.
        for entry in fs::read_dir(dir).map_err(failed)? {
            let file = entry.map_err(failed)?.path();
            if file.extension().is_some_and(|it| it == "reserved") {
                fs::remove_file(file).map_err(failed)?;
            }
        }
        for paths in list(dir).map_err(failed)? {
            let file_bytes = LogOptions::default().file_bytes;
            if let Err(damage) = verify::scan(&DefaultFileSystem, &paths, file_bytes)? {
                truncate_queue(dir, paths, &damage).map_err(failed)?;
            }
        }
        DriveLog::accept_loss(dir)
    }

    /// Lets the closed log in `dir` open without the records that it has lost. Its shards then get
    /// [`Mark::REVERTED`]. Blocks on the disk.
    ///
    /// # Errors
    /// [`LogError::Open`] or [`LogError::Damaged`].
    pub fn accept_loss(dir: &Path) -> Result<(), LogError> {
        for (queue, _) in inspect(dir, LogOptions::default(), &DefaultFileSystem)?.losses {
            fs::rename(dir.join(synced::FILES[queue]), dir.join(LOST_FILE))
                .and_then(|()| sync_dir(dir))
                .map_err(|error| cannot_open(dir, error.to_string()))?;
        }
        Ok(())
    }

    /// [`DriveLog::open`]; what it is short of it takes from `headroom`.
    pub(crate) fn open_giving_way(
        dir: &Path,
        options: LogOptions,
        headroom: Headroom,
    ) -> Result<DriveLog, LogError> {
        DriveLog::open_on(dir, options, Arc::new(GivingWay { inner: DefaultFileSystem, headroom }))
    }

    /// [`DriveLog::open`] with the content of files in another file system; their names are in
    /// `dir` all the same, because the engine lists the real one.
    ///
    /// # Errors
    /// As [`DriveLog::open`].
    pub fn open_on<F: FileSystem + 'static>(
        dir: &Path,
        options: LogOptions,
        files: Arc<F>,
    ) -> Result<DriveLog, LogError> {
        let fail = |reason: String| cannot_open(dir, reason);
        let config = Config {
            dir: dir.to_str().ok_or_else(|| fail("its path is not UTF-8".to_owned()))?.to_owned(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            recovery_threads: 2,
            // Commands are small and data are compressed above, if at all.
            batch_compression_threshold: ReadableSize(0),
            target_file_size: ReadableSize(options.file_bytes),
            purge_threshold: ReadableSize(options.purge_bytes.max(options.file_bytes)),
            ..Config::default()
        };
        fs::create_dir_all(dir).map_err(|e| fail(e.to_string()))?;
        let found = inspect(dir, options, &*files)?;
        found.check()?;
        let (dropping, lost) = (dir.join(DROPPING_FILE), dir.join(LOST_FILE));
        let drops_record = found.is_torn || dropping.exists();
        let has_lost_record = lost.try_exists().map_err(|e| fail(e.to_string()))?;
        // The log must also open on a full file system.
        if drops_record && let Err(error) = fs::File::create(&dropping).and_then(|_| sync_dir(dir)) {
            tracing::warn!(%error, "cannot note that the log's last record is being dropped");
        }
        let (failed, ends) = (Failed::default(), Arc::new(Ends::default()));
        let watched = Arc::new(Watched::new(files, failed.clone(), found.files, ends.clone()));
        let engine = catch_unwind(AssertUnwindSafe(|| Engine::open_with_file_system(config, watched)))
            .map_err(|_| fail("the log engine panicked in recovery".to_owned()))?
            .map_err(|e| fail(e.to_string()))?;
        let marks = MarkWriter::start(dir, ends).map_err(|e| fail(e.to_string()))?;
        // The engine syncs the folder when it begins a further file, not for the first one.
        for dir in [Some(dir), dir.parent()].into_iter().flatten() {
            sync_dir(dir).map_err(|e| fail(e.to_string()))?;
        }
        if let Some(reason) = failed.reason() {
            return Err(fail(reason));
        }
        let store = Arc::new(Files::new(engine, failed, marks));
        if has_lost_record {
            tracing::error!(dir = %dir.display(), "the log has lost a record that was durable; check the drive");
            store.mark_incomplete(Mark::REVERTED).map_err(fail)?;
            fs::remove_file(&lost).and_then(|()| sync_dir(dir)).map_err(|e| fail(e.to_string()))?;
        }
        store.forget_purged().map_err(fail)?;
        if drops_record {
            store.mark_incomplete(Mark::TAIL_DROPPED).map_err(fail)?;
            // If it stays, the voter compares its log once more.
            let _ = fs::remove_file(&dropping);
        }
        DriveLog::over(store, options, &Workers::default()).map_err(|e| fail(e.to_string()))
    }

    /// The log that `store` keeps.
    pub(super) fn over(
        store: Arc<dyn Store>,
        options: LogOptions,
        workers: &Workers,
    ) -> std::io::Result<DriveLog> {
        let (queue, receiver) = mpsc::channel(QUEUE);
        let pressures = Pressures::default();
        workers.start("log", commit::run(store.clone(), receiver, options, pressures.clone()))?;
        Ok(DriveLog { queue, store, pressures, disk: Arc::default() })
    }

    /// The log of `shard`, empty when it is new here.
    #[must_use]
    pub fn shard(&self, shard: ShardId) -> ShardLog {
        let mut pressures = self.pressures.lock().unwrap_or_else(PoisonError::into_inner);
        let pressure = pressures.entry(shard).or_default().clone();
        ShardLog {
            shard,
            queue: self.queue.clone(),
            store: self.store.clone(),
            pressure,
            disk: self.disk.clone(),
        }
    }

    /// The shards that have a log here.
    #[must_use]
    pub fn shards(&self) -> Vec<ShardId> {
        self.store.shards()
    }

    /// Bytes of the files in use.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.store.bytes()
    }

    /// Finishes what is queued and ends the thread. The files are free for another opening once
    /// the [`ShardLog`]s are gone too.
    pub async fn close(self) {
        let (done, closed) = oneshot::channel();
        if self.queue.send(Request::Close { done }).await.is_ok() {
            let _ = closed.await;
        }
    }

    /// Closes the log so that another can take its directory while [`ShardLog`]s remain. The engine renames its
    /// spare files when the last of those is dropped, and by then the names may belong to the other log.
    pub async fn release(self) {
        let store = self.store.clone();
        self.close().await;
        if Arc::strong_count(&store) > 1 {
            store.freeze();
        }
    }
}

fn cannot_open(dir: &Path, reason: String) -> LogError {
    LogError::Open { dir: dir.display().to_string(), reason }
}

/// The state of a log's files before the engine opens them.
struct Found {
    files: Vec<PathBuf>,
    /// The engine will drop a record.
    is_torn: bool,
    /// The queues that end before their marks, each with a message.
    losses: Vec<(usize, String)>,
}

impl Found {
    fn check(&self) -> Result<(), LogError> {
        self.losses.first().map_or(Ok(()), |(_, message)| Err(LogError::Lost(message.clone())))
    }
}

fn inspect<F: FileSystem>(dir: &Path, options: LogOptions, files: &F) -> Result<Found, LogError> {
    // Read first, so that a log which another process is writing cannot seem to end before them.
    let marks = [0, 1].map(|queue| synced::read(dir, queue));
    let listed = list(dir).map_err(|e| cannot_open(dir, e.to_string()))?;
    let mut found = Found { files: listed.concat(), is_torn: false, losses: Vec::new() };
    for (queue, (paths, mark)) in listed.iter().zip(marks).enumerate() {
        // What is written behind a record that is only in the system's memory would be lost with it.
        if let Some(last) = paths.iter().max() {
            env::durable::forget_cached(last).map_err(|e| cannot_open(dir, e.to_string()))?;
        }
        let (is_torn, end) = verify::queue(files, paths, options.file_bytes)?;
        found.is_torn |= is_torn;
        if let Some((number, offset)) = mark.filter(|mark| end < *mark) {
            let file = dir.join(format!("{number:016}.{}", QUEUES[queue]));
            let message = if end.0 == number {
                format!("{} ends at byte {}, but was synced up to byte {offset}", file.display(), end.1)
            } else {
                format!("{} is missing", file.display())
            };
            found.losses.push((queue, message));
        }
    }
    Ok(found)
}

/// Ends the queue of `paths` before its damage. The newest file goes first, since the engine ignores all before a gap.
fn truncate_queue(dir: &Path, mut paths: Vec<PathBuf>, damage: &verify::Damage) -> std::io::Result<()> {
    paths.sort();
    for later in paths.iter().rev().take_while(|path| **path != damage.file) {
        fs::remove_file(later)?;
        sync_dir(dir)?;
    }
    let file = fs::File::options().write(true).open(&damage.file)?;
    file.set_len(damage.at)?;
    file.sync_all()
}

/// The files of each of the engine's two queues.
fn list(dir: &Path) -> std::io::Result<[Vec<PathBuf>; 2]> {
    let files = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    let of = |queue: &str| {
        files.iter().filter(|file| file.extension().is_some_and(|it| it == queue)).cloned().collect()
    };
    Ok(QUEUES.map(of))
}

fn sync_dir(dir: &Path) -> std::io::Result<()> {
    // The parent of a relative path of one part is the empty path.
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    fs::File::open(dir)?.sync_all()
}
