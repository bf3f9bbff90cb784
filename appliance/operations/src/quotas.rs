//! The administration of quotas and their alerts, on a single node or on a cluster's owner.

mod names;

use crate::ReplicationNode;
use admin::errors::{failed, invalid};
use admin::{
    AllQuotas, ControlError, ErrorKind, FilesystemQuotas, QuotaHandler, QuotaKind, QuotaLimits, QuotaList,
    QuotaReport, QuotaState, QuotaUsage, SetQuota,
};
use frontend::{Frontend, QuotaInfo, QuotaLimit, QuotaTarget, TENANT_QUOTAS};
use server::Coherent;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use telemetry::alerts::{self, Severity};
use telemetry::thresholds::QUOTA_PERCENT;
use tokio::time::Instant;
use types::{Feature, FsError, FsId, InodeId, NeedsUpgrade};

const GRACE_SECONDS: u64 = 7 * 86_400;
const GRACE_SECONDS_MAX: u64 = 10 * 365 * 86_400;
const LIMIT_MAX: u64 = 1 << 60;

const ALERT: &str = "quota";
const ALERT_PERIOD: Duration = Duration::from_secs(5);
/// The quotas that an alert names.
const ALERT_QUOTAS: usize = 3;

#[derive(Clone)]
pub(crate) struct QuotaAdmin {
    files: Arc<Frontend>,
    shared: Arc<Coherent>,
    /// The way to each tenant's users.
    node: Arc<ReplicationNode>,
}

fn not_found(why: String) -> ControlError {
    ControlError::new(ErrorKind::NotFound, why)
}

fn refused(name: &str, error: FsError) -> ControlError {
    let conflict = |why: String| ControlError::new(ErrorKind::Conflict, why);
    match error {
        FsError::NotSupported => NeedsUpgrade(Feature::Quotas).into(),
        FsError::NotFound => not_found(format!("{name} has no such quota")),
        FsError::Stale => not_found(format!("{name} or the directory has been removed")),
        FsError::QuotaExceeded => conflict(format!("{name} has too many quotas: remove some")),
        FsError::Busy | FsError::Delay => conflict(format!("{name} is busy or being restored: try again")),
        error => failed(&format!("quotas of {name}"), error),
    }
}

fn checked(limits: &QuotaLimits) -> Result<frontend::QuotaLimits, ControlError> {
    let &QuotaLimits { bytes, soft_bytes, files, soft_files, grace_seconds } = limits;
    let all = [bytes, soft_bytes, files, soft_files];
    if all == [None; 4] {
        return Err(invalid("a quota needs a limit on bytes or on files"));
    }
    // Other systems take 0 for "no limit".
    if all.iter().flatten().any(|limit| !(1..=LIMIT_MAX).contains(limit)) {
        return Err(invalid("a limit must be between 1 and 2^60, or none"));
    }
    if [soft_bytes.zip(bytes), soft_files.zip(files)].iter().flatten().any(|(soft, hard)| soft > hard) {
        return Err(invalid("a soft limit must not be above its hard limit"));
    }
    if grace_seconds.is_some_and(|grace| grace > GRACE_SECONDS_MAX || soft_bytes.or(soft_files).is_none()) {
        return Err(invalid("a grace time needs a soft limit, and must be at most 10 years"));
    }
    Ok(frontend::QuotaLimits {
        bytes: QuotaLimit { hard: bytes, soft: soft_bytes },
        files: QuotaLimit { hard: files, soft: soft_files },
        grace_seconds: grace_seconds.unwrap_or(GRACE_SECONDS),
    })
}

fn state(usage: &QuotaUsage, now: i64) -> QuotaState {
    match (usage.hard, usage.grace_ends) {
        (Some(hard), _) if usage.used >= hard => QuotaState::Full,
        (_, Some(end)) if now >= end => QuotaState::Full,
        (_, Some(_)) => QuotaState::Grace,
        (Some(hard), None) if usage.used >= QUOTA_PERCENT.percent_of(hard) => QuotaState::NearlyFull,
        _ => QuotaState::Ok,
    }
}

fn report(QuotaInfo { target, name, limits, used, grace_ends }: QuotaInfo) -> QuotaReport {
    let name = String::from_utf8_lossy(&name).into_owned();
    let (kind, name) = match target {
        QuotaTarget::Tenant(_) => (QuotaKind::Tenant, name),
        QuotaTarget::Filesystem => (QuotaKind::Filesystem, name),
        QuotaTarget::Directory(_) => (QuotaKind::Directory, name),
        QuotaTarget::User(uid) => (QuotaKind::User, uid.to_string()),
        QuotaTarget::Group(gid) => (QuotaKind::Group, gid.to_string()),
    };
    let [bytes, files] = [0, 1].map(|at| {
        let QuotaLimit { hard, soft } = limits.both()[at];
        QuotaUsage { used: used.both()[at], hard, soft, grace_ends: grace_ends[at] }
    });
    let now = env::steady::earliest(env::steady::wall());
    let state = state(&bytes, now).max(state(&files, now));
    QuotaReport { kind, name, account: None, bytes, files, grace_seconds: limits.grace_seconds, state }
}

/// An alert. It ends when this is dropped, so also with the owner's tenure.
struct Raised(String);

impl Drop for Raised {
    fn drop(&mut self) {
        alerts::clear(ALERT, &self.0);
    }
}

/// The message of an alert about some quotas, unless all are within their limits.
fn trouble(filesystem: &str, quotas: &[QuotaReport]) -> Option<String> {
    let mut affected: Vec<_> = quotas.iter().filter(|quota| quota.state != QuotaState::Ok).collect();
    affected.sort_by_key(|quota| std::cmp::Reverse(quota.state));
    let sentence = |quota: &&QuotaReport| {
        let state = match quota.state {
            QuotaState::Full => "has used up its quota",
            QuotaState::Grace => "is above its soft limit",
            QuotaState::NearlyFull | QuotaState::Ok => "has nearly used up its quota",
        };
        format!("{} {state}", quota.describe(filesystem))
    };
    let mut parts: Vec<_> = affected.iter().take(ALERT_QUOTAS).map(sentence).collect();
    if affected.len() > ALERT_QUOTAS {
        parts.push(format!("{} more: see `plexus quota list`", affected.len() - ALERT_QUOTAS));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// The quotas of a filesystem, with the users under the default quota in its place.
fn per_user(list: &FilesystemQuotas) -> Vec<QuotaReport> {
    let default = SetQuota::DEFAULT_UID.to_string();
    let own = list.quotas.iter().filter(|quota| quota.kind != QuotaKind::User || quota.name != default);
    own.chain(&list.default_users).cloned().collect()
}

/// Keeps one alert raised for each tenant and each filesystem whose quotas are not within their limits.
async fn report_trouble(files: Weak<Frontend>, shared: Weak<Coherent>, node: Weak<ReplicationNode>) {
    let mut raised: BTreeMap<String, Raised> = BTreeMap::new();
    loop {
        env::ticks::tick(ALERT_PERIOD).await;
        let Some((files, shared)) = files.upgrade().zip(shared.upgrade()) else { return };
        let Some(node) = node.upgrade() else { return };
        let Ok(all) = (QuotaAdmin { files, shared, node }).all_quotas().await else { continue };
        let tenants = all.tenants.quotas.chunks(1).map(|one| (one[0].describe(""), trouble("", one)));
        let filesystems = all
            .filesystems
            .iter()
            .map(|it| (format!("filesystem {}", it.name), trouble(&it.name, &per_user(it))));
        let mut earlier = std::mem::take(&mut raised);
        for (subject, message) in tenants.chain(filesystems) {
            let Some(message) = message else { continue };
            alerts::raise(ALERT, &subject, Severity::Warning, message);
            let alert = earlier.remove(&subject).unwrap_or_else(|| Raised(subject.clone()));
            raised.insert(subject, alert);
        }
    }
}

impl QuotaAdmin {
    /// Also keeps the alerts up to date, until the server is dropped.
    pub(crate) fn start(
        files: &Arc<Frontend>,
        shared: &Arc<Coherent>,
        node: &Arc<ReplicationNode>,
    ) -> QuotaAdmin {
        env::spawn(report_trouble(Arc::downgrade(files), Arc::downgrade(shared), Arc::downgrade(node)));
        QuotaAdmin { files: files.clone(), shared: shared.clone(), node: node.clone() }
    }

    async fn filesystem(&self, name: &str) -> Result<FsId, ControlError> {
        let known = self.files.filesystems().await.map_err(|error| failed("filesystems", error))?;
        let found = known.into_iter().find(|(other, _)| other == name).map(|(_, fs)| fs);
        found.ok_or_else(|| not_found(format!("there is no filesystem {name}")))
    }

    async fn target(
        &self,
        name: &str,
        directory: Option<String>,
        (uid, gid): (Option<u32>, Option<u32>),
    ) -> Result<(FsId, QuotaTarget), ControlError> {
        let fs = self.filesystem(name).await?;
        // A mount may have buffered the directory, or changes that it made before there was a limit.
        self.shared.fetch_buffered(fs).await.map_err(|error| refused(name, error))?;
        let target = match (directory.as_deref().unwrap_or_default().trim_matches('/'), uid, gid) {
            ("", None, None) => QuotaTarget::Filesystem,
            ("", Some(uid), None) => QuotaTarget::User(uid),
            ("", None, Some(gid)) => QuotaTarget::Group(gid),
            (directory, None, None) => {
                let path = format!("{name}/{directory}");
                match vfs::find_directory(&*self.files, &path).await {
                    Ok(dir) if dir.fs == fs && dir.ino != InodeId::ROOT => QuotaTarget::Directory(dir.ino),
                    Ok(_) => return Err(invalid(format!("{path} is in a snapshot"))),
                    Err(FsError::NotFound | FsError::NotDirectory | FsError::Invalid | FsError::Stale) => {
                        return Err(not_found(format!("there is no directory {path}")));
                    }
                    Err(error) => return Err(refused(name, error)),
                }
            }
            _ => {
                return Err(invalid(
                    "a quota is on one directory, or on one user or group in a whole filesystem",
                ));
            }
        };
        Ok((fs, target))
    }

    async fn list(&self, name: &str, fs: FsId, only: Option<QuotaTarget>) -> Result<QuotaList, ControlError> {
        self.list_by(name, fs, only, Instant::now() + names::DIRECTORY_TIMEOUT).await
    }

    /// Waits for the names of directory accounts until `deadline`.
    async fn list_by(
        &self,
        name: &str,
        fs: FsId,
        only: Option<QuotaTarget>,
        deadline: Instant,
    ) -> Result<QuotaList, ControlError> {
        let list = self.files.quotas().list(fs, only).await.map_err(|error| refused(name, error))?;
        let mut quotas: Vec<_> = list.quotas.into_iter().map(report).collect();
        quotas.sort_by_cached_key(|it| (it.kind as u8, it.name.parse::<u32>().ok(), it.name.clone()));
        let default_users = list.default_users.into_iter().map(report).collect();
        let mut list = QuotaList { quotas, default_users, counting: list.counting };
        names::add(&self.node, name, &mut list, deadline).await;
        Ok(list)
    }

    async fn one(&self, name: &str, fs: FsId, target: QuotaTarget) -> Result<QuotaReport, ControlError> {
        self.list(name, fs, Some(target)).await?.quotas.pop().ok_or_else(|| refused(name, FsError::NotFound))
    }

    /// Ends the buffering that mounts were granted under the earlier limits. A recall would cost a silent mount its
    /// changes, so the grants stay if there is one.
    async fn end_buffering(&self, fs: FsId) {
        if self.shared.fetch_buffered(fs).await == Ok(true) {
            self.shared.recall_delegations(fs).await;
        }
    }

    async fn remove(&self, name: &str, fs: FsId, target: QuotaTarget) -> Result<QuotaReport, ControlError> {
        let removed = self.one(name, fs, target).await?;
        self.files.quotas().remove_quota(fs, target).await.map_err(|error| refused(name, error))?;
        Ok(removed)
    }
}

#[env::boxed]
impl QuotaHandler for QuotaAdmin {
    async fn all_quotas(&self) -> Result<AllQuotas, ControlError> {
        let (mut filesystems, deadline) = (Vec::new(), Instant::now() + names::DIRECTORY_TIMEOUT);
        for (name, fs) in self.files.filesystems().await.map_err(|error| failed("filesystems", error))? {
            let QuotaList { quotas, default_users, counting } =
                self.list_by(&name, fs, None, deadline).await?;
            if !quotas.is_empty() {
                filesystems.push(FilesystemQuotas { name, quotas, default_users, counting });
            }
        }
        Ok(AllQuotas {
            tenants: self.tenant_quotas().await?,
            filesystems,
            refused: self.files.quotas().quota_refusals(),
        })
    }

    async fn quotas(&self, name: String) -> Result<QuotaList, ControlError> {
        self.list(&name, self.filesystem(&name).await?, None).await
    }

    async fn quota_set(&self, name: String, request: SetQuota) -> Result<QuotaReport, ControlError> {
        let limits = checked(&request.limits)?;
        let (fs, target) = self.target(&name, request.directory, (request.uid, request.gid)).await?;
        if target == QuotaTarget::DEFAULT_USER {
            self.files.require(Feature::DefaultQuotas)?;
            // A grace time is stored in the quota, which all these users share.
            if limits.both().iter().any(|limit| limit.soft.is_some()) {
                return Err(invalid("a default quota has only hard limits"));
            }
        }
        self.files.quotas().set_quota(fs, target, limits).await.map_err(|error| refused(&name, error))?;
        self.end_buffering(fs).await;
        self.one(&name, fs, target).await
    }

    async fn quota_remove(
        &self,
        name: String,
        directory: Option<String>,
        uid: Option<u32>,
        gid: Option<u32>,
    ) -> Result<QuotaReport, ControlError> {
        let (fs, target) = self.target(&name, directory, (uid, gid)).await?;
        self.remove(&name, fs, target).await
    }

    async fn tenant_quotas(&self) -> Result<QuotaList, ControlError> {
        self.list("the cluster", TENANT_QUOTAS, None).await
    }

    async fn tenant_quota_set(&self, name: String, limits: QuotaLimits) -> Result<QuotaReport, ControlError> {
        let limits = checked(&limits)?;
        let known = self.files.filesystems().await.map_err(|error| failed("filesystems", error))?;
        let own = Vec::from_iter(known.iter().filter(|(filesystem, _)| vfs::tenant::of(filesystem) == name));
        if own.is_empty() {
            return Err(not_found(format!("there is no tenant {name}")));
        }
        self.files.quotas().set_tenant_quota(&name, limits).await.map_err(|error| refused(&name, error))?;
        for (_, fs) in own {
            self.end_buffering(*fs).await;
        }
        self.one(&name, TENANT_QUOTAS, QuotaTarget::tenant(&name)).await
    }

    async fn tenant_quota_remove(&self, name: String) -> Result<QuotaReport, ControlError> {
        self.remove(&format!("tenant {name}"), TENANT_QUOTAS, QuotaTarget::tenant(&name)).await
    }
}
