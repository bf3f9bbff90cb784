//! The administration of object stores and the object tier, on a single node or on a cluster's owner.

pub mod location;
mod marks;

use admin::errors::{conflict, failed};
use admin::{
    AddObjectStore, ControlError, DamagedObject, ErrorKind, ObjectStoreReport, ObjectStores,
    SetStoreCredentials, SetTierPolicy, StartTierJob, TierHandler, TierJob, TierJobKind, TierJobs,
    TierPolicy, TierStatus, TieredFilesystem,
};
use env::Random;
use frontend::Frontend;
use settings::object_stores::{ObjectStoreTable, no_such_store};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use telemetry::alerts::{Held, Severity};
use telemetry::thresholds::TIER_PERCENT;
use types::{Cred, Feature, FileId, FsError, FsId, Name};
use vfs::{Ctx, Lookup, Vfs};

const FULL_PERCENT: u8 = 80;
const CAPACITY: u64 = 1 << 50;
/// Clients multiply sizes, so they stay well below 2^63.
const CAPACITIES: std::ops::RangeInclusive<u64> = 64 << 20..=1 << 60;
const AGE_SECONDS_MAX: u64 = 100 * 365 * 86_400;
/// How often the state of a copy and the alerts are brought up to date.
const PERIOD: Duration = Duration::from_secs(1);
/// A store that fails for this long raises an alert.
const OUTAGE_ALERT: Duration = Duration::from_secs(5);

pub(crate) struct TierAdmin {
    files: Arc<Frontend>,
    table: ObjectStoreTable,
    /// Held while a store is removed, or a policy begins to use one.
    using: tokio::sync::Mutex<()>,
    random: Arc<dyn Random>,
}

/// Gives the frontend the stores of `table`, after it knows whether it may delete their objects.
fn apply(files: &Frontend, table: &ObjectStoreTable) {
    files.tier().keep_objects(location::is_copy());
    if !files.tier().object_stores().is_loaded() {
        table.serve(files.tier().object_stores());
    }
    if !table.is_empty() {
        location::record();
    }
}

/// Makes this server the only one that needs its objects.
async fn adopt(files: &Frontend, table: &ObjectStoreTable) -> Result<(), ControlError> {
    marks::adopt(files.tier().object_stores(), table).await?;
    location::adopt().await?;
    files.tier().reclaim_soon();
    Ok(())
}

/// Follows whether this server is a copy, and raises alerts, until the frontend is dropped.
async fn watch(files: Weak<Frontend>, table: ObjectStoreTable) {
    let mut raised = Held::default();
    loop {
        env::ticks::tick(PERIOD).await;
        let Some(files) = files.upgrade() else { return };
        // A copy that has no objects shares none with its original.
        if location::is_copy()
            && files.tier().has_objects().await == Ok(false)
            && archive::has_archives(&files).await == Ok(false)
        {
            drop(adopt(&files, &table).await);
        }
        apply(&files, &table);
        let (report, mut now) = (files.tier().tier_report(), Held::default());
        if location::is_copy() {
            let message = "this server has been copied or moved, so it deletes no tiered or archived objects: if the original is \
                           gone for good, run `plexus tier adopt`";
            now.raise("tier_copy", "object tier".to_owned(), Severity::Warning, message.to_owned());
        } else if table.has_rival() {
            let message = "another copy of this server has used its object store, so it deletes no tiered objects: if the \
                           other is gone for good, run `plexus tier adopt`";
            now.raise("tier_copy", "object tier".to_owned(), Severity::Warning, message.to_owned());
        }
        for ObjectStoreReport { name, problem, .. } in table.list(files.tier().object_stores()) {
            if let Some(error) = problem {
                let message = format!("the object store {name} fails: {error}");
                now.raise(
                    "object_store_failing",
                    format!("object store {name}"),
                    Severity::Critical,
                    message,
                );
            }
        }
        for (name, (_, error)) in report.outages.iter().filter(|(_, (since, _))| *since >= OUTAGE_ALERT) {
            let message =
                format!("the object store {name} fails, so cold data cannot be read or moved out: {error}");
            now.raise("object_store_failing", format!("object store {name}"), Severity::Critical, message);
        }
        for (name, _) in &report.damaged {
            let message = format!(
                "objects in the store {name} are missing, unreadable or damaged; `plexus tier status` names their files"
            );
            now.raise("tier_object_damaged", format!("object store {name}"), Severity::Critical, message);
        }
        for (fs, policy) in &report.policies {
            if report
                .usage
                .get(fs)
                .is_some_and(|usage| usage.bytes >= TIER_PERCENT.percent_of(policy.capacity))
            {
                let name = names(&files).await.unwrap_or_default().remove(fs).unwrap_or_default();
                let message = format!(
                    "the objects of {name} take {} % or more of its tier policy's capacity",
                    TIER_PERCENT.get()
                );
                now.raise("tier_full", format!("filesystem {name}"), Severity::Warning, message);
            }
        }
        raised.replace(now);
    }
}

/// Keeps the object stores of an owner other than the first equal to `table`, until the frontend is dropped.
pub(crate) fn follow(files: &Arc<Frontend>, table: ObjectStoreTable) {
    let weak = Arc::downgrade(files);
    marks::start(files, table.marks().clone());
    apply(files, &table);
    env::spawn(async move {
        loop {
            env::ticks::tick(PERIOD).await;
            let Some(files) = weak.upgrade() else { return };
            apply(&files, &table);
        }
    });
}

async fn names(files: &Frontend) -> Result<BTreeMap<FsId, String>, ControlError> {
    let known = files.filesystems().await.map_err(|error| failed("filesystems", error))?;
    Ok(known.into_iter().map(|(name, fs)| (fs, name)).collect())
}

fn job_report(job: frontend::TierJob) -> TierJob {
    let frontend::TierJob { id, kind, path, on_drives, tiered, moved, unreadable, result } = job;
    let kind = match kind {
        frontend::TierJobKind::Count => TierJobKind::Count,
        frontend::TierJobKind::Fetch => TierJobKind::Fetch,
        frontend::TierJobKind::Release => TierJobKind::Release,
    };
    let (finished, error) = (result.is_some(), result.and_then(Result::err));
    TierJob {
        id,
        kind,
        path,
        drive_bytes: on_drives,
        tier_bytes: tiered,
        moved_bytes: moved,
        unreadable,
        finished,
        error,
    }
}

impl TierAdmin {
    /// Gives the frontend its object stores, and keeps them equal to `table`.
    pub(crate) fn start(
        files: &Arc<Frontend>,
        table: ObjectStoreTable,
        random: Arc<dyn Random>,
    ) -> TierAdmin {
        let this = TierAdmin { files: files.clone(), table, using: Default::default(), random };
        marks::start(files, this.table.marks().clone());
        this.apply();
        env::spawn(watch(Arc::downgrade(files), this.table.clone()));
        this
    }

    fn apply(&self) {
        apply(&self.files, &self.table);
    }

    fn stores(&self, report: &frontend::TierReport) -> Vec<ObjectStoreReport> {
        let mut stores = self.table.list(self.files.tier().object_stores());
        for store in &mut stores {
            store.problem =
                report.outages.get(&store.name).map(|(_, error)| error.clone()).or(store.problem.take());
        }
        stores
    }

    async fn filesystem(&self, name: &str) -> Result<FsId, ControlError> {
        let found = names(&self.files).await?.into_iter().find(|(_, other)| other == name).map(|(fs, _)| fs);
        found
            .ok_or_else(|| ControlError::new(ErrorKind::NotFound, format!("there is no filesystem {name:?}")))
    }

    /// The filesystem that `path` begins with, and the file that it names.
    async fn find(&self, path: &str) -> Result<(FsId, FileId), ControlError> {
        let mut parts = path.split('/').filter(|part| !part.is_empty());
        let fs = self.filesystem(parts.next().unwrap_or_default()).await?;
        let (ctx, mut file) = (Ctx::new(Cred::root()), FileId::root(fs));
        for part in parts {
            let name = Name::new(part.as_bytes().to_vec()).map_err(|_| failed(path, FsError::Invalid))?;
            let found = self.files.lookup(&ctx, Lookup { dir: file, name }).await;
            file = found.map_err(|error| failed(path, error))?.attr.file;
        }
        Ok((fs, file))
    }
}

#[env::boxed]
impl TierHandler for TierAdmin {
    async fn object_stores(&self) -> Result<ObjectStores, ControlError> {
        Ok(ObjectStores { stores: self.stores(&self.files.tier().tier_report()) })
    }

    async fn object_store_add(&self, request: AddObjectStore) -> Result<(), ControlError> {
        if request.session_token.is_some() || request.virtual_hosted || request.read_only {
            self.files.require(Feature::StoreAccessOptions)?;
        }
        self.table.add(request, self.random.next()).await.map(|()| self.apply())
    }

    async fn object_store_set_credentials(
        &self,
        name: String,
        request: SetStoreCredentials,
    ) -> Result<(), ControlError> {
        if request.session_token.is_some() || request.read_only == Some(true) {
            self.files.require(Feature::StoreAccessOptions)?;
        }
        self.table.set_credentials(&name, request, self.random.next()).await.map(|()| self.apply())
    }

    async fn object_store_remove(&self, name: String) -> Result<(), ControlError> {
        let _alone = self.using.lock().await;
        if self
            .files
            .tier()
            .uses_object_store(&name)
            .await
            .map_err(|error| failed("the tier's objects", error))?
        {
            return Err(conflict(format!(
                "the object store {name} is in use: remove its tier policies, and fetch or delete its data"
            )));
        }
        if let Some(user) =
            archive::user_of_store(&self.files, &name).await.map_err(crate::archives::refused)?
        {
            return Err(conflict(format!("the object store {name} is in use by the archive of {user}")));
        }
        self.table.remove(name).await.map(|()| self.apply())
    }

    async fn tier_status(&self) -> Result<TierStatus, ControlError> {
        let (names, report) = (names(&self.files).await?, self.files.tier().tier_report());
        let known: BTreeSet<&FsId> = report.policies.keys().chain(report.usage.keys()).collect();
        let filesystem =
            |fs: &FsId| {
                let usage = report.usage.get(fs).copied().unwrap_or_default();
                let policy = |frontend::TierPolicy { store, age_seconds, full_percent, capacity }| {
                    TierPolicy { store, age_seconds, full_percent, capacity }
                };
                TieredFilesystem {
                    filesystem: names.get(fs).cloned().unwrap_or_else(|| format!("#{}", fs.0)),
                    policy: report.policies.get(fs).cloned().map(policy),
                    objects: usage.objects,
                    object_bytes: usage.bytes,
                    live_bytes: usage.live,
                }
            };
        let mut filesystems: Vec<TieredFilesystem> = known.into_iter().map(filesystem).collect();
        filesystems.sort_by(|a, b| a.filesystem.cmp(&b.filesystem));
        let (damaged_files, searching) = self.files.tier().damaged_files(&report.damaged).await;
        Ok(TierStatus {
            damaged_files,
            searching,
            is_copy: location::is_copy() || self.table.has_rival(),
            filesystems,
            stores: self.stores(&report),
            damaged: report.damaged.into_iter().map(|(store, key)| DamagedObject { store, key }).collect(),
            uploaded_bytes: report.uploaded,
            downloaded_bytes: report.downloaded,
            deleted_objects: report.deleted,
        })
    }

    async fn tier_policy_set(&self, filesystem: String, request: SetTierPolicy) -> Result<(), ControlError> {
        let SetTierPolicy { store, age_seconds, full_percent, capacity } = request;
        let (full_percent, capacity) = (full_percent.unwrap_or(FULL_PERCENT), capacity.unwrap_or(CAPACITY));
        for (is_valid, rule) in [
            ((10..=99).contains(&full_percent), "the fullness is from 10 to 99 percent"),
            (CAPACITIES.contains(&capacity), "the capacity is from 64 MiB to 1 EiB"),
            (age_seconds.is_none_or(|age| age <= AGE_SECONDS_MAX), "the age is at most 100 years"),
        ] {
            if !is_valid {
                return Err(ControlError::new(ErrorKind::Invalid, rule));
            }
        }
        let fs = self.filesystem(&filesystem).await?;
        let _alone = self.using.lock().await;
        self.apply();
        let opened = self.files.tier().object_stores().get(&store).map_err(|_| no_such_store(&store))?;
        opened.require_writable().map_err(|error| conflict(error.to_string()))?;
        let policy = frontend::TierPolicy { store, age_seconds, full_percent, capacity };
        self.files.tier().set_tier_policy(fs, Some(policy)).await.map_err(|error| failed(&filesystem, error))
    }

    async fn tier_policy_remove(&self, filesystem: String) -> Result<(), ControlError> {
        let fs = self.filesystem(&filesystem).await?;
        if !self.files.tier().tier_report().policies.contains_key(&fs) {
            return Err(ControlError::new(ErrorKind::NotFound, format!("{filesystem} has no tier policy")));
        }
        self.files.tier().set_tier_policy(fs, None).await.map_err(|error| failed(&filesystem, error))
    }

    async fn tier_adopt(&self) -> Result<(), ControlError> {
        adopt(&self.files, &self.table).await.map(|()| self.apply())
    }

    async fn tier_jobs(&self) -> Result<TierJobs, ControlError> {
        Ok(TierJobs { jobs: self.files.tier().tier_jobs().into_iter().map(job_report).collect() })
    }

    async fn tier_job_start(&self, request: StartTierJob) -> Result<TierJob, ControlError> {
        let StartTierJob { kind, path } = request;
        let (fs, top) = self.find(&path).await?;
        let kind = match kind {
            TierJobKind::Count => frontend::TierJobKind::Count,
            TierJobKind::Fetch => frontend::TierJobKind::Fetch,
            TierJobKind::Release if self.files.tier().tier_report().policies.contains_key(&fs) => {
                frontend::TierJobKind::Release
            }
            TierJobKind::Release => {
                return Err(conflict("the filesystem has no tier policy: run `plexus tier set`"));
            }
        };
        self.files.tier().start_tier_job(kind, top, path.clone()).map(job_report).map_err(|error| match error
        {
            FsError::Busy => conflict("four jobs are running: wait for one to end"),
            FsError::ReadOnly => conflict("a snapshot cannot be fetched; it can be read where it is"),
            error => failed(&path, error),
        })
    }
}
