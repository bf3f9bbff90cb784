//! One pass: what its two walks share, how they run in parallel, and what they do after an error.

use crate::check::ExtraNames;
use crate::file::HardLinks;
use crate::origin::{hash, volume_of};
use crate::{Entry, Error, Progress, Result, Source, Stat, Target};
use env::SpawnIn;
use std::collections::{BTreeMap, btree_map};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use types::{Attr, FileId, FileKind, FsError, Name};
use vfs::BoxFuture;

const FILES_AT_ONCE: usize = 64;
const DIRECTORIES_AT_ONCE: usize = 16;
const BLOCKS_AT_ONCE: usize = 32;
const DEPTH_MAX: usize = 256;
/// The pauses before further attempts at a source that is unavailable.
const SOURCE_PAUSE_SECONDS: [u64; 5] = [0, 1, 2, 4, 8];
/// Longer than a grace period.
const TARGET_WAIT_SECONDS: usize = 300;
/// Deleted data are freed in the background.
const SPACE_WAIT: Duration = Duration::from_secs(30);

/// What a pass does beside copying.
#[derive(Clone, Debug, Default)]
pub struct Options {
    address: String,
    account: String,
    /// Delete what this import has brought and the source no longer has.
    pub(crate) delete: bool,
    /// Compare the content of all files, and copy those again that differ.
    pub(crate) verify: bool,
    /// Names that are neither copied nor deleted, in any directory.
    pub(crate) exclude: Vec<String>,
}

impl Options {
    /// Whether to delete what the source has lost, whether to compare all content, and the names to leave alone.
    ///
    /// # Errors
    /// A path or a pattern is excluded, which would protect nothing.
    pub fn new(delete: bool, verify: bool, exclude: Vec<String>) -> Result<Options> {
        if exclude.iter().any(|name| name.is_empty() || name.contains(['/', '*', '?'])) {
            return Err(Error::refused("only whole names can be excluded, without \"/\", \"*\" or \"?\""));
        }
        Ok(Options { delete, verify, exclude, ..Options::default() })
    }

    /// Passes with the same `address` and target are one import. Another `account` may see fewer of its files.
    #[must_use]
    pub fn with_source(self, address: String, account: String) -> Options {
        Options { address, account, ..self }
    }
}

pub(crate) struct Pass {
    pub(crate) source: Arc<dyn Source>,
    pub(crate) target: Target,
    pub(crate) options: Options,
    pub(crate) progress: Arc<Progress>,
    pub(crate) hard_links: HardLinks,
    pub(crate) extra_names: ExtraNames,
    /// A permit for each block of data in memory.
    pub(crate) blocks: Semaphore,
    files: Arc<Semaphore>,
    directories: Arc<Semaphore>,
    has_failed_listing: AtomicBool,
    /// The target has no space. The walks copy no more files, but go on to delete.
    is_full: AtomicBool,
    is_over_quota: AtomicBool,
    pub(crate) has_freed: AtomicBool,
    /// Until then, a lack of space is waited out.
    space_deadline: Option<Instant>,
    /// The source's top directory and its inode number, set before the first walk.
    source_top: OnceLock<(Entry, u64)>,
}

/// An entry of the source, and its place at the target.
pub(crate) struct Item {
    pub(crate) entry: Entry,
    pub(crate) parent: Arc<Directory>,
    pub(crate) name: Name,
    /// What the target had there when it was listed.
    pub(crate) old: Option<Attr>,
}

/// A directory that a walk has entered.
pub(crate) struct Directory {
    pub(crate) path: String,
    pub(crate) entry: Entry,
    pub(crate) stat: Stat,
    pub(crate) attr: Attr,
    pub(crate) parent: Option<Arc<Directory>>,
    /// Identifies the import, by the source's address and the target's top directory.
    pub(crate) import: u64,
    /// Identifies the volume of the source that has its entries.
    pub(crate) volume: u64,
}

pub(crate) fn printable(name: &[u8]) -> String {
    str::from_utf8(name).map_or_else(|_| name.escape_ascii().to_string(), str::to_owned)
}

impl Directory {
    pub(crate) fn path_of(&self, name: &[u8]) -> String {
        let name = printable(name);
        if self.parent.is_none() { name } else { format!("{}/{name}", self.path) }
    }
}

impl Item {
    pub(crate) fn path(&self) -> String {
        self.parent.path_of(self.name.as_bytes())
    }

    pub(crate) fn dir(&self) -> FileId {
        self.parent.attr.file
    }

    pub(crate) fn entered(self, stat: Stat, attr: Attr) -> Arc<Directory> {
        let (path, above) = (self.path(), &self.parent);
        let is_same_volume = stat.is_mount_root == Some(false) && stat.filesystem == above.stat.filesystem;
        let volume = if is_same_volume { above.volume } else { volume_of(above.volume, &stat) };
        let import = above.import;
        Arc::new(Directory { path, entry: self.entry, stat, attr, parent: Some(self.parent), import, volume })
    }
}

/// How often one step has failed, by cause.
#[derive(Default)]
pub(crate) struct Attempts {
    has_changed: bool,
    source: usize,
    target: usize,
}

/// Awaits `$step` again for as long as [`Pass::pause`] allows.
macro_rules! retried {
    ($pass:expr, $step:expr) => {{
        let mut attempts = $crate::pass::Attempts::default();
        loop {
            let error = match $step.await {
                Ok(value) => break Ok(value),
                Err(error) => error,
            };
            if let Err(error) = $pass.pause(error, &mut attempts).await {
                break Err(error);
            }
        }
    }};
}
pub(crate) use retried;

/// Runs one pass. What it cannot copy is listed in `progress`.
///
/// # Errors
/// Why the pass has ended early.
#[env::boxed]
pub async fn run(
    source: Arc<dyn Source>,
    target: Target,
    options: Options,
    progress: Arc<Progress>,
) -> Result<()> {
    let new = |space_deadline: Option<Instant>| {
        Arc::new(Pass {
            source: source.clone(),
            target: target.clone(),
            options: options.clone(),
            progress: progress.clone(),
            is_full: AtomicBool::new(false),
            is_over_quota: AtomicBool::new(false),
            has_freed: AtomicBool::new(false),
            space_deadline,
            hard_links: HardLinks::default(),
            extra_names: ExtraNames::default(),
            blocks: Semaphore::new(BLOCKS_AT_ONCE),
            files: Arc::new(Semaphore::new(FILES_AT_ONCE)),
            directories: Arc::new(Semaphore::new(DIRECTORIES_AT_ONCE)),
            has_failed_listing: AtomicBool::new(false),
            source_top: OnceLock::new(),
        })
    };
    let mut pass = new(None);
    walk_twice(&pass).await?;
    // The import's own leftovers may have been in the way.
    if pass.lacks_space() && pass.has_freed.load(Ordering::SeqCst) {
        progress.restart();
        pass = new(Some(Instant::now() + SPACE_WAIT));
        walk_twice(&pass).await?;
    }
    if pass.is_full() { Err(FsError::NoSpace.into()) } else { Ok(()) }
}

async fn walk_twice(pass: &Arc<Pass>) -> Result<()> {
    let entry = retried!(pass, pass.source.root())?;
    let inode = retried!(pass, pass.source.inspect(&entry))?;
    if inode.stat.kind != FileKind::Directory {
        return Err(Error::refused("the source is not a directory"));
    }
    pass.source_top.get_or_init(|| (entry.clone(), inode.stat.number));
    // A mount point without its file system looks like this, and so does a new volume with only `.snapshot`.
    if pass.options.delete
        && retried!(pass, pass.source.list(&entry))?.iter().all(|it| pass.is_excluded(&it.name))
    {
        return Err(Error::refused("the source is empty, so nothing is deleted"));
    }
    let (attr, has_existed) = retried!(pass, pass.target.top())?;
    if has_existed && let Some(permissions) = &inode.permissions {
        pass.warn_of_replaced_acl(&attr, permissions);
    }
    retried!(pass, pass.update(".", &inode, &attr))?;
    let top = |stat: Stat, attr: Attr| {
        let import = hash(&format!("{} {}", attr.file.ino.0, pass.options.address));
        let volume = volume_of(hash(&pass.options.account), &stat);
        Arc::new(Directory {
            path: ".".to_owned(),
            entry: entry.clone(),
            stat,
            attr,
            parent: None,
            import,
            volume,
        })
    };
    pass.copy_entries(top(inode.stat, attr.clone())).await?;
    let stat = retried!(pass, pass.source.stat(&entry))?;
    let attr = retried!(pass, pass.target.attr(attr.file))?;
    pass.check_entries(top(stat, attr)).await
}

impl Pass {
    /// Waits before the next attempt, or returns the error that counts.
    pub(crate) async fn pause(&self, error: Error, attempts: &mut Attempts) -> Result<()> {
        let seconds = match &error {
            Error::Changed if !attempts.has_changed => {
                attempts.has_changed = true;
                0
            }
            Error::Unavailable(_) if attempts.source < SOURCE_PAUSE_SECONDS.len() => {
                attempts.source += 1;
                SOURCE_PAUSE_SECONDS[attempts.source - 1]
            }
            Error::Unavailable(_) => {
                self.source.root().await.map_err(|error| Error::Fatal(error.to_string()))?;
                return Err(error);
            }
            Error::Target(FsError::Grace | FsError::Delay | FsError::Uncertain) => {
                attempts.target += 1;
                if attempts.target > TARGET_WAIT_SECONDS {
                    return Err(Error::Fatal(error.to_string()));
                }
                1
            }
            Error::Target(FsError::NoSpace)
                if self.space_deadline.is_some_and(|end| Instant::now() < end) =>
            {
                2
            }
            _ => return Err(error),
        };
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        Ok(())
    }

    /// Lists an error, unless it ends the pass.
    pub(crate) fn record(&self, path: &str, result: Result<()>) -> Result<()> {
        match result {
            Err(Error::Target(FsError::NoSpace)) => {
                self.is_full.store(true, Ordering::SeqCst);
                Ok(())
            }
            Err(Error::Changed) if self.is_full() => Ok(()),
            Err(error) if !error.is_fatal() => {
                self.is_over_quota.fetch_or(error == Error::Target(FsError::QuotaExceeded), Ordering::SeqCst);
                self.progress.add_problem(path, &error.to_string());
                Ok(())
            }
            result => result,
        }
    }

    /// Like [`Self::record`], for an error that may hide a directory's entries. Nothing is deleted from then on.
    pub(crate) fn record_listing(&self, path: &str, result: Result<()>) -> Result<()> {
        self.has_failed_listing.fetch_or(result.is_err(), Ordering::SeqCst);
        self.record(path, result)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::SeqCst)
    }

    pub(crate) fn lacks_space(&self) -> bool {
        self.is_full() || self.is_over_quota.load(Ordering::SeqCst)
    }

    pub(crate) fn may_delete(&self) -> bool {
        self.options.delete && !self.has_failed_listing.load(Ordering::SeqCst)
    }

    pub(crate) fn is_excluded(&self, name: &[u8]) -> bool {
        self.options.exclude.iter().any(|excluded| excluded.as_bytes() == name)
    }

    /// The source's entries that have valid names, each with its [`Entry::stat`], and what only the target has.
    pub(crate) async fn pair(&self, dir: &Arc<Directory>) -> Result<(Vec<Item>, BTreeMap<Name, Attr>)> {
        let mut named: BTreeMap<Name, Entry> = BTreeMap::new();
        for entry in retried!(self, self.source.list(&dir.entry))? {
            if self.is_excluded(&entry.name) {
                continue;
            }
            let why = match Name::new(entry.name.clone()) {
                Ok(name) => match named.entry(name) {
                    btree_map::Entry::Vacant(place) => {
                        place.insert(entry);
                        continue;
                    }
                    btree_map::Entry::Occupied(_) => {
                        "the source has this name twice; one was left out".to_owned()
                    }
                },
                Err(error) => format!("the name cannot be stored: {error}"),
            };
            self.progress.add_problem(&dir.path_of(&entry.name), &why);
        }
        let (mut items, mut extra) = (Vec::new(), retried!(self, self.target.list(dir.attr.file))?);
        for (name, mut entry) in named {
            let old = extra.remove(&name);
            if entry.stat.is_none() {
                match retried!(self, self.source.stat(&entry)) {
                    Ok(stat) => entry.stat = Some(stat),
                    Err(error) => {
                        self.record_listing(&dir.path_of(name.as_bytes()), Err(error))?;
                        continue;
                    }
                }
            }
            items.push(Item { entry, parent: dir.clone(), name, old });
        }
        extra.retain(|name, _| !self.is_excluded(name.as_bytes()));
        Ok((items, extra))
    }

    /// Refuses a directory of the target that is the source itself, seen through a mount or an export.
    pub(crate) async fn check_not_source(&self, dir: FileId) -> Result<()> {
        let Some((top, _)) = self.source_top.get().filter(|(_, number)| *number == dir.ino.0) else {
            return Ok(());
        };
        let shown = self.source.stat(top).await?.mtime;
        let own = self.target.attr(dir).await?.mtime;
        // SMB has times in steps of 100 ns.
        if shown.is_some_and(|time| {
            time.seconds == own.seconds && time.nanoseconds.abs_diff(own.nanoseconds) < 100
        }) {
            return Err(Error::refused("at the target, it is or holds the source of this import"));
        }
        Ok(())
    }

    /// Refuses a directory that would make a walk endless, or lead it to write to the source.
    pub(crate) async fn check_descent(&self, item: &Item, stat: &Stat) -> Result<()> {
        if stat.kind != FileKind::Directory {
            return Err(Error::Vanished);
        }
        if let Some(old) = &item.old {
            self.check_not_source(old.file).await?;
        }
        let mut above: &Directory = &item.parent;
        for _ in 0..DEPTH_MAX {
            // Through NFS, the roots of all btrfs subvolumes have the same numbers. SMB has paths for handles.
            let is_other = stat.is_mount_root.is_some()
                && (above.entry.handle != item.entry.handle || above.stat.btime != stat.btime);
            if stat.number != 0
                && !is_other
                && (above.stat.filesystem, above.stat.number) == (stat.filesystem, stat.number)
            {
                return Err(Error::refused("it leads back to a directory above it"));
            }
            if let Some(parent) = above.parent.as_deref() {
                above = parent;
                continue;
            }
            // The source may be a mount or an export of the target's own filesystem.
            if stat.number == above.attr.file.ino.0 {
                let own = self.target.attr(above.attr.file).await?.mtime;
                if stat.mtime.is_some_and(|time| time.seconds.abs_diff(own.seconds) < 60) {
                    return Err(Error::refused("it is the target of this import"));
                }
            }
            return Ok(());
        }
        Err(Error::Refused(format!("it is more than {DEPTH_MAX} directories deep")))
    }
}

/// The work on the entries of one directory. Dropping it cancels the work.
#[derive(Default)]
pub(crate) struct Tasks(JoinSet<Result<()>>);

/// Work that lists its own problems, and fails only to end the pass.
pub(crate) type Task = BoxFuture<'static, Result<()>>;

fn joined(result: std::result::Result<Result<()>, JoinError>) -> Result<()> {
    result.map_err(|error| Error::Fatal(error.to_string()))?
}

impl Tasks {
    fn start(&mut self, permit: Option<OwnedSemaphorePermit>, task: Task) -> Result<()> {
        while let Some(result) = self.0.try_join_next() {
            joined(result)?;
        }
        self.0.spawn_boxed(async move {
            let _permit = permit;
            task.await
        });
        Ok(())
    }

    pub(crate) async fn start_file(&mut self, pass: &Pass, task: Task) -> Result<()> {
        let permit = pass.files.clone().acquire_owned().await.ok();
        self.start(permit, task)
    }

    /// Waiting for a permit could deadlock, so without one the caller waits for the directory instead.
    pub(crate) async fn start_directory(&mut self, pass: &Pass, task: Task) -> Result<()> {
        if let Ok(permit) = pass.directories.clone().try_acquire_owned() {
            return self.start(Some(permit), task);
        }
        // In a task of its own, the stack does not grow with the depth.
        let mut alone = Tasks::default();
        alone.start(None, task)?;
        alone.finish().await
    }

    pub(crate) async fn finish(mut self) -> Result<()> {
        while let Some(result) = self.0.join_next().await {
            joined(result)?;
        }
        Ok(())
    }
}
