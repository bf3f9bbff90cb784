//! The administration of recycle bins, on a single node or on a cluster's first owner.

mod search;

use crate::restore_checks::{NAMESAKE, Obstacle, case_variant, case_variant_text, find_parent};
use admin::errors::{conflict, failed, invalid};
use admin::{
    ControlError, DeletedEntries, DeletedEntry, DeletedTotal, ErrorKind, RecycleBin, RecycleBinHandler,
    RestoreDeleted, SetRecycleBin,
};
use frontend::{BinEntry, BinSettings, BinWalk, Frontend};
use heads::file_path::root;
use namespace::recycle::displaced_name;
use namespace::recycle::exclusions::Exclusions;
use search::Search;
use server::{BinSweeper, Coherent, Routed};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{Feature, FileId, FileKind, FsError, FsId, InodeId, Name};
use vfs::{GetAttr, Rename, RenameHow, Vfs};

const DEFAULT: BinSettings = BinSettings { enabled: false, keep_seconds: 30 * 86_400 };
const KEEP_SECONDS_MAX: u64 = 36_500 * 86_400;
const LISTED_MAX: usize = 1000;

pub(crate) struct RecycleBinAdmin(BinSweeper);

/// A slash before each name; empty for the root.
fn joined(names: &[Name]) -> String {
    names.iter().fold(String::new(), |path, name| path + "/" + &*String::from_utf8_lossy(name.as_bytes()))
}

/// A path in the form of [`joined`].
fn normalized(path: &str) -> String {
    path.split('/').filter(|part| !part.is_empty()).flat_map(|part| ["/", part]).collect()
}

fn id_of(entry: &BinEntry) -> String {
    format!("{:x}", entry.attr.file.ino.0)
}

/// Orders entries by their deletion, whose time is stored in whole seconds.
fn recency(entry: &BinEntry) -> (i64, types::Time) {
    (entry.deleted.seconds, entry.attr.ctime)
}

fn count(total: &mut DeletedTotal, entry: &BinEntry) {
    total.entries += 1;
    total.bytes = total.bytes.saturating_add(entry.attr.used);
}

fn unavailable(error: FsError) -> ControlError {
    failed("the recycle bin", error)
}

/// Whether `listed` is the name that the entry `file` gets when a later deletion takes its name `original`.
///
/// A shortened name does not count, because several names are shortened to it.
fn is_displaced(listed: &Name, file: FileId, original: &str) -> bool {
    let Ok(name) = Name::new(original.as_bytes().to_vec()) else { return false };
    listed.as_bytes().len() == original.len() + format!("~{:x}", file.ino.0).len()
        && displaced_name(&name, file.ino.0).is_ok_and(|displaced| displaced == *listed)
}

/// Whether `part` is the listed or the original name at `depth` in the path of `entry`.
fn is_named(entry: &BinEntry, depth: usize, part: &str) -> bool {
    entry.names.get(depth).is_some_and(|listed| {
        String::from_utf8_lossy(listed.as_bytes()) == part || is_displaced(listed, entry.files[depth], part)
    })
}

/// The way to a restored entry's new path.
struct Destination {
    /// The directory whose bin has the entry, if the new path is below it; otherwise the root.
    top: FileId,
    /// The directories below the top.
    above: Vec<Name>,
    /// The deleted ancestors of the entry that had the first of these names.
    former: Vec<FileId>,
    name: Name,
    /// Whether the entry keeps its name. Any other name is the administrator's choice.
    keeps_name: bool,
}

impl Destination {
    /// `path` is the old path of `entry`. Both paths are [`normalized`].
    fn new(entry: &BinEntry, path: &str, to: &str) -> Result<Destination, FsError> {
        let last = entry.names.len().checked_sub(1).ok_or(FsError::Invalid)?;
        let origin_path = path.rsplitn(last + 2, '/').last().unwrap_or_default();
        let (top, below, deleted_ancestors) = match to.strip_prefix(origin_path) {
            Some(below) if below.starts_with('/') => (entry.origin, below, last),
            _ => (FileId { ino: InodeId::ROOT, ..entry.origin }, to, 0),
        };
        // A path has replacements for bytes that are not UTF-8.
        let name_of = |part: &str, listed: Option<&Name>| match listed {
            Some(listed) if String::from_utf8_lossy(listed.as_bytes()) == part => Ok(listed.clone()),
            _ => Name::new(part.as_bytes().to_vec()).map_err(|_| FsError::Invalid),
        };
        let (parent, last_part) = below.rsplit_once('/').ok_or(FsError::Invalid)?;
        let (mut above, mut former) = (Vec::new(), Vec::new());
        for (depth, part) in parent.split('/').skip(1).enumerate() {
            let is_shared =
                former.len() == depth && depth < deleted_ancestors && is_named(entry, depth, part);
            if is_shared {
                former.push(entry.files[depth]);
            }
            above.push(name_of(part, entry.names.get(depth).filter(|_| is_shared))?);
        }
        let name = name_of(last_part, Some(&entry.name))?;
        Ok(Destination { top, above, former, name, keeps_name: is_named(entry, last, last_part) })
    }
}

/// The entries whose old paths are at or below one path. A displaced entry matches by either of its names.
struct Selection {
    files: Arc<Frontend>,
    walk: BinWalk,
    top: String,
    /// The directory whose bin is being walked, and its path.
    origin: Option<FileId>,
    origin_path: String,
}

impl Selection {
    async fn next_entry(&mut self) -> Result<Option<(String, BinEntry)>, ControlError> {
        while let Some(entry) = self.walk.next_entry().await.map_err(unavailable)? {
            if self.origin.replace(entry.origin) != Some(entry.origin) {
                let names = self.files.recycle_bins().path_of(entry.origin).await.map_err(unavailable)?;
                self.origin_path = match names {
                    Some(names) => joined(&names),
                    None => format!("/.replaced-{:x}", entry.origin.ino.0),
                };
            }
            let path = format!("{}{}", self.origin_path, joined(&entry.names));
            if self.includes(&path, &entry) {
                return Ok(Some((path, entry)));
            }
        }
        Ok(None)
    }

    /// Whether the entry that is listed as `path` is at or below the top.
    fn includes(&self, path: &str, entry: &BinEntry) -> bool {
        let listed: Vec<&str> = path.split('/').collect();
        let origin_parts = listed.len() - entry.names.len();
        self.top.split('/').enumerate().all(|(index, part)| {
            let was_named = |depth: usize| is_displaced(&entry.names[depth], entry.files[depth], part);
            listed
                .get(index)
                .is_some_and(|name| *name == part || index.checked_sub(origin_parts).is_some_and(was_named))
        })
    }
}

impl RecycleBinAdmin {
    /// Also starts expiring entries, until the server is dropped.
    pub(crate) fn start(files: &Arc<Frontend>, shared: &Arc<Coherent>) -> RecycleBinAdmin {
        let sweeper = BinSweeper { files: files.clone(), shared: shared.clone() };
        sweeper.start();
        RecycleBinAdmin(sweeper)
    }

    async fn filesystem(&self, name: &str) -> Result<FsId, ControlError> {
        let known = self.0.files.filesystems().await.map_err(|error| failed("filesystems", error))?;
        let found = known.into_iter().find(|(other, _)| other == name).map(|(_, fs)| fs);
        found.ok_or_else(|| ControlError::new(ErrorKind::NotFound, format!("there is no filesystem {name}")))
    }

    async fn select(&self, name: &str, path: &str) -> Result<Selection, ControlError> {
        let (fs, files) = (self.filesystem(name).await?, self.0.files.clone());
        let walk = files.recycle_bins().walk(fs).await.map_err(unavailable)?;
        Ok(Selection { files, walk, top: normalized(path), origin: None, origin_path: String::new() })
    }

    /// Moves an entry with the old path `path` out of the recycle bin.
    async fn move_out(&self, entry: BinEntry, path: &str, to: &str) -> Result<(), Obstacle> {
        let (files, ctx) = (Routed::new(self.0.shared.clone()), root());
        let Destination { top, above, former, name, keeps_name } = Destination::new(&entry, path, to)?;
        let mut ancestors = Vec::new();
        for file in former {
            ancestors.push(files.getattr(&ctx, GetAttr { file }).await?.attr);
        }
        let top = files.getattr(&ctx, GetAttr { file: top }).await?.attr;
        let to_dir = find_parent(&files, top, &above, &ancestors).await?.file;
        if keeps_name && let Some(variant) = case_variant(&files, to_dir, &name).await? {
            // A rename sets the change time, so an older variant has been beside the entry before.
            if to_dir != entry.origin || variant.attr.ctime >= entry.deleted {
                return Err(Obstacle::CaseVariant(variant.name));
            }
        }
        let how = RenameHow::NoReplace;
        let rename = Rename { from_dir: entry.dir, from_name: entry.name, to_dir, to_name: name, how };
        files.rename(&ctx, rename).await?;
        Ok(())
    }
}

#[env::boxed]
impl RecycleBinHandler for RecycleBinAdmin {
    async fn recycle_bin(&self, name: String) -> Result<RecycleBin, ControlError> {
        let fs = self.filesystem(&name).await?;
        let stored = self.0.files.recycle_bins().settings(fs).await.map_err(unavailable)?;
        let BinSettings { enabled, keep_seconds } = stored.unwrap_or(DEFAULT);
        let excluded = self.0.files.recycle_bins().exclusions(fs).await.map_err(unavailable)?;
        Ok(RecycleBin { enabled, keep_seconds, exclude: excluded.patterns().to_vec() })
    }

    async fn recycle_bin_set(
        &self,
        name: String,
        request: SetRecycleBin,
    ) -> Result<RecycleBin, ControlError> {
        let (fs, old) = (self.filesystem(&name).await?, self.recycle_bin(name).await?);
        let enabled = request.enabled.unwrap_or(old.enabled);
        let keep_seconds = request.keep_seconds.unwrap_or(old.keep_seconds);
        if !(1..=KEEP_SECONDS_MAX).contains(&keep_seconds) {
            return Err(invalid(
                "a recycle bin keeps its entries for at least a second, and at most 100 years",
            ));
        }
        let exclude = request.exclude.unwrap_or(old.exclude);
        let excluded = Exclusions::new(exclude.clone()).map_err(invalid)?;
        if !exclude.is_empty() {
            self.0.files.require(Feature::BinExclusions)?;
        }
        // First, so that a recycle bin is never on with other exclusions than those asked for.
        if self.0.files.supports(Feature::BinExclusions) {
            self.0.files.recycle_bins().set_exclusions(fs, excluded).await.map_err(unavailable)?;
        }
        let settings = BinSettings { enabled, keep_seconds };
        self.0.files.recycle_bins().set(fs, settings).await.map_err(unavailable)?;
        if enabled && !old.enabled {
            // Mounts with write-behind delete by themselves in the trees that they hold.
            self.0.shared.recall_delegations(fs).await;
        }
        Ok(RecycleBin { enabled, keep_seconds, exclude })
    }

    async fn recycle_bin_entries(
        &self,
        name: String,
        path: Option<String>,
        search: Option<String>,
    ) -> Result<DeletedEntries, ControlError> {
        let search = search.as_deref().map(Search::parse).transpose()?;
        let mut selection = self.select(&name, &path.unwrap_or_default()).await?;
        let (mut latest, mut total) = (BTreeMap::new(), DeletedTotal::default());
        while let Some((path, entry)) = selection.next_entry().await? {
            if entry.is_bin || search.as_ref().is_some_and(|search| !search.finds(&path, &entry)) {
                continue;
            }
            count(&mut total, &entry);
            let (id, order) = (Some(id_of(&entry)), recency(&entry));
            let BinEntry { attr, deleted, .. } = entry;
            let directory = attr.kind == FileKind::Directory;
            let listed = DeletedEntry {
                id,
                path,
                directory,
                uid: attr.uid,
                bytes: attr.used,
                deleted: deleted.seconds,
            };
            latest.insert((order, total.entries), listed);
            if latest.len() > LISTED_MAX {
                latest.pop_first();
            }
        }
        Ok(DeletedEntries { entries: latest.into_values().rev().collect(), total })
    }

    async fn recycle_bin_restore(&self, name: String, request: RestoreDeleted) -> Result<(), ControlError> {
        let mut selection = self.select(&name, &request.path).await?;
        let mut latest = None::<(bool, BinEntry)>;
        while let Some((path, entry)) = selection.next_entry().await? {
            // A displaced entry was deleted before the entry that has its name, even if it has changed since.
            let has_name = path == selection.top;
            let is_later = latest.as_ref().is_none_or(|(other_has_name, other)| {
                (*other_has_name, recency(other)) <= (has_name, recency(&entry))
            });
            let is_top = path.matches('/').count() == selection.top.matches('/').count();
            let is_chosen = request.id.as_ref().is_none_or(|id| *id == id_of(&entry));
            if is_top && !entry.is_bin && is_chosen && is_later {
                latest = Some((has_name, entry));
                if request.id.is_some() {
                    break;
                }
            }
        }
        let with_id = request.id.as_ref().map(|id| format!(" with the id {id}")).unwrap_or_default();
        let missing = format!("the recycle bin has no entry {}{with_id}", request.path);
        let (_, entry) = latest.ok_or_else(|| ControlError::new(ErrorKind::NotFound, missing))?;
        let target = request.to.unwrap_or(request.path);
        let to = normalized(&target);
        self.move_out(entry, &selection.top, &to).await.map_err(|obstacle| match obstacle {
            Obstacle::Namesake { levels_up } => {
                conflict(format!("{}: {NAMESAKE}", to.rsplitn(levels_up + 1, '/').last().unwrap_or_default()))
            }
            Obstacle::CaseVariant(variant) => conflict(format!("{target}: {}", case_variant_text(&variant))),
            Obstacle::Failed(FsError::Exists) => conflict(format!("{target} exists: restore to another path")),
            Obstacle::Failed(FsError::NotFound | FsError::NotDirectory | FsError::Stale) => conflict(format!(
                "the directory of {target} does not exist: restore that directory, or restore to another path"
            )),
            Obstacle::Failed(FsError::Invalid) => invalid(format!("{target} is not a valid path for a file")),
            Obstacle::Failed(error) => conflict(format!("cannot restore to {target}: {error}")),
        })
    }

    async fn recycle_bin_empty(
        &self,
        name: String,
        path: Option<String>,
    ) -> Result<DeletedTotal, ControlError> {
        let fs = self.filesystem(&name).await?;
        // A purge skips each entry that it cannot remove, which would be all of them.
        if self.0.files.snapshots().is_replica(fs) {
            return Err(conflict(format!("{name} is read-only: empty the recycle bin at its source")));
        }
        let mut selection = self.select(&name, &path.unwrap_or_default()).await?;
        let begun = env::steady::latest(self.0.files.recycle_bins().now().seconds);
        let mut total = DeletedTotal::default();
        while let Some((_, entry)) = selection.next_entry().await? {
            // Clocks of owners differ by less than a second. What is deleted later than that stays.
            let is_due = entry.deleted.seconds <= begun + 1
                || env::steady::is_future(entry.deleted.seconds, env::steady::wall());
            if is_due && self.0.purge(&entry).await.map_err(unavailable)? && !entry.is_bin {
                count(&mut total, &entry);
            }
        }
        Ok(total)
    }
}
