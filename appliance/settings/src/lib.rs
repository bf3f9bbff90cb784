//! Validated, versioned tables of settings.
//!
//! A [`table::Table`] is a file on a single node and a replicated document in a cluster. Each other module owns
//! the rows of one table: it validates changes, and publishes the result to the servers that obey it.

#![forbid(unsafe_code)]

pub mod buckets;
pub mod directories;
pub mod exports;
pub mod kerberos_store;
pub mod names;
pub mod object_stores;
pub mod options;
pub mod s3_keys;
mod share_options;
pub mod shares;
pub mod snapshots;
pub mod store_marks;
pub mod table;
pub mod table_file;
pub mod tenants;
pub mod users;

/// The name of the filesystem that every cluster and every tenant has.
pub const DEFAULT_FILESYSTEM: &str = "default";

/// The tables of the protocol servers. Every tenant has its own.
pub const HEAD_TABLES: [&str; 10] = [
    "audits",
    "buckets",
    "exports",
    kerberos_store::NAME,
    "s3-keys",
    S3_ROLES_TABLE,
    "users",
    directories::NAME,
    "groups",
    "shares",
];

/// The table of administrators.
pub const ADMINISTRATORS_TABLE: &str = "administrators";
/// The table of the console's OpenID Connect provider.
pub const OIDC_TABLE: &str = "oidc";
/// The table of S3 roles.
pub const S3_ROLES_TABLE: &str = "s3-roles";
/// The table of API tokens.
pub const API_TOKENS_TABLE: &str = "api-tokens";
/// The table of the alerts' silences and thresholds.
pub const ALERT_RULES_TABLE: &str = "alert-rules";
/// The table of alert sinks.
pub const ALERT_SINKS_TABLE: &str = "alert-sinks";

/// The tables that exist once, on a single node as in a cluster.
pub const MANAGEMENT_TABLES: [&str; 8] = [
    ADMINISTRATORS_TABLE,
    OIDC_TABLE,
    API_TOKENS_TABLE,
    ALERT_RULES_TABLE,
    ALERT_SINKS_TABLE,
    options::TABLE,
    tenants::TABLE,
    object_stores::TABLE,
];
