//! Requests and reports about audit records.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Where a filesystem's audit records go. Exactly one field is set.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
#[group(required = true, multiple = false)]
pub struct SetAudit {
    /// The file to which the records are appended: an absolute path on the server.
    #[arg(long, value_name = "PATH")]
    pub file: Option<String>,
    /// `udp://HOST:PORT`, `tcp://HOST:PORT`, or the path of a datagram socket such as `/dev/log`.
    #[arg(long, value_name = "ADDRESS")]
    pub syslog: Option<String>,
    /// An http or https URL to which the records are posted.
    #[arg(long = "webhook", value_name = "URL")]
    pub webhook_url: Option<String>,
}

/// One audited filesystem. The counts are those of the node that was asked, since the sink was set or it started.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AuditReport {
    /// The filesystem's name.
    pub filesystem: String,
    /// `file`, `syslog` or `webhook`.
    pub kind: String,
    /// The path or address; of a URL only the scheme, host and port.
    pub target: String,
    /// Records that the sink has taken.
    pub delivered: u64,
    /// Records that it has not taken yet.
    pub waiting: u64,
    /// Records that were dropped because too many waited.
    pub dropped: u64,
    /// Why the latest delivery failed, if it did.
    pub problem: Option<String>,
}

/// All audited filesystems.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Audits {
    /// In the order of their names.
    pub audits: Vec<AuditReport>,
}
