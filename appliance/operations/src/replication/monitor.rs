//! The state and lag of each source and replica, their alerts, and the deletion of expired snapshots.

use super::{Site, history, source};
use admin::{ControlError, ReplicationReport, ReplicationState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use telemetry::alerts::{self, Severity};
use types::FsId;

const ALERT: &str = "replication_lag";
const PERIOD: Duration = Duration::from_secs(3);
/// The least default for the lag that raises an alert at a source.
const ALERT_SECONDS: u64 = 900;

pub(super) async fn reports(site: &Site) -> Result<Vec<ReplicationReport>, ControlError> {
    Ok(site.filesystems().await?.into_iter().filter_map(|(name, fs)| report(site, name, fs)).collect())
}

fn report(site: &Site, filesystem: String, fs: FsId) -> Option<ReplicationReport> {
    let (replica, is_read_only) = (site.local.replica(fs), site.is_read_only(fs));
    let policy = replica.as_ref().map(|row| row.policy());
    let age = |time: i64| site.now().abs_diff(env::steady::dated(time).min(time));
    if let Some(row) = site.local.source(fs) {
        let source = source::report(site, &row);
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
    // The source's clock may be ahead.
    let since =
        newest.and_then(|it| Some(history::arrival(it)?.min(it.created.seconds))).unwrap_or(row.since);
    Some(ReplicationReport {
        filesystem,
        state,
        snapshot: newest.map(|it| it.name.clone()),
        lag_seconds: (state == ReplicationState::Receiving).then_some(age(since)),
        alert_seconds: row.alert_seconds,
        source: None,
        policy,
    })
}

/// The message of a filesystem's alert, if it needs one.
fn trouble(report: &ReplicationReport) -> Option<String> {
    let (name, limit, source) = (&report.filesystem, report.alert_seconds, report.source.as_ref());
    if limit > 0 && report.lag_seconds > Some(limit) {
        let why =
            source.and_then(|it| it.error.as_ref()).map(|error| format!(": {error}")).unwrap_or_default();
        return Some(format!("the replica of {name} is more than {limit} s behind{why}"));
    }
    source?.settings_error.as_ref().map(|error| format!("the settings of {name} are not replicated: {error}"))
}

/// The messages of the raised alerts, by subject. They end with the owner's tenure.
#[derive(Default)]
struct Raised(BTreeMap<String, String>);

impl Raised {
    fn set(&mut self, reports: &[ReplicationReport]) {
        let now =
            reports.iter().filter_map(|it| Some((format!("filesystem {}", it.filesystem), trouble(it)?)));
        for subject in std::mem::replace(&mut self.0, now.collect()).keys() {
            if !self.0.contains_key(subject) {
                alerts::clear(ALERT, subject);
            }
        }
        for (subject, message) in &self.0 {
            alerts::raise(ALERT, subject, Severity::Warning, message.as_str());
        }
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        self.set(&[]);
    }
}

pub(super) async fn run(site: Arc<Site>) {
    let mut raised = Raised::default();
    tokio::time::sleep(PERIOD).await;
    site.remove_orphans().await;
    loop {
        if site.local.sources.rows().is_empty() && !site.local.has_tokens() {
            raised.set(&[]);
        } else if let Ok(all) = reports(&site).await {
            raised.set(&all);
        }
        for (fs, name) in obsolete(&site) {
            if let Err(error) = site.shared.delete_snapshot(fs, &name).await {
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
        found.extend(unlocked.take(STEP).map(|it| (fs, it.name.clone())));
    };
    for row in site.local.sources.rows() {
        add(row.fs(), history::superseded(&site.snapshots(row.fs()), row.confirmed.as_deref()));
    }
    for row in site.local.replicas.rows().iter().filter(|row| row.key.is_some()) {
        add(row.fs(), history::expired(&site.snapshots(row.fs()), row, now));
    }
    found
}
