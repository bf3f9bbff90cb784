//! Requests and reports about compression, encryption at rest and key servers.

use crate::Password;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The message with which a request is refused that needs `POST /v1/encryption/enable` first.
pub const ENCRYPTION_IS_OFF: &str =
    "encryption is not enabled: a cluster administrator must run `plexus encryption enable` first";
/// Stands for the key file where a key server is named.
pub const KEY_FILE: &str = "key-file";

/// How a filesystem's new data are compressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Compression {
    /// Not at all.
    #[default]
    None,
    /// Fast.
    Lz4,
    /// Smaller and slower.
    Zstd,
}

/// A change of how a filesystem is stored. An omitted field keeps its value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetEncoding {
    /// The compression of data written from now on.
    pub compression: Option<Compression>,
    /// True encrypts the filesystem, and its existing data in the background. That cannot be undone.
    pub encrypted: Option<bool>,
    /// The key server that wraps its key, or `key-file`.
    pub key_server: Option<String>,
}

/// How a filesystem is stored.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct EncodingReport {
    /// The compression of new data.
    pub compression: Compression,
    /// Bytes in its stripes, before compression.
    pub plain_bytes: u64,
    /// The same after compression, without parity.
    pub stored_bytes: u64,
    /// Whether it is encrypted.
    pub encrypted: bool,
    /// If so, the key server that wraps its key, or `key-file`.
    pub key_server: Option<String>,
    /// The other filesystems that have the same key, as a clone and its origin do. Only the reply to a change lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shares_key_with: Vec<String>,
    /// Why its key is not available, if it is not. Its data can be neither read nor written then.
    pub locked: Option<String>,
    /// Whether data from before its encryption may still be unencrypted.
    pub converting: bool,
    /// The bytes of those data, once they are counted.
    pub unencrypted_bytes: Option<u64>,
}

/// The cluster's keys, without secrets.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct EncryptionStatus {
    /// Whether metadata are encrypted, and filesystems can be.
    pub enabled: bool,
    /// The key file's path on the owner, after symbolic links.
    pub key_file: String,
    /// Why the owner could not start again with that file.
    pub key_file_problem: Option<String>,
    /// Whether that is on the same file system as a drive, so that stealing this disk yields the key too.
    pub key_file_shares_disk: bool,
    /// In a cluster, the key file of each node, the owner's first.
    #[serde(default)]
    pub key_files: Vec<NodeKeyFile>,
    /// The id of the recovery key; a second one while a rotation is not finished.
    pub recovery_key_ids: Vec<String>,
    /// The owner's metadata stores that still hold unencrypted records.
    pub unencrypted_stores: u64,
    /// The key servers.
    pub key_servers: Vec<KeyServerReport>,
}

/// The key file of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeKeyFile {
    /// The node.
    pub node: u32,
    /// The path on that node, after symbolic links; null if the node could not be asked.
    pub path: Option<String>,
    /// Whether that is on the same file system as a drive.
    pub shares_disk: bool,
    /// Why the node could not start again with that file, or could not be asked.
    pub problem: Option<String>,
}

/// The master key of the key file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct RecoveryKey {
    /// Its public id.
    pub id: String,
    /// The key. With it and the drives, all that the key file protects can be read.
    pub secret: Password,
}

/// Confirms that the new recovery key has been received.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishRotation {
    /// Its id.
    pub id: String,
}

/// The protocol of a key server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyServerKind {
    /// HashiCorp Vault's transit engine.
    Vault,
    /// KMIP 1.2 over TLS.
    Kmip,
}

/// A key server to add, or to change the one of the same name. It is tried first. If `ca_certificate`, `default_for` or
/// `mount` is omitted, it keeps its value; an empty text removes either of the first two.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetKeyServer {
    /// The name by which filesystems refer to it.
    pub name: String,
    /// Its protocol.
    pub kind: KeyServerKind,
    /// Vault: its URL. KMIP: `HOST:PORT`.
    pub address: String,
    /// Vault: the transit key's name. KMIP: a key's unique identifier; if omitted, the former one or a new key.
    pub key_name: Option<String>,
    /// The certificates of the authorities that vouch for the server, in PEM. KMIP needs them.
    pub ca_certificate: Option<String>,
    /// The tenant whose encrypted filesystems use it by default. No other tenant may use it then.
    pub default_for: Option<String>,
    /// Vault: the path of the transit engine; `transit` by default.
    pub mount: Option<String>,
    /// Vault: the token.
    pub token: Option<Password>,
    /// KMIP: the client's certificate chain, in PEM.
    pub client_certificate: Option<String>,
    /// KMIP: its private key, in PEM.
    pub private_key: Option<Password>,
}

/// One key server, without its credentials.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct KeyServerReport {
    /// Its name.
    pub name: String,
    /// Its protocol.
    pub kind: KeyServerKind,
    /// Where it is.
    pub address: String,
    /// The name or identifier of its master key.
    pub key_name: String,
    /// The tenant whose default it is.
    pub default_for: Option<String>,
    /// The number of filesystems whose keys it wraps.
    pub filesystems: u64,
    /// Why it did not unwrap a key when it was last asked, or why its token will expire.
    pub problem: Option<String>,
}
