//! Requests and reports about the settings of the cluster, and its certificates for HTTPS.

use crate::Password;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A change of settings. It is made completely or not at all.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeSettings {
    /// The new values as text, by the names of their settings. Commas separate the entries of a list.
    #[serde(default)]
    pub set: BTreeMap<String, String>,
    /// The settings that return to their defaults.
    #[serde(default)]
    pub reset: Vec<String>,
    /// A change of `admin.tls_listen` is undone unless it is confirmed within this time: 1 to 3600, by default 180.
    pub confirm_seconds: Option<u32>,
}

/// A server that speaks HTTPS.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TlsService {
    /// The console and the API.
    Admin,
    /// S3.
    S3,
}

/// A certificate for all nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetCertificate {
    /// The certificate, followed by its intermediates, in PEM; or a DER or `.pfx` file in Base64.
    pub content: Password,
    /// Its key in PEM or DER, without a passphrase. It may be in `content` instead.
    pub private_key: Option<Password>,
    /// The password of a `.pfx` file. It is not stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<Password>,
    /// The console's certificate is undone unless it is confirmed within this time: 1 to 3600, by default 180.
    pub confirm_seconds: Option<u32>,
}

/// Where a node takes a value from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettingSource {
    /// It is built in, or under `defaults` in the node's configuration file.
    Default,
    /// The setting of the cluster.
    Cluster,
    /// The node's configuration file, which overrides the setting.
    File,
}

/// The state of one setting on one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeSetting {
    /// The node's id; null on a single node.
    pub node: Option<u32>,
    /// The value that it runs with, unless there is a `problem`.
    pub value: String,
    /// Where it takes the value from.
    pub source: SettingSource,
    /// The value that waits for a restart of the node.
    pub after_restart: Option<String>,
    /// Why the node cannot apply the value. It keeps trying.
    pub problem: Option<String>,
}

/// One setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettingReport {
    /// Its name, which is also that of the option in the configuration file.
    pub name: String,
    /// The cluster's value; null if none is set.
    pub value: Option<String>,
    /// What it does.
    pub description: String,
    /// The values that it takes.
    pub accepts: String,
    /// What its numbers count; empty if it has none.
    pub unit: String,
    /// Whether a change takes effect without a restart.
    pub live: bool,
    /// Its state on each node, beginning with the one that was asked.
    pub nodes: Vec<NodeSetting>,
}

/// The public facts of a certificate.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct CertificateFacts {
    /// Its subject.
    pub subject: String,
    /// Its issuer.
    pub issuer: String,
    /// The host names and addresses that it is valid for.
    pub names: Vec<String>,
    /// When it expires, in seconds since 1970.
    pub expires: i64,
    /// Its SHA-256 fingerprint.
    pub fingerprint: String,
}

/// The certificate of one service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct CertificateReport {
    /// The service.
    pub service: TlsService,
    /// The uploaded certificate. Without one, each node signs its own.
    pub uploaded: Option<CertificateFacts>,
    /// Whether the configuration file of a node names a certificate, which that node uses instead.
    pub overridden: bool,
}

/// `plexus settings list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettingsReport {
    /// All settings.
    pub settings: Vec<SettingReport>,
    /// The certificates.
    pub certificates: Vec<CertificateReport>,
    /// The time until a change of the console's address or certificate is undone, unless it is confirmed.
    pub trial_seconds_left: Option<i64>,
    /// Where nodes differ from each other or from the settings, and what waits for the administrator.
    pub notes: Vec<String>,
    /// The nodes that did not answer.
    pub unreachable: Vec<u32>,
}
