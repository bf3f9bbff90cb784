//! Requests and reports about the LDAP or Active Directory domain.

use crate::{Password, Role};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The kind of a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DirectoryKind {
    /// Active Directory, of Windows or Samba.
    #[default]
    ActiveDirectory,
    /// An LDAP directory with the schema of RFC 2307 or RFC 2307bis.
    Ldap,
}

/// What protects the connections to a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum DirectoryTransport {
    /// TLS, for which the servers need certificates.
    #[default]
    Tls,
    /// Sealing by Kerberos; only with Active Directory.
    Kerberos,
}

/// A directory to join. Joining the same domain again replaces the settings, and keeps the roles.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct JoinDirectory {
    /// The DNS name of the domain.
    pub domain: String,
    /// Active Directory by default.
    #[serde(default)]
    #[arg(skip)]
    pub kind: DirectoryKind,
    /// Active Directory: a user who may create computers; it is not stored. LDAP: the distinguished name with which
    /// the directory is read; without one it is read anonymously.
    #[arg(long, value_name = "NAME", requires = "password_stdin", required_unless_present = "ldap")]
    pub user: Option<String>,
    /// That user's password.
    #[arg(skip)]
    pub password: Option<Password>,
    /// `HOST`, `ldap://HOST[:PORT]` or `ldaps://HOST[:PORT]`. By default they are found in DNS.
    #[serde(default)]
    #[arg(long = "server", value_name = "URL")]
    pub servers: Vec<String>,
    /// The IP addresses of DNS servers to use instead of the node's.
    #[serde(default)]
    #[arg(long = "dns-server", value_name = "IP")]
    pub dns_servers: Vec<String>,
    /// Certificates of authorities or of the servers to trust instead of the node's: PEM, or DER or PKCS #7 in Base64.
    #[arg(skip)]
    pub ca_content: Option<String>,
    /// The entry below which users and groups are searched; by default that of the domain.
    #[arg(long, value_name = "DN")]
    pub base: Option<String>,
    /// How uids and gids are found: `sssd` (the default), `rid:FIRST-LAST` or `rfc2307` (the default with LDAP).
    #[arg(long, value_name = "MAPPING")]
    pub id_mapping: Option<String>,
    /// How long an answer of the directory is used: 1 to 3600, 60 by default.
    #[arg(long, value_name = "N")]
    pub cache_seconds: Option<u32>,
    /// The name of the computer account; `PLEXUS` by default.
    #[arg(long)]
    pub name: Option<String>,
    /// Further DNS names under which clients reach the server.
    #[serde(default)]
    #[arg(long = "alias", value_name = "HOST")]
    pub aliases: Vec<String>,
    /// The distinguished name of the container or organizational unit for the computer account.
    #[arg(long, value_name = "DN")]
    pub container: Option<String>,
    /// Take over an existing computer account of this name.
    #[serde(default)]
    #[arg(long)]
    pub reuse_account: bool,
    /// What protects LDAP. By default TLS for an LDAP directory, with certificates to trust or an `ldaps` server, and
    /// if the domain is joined with TLS; otherwise Kerberos.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long)]
    pub transport: Option<DirectoryTransport>,
    /// Follow an LDAP directory's referrals to the configured servers and to hosts inside the domain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, requires = "ldap")]
    pub follow_referrals: bool,
    /// The IP addresses for the computer's name in DNS, if it has none yet. By default the tenant's or the floating
    /// addresses, or else the node's. An empty list registers nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long = "address", value_name = "IP")]
    pub addresses: Option<Vec<String>>,
}

/// The addresses of the computer's name in the domain's DNS.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct DnsRegistration {
    /// IP addresses. By default the tenant's or the floating addresses, or else the node's.
    #[arg(long = "address", value_name = "IP")]
    pub addresses: Option<Vec<String>>,
}

/// How to leave a directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LeaveDirectory {
    /// A user who may delete the computer account. Without one the account stays in the domain.
    pub user: Option<String>,
    /// That user's password.
    pub password: Option<Password>,
}

/// `plexus directory status`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DirectoryStatus {
    /// Absent while no directory is joined.
    pub directory: Option<DirectoryReport>,
    /// In the reply to a join: what could not be checked or set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A joined directory as the answering node sees it, without secrets.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DirectoryReport {
    /// The DNS name of the domain.
    pub domain: String,
    /// Its kind.
    pub kind: DirectoryKind,
    /// The entry below which users and groups are searched.
    pub base: String,
    /// The configured servers; none if they are found in DNS.
    pub servers: Vec<String>,
    /// What protects the connections.
    #[serde(default)]
    pub transport: DirectoryTransport,
    /// Whether searches follow referrals.
    #[serde(default)]
    pub follow_referrals: bool,
    /// How ids are found.
    pub id_mapping: String,
    /// How long an answer of the directory is used.
    pub cache_seconds: u32,
    /// The computer account or the reader's distinguished name; absent if the directory is read anonymously.
    pub account: Option<String>,
    /// The DNS names for which the computer account has service principals.
    pub hosts: Vec<String>,
    /// When the computer account's password was last changed, in seconds since 1970.
    pub password_changed: Option<i64>,
    /// The server that is or was last in use.
    pub server: Option<String>,
    /// Why no server can be used; absent while one can.
    pub outage: Option<String>,
    /// The groups whose members may log in to the console.
    pub roles: Vec<GroupRole>,
}

/// The role of a directory group's members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct GroupRole {
    /// The group's name.
    pub group: String,
    /// What its members may do.
    #[arg(long)]
    pub role: Role,
}

/// `plexus directory test`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DirectoryTest {
    /// Each server.
    pub servers: Vec<DirectoryServerTest>,
}

/// The result of connecting and binding to one server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DirectoryServerTest {
    /// Its URL.
    pub server: String,
    /// Why it cannot be used; absent if it can.
    pub error: Option<String>,
}

/// Where a user is defined.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UserSource {
    /// In Plexus.
    Local,
    /// In the joined directory.
    Directory,
    /// On the answering node.
    Host,
}

/// `plexus explain user`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct UserExplanation {
    /// The name; `name@domain` for a user of the directory.
    pub name: String,
    /// Where the user is defined.
    pub source: UserSource,
    /// The user id for file access.
    pub uid: u32,
    /// The primary group id.
    pub gid: u32,
    /// All groups, also nested ones.
    pub groups: Vec<UserGroup>,
    /// The SID in Active Directory.
    pub sid: Option<String>,
    /// The distinguished name in the directory.
    pub dn: Option<String>,
    /// False if the account is disabled or has expired.
    pub enabled: bool,
    /// The role in the console that the user has through a group.
    pub role: Option<Role>,
}

/// A group of a user.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct UserGroup {
    /// The group id.
    pub gid: u32,
    /// Its name, if it is known.
    pub name: Option<String>,
}
