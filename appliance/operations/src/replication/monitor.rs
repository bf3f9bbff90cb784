//! The state and lag of each source and replica, their alerts, and the deletion of expired snapshots.

use super::{Site, carried, history, replica, source};
use admin::{ControlError, ReplicationReport, ReplicationState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use telemetry::alerts::{self, Severity};
use types::FsId;

const LAG: &str = "replication_lag";
const DIVERGED: &str = "replication_diverged";
const ID_CLASH: &str = "replication_id_clash";
const INCOMPLETE: &str = "replication_incomplete";
const PERIOD: Duration = Duration::from_secs(3);
/// The least default for the lag that raises an alert at a source.
const ALERT_SECONDS: u64 = 900;

pub(super) async fn reports(site: &Site) -> Result<Vec<ReplicationReport>, ControlError> {
    Ok(site.filesystems().await?.into_iter().filter_map(|(name, fs)| report(site, name, fs)).collect())
}

fn report(site: &Site, filesystem: String, fs: FsId) -> Option<ReplicationReport> {
    let (replica, is_read_only) = (site.local.replica(fs), site.is_read_only(fs));
    let policy = replica.as_ref().map(|row| row.policy());
    let age = |time: i64| site.now().abs_diff(env::steady::dated(time));
    if let Some(row) = site.local.source(fs) {
        let source = source::report(site, &row);
        let source::Trouble { diverged, mut missing_files, .. } = site.rounds.trouble(fs);
        if missing_files.is_empty() && replica.is_some() {
            missing_files = site.inboxes.with(fs, |it| it.missing_files.clone());
        }
        let has_sent_all = source.pending.is_empty()
            && row.confirmed.as_deref().is_some_and(|name| history::is_named(name, history::SWITCH));
        let state = match is_read_only {
            true if has_sent_all => ReplicationState::Switched,
            true => ReplicationState::Switching,
            false if row.paused => ReplicationState::Paused,
            false => ReplicationState::Sending,
        };
        let default = row.every_seconds.saturating_mul(3).max(ALERT_SECONDS);
        return Some(ReplicationReport {
            filesystem,
            state,
            lag_seconds: (state != ReplicationState::Switched).then_some(age(row.since)),
            alert_seconds: if row.alert_seconds == 0 { default } else { row.alert_seconds },
            snapshot: row.confirmed,
            source: Some(source),
            missing_files,
            diverged,
            policy,
        });
    }
    let state = match &replica {
        None if !is_read_only => return None,
        Some(_) if !is_read_only => ReplicationState::Promoted,
        Some(row) if row.key.is_some() => ReplicationState::Receiving,
        _ => ReplicationState::Revoked,
    };
    let (row, all) = (replica.unwrap_or_default(), site.snapshots(fs));
    let newest = history::newest_received(&all);
    let since = newest.and_then(|newest| {
        // The source's clock may be ahead. It has jumped back if an earlier snapshot has a later time.
        let (arrival, created) = (history::arrival(newest)?, newest.created.seconds);
        let has_jumped = all.iter().any(|it| history::arrival(it).is_some() && it.created.seconds > created);
        Some(if has_jumped { arrival } else { arrival.min(created) })
    });
    Some(ReplicationReport {
        filesystem,
        state,
        snapshot: newest.map(|it| it.name.clone()),
        lag_seconds: (state == ReplicationState::Receiving).then_some(age(since.unwrap_or(row.since))),
        alert_seconds: row.alert_seconds,
        source: None,
        missing_files: site.inboxes.with(fs, |it| it.missing_files.clone()),
        diverged: replica::divergence(site, fs),
        policy,
    })
}

/// The message of a filesystem's alert about its lag, if it needs one.
fn lag(report: &ReplicationReport) -> Option<String> {
    let (name, limit, source) = (&report.filesystem, report.alert_seconds, report.source.as_ref());
    if limit > 0 && report.lag_seconds > Some(limit) {
        let why =
            source.and_then(|it| it.error.as_ref()).map(|error| format!(": {error}")).unwrap_or_default();
        return Some(format!("the replica of {name} is more than {limit} s behind{why}"));
    }
    source?.settings_error.as_ref().map(|error| format!("the settings of {name} are not replicated: {error}"))
}

/// The messages of alerts, by kind and subject.
type Alerts = BTreeMap<(&'static str, String), String>;

fn incomplete_alerts(site: &Site) -> Alerts {
    let findings = site.incomplete.lock().clone();
    findings
        .into_iter()
        .map(|(name, message)| ((INCOMPLETE, format!("filesystem {name}")), message))
        .collect()
}

/// `fs` and the filesystems that it was cloned from, directly or not.
///
/// A deleted origin has no name to find it by, so all deleted clones that are still in use stand in for it.
async fn lineage(site: &Site, filesystems: &[(String, FsId)], fs: FsId) -> Vec<FsId> {
    let (mut found, mut pending) = (Vec::new(), vec![fs]);
    while let Some(next) = pending.pop() {
        if found.contains(&next) {
            continue;
        }
        found.push(next);
        if !next.is_clone() {
            continue;
        }
        let Ok(Some(origin)) = site.files.snapshots().origin_of(next).await else { continue };
        if origin.is_deleted {
            let mut deleted = site.files.snapshots().filesystems_with_stripes().await.unwrap_or_default();
            deleted.retain(|id| id.is_clone() && filesystems.iter().all(|it| it.1 != *id));
            pending.extend(deleted);
        } else {
            pending.extend(filesystems.iter().find(|it| it.0 == origin.filesystem).map(|it| it.1));
        }
    }
    found
}

/// The message of the alert about ids, for a replica or a clone of one.
async fn id_clash(site: &Site, filesystems: &[(String, FsId)], name: &str, fs: FsId) -> Option<String> {
    for origin in lineage(site, filesystems, fs).await {
        let is_in_tenant =
            filesystems.iter().any(|it| it.1 == origin && vfs::tenant::of(&it.0) == vfs::tenant::of(name));
        // A source's copy of the other site's accounts is out of date.
        if is_in_tenant
            && site.local.replica(origin).is_some()
            && site.local.source(origin).is_none()
            && let Some(message) = carried::exposure(site, name, origin).await
        {
            return Some(message);
        }
    }
    None
}

async fn alerts_of(site: &Site, filesystems: Vec<(String, FsId)>) -> Alerts {
    // The report of a source or a replica replaces the scan's message.
    let mut all = incomplete_alerts(site);
    for (name, fs) in filesystems.clone() {
        if let Ok(Some(message)) = tokio::time::timeout(PERIOD, id_clash(site, &filesystems, &name, fs)).await
        {
            all.insert((ID_CLASH, format!("filesystem {name}")), message);
        }
        let Some(report) = report(site, name.clone(), fs) else { continue };
        let missing = (!report.missing_files.is_empty()).then(|| {
            format!(
                "the source could not read {}, so the replica lacks these data",
                report.missing_files.join(", ")
            )
        });
        let blocked = report.source.as_ref().and_then(|_| site.rounds.trouble(fs).blocked);
        let named = |why: String| format!("replication of {name}: {why}");
        for (kind, message) in [
            (LAG, lag(&report)),
            (DIVERGED, report.diverged.map(named)),
            (INCOMPLETE, blocked.or(missing).map(named)),
        ] {
            all.extend(message.map(|message| ((kind, format!("filesystem {name}")), message)));
        }
    }
    all
}

/// The raised alerts. They end with the owner's tenure.
#[derive(Default)]
struct Raised(Alerts);

impl Raised {
    fn set(&mut self, now: Alerts) {
        for key in std::mem::replace(&mut self.0, now).keys() {
            if !self.0.contains_key(key) {
                alerts::clear(key.0, &key.1);
            }
        }
        for (key, message) in &self.0 {
            alerts::raise(key.0, &key.1, Severity::Warning, message.as_str());
        }
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        self.set(Alerts::new());
    }
}

pub(super) async fn run(site: Arc<Site>) {
    let mut raised = Raised::default();
    tokio::time::sleep(PERIOD).await;
    site.remove_orphans().await;
    loop {
        let replicas = site.local.replicas.rows();
        for row in &replicas {
            replica::refresh_missing(&site, row.fs()).await;
        }
        if site.local.sources.rows().is_empty() && replicas.is_empty() {
            raised.set(incomplete_alerts(&site));
        } else if let Ok(all) = site.filesystems().await {
            raised.set(alerts_of(&site, all).await);
        }
        for (fs, name) in obsolete(&site) {
            if replica::is_spared(&site, fs, &name).await == Ok(false)
                && let Err(error) = site.shared.delete_snapshot(fs, &name).await
            {
                tracing::debug!(%error, snapshot = %name, "cannot delete an expired snapshot; will retry");
            }
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// A few snapshots of each filesystem to delete, so that a revocation or a longer retention soon takes effect.
fn obsolete(site: &Site) -> Vec<(FsId, String)> {
    const STEP: usize = 8;
    let (now, mut found) = (env::steady::earliest(env::steady::wall()), Vec::new());
    let mut add = |fs: FsId, snapshots: Vec<&frontend::SnapshotInfo>| {
        let unlocked = snapshots.into_iter().filter(|it| it.locked_until < Some(now));
        let spared = site.inboxes.with(fs, |it| it.spared.clone());
        found.extend(
            unlocked.filter(|it| !spared.contains(&it.name)).take(STEP).map(|it| (fs, it.name.clone())),
        );
    };
    for row in site.local.sources.rows() {
        add(row.fs(), history::superseded(&site.snapshots(row.fs()), row.confirmed.as_deref()));
    }
    for row in site.local.replicas.rows().iter().filter(|row| row.key.is_some()) {
        add(row.fs(), history::expired(&site.snapshots(row.fs()), row, now));
    }
    found
}
