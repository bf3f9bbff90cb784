//! Requests and reports about replication to another cluster. Times are seconds since 1970.

use crate::Password;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a filesystem is sent. An omitted field keeps its value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetReplication {
    /// Nodes of the receiver, each `HOST` or `HOST:PORT`; required at first.
    pub to: Option<Vec<String>>,
    /// The receiver's token; required at first.
    pub token: Option<Password>,
    /// The time between snapshots; 5 minutes at first.
    pub every_seconds: Option<u64>,
    /// The limit on bytes per second; 0 for none.
    pub bandwidth: Option<u64>,
    /// The lag that raises an alert; 0 for three periods, and at least 15 minutes.
    pub alert_seconds: Option<u64>,
    /// Whether the tenant's local users and groups come along, with the hashes of their passwords.
    pub users: Option<bool>,
    /// Whether nothing is sent.
    pub paused: Option<bool>,
}

/// What the receiver decides about a replica. An omitted field keeps its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicaPolicy {
    /// How long each snapshot stays after the next has arrived; a day at first.
    pub keep_seconds: Option<u64>,
    /// The same for the last snapshot of each day; 30 days at first.
    pub keep_daily_seconds: Option<u64>,
    /// How long each new snapshot is locked, also against this cluster's administrators; 0 at first.
    pub lock_seconds: Option<u64>,
    /// The lag that raises an alert; a day at first, 0 for no alert.
    pub alert_seconds: Option<u64>,
}

/// A filesystem to receive snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct AcceptReplica {
    /// Whether it may be writable, or have newer files than its source. Its present state is kept in a snapshot.
    #[serde(default)]
    #[arg(long)]
    pub replace: bool,
    /// Whether `replace` may also replace objects under retention or legal hold (S3 object lock).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, requires = "replace")]
    pub retained: bool,
    /// Whether a new filesystem is encrypted; an encrypted source needs that.
    #[serde(default)]
    #[arg(long)]
    pub encrypted: bool,
    /// Its retention and alert.
    #[serde(default)]
    #[arg(skip)]
    pub policy: ReplicaPolicy,
}

/// `plexus replication accept`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AcceptedReplica {
    /// The token for the source. It cannot be shown again.
    pub token: Password,
    /// The snapshot with what an existing filesystem held.
    pub kept: Option<String>,
}

/// The part that a filesystem has in replication.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationState {
    /// A writable source.
    Sending,
    /// A writable source that sends nothing.
    Paused,
    /// A read-only source whose last snapshot is on its way.
    Switching,
    /// A read-only source whose last snapshot has arrived.
    Switched,
    /// A replica with a token.
    Receiving,
    /// A replica without a token.
    Revoked,
    /// A former replica, now writable.
    Promoted,
}

/// The settings and the work of a source.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReplicationSource {
    /// Nodes of the receiver.
    pub to: Vec<String>,
    /// The time between snapshots.
    pub every_seconds: u64,
    /// The limit on bytes per second; 0 for none.
    pub bandwidth: u64,
    /// Whether local users and groups come along.
    pub users: bool,
    /// The snapshots that have yet to arrive.
    pub pending: Vec<String>,
    /// The bytes sent since the first owner started.
    pub sent_bytes: u64,
    /// Why the last attempt failed. It is repeated within a minute.
    pub error: Option<String>,
    /// Why the shares, exports, quotas and users were not sent.
    pub settings_error: Option<String>,
}

/// A source or a replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReplicationReport {
    /// The filesystem.
    pub filesystem: String,
    /// Its part.
    pub state: ReplicationState,
    /// The newest snapshot that has arrived.
    pub snapshot: Option<String>,
    /// The age of that snapshot, or else of the replication; null if no snapshot is expected.
    pub lag_seconds: Option<u64>,
    /// The lag that raises an alert; 0 for none.
    pub alert_seconds: u64,
    /// Null unless it is a source.
    pub source: Option<ReplicationSource>,
    /// Null unless it is or was a replica.
    pub policy: Option<ReplicaPolicy>,
    /// Up to ten files whose data the replica lacks, because the source could not read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_files: Vec<String>,
    /// Set if the source lacks a snapshot of the replica: what has happened, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diverged: Option<String>,
}

/// `plexus replication list`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Replications {
    /// One for each filesystem that takes part.
    pub replications: Vec<ReplicationReport>,
}

/// A snapshot that a source is to send.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PendingSnapshot {
    /// Its name.
    pub snapshot: String,
}

/// A setting that has come with a replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct CarriedSetting {
    /// `group`, `user`, `share`, `export` or `quota`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Its fields, without secrets.
    pub details: String,
    /// Why it was not switched on.
    pub skipped: Option<String>,
    /// How it was changed to keep out users whose ids differ between the sites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adjusted: Option<String>,
}

/// `plexus replication settings` and `activate`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct CarriedSettings {
    /// In the order in which they are switched on.
    pub settings: Vec<CarriedSetting>,
}
