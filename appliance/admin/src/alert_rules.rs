//! Requests and reports about the silences and thresholds of alerts.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Keeps alerts from being sent for a time. It replaces the silence of the same kind and subject.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct SilenceAlert {
    /// The kind of the alerts, such as `node_down`.
    pub kind: String,
    /// Their subject, such as `node 2`; all subjects if omitted.
    pub subject: Option<String>,
    /// For how long: at most a year.
    #[arg(skip)]
    pub seconds: u64,
    /// An alert that is or becomes critical is still sent.
    #[serde(default)]
    #[arg(long)]
    pub warnings_only: bool,
    /// The reason, for other administrators.
    #[arg(long, value_name = "TEXT")]
    pub comment: Option<String>,
}

/// A silence in force.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertSilence {
    /// The kind of the alerts.
    pub kind: String,
    /// Their subject; `null` for all.
    pub subject: Option<String>,
    /// Its start, in seconds since 1970.
    pub since: i64,
    /// Its end, in seconds since 1970.
    pub until: i64,
    /// Critical alerts are still sent.
    pub warnings_only: bool,
    /// The reason.
    pub comment: Option<String>,
}

/// `plexus alert silences`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertSilences {
    /// All that have not ended.
    pub silences: Vec<AlertSilence>,
    /// The kinds of alerts.
    pub kinds: Vec<String>,
}

/// The new value of a threshold.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetAlertThreshold {
    /// `null` restores the default.
    pub value: Option<u32>,
}

/// A number that decides when an alert is raised.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertThreshold {
    /// The alert's kind, a dot, and the unit.
    pub name: String,
    /// What it means.
    pub description: String,
    /// The value in force.
    pub value: u32,
    /// Its value unless it is set.
    pub default: u32,
    /// The lowest value allowed.
    pub min: u32,
    /// The highest value allowed.
    pub max: u32,
}

/// `plexus alert threshold list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AlertThresholds {
    /// All of them.
    pub thresholds: Vec<AlertThreshold>,
}
