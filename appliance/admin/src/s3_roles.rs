//! Requests and reports about the roles for which STS issues temporary S3 keys.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The settings of an S3 role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct S3Role {
    /// The S3 account as which the temporary keys act.
    #[arg(long)]
    pub account: String,
    /// The S3 accounts that may call AssumeRole.
    #[serde(default)]
    #[arg(long = "trust", value_name = "ACCOUNT")]
    pub trusted_accounts: Vec<String>,
    /// The OpenID Connect issuer whose tokens AssumeRoleWithWebIdentity accepts. Only a cluster administrator sets it.
    #[arg(long, value_name = "URL")]
    pub issuer: Option<String>,
    /// The audience that those tokens must have.
    #[arg(long)]
    pub audience: Option<String>,
    /// The claims that they must all have; at least one.
    #[serde(default)]
    #[arg(skip)]
    pub claims: BTreeMap<String, String>,
    /// The certificates in PEM against which the issuer's is checked; the system's if omitted.
    #[arg(skip)]
    pub ca_certificate: Option<String>,
    /// The longest validity of a key, of 900 to 43,200 seconds; 3,600 if omitted.
    #[arg(skip)]
    pub max_seconds: Option<u32>,
}

/// One S3 role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct S3RoleReport {
    /// Its name.
    pub name: String,
    /// What clients pass as `RoleArn`.
    pub arn: String,
    /// Its settings.
    pub settings: S3Role,
}

/// `plexus s3 role list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct S3Roles {
    /// All roles, sorted by name.
    pub roles: Vec<S3RoleReport>,
}
