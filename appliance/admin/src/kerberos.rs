//! Requests and reports about Kerberos.

use crate::Password;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Service keys to import.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportKeytab {
    /// A keytab file, in Base64.
    pub keytab: Password,
}

/// A rule that maps principals to users.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct KerberosRule {
    /// A principal such as `ann@EXAMPLE.COM`, or `*@EXAMPLE.COM` for the user principals of a realm.
    pub principal: String,
    /// A local user, or `name@domain` of the directory. With `*` it may be left out, which means the user of the
    /// principal's name.
    #[serde(default)]
    pub user: Option<String>,
}

/// The options of Kerberos.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct SetKerberos {
    /// The domain in NFSv4 owner names; `none` for numeric owners; `auto` for the directory's domain, or else the
    /// realm of the keys.
    #[arg(long, value_name = "DOMAIN")]
    pub nfs_domain: String,
}

/// An imported key, without its secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct KerberosKey {
    /// The service principal.
    pub principal: String,
    /// The key version number.
    pub version: u32,
    /// The encryption type.
    pub encryption_type: String,
}

/// The state of Kerberos.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct KerberosReport {
    /// Whether the node that was asked accepts tickets.
    pub enabled: bool,
    /// Why it does not, although there are keys.
    pub problem: Option<String>,
    /// The principals of the machine account in Active Directory.
    pub machine_principals: Vec<String>,
    /// The imported keys.
    pub keys: Vec<KerberosKey>,
    /// The rules, by principal.
    pub rules: Vec<KerberosRule>,
    /// The option as it was set: a domain, `none` or `auto`.
    pub nfs_domain: String,
    /// The domain in NFSv4 owner names, unless owners are numbers.
    pub nfs_domain_in_use: Option<String>,
}
