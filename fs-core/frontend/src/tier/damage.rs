//! Tells a damaged object from an outage of its store, and finds the files that have data in damaged objects.
//!
//! No record leads from a stripe to its files, so the search walks the trees. It runs when a report asks for it.

use super::walk::TreeWalk;
use super::{NAMED_FILES_MAX, Tier, layout};
use namespace::tier::queries;
use namespace::tier::records::{Object, ObjectId, ObjectState};
use objects::StoreError;
use std::collections::BTreeSet;
use std::time::Duration;
use types::{FileId, FileKind, FsError, SNAPSHOTS_NAME};

/// How long a report waits for a search that it has started, and how often it polls.
const REPORT_WAIT: Duration = Duration::from_secs(2);
const REPORT_POLL: Duration = Duration::from_millis(20);
/// The result of a search is used for this many times as long as the search took.
const REST_FACTOR: u32 = 20;

/// What is wrong with an object in a store that works.
#[derive(Debug, thiserror::Error)]
pub(super) enum Damage {
    #[error("is missing")]
    Missing,
    #[error("has the wrong length")]
    WrongLength,
    #[error("exists but cannot be read, as in an archive storage class: {0}")]
    Refused(StoreError),
}

/// The running or the last search.
#[derive(Default)]
pub(super) struct Search {
    /// The keys of the objects.
    keys: BTreeSet<String>,
    files: BTreeSet<String>,
    is_running: bool,
    /// On the monotonic clock; `None` unless the search is complete.
    valid_until: Option<Duration>,
}

impl Tier<'_> {
    /// Asks for an object's length and reads its header. An error means that the store fails.
    pub(super) async fn find_damage(self, object: &Object) -> Result<Option<Damage>, StoreError> {
        let (key, wait, mut refusals) = (&layout::key(object), self.core.options.tier_wait, Vec::new());
        loop {
            let size = |store: objects::Store| async move { store.size(key).await };
            match self.request(&object.store, (wait, false), size).await {
                Err(StoreError::NotFound) => return Ok(Some(Damage::Missing)),
                Ok(size) if size != layout::length(object) => return Ok(Some(Damage::WrongLength)),
                size => size?,
            };
            // The store has answered before, between and after them.
            if refusals.len() == 2 {
                return Ok(refusals.pop().map(Damage::Refused));
            }
            match self.download(object, 0..layout::HEADER.len() as u64, wait).await {
                Ok(_) => return Ok(None),
                Err(error) => refusals.push(error),
            }
        }
    }

    /// [`Self::find_damage`], and reports what it finds. An object that was retired meanwhile is not damaged.
    pub(super) async fn check_object(
        self,
        id: ObjectId,
        object: &Object,
    ) -> Result<Option<Damage>, StoreError> {
        let Some(damage) = self.find_damage(object).await? else { return Ok(None) };
        let now = self.core.query_stale(|map| queries::object(map, id)).await;
        if !now.is_ok_and(|now| now.is_some_and(|now| now.state == ObjectState::Stored)) {
            return Ok(None);
        }
        self.state.note_damage(id, object, &damage.to_string());
        Ok(Some(damage))
    }

    /// Whether the object's store has an outage that is not explained by damage to this object. A failed read of a
    /// cold or short object is recorded as an outage too.
    pub(crate) async fn awaits_store(self, id: ObjectId) -> bool {
        let Ok(Some(object)) = self.object_record(id).await else { return false };
        let (report, place) = (self.tier_report(), (object.store.clone(), layout::key(&object)));
        if !report.outages.contains_key(&object.store) || report.damaged.contains(&place) {
            return false;
        }
        !matches!(self.find_damage(&object).await, Ok(Some(_)))
    }

    /// The paths of files with data in the objects of [`super::TierReport::damaged`], and whether a later call may
    /// return more.
    #[env::boxed]
    pub async fn damaged_files(&self, damaged: &[(String, String)]) -> (Vec<String>, bool) {
        let keys: BTreeSet<String> = damaged.iter().map(|(_, key)| key.clone()).collect();
        if keys.is_empty() {
            return (Vec::new(), false);
        }
        if self.start_search(&keys) {
            let deadline = self.core.clock.monotonic() + REPORT_WAIT;
            while self.state.search.lock().is_running && self.core.clock.monotonic() < deadline {
                tokio::time::sleep(REPORT_POLL).await;
            }
        }
        let search = self.state.search.lock();
        (search.files.iter().cloned().collect(), search.valid_until.is_none())
    }

    /// Returns false if a search is running, or the last result still holds.
    fn start_search(self, keys: &BTreeSet<String>) -> bool {
        let (mut search, begun) = (self.state.search.lock(), self.core.clock.monotonic());
        if search.is_running || search.keys == *keys && search.valid_until > Some(begun) {
            return false;
        }
        // The files that are known stay listed until the search ends.
        (search.keys, search.is_running, search.valid_until) = (keys.clone(), true, None);
        let (this, keys) = (self.core.clone(), keys.clone());
        env::spawn(async move {
            let found = this.tier().search_files(&keys).await;
            let (mut search, now) = (this.tier().state.search.lock(), this.clock.monotonic());
            search.is_running = false;
            match found {
                Ok(files) => {
                    search.files = files;
                    search.valid_until = Some(now + now.saturating_sub(begun) * REST_FACTOR);
                }
                Err(error) => tracing::warn!(%error, "cannot search for the files of damaged objects"),
            }
        });
        true
    }

    /// Searches the live trees first, and then their snapshots.
    async fn search_files(self, keys: &BTreeSet<String>) -> Result<BTreeSet<String>, FsError> {
        let (mut trees, mut files) = (self.core.filesystems().await?, BTreeSet::new());
        trees.retain(|(_, fs)| {
            fs.is_clone() || keys.iter().any(|key| key.starts_with(&layout::directory(fs.0)))
        });
        for (name, fs) in trees.clone() {
            let snapshots = self.core.snapshots().list(fs).snapshots.into_iter();
            trees.extend(snapshots.map(|it| (format!("{name}/{SNAPSHOTS_NAME}/{}", it.name), it.id)));
        }
        for (path, fs) in trees {
            let mut walk = TreeWalk::new(FileId::root(fs), FileKind::Directory, &path);
            while files.len() < NAMED_FILES_MAX
                && let Some(parts) = walk.next(self.core).await?
            {
                for (part, record) in parts {
                    let Some(id) = record.object(part.stripe) else { continue };
                    let object = self.object_record(id).await.map_err(|_| FsError::Io)?;
                    if object.is_some_and(|it| keys.contains(&layout::key(&it)))
                        && files.insert(walk.path().to_owned())
                    {
                        let listed = &mut self.state.search.lock().files;
                        listed.extend((listed.len() < NAMED_FILES_MAX).then(|| walk.path().to_owned()));
                    }
                }
            }
        }
        Ok(files)
    }
}
