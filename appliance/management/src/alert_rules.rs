//! The table of the alerts' silences and thresholds. Format: docs/formats/administration.md.

use super::{conflict, invalid, not_found};
use admin::{Alert, AlertSilence, AlertThreshold, ControlError, Severity, SilenceAlert};
use serde::{Deserialize, Serialize};
use settings::table::Table;
use std::sync::Arc;
use telemetry::thresholds;

pub(super) const TABLE: &str = settings::ALERT_RULES_TABLE;
const SILENCES_MAX: usize = 100;
const SILENCE_SECONDS_MAX: u64 = 366 * 86_400;
const TEXT_BYTES_MAX: usize = 512;

/// Every kind of alert. A test compares this with the sources, and with the remedies in docs/guide/alerts.md.
pub(super) const KINDS: &[&str] = &[
    "archive_damaged",
    "archive_failed",
    "audit_sink_down",
    "background_failed",
    "certificate_expiring",
    "client_limit",
    "clock_jump",
    "clock_skew",
    "damage_found",
    "data_lost",
    "data_tampered",
    "degraded",
    "directory_clock_skew",
    "directory_rotation_failed",
    "directory_unreachable",
    "disk_failing",
    "drive_down",
    "drive_failing",
    "drive_flapping",
    "drive_hung",
    "drive_slow",
    "filesystem_locked",
    "heads_down",
    "import_incomplete",
    "kerberos_library_missing",
    "key_file",
    "key_server",
    "lifecycle_failed",
    "log_incomplete",
    "metadata_inconsistent",
    "nearly_full",
    "no_owner",
    "node_down",
    "node_flapping",
    "not_responding",
    "object_store_failing",
    "packet_loss",
    "path_missing",
    "port_down",
    "quota",
    "rebuild_waiting",
    "replication_diverged",
    "replication_id_clash",
    "replication_incomplete",
    "replication_lag",
    "setting_not_applied",
    "sink_failing",
    "snapshot_damaged",
    "snapshot_failed",
    "tenant_not_served",
    "tier_copy",
    "tier_full",
    "tier_object_damaged",
    "write_behind_lost",
];

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Rule {
    Silence(AlertSilence),
    Threshold { name: String, value: u32 },
}

impl Rule {
    fn silence(&self) -> Option<&AlertSilence> {
        if let Rule::Silence(silence) = self { Some(silence) } else { None }
    }

    fn value_of(&self, threshold: &str) -> Option<u32> {
        match self {
            Rule::Threshold { name, value } if name == threshold => Some(*value),
            _ => None,
        }
    }
}

/// The subject as alerts have it. Other commands name a node or drive by its bare id, which would match no alert.
fn full_subject(kind: &str, subject: String) -> Result<String, ControlError> {
    let noun = match kind {
        "clock_jump" | "clock_skew" | "log_incomplete" | "node_down" | "node_flapping" | "packet_loss"
        | "port_down" => "node",
        _ if kind.starts_with("drive_") => "drive",
        _ => return Ok(subject),
    };
    let id = subject.to_lowercase().trim_start_matches(noun).trim().parse::<u32>();
    id.map(|id| format!("{noun} {id}"))
        .map_err(|_| invalid(format!("the subject of {kind} is the id of a {noun}, such as 2")))
}

/// Drops the silences that have ended, and takes out the one of this kind and subject.
fn take_silence(rows: &mut Vec<Rule>, kind: &str, subject: Option<&str>, now: i64) -> Option<AlertSilence> {
    rows.retain(|row| {
        row.silence()
            .is_none_or(|it| env::steady::earliest(now) < it.until && !env::steady::is_future(it.since, now))
    });
    let is_same =
        |row: &Rule| row.silence().is_some_and(|it| it.kind == kind && it.subject.as_deref() == subject);
    let at = rows.iter().position(is_same)?;
    rows.remove(at).silence().cloned()
}

/// The longest of the silences that cover `alert`.
pub(super) fn silence_of(silences: &[AlertSilence], alert: &Alert) -> Option<AlertSilence> {
    let covers = |it: &&AlertSilence| {
        it.kind == alert.kind
            && it.subject.as_ref().is_none_or(|subject| *subject == alert.subject)
            && (!it.warnings_only || alert.severity == Severity::Warning)
    };
    silences.iter().filter(covers).max_by_key(|it| it.until).cloned()
}

pub(super) struct AlertRules(Arc<Table<Rule>>);

impl AlertRules {
    /// Puts the thresholds in force, now and whenever a read of the table finds them changed.
    pub(super) fn new(table: Arc<Table<Rule>>) -> AlertRules {
        table.publish_to(|rows: &[Rule]| {
            thresholds::ALL.iter().for_each(|it| it.set(rows.iter().find_map(|row| row.value_of(it.name))));
        });
        AlertRules(table)
    }

    pub(super) fn silences(&self, now: i64) -> Vec<AlertSilence> {
        self.0
            .rows()
            .iter()
            .filter_map(Rule::silence)
            .filter(|it| env::steady::latest(now) < it.until && !env::steady::is_future(it.since, now))
            .cloned()
            .collect()
    }

    pub(super) async fn silence(
        &self,
        request: SilenceAlert,
        now: i64,
    ) -> Result<AlertSilence, ControlError> {
        let SilenceAlert { kind, subject, seconds, warnings_only, comment } = request;
        if !KINDS.contains(&kind.as_str()) {
            return Err(invalid(format!("{kind:?} is not a kind of alert; see `plexus alert list`")));
        }
        if !(1..=SILENCE_SECONDS_MAX).contains(&seconds) {
            return Err(invalid("a silence lasts between a second and a year"));
        }
        if subject.iter().chain(&comment).any(|text| !(1..=TEXT_BYTES_MAX).contains(&text.len())) {
            return Err(invalid(format!("a subject or comment has between 1 and {TEXT_BYTES_MAX} bytes")));
        }
        let subject = subject.map(|it| full_subject(&kind, it)).transpose()?;
        let since = env::steady::latest(now);
        let until = since.saturating_add_unsigned(seconds);
        let new = AlertSilence { kind, subject, since, until, warnings_only, comment };
        let add = move |rows: &mut Vec<Rule>| {
            take_silence(rows, &new.kind, new.subject.as_deref(), now);
            if rows.iter().filter_map(Rule::silence).count() >= SILENCES_MAX {
                return Err(conflict(format!("the limit of {SILENCES_MAX} silences is reached")));
            }
            rows.push(Rule::Silence(new.clone()));
            Ok(new.clone())
        };
        self.0.update(add).await
    }

    pub(super) async fn unsilence(
        &self,
        kind: String,
        subject: Option<String>,
        now: i64,
    ) -> Result<(), ControlError> {
        let subject = subject.map(|it| full_subject(&kind, it)).transpose()?;
        let remove = move |rows: &mut Vec<Rule>| {
            let what = format!("silence for {} of the kind", subject.as_deref().unwrap_or("all subjects"));
            take_silence(rows, &kind, subject.as_deref(), now)
                .map(drop)
                .ok_or_else(|| not_found(&what, &kind))
        };
        self.0.update(remove).await
    }

    pub(super) fn thresholds(&self) -> Vec<AlertThreshold> {
        self.0.refresh();
        let report = |it: &&thresholds::Threshold| AlertThreshold {
            name: it.name.to_owned(),
            description: it.description.to_owned(),
            value: it.get(),
            default: it.default,
            min: *it.range.start(),
            max: *it.range.end(),
        };
        thresholds::ALL.iter().map(report).collect()
    }

    pub(super) async fn set_threshold(&self, name: String, value: Option<u32>) -> Result<(), ControlError> {
        let threshold = thresholds::ALL.iter().find(|it| it.name == name);
        let range = &threshold.ok_or_else(|| not_found("threshold", &name))?.range;
        if value.is_some_and(|value| !range.contains(&value)) {
            return Err(invalid(format!("{name} must be between {} and {}", range.start(), range.end())));
        }
        let set = move |rows: &mut Vec<Rule>| {
            rows.retain(|row| row.value_of(&name).is_none());
            rows.extend(value.map(|value| Rule::Threshold { name: name.clone(), value }));
            Ok(())
        };
        self.0.update(set).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_frozen() {
        let frozen = concat!(
            "plexus-alert-rules 1 b42a9605\n",
            r#"[{"silence":{"kind":"quota","subject":"s","since":1,"until":9,"warnings_only":true,"comment":"c"}},{"threshold":{"name":"quota.percent","value":80}}]"#,
            "\n"
        );
        let format = settings::table_file::format::<Rule>(TABLE);
        let rows = (format.decode)(TABLE, frozen).unwrap();
        assert_eq!((rows[0].silence().unwrap().until, rows[1].value_of("quota.percent")), (9, Some(80)));
        assert_eq!((format.encode)(TABLE, &rows).unwrap(), frozen);
    }
}
