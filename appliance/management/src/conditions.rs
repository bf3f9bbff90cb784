//! The rules that turn what the monitor observes into alerts. They do no I/O and read no clock.

use admin::{Alert, Drive, DriveHealth, DriveState, Health, Severity, Status};
use node::cluster_node::GroupOutage;
use std::time::Duration;
use telemetry::thresholds;

const DAY_SECONDS: i64 = 86_400;
/// A damaged metadata store that has another copy is out of use within this time.
const REBUILD_SECONDS: i64 = 60;
/// `nearly_full` lasts until this much more is available, so that it does not flap.
const FULL_HYSTERESIS_PERCENT: u64 = 1;
/// A drive is slow only if its mean latency is this many times the median of the others.
const SLOW_FACTOR: f64 = 5.0;
/// Longer than a fail-over or a restart.
const OUTAGE_MIN: Duration = Duration::from_secs(10);

/// The kinds that [`StorageRules`] and [`drives`] raise.
pub(super) const STORAGE_KINDS: [&str; 7] =
    ["degraded", "data_lost", "nearly_full", "damage_found", "drive_down", "drive_failing", "drive_slow"];

pub(super) fn alert(kind: &str, subject: &str, is_critical: bool, message: impl Into<String>) -> Alert {
    let severity = if is_critical { Severity::Critical } else { Severity::Warning };
    Alert {
        kind: kind.to_owned(),
        subject: subject.to_owned(),
        severity,
        message: message.into(),
        since: 0,
        silence: None,
        withheld: false,
    }
}

/// The rules for the storage, with what they remember between checks.
#[derive(Default)]
pub(super) struct StorageRules {
    damage_found: u64,
    damage_until: i64,
    /// Since when a damaged metadata store has been in use.
    unrepaired_since: Option<i64>,
    is_full: bool,
}

impl StorageRules {
    pub(super) fn check(&mut self, status: &Status, now: i64) -> Vec<Alert> {
        [protection(status), self.space(status), self.damage(status, now)].into_iter().flatten().collect()
    }

    fn space(&mut self, status: &Status) -> Option<Alert> {
        let capacity = status.capacity;
        if capacity.metadata_left == Some(0) {
            let conditions = status.cluster.iter().flat_map(|cluster| &cluster.node_conditions);
            let full =
                conditions.filter(|it| it.kind == "metadata_full").map(|it| format!(" of node {}", it.node));
            let message = format!(
                "metadata space is exhausted and writes are refused; free space on the drives' file systems{}",
                full.collect::<Vec<_>>().join(" and")
            );
            return Some(alert("nearly_full", "storage", true, message));
        }
        let (usable, available) = capacity.usable.zip(capacity.available)?;
        let is_below = |percent: u64| available < usable / 100 * percent;
        let critical = u64::from(thresholds::FULL_CRITICAL_PERCENT.get());
        let warning = u64::from(thresholds::FULL_PERCENT.get()).max(critical);
        self.is_full = is_below(warning + if self.is_full { FULL_HYSTERESIS_PERCENT } else { 0 });
        let percent = available as f64 * 100.0 / usable.max(1) as f64;
        let message =
            format!("only {percent:.1} % of the usable space is available; delete files or add drives");
        self.is_full.then(|| alert("nearly_full", "storage", is_below(critical), message))
    }

    fn damage(&mut self, status: &Status, now: i64) -> Option<Alert> {
        let admin::Integrity { found, repaired } = status.integrity;
        if found > self.damage_found {
            self.damage_until = now + DAY_SECONDS;
        }
        self.damage_found = found;
        let in_use = status.drive_faults.iter().find(|fault| fault.in_use);
        let since = self.unrepaired_since.unwrap_or(now);
        self.unrepaired_since = in_use.map(|_| since);
        let is_stuck = status.failures_left.metadata == 0 || now - since >= REBUILD_SECONDS;
        if let Some(fault) = in_use.filter(|_| is_stuck) {
            let message = format!(
                "a damaged metadata store on drive {} has no copy to repair it ({}); the daemon may not start again, so \
                 do not restart it before you have brought back missing drives or nodes, or copied all data elsewhere",
                fault.drive, fault.reason
            );
            return Some(alert("damage_found", "storage", true, message));
        }
        let message = format!(
            "damaged blocks: {found} found, {repaired} repaired; check the drives and run `plexus fsck`"
        );
        (found > 0 && now < self.damage_until).then(|| alert("damage_found", "storage", false, message))
    }
}

fn protection(status: &Status) -> Option<Alert> {
    let left = status.failures_left.data.min(status.failures_left.metadata);
    match status.health {
        Health::Healthy => None,
        Health::Degraded => {
            let is_full =
                status.capacity.metadata_left == Some(0) || status.drive_faults.iter().any(|it| it.full);
            let cause =
                if is_full { "the file system under a drive is full" } else { "protection is reduced" };
            let mut conditions = status.cluster.iter().flat_map(|cluster| &cluster.node_conditions);
            let is_planned = left > 0 && !is_full && conditions.any(|it| it.kind == "regrouping");
            let cause = if is_planned { "the shards are about to be divided again" } else { cause };
            let cause = status.why_clients_wait().unwrap_or_else(|| cause.to_owned());
            let message = format!("{cause}; further failures that are survived: {left}");
            Some(alert("degraded", "storage", left == 0, message))
        }
        Health::Lost => Some(alert(
            "data_lost",
            "storage",
            true,
            "some data cannot be read; see `plexus status` and `plexus fsck`",
        )),
    }
}

/// The drives of a node that is down are left to `node_down`.
pub(super) fn drives(drives: &[Drive], health: &[DriveHealth], is_up: impl Fn(u32) -> bool) -> Vec<Alert> {
    let mut alerts = Vec::new();
    for drive in drives.iter().filter(|drive| drive.node.is_none_or(&is_up)) {
        let subject = format!("drive {}", drive.id);
        let place =
            drive.node.map_or_else(|| drive.path.clone(), |node| format!("{} on node {node}", drive.path));
        let mut raise = |kind, what: String| {
            alerts.push(alert(kind, &subject, false, format!("{subject} ({place}) {what}")))
        };
        if matches!(drive.state, DriveState::Failed | DriveState::Missing) {
            let state = if drive.state == DriveState::Failed { "has failed" } else { "is missing" };
            raise("drive_down", format!("{state}; see `plexus drive replace`"));
            continue;
        }
        let Some(own) = health.iter().find(|health| health.id == drive.id) else { continue };
        let DriveHealth { errors, damaged_chunks, latency_ms, .. } = *own;
        if errors > 0 || damaged_chunks >= u64::from(thresholds::DAMAGED_CHUNKS.get()) {
            let advice = if errors > 0 {
                "if its disk was disconnected, attach it and restart the daemon; otherwise replace it"
            } else {
                "replace it"
            };
            raise(
                "drive_failing",
                format!("is failing (I/O errors: {errors}, damaged chunks: {damaged_chunks}); {advice}"),
            );
        }
        let mut others: Vec<f64> =
            health.iter().filter(|it| it.id != drive.id).filter_map(|it| it.latency_ms).collect();
        others.sort_by(f64::total_cmp);
        let slow_ms = f64::from(thresholds::SLOW_MS.get());
        let usual = others.get(others.len() / 2).copied().unwrap_or(slow_ms);
        if let Some(latency) = latency_ms.filter(|latency| *latency > slow_ms.max(usual * SLOW_FACTOR)) {
            raise("drive_slow", format!("takes {latency:.0} ms per request; check the disk and its link"));
        }
    }
    alerts
}

pub(super) fn node(id: u32, silence: Duration) -> Option<Alert> {
    let message = format!(
        "node {id} does not answer the cluster; start it, check the network to it if it runs, or see `plexus node remove`"
    );
    (silence.as_secs() >= u64::from(thresholds::NODE_DOWN_SECONDS.get()))
        .then(|| alert("node_down", &format!("node {id}"), false, message))
}

pub(super) fn owner(absence: Duration) -> Option<Alert> {
    let message = "this node reaches no first owner, so its clients wait unless another node relays; check its links, and that a majority of the voters is up";
    (absence >= OUTAGE_MIN).then(|| alert("no_owner", "cluster", true, message))
}

/// `voters` has the node of each of the group's voters, and whether that is up.
pub(super) fn group(subject: &str, outage: GroupOutage, voters: &[(u32, bool)]) -> Option<Alert> {
    let down = Vec::from_iter(voters.iter().filter(|(_, is_up)| !is_up).map(|(id, _)| format!("node {id}")));
    let advice = if !down.is_empty() && 2 * down.len() >= voters.len() {
        format!(
            "its voters have no majority without {}; if they cannot return, see `plexus cluster recover`",
            down.join(" and ")
        )
    } else {
        "check that node, its log and the network to it".to_owned()
    };
    let message = format!("{outage}, and its clients wait; {advice}");
    (outage.duration >= OUTAGE_MIN).then(|| alert("no_owner", subject, true, message))
}

/// `failure` says for how long, and why, the status has not been available.
pub(super) fn status(failure: Option<(Duration, &str)>) -> Option<Alert> {
    let (_, why) = failure.filter(|(duration, _)| *duration >= OUTAGE_MIN * 3)?;
    Some(alert("not_responding", "storage", true, format!("the state of the storage cannot be read: {why}")))
}

pub(super) fn clock(id: u32, ahead_us: i64) -> Option<Alert> {
    let message =
        format!("the clock of node {id} is {:+.1} s from the cluster's; check NTP", ahead_us as f64 / 1e6);
    (ahead_us.unsigned_abs() > u64::from(thresholds::SKEW_MS.get()) * 1000)
        .then(|| alert("clock_skew", &format!("node {id}"), false, message))
}

/// `loss` describes the latest batch that a node has refused.
pub(super) fn lost_batch(subject: &str, loss: &str, age: Duration) -> Option<Alert> {
    (age.as_secs() < DAY_SECONDS.unsigned_abs())
        .then(|| alert("write_behind_lost", subject, false, format!("{loss}; write that directory again")))
}

pub(super) fn certificate(subject: &str, expiry: i64, now: i64) -> Option<Alert> {
    let days = (expiry - now).div_euclid(DAY_SECONDS);
    let message = match days {
        ..0 => format!("the {subject} has expired; renew it"),
        _ => format!("the {subject} expires in {} h; renew it", (expiry - now) / 3600),
    };
    let is_critical = days < i64::from(thresholds::EXPIRY_CRITICAL_DAYS.get());
    (is_critical || days < i64::from(thresholds::EXPIRY_DAYS.get()))
        .then(|| alert("certificate_expiring", subject, is_critical, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn kinds(alerts: impl IntoIterator<Item = Alert>) -> String {
        let mark = |alert: Alert| alert.kind + if alert.severity == Severity::Critical { "!" } else { "" };
        alerts.into_iter().map(mark).collect::<Vec<_>>().join(" ")
    }

    fn healthy() -> Status {
        let capacity = admin::Capacity { usable: Some(1000), available: Some(500), ..Default::default() };
        serde_json::from_value(json!({
            "health": "healthy", "failures_left": { "data": 1, "metadata": 1 }, "capacity": capacity,
            "integrity": admin::Integrity::default(), "background": admin::Background::default(),
            "version": "", "uptime_seconds": 0,
        }))
        .unwrap()
    }

    #[test]
    fn storage_alerts_are_raised_and_cleared() {
        let (mut rules, mut status) = (StorageRules::default(), healthy());
        let mut step = |now, change: &dyn Fn(&mut Status)| {
            change(&mut status);
            kinds(rules.check(&status, now))
        };
        assert_eq!(step(0, &|it| it.health = Health::Degraded), "degraded");
        assert_eq!(step(0, &|it| it.failures_left.data = 0), "degraded!");
        assert_eq!(step(0, &|it| it.health = Health::Lost), "data_lost!");
        assert_eq!(step(0, &|it| it.health = Health::Healthy), "");
        for (available, expected) in
            [(105, ""), (99, "nearly_full"), (29, "nearly_full!"), (105, "nearly_full"), (110, "")]
        {
            assert_eq!(step(0, &|it| it.capacity.available = Some(available)), expected, "{available}");
        }
        assert_eq!(step(0, &|it| it.capacity.metadata_left = Some(0)), "nearly_full!");
        assert_eq!(step(0, &|it| it.capacity.metadata_left = Some(1)), "");
        assert_eq!(step(5, &|it| it.integrity.found = 1), "damage_found");
        assert_eq!(step(DAY_SECONDS, &|it| it.integrity.repaired = 1), "damage_found");
        assert_eq!(step(DAY_SECONDS + 5, &|_| ()), "");
    }

    #[test]
    fn a_damaged_store_that_is_not_replaced_is_critical() {
        let (mut rules, mut status) = (StorageRules::default(), healthy());
        status.integrity.found = 1;
        status.drive_faults.push(admin::DriveFault { in_use: true, ..admin::DriveFault::default() });
        let over_time = [0, REBUILD_SECONDS, 2 * DAY_SECONDS].map(|now| kinds(rules.check(&status, now)));
        assert_eq!(over_time, ["damage_found", "damage_found!", "damage_found!"]);
        status.failures_left.metadata = 0;
        assert_eq!(kinds(StorageRules::default().check(&status, 0)), "damage_found!");
        status.drive_faults.clear();
        assert_eq!(kinds(rules.check(&status, 2 * DAY_SECONDS)), "");
    }

    #[test]
    fn drive_alerts_are_raised_and_cleared() {
        let check = |state: &str, errors: u64, damaged_chunks: u64, latencies: [f64; 2], is_up: bool| {
            let drive = json!({ "id": 0, "path": "d", "state": state, "size": 1, "used": 0, "node": 1 });
            let health = [0, 1].map(|id| DriveHealth {
                id,
                errors,
                damaged_chunks,
                latency_ms: Some(latencies[id as usize]),
            });
            kinds(drives(&[serde_json::from_value(drive).unwrap()], &health, |_| is_up))
        };
        assert_eq!(check("failed", 1, 0, [1.0, 1.0], true), "drive_down");
        assert_eq!(check("missing", 0, 0, [1.0, 1.0], true), "drive_down");
        assert_eq!(check("missing", 0, 0, [1.0, 1.0], false), "");
        assert_eq!(check("serving", 1, 0, [1.0, 1.0], true), "drive_failing");
        assert_eq!(check("serving", 0, 10, [1.0, 1.0], true), "drive_failing");
        assert_eq!(check("serving", 0, 0, [900.0, 10.0], true), "drive_slow");
        assert_eq!(check("serving", 0, 0, [900.0, 800.0], true), "", "all drives are busy");
        assert_eq!(check("filling", 0, 9, [400.0, 1.0], true), "");
    }

    #[test]
    fn node_alerts_are_raised_and_cleared() {
        let (long, short) = (Duration::from_secs(60), Duration::from_secs(4));
        assert_eq!([long, short].map(|it| kinds(node(2, it))), ["node_down", ""]);
        let outage = |duration| GroupOutage { group: 1, node: Some(2), duration };
        assert_eq!([long, short].map(|it| kinds(group("shard group 1", outage(it), &[]))), ["no_owner!", ""]);
        let names_the_nodes = |is_up| {
            let alert = group("shard group 1", outage(long), &[(2, false), (4, true), (7, is_up)]);
            alert.is_some_and(|it| it.message.contains("no majority without node 2 and node 7"))
        };
        assert_eq!([false, true].map(names_the_nodes), [true, false]);
        assert_eq!([long, short].map(|it| kinds(owner(it))), ["no_owner!", ""]);
        assert_eq!([long, short].map(|it| kinds(status(Some((it, "timeout"))))), ["not_responding!", ""]);
        assert_eq!([-600_000, 600_000, 30].map(|it| kinds(clock(2, it))), ["clock_skew", "clock_skew", ""]);
        assert_eq!(
            [long, long * 1440].map(|it| kinds(lost_batch("mounts", "", it))),
            ["write_behind_lost", ""]
        );
        let expiring = [-1, 20, 21].map(|days| kinds(certificate("certificate", days * DAY_SECONDS, 0)));
        assert_eq!(expiring, ["certificate_expiring!", "certificate_expiring", ""]);
    }
}
