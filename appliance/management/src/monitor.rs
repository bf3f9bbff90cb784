//! Checks for alerts, and logs and sends their changes.
//!
//! One node of a cluster reports: the owner, or without one the lowest node that is up. The others copy its
//! findings. A node that begins to report collects these copies, and a former reporter hands over what it sent, so
//! that an alert is neither repeated nor left without its end.

use super::alert_rules::silence_of;
use super::conditions::{self, StorageRules};
use super::peers::Question;
use super::sinks::Change;
use super::{Front, State};
use admin::{Alert, AlertSilence, ErrorKind, Event, Health};
use env::Clock;
use node::cluster_node::{Availability, ClusterNode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const PERIOD: Duration = Duration::from_secs(5);
/// The shortest pause between two checks.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// The alerts by their origin. Those of an origin that cannot be checked stay as they were.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Findings {
    storage: Vec<Alert>,
    availability: Vec<Alert>,
    /// By node; 0 on a single node.
    local: BTreeMap<u32, Vec<Alert>>,
}

impl Findings {
    /// Critical ones first, and each kind and subject once.
    fn list(&self) -> Vec<Alert> {
        let all = self.storage.iter().chain(&self.availability).chain(self.local.values().flatten());
        let unique: BTreeMap<_, _> = all.map(|alert| ((&alert.kind, &alert.subject), alert)).collect();
        let mut alerts: Vec<Alert> = unique.into_values().cloned().collect();
        alerts.sort_by_key(|alert| std::cmp::Reverse(alert.severity));
        alerts
    }

    /// Sets each alert's `since` and `silence`, and returns the changes from `before`. An alert is raised again when
    /// it has become more urgent, and when its silence has ended.
    fn compare(&mut self, before: &[Alert], silences: &[AlertSilence], now: i64) -> Vec<Change> {
        let find = |all: &[Alert], alert: &Alert| {
            all.iter().find(|it| it.kind == alert.kind && it.subject == alert.subject).cloned()
        };
        for alert in
            self.storage.iter_mut().chain(&mut self.availability).chain(self.local.values_mut().flatten())
        {
            let old = find(before, alert);
            alert.since = old.as_ref().map_or(now, |old| old.since);
            alert.silence = silence_of(silences, alert);
            alert.withheld = alert.silence.is_some() && old.is_none_or(|old| old.withheld);
        }
        let after = self.list();
        let raised = after.iter().filter(|alert| {
            find(before, alert).is_none_or(|old| {
                old.severity < alert.severity || (old.silence.is_some() && alert.silence.is_none())
            })
        });
        let cleared = before.iter().filter(|alert| find(&after, alert).is_none());
        let change = |state| move |alert: &Alert| Change { state, alert: alert.clone() };
        raised.map(change("raised")).chain(cleared.map(change("cleared"))).collect()
    }
}

/// Whether the sinks get a change. They get the end of a silenced alert if they have got its start.
fn is_sent(Change { state, alert }: &Change) -> bool {
    if *state == "cleared" { !alert.withheld } else { alert.silence.is_none() }
}

/// The alerts of the last check, with the silences that are in force now.
pub(super) fn active(state: &State) -> Vec<Alert> {
    let (mut alerts, silences) = (state.alerts.list(), state.alert_rules.silences(state.now()));
    for alert in &mut alerts {
        alert.silence = silence_of(&silences, alert);
    }
    alerts
}

/// The result of the last check.
#[derive(Default)]
pub(super) struct Active {
    findings: Mutex<Findings>,
    /// Whether the findings are this node's own.
    is_reporting: AtomicBool,
    /// The alerts of this node's last report, until the next reporter has fetched them.
    to_hand_over: Mutex<Vec<Alert>>,
    health: Mutex<Option<Health>>,
    wanted: Notify,
}

impl Active {
    pub(super) fn list(&self) -> Vec<Alert> {
        self.findings.lock().list()
    }

    /// The findings, if they are this node's own.
    pub(super) fn reported(&self) -> Option<Findings> {
        self.is_reporting.load(Ordering::Acquire).then(|| self.findings.lock().clone())
    }

    pub(super) fn check_soon(&self) {
        self.wanted.notify_one();
    }

    /// Checks soon if a caller has seen the health change.
    pub(super) fn observe(&self, health: Health) {
        if self.health.lock().replace(health).is_some_and(|old| old != health) {
            self.check_soon();
        }
    }
}

/// A node's reply to the reporting node.
#[derive(Serialize, Deserialize)]
pub(super) struct NodeAlerts {
    node: u32,
    local: Vec<Alert>,
    /// Alerts that an earlier reporter has sent as raised.
    sent: Vec<Alert>,
}

fn reporter(node: &ClusterNode) -> Option<u32> {
    node.owner().or_else(|| node.reports().into_keys().min())
}

pub(super) fn node_alerts(state: &State, reporter_is_new: bool) -> Option<NodeAlerts> {
    let node = state.node()?;
    let mut sent = if reporter_is_new { state.alerts.list() } else { Vec::new() };
    if reporter(node) != Some(node.id()) {
        sent.append(&mut state.alerts.to_hand_over.lock());
    }
    Some(NodeAlerts { node: node.id(), local: local_alerts(state), sent })
}

/// The alerts that only this node can see.
fn local_alerts(state: &State) -> Vec<Alert> {
    let raised = telemetry::alerts::raised().into_iter().map(|it| {
        conditions::alert(
            it.kind,
            &it.subject,
            it.severity == telemetry::alerts::Severity::Critical,
            it.message,
        )
    });
    let mut alerts: Vec<Alert> = raised.collect();
    alerts.extend(crate::options::report::alerts(state));
    let node = state.node();
    alerts.extend(crate::clock::alert(node.map_or(1, |node| node.id())));
    let expiries = [
        ("administration", state.console.port.address().and(state.console.certificate.expiry())),
        ("S3", crate::options::uploads::s3_expiry(&state.options)),
        ("cluster", node.and_then(|node| control::authority::expiry(&node.credentials().certificate))),
    ];
    let of_node = node.map(|node| format!(" of node {}", node.id())).unwrap_or_default();
    if let Some((at, loss)) = &*frontend::metrics::LAST_REFUSED_BATCH.lock() {
        alerts.extend(conditions::lost_batch(&format!("mounts{of_node}"), loss, at.elapsed()));
    }
    for (name, expiry) in expiries {
        let subject = format!("{name} certificate{of_node}");
        alerts.extend(
            expiry.and_then(|expiry| conditions::certificate(&subject, expiry, crate::clock::latest())),
        );
    }
    if let Some(node) = node {
        if node.has_incomplete_log() {
            let subject = format!("node {}", node.id());
            let message = format!(
                "the voter on {subject} has lost log records, and abstains until the other voters have supplied them; start those, or if there are none, see `plexus cluster recover`"
            );
            alerts.push(conditions::alert("log_incomplete", &subject, true, message));
        }
        let (cluster, own) = (node.clock().now(), env::SystemClock::new().now());
        let nanoseconds = i64::from(own.nanoseconds) - i64::from(cluster.nanoseconds);
        alerts.extend(conditions::clock(
            node.id(),
            (own.seconds - cluster.seconds) * 1_000_000 + nanoseconds / 1000,
        ));
    }
    alerts
}

struct Monitor {
    front: Front,
    rules: StorageRules,
    /// When a check first found the cluster without an owner.
    ownerless_since: Option<Instant>,
    last_status: Instant,
}

/// Checks until the task is aborted.
pub(super) async fn run(front: Front) {
    let (state, now) = (front.state.clone(), Instant::now());
    let mut monitor =
        Monitor { front, rules: StorageRules::default(), ownerless_since: None, last_status: now };
    loop {
        sleep(PAUSE_MIN).await;
        drop(state.logins.keep_first_password());
        monitor.check().await;
        drop(timeout(PERIOD - PAUSE_MIN, state.alerts.wanted.notified()).await);
    }
}

impl Monitor {
    async fn check(&mut self) {
        let state = self.front.state.clone();
        // This also puts thresholds in force that were set on another node.
        let silences = state.alert_rules.silences(state.now());
        let mut findings = state.alerts.findings.lock().clone();
        let mut before = findings.list();
        let (mut own_id, mut has_owner) = (0, true);
        findings.availability.clear();
        if let Some(peers) = state.node().and(state.peers.as_ref()) {
            let (node, topology, owner) = (&peers.node, peers.node.topology(), peers.node.owner());
            (own_id, has_owner) = (node.id(), owner.is_some());
            if has_owner || topology.layout.is_none() {
                self.ownerless_since = None;
            } else {
                self.ownerless_since.get_or_insert_with(Instant::now);
            }
            let members: Vec<u32> = topology.members().map(|member| member.id).collect();
            if let Some(reporter) = reporter(node).filter(|id| *id != own_id) {
                state.alerts.is_reporting.store(false, Ordering::Release);
                self.last_status = Instant::now();
                if let Some(copy) = peers.ask(reporter, Question::Alerts).await {
                    *state.alerts.findings.lock() = copy;
                }
                return;
            }
            findings.local.retain(|id, _| members.contains(id));
            let is_new = !state.alerts.is_reporting.load(Ordering::Acquire);
            for NodeAlerts { node, local, sent } in peers.ask_all(Question::NodeAlerts { is_new }).await.0 {
                findings.local.insert(node, local);
                for alert in sent {
                    if !before.iter().any(|it| it.kind == alert.kind && it.subject == alert.subject) {
                        before.push(alert);
                    }
                }
            }
            // An outage that has been reported goes on, however briefly this node has seen it.
            let seen = |kind: &str, subject: &str, duration| {
                if before.iter().any(|it| it.kind == kind && it.subject == subject) {
                    Duration::MAX
                } else {
                    duration
                }
            };
            for id in members.into_iter().filter(|id| !node.is_up(*id)) {
                let silence = seen("node_down", &format!("node {id}"), node.silence_of(id));
                findings.availability.extend(conditions::node(id, silence));
            }
            if has_owner {
                for mut outage in Availability(node).outages() {
                    let subject = format!("shard group {}", outage.group);
                    outage.duration = seen("no_owner", &subject, outage.duration);
                    let topology = node.topology();
                    let hosts = topology
                        .voters_of_group(outage.group)
                        .iter()
                        .map(|it| control::topology::node_of_voter(it.id));
                    let voters = Vec::from_iter(hosts.map(|id| (id, node.is_up(id))));
                    findings.availability.extend(conditions::group(&subject, outage, &voters));
                }
            } else {
                findings.availability.extend(conditions::owner(seen(
                    "no_owner",
                    "cluster",
                    self.ownerless_since.map_or(Duration::ZERO, |since| since.elapsed()),
                )));
            }
        }
        findings.local.insert(own_id, local_alerts(&state));
        let failure = if has_owner { self.check_storage(&mut findings).await.err() } else { None };
        if !has_owner || failure.is_some() {
            let is_unchecked = |alert: &&Alert| {
                conditions::STORAGE_KINDS.contains(&alert.kind.as_str()) && alert.subject != "fsck"
            };
            findings.storage = before.iter().filter(is_unchecked).cloned().collect();
        }
        if failure.is_none() {
            self.last_status = Instant::now();
        }
        findings
            .availability
            .extend(conditions::status(failure.as_deref().map(|why| (self.last_status.elapsed(), why))));
        let changes = findings.compare(&before, &silences, state.now());
        *state.alerts.to_hand_over.lock() = findings.list();
        *state.alerts.findings.lock() = findings;
        state.alerts.is_reporting.store(true, Ordering::Release);
        state.sinks.enqueue(&changes.iter().filter(|change| is_sent(change)).cloned().collect::<Vec<_>>());
        for Change { state: change, alert } in changes {
            tracing::info!(kind = alert.kind, "alert {change}: {}", alert.message);
            let (actor, source, action) =
                ("(plexus)".to_owned(), "daemon".to_owned(), format!("alert_{change}"));
            let details = format!("{}: {}", alert.kind, alert.message);
            state.log(Event { time: 0, node: None, actor, source, action, details, error: None }).await;
        }
    }

    async fn check_storage(&mut self, findings: &mut Findings) -> Result<(), String> {
        let Front { state, daemon } = &self.front;
        let read = async { tokio::try_join!(daemon.status(), daemon.drives(), daemon.drive_health()) };
        let (status, drives, health) = match timeout(STATUS_TIMEOUT, read).await {
            Ok(Ok(all)) => all,
            // The daemon has no storage yet.
            Ok(Err(error)) if error.kind == ErrorKind::NotYet => return Ok(()),
            Ok(Err(error)) => return Err(error.message),
            Err(_) => return Err("the request timed out".to_owned()),
        };
        let is_up = |id| state.node().is_none_or(|node| node.is_up(id));
        findings.storage = self.rules.check(&status, env::BootClock.monotonic().as_secs().cast_signed());
        findings.storage.extend(conditions::drives(&drives.drives, &health.drives, is_up));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_is_sent_when_it_begins_gets_worse_and_ends() {
        let mut before = Vec::new();
        let mut step = |now, is_critical: Option<bool>| {
            let storage =
                is_critical.map(|it| conditions::alert("degraded", "storage", it, format!("at {now}")));
            let mut findings = Findings { storage: storage.into_iter().collect(), ..Findings::default() };
            let changes = findings.compare(&before, &[], now);
            before = findings.list();
            changes.iter().map(|change| (change.state, change.alert.since)).collect::<Vec<_>>()
        };
        assert_eq!(step(1, Some(false)), [("raised", 1)]);
        assert_eq!(step(2, Some(false)), []);
        assert_eq!(step(3, Some(true)), [("raised", 1)]);
        assert_eq!(step(4, None), [("cleared", 1)]);
    }

    #[test]
    fn a_silence_hides_neither_the_end_of_a_sent_alert_nor_one_that_outlasts_it() {
        let (kind, mut before) = ("degraded".to_owned(), Vec::new());
        let silence =
            [AlertSilence { kind, subject: None, since: 2, until: 9, warnings_only: true, comment: None }];
        for (now, is_critical, expected) in [
            (1, Some(false), "raised"),
            (2, Some(false), ""),
            (3, None, "cleared"),
            (4, Some(false), ""),
            (5, None, ""),
            (6, Some(true), "raised"),
            (7, Some(false), ""),
            (7, None, "cleared"),
            (8, Some(false), ""),
            (9, Some(false), "raised"),
        ] {
            let storage = is_critical.map(|it| conditions::alert("degraded", "storage", it, ""));
            let mut findings = Findings { storage: storage.into_iter().collect(), ..Findings::default() };
            let changes = findings.compare(&before, &silence[..usize::from((2..9).contains(&now))], now);
            before = findings.list();
            let sent: String = changes.iter().filter(|it| is_sent(it)).map(|it| it.state).collect();
            assert_eq!(sent, expected, "at {now}");
        }
    }
}
