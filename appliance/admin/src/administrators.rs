//! Requests and reports about administrators, their sessions and API tokens.

use crate::Password;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The least role that an operation needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    /// No login.
    Public,
    /// Any role.
    ReadOnly,
    /// The operator or the admin role.
    Operator,
    /// The admin role.
    Admin,
}

/// What an administrator or API token may do. Each role includes those before it.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema, clap::ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// See state and settings, but no file contents, secrets or backups.
    #[value(alias = "read_only")]
    ReadOnly,
    /// Also do routine work that shows no files, gives nobody access and destroys no data.
    Operator,
    /// Everything.
    Admin,
}

impl Role {
    /// Whether this role may call an operation that needs `access`.
    #[must_use]
    pub fn allows(self, access: Access) -> bool {
        match access {
            Access::Public | Access::ReadOnly => true,
            Access::Operator => self >= Role::Operator,
            Access::Admin => self == Role::Admin,
        }
    }
}

/// What the login page needs to know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct LoginState {
    /// Whether there is no administrator yet.
    pub first_login: bool,
    /// Whether an OpenID Connect provider is set.
    #[serde(default)]
    pub oidc: bool,
}

/// An administrator's credentials.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Login {
    /// The administrator's name; `TENANT:NAME` for a tenant's.
    pub name: String,
    /// The password.
    pub password: Password,
    /// For an administrator with a second factor: a code of the app, or a recovery code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<Password>,
}

/// The first administrator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FirstLogin {
    /// The content of the file `first-password` in the data directory.
    pub first_password: Password,
    /// The new administrator's name.
    pub name: String,
    /// The new administrator's password, of 8 to 256 characters.
    pub password: Password,
}

/// The caller of an operation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Session {
    /// The administrator's name; `token:NAME` for an API token, and `oidc/NAME` for a user of OpenID Connect.
    pub name: String,
    /// The role.
    pub role: Role,
    /// The tenant that the role applies to; `None` for a cluster administrator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// When the session or token expires, in seconds since 1970.
    pub expires: Option<i64>,
    /// The secret of a browser session. The server sends it only as a cookie.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(ignore)]
    pub cookie: Option<String>,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("name", &self.name).field("role", &self.role).finish_non_exhaustive()
    }
}

/// A change of the caller's own password.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangePassword {
    /// The current password.
    pub old_password: Password,
    /// The new one, of 8 to 256 characters.
    pub password: Password,
}

/// An administrator to create.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct CreateAdministrator {
    /// 1 to 64 letters, digits, ".", "_", "-" or "@"; case is ignored at login.
    pub name: String,
    /// What the administrator may do.
    #[arg(long, default_value = "admin")]
    pub role: Role,
    /// 8 to 256 characters; only a hash is stored.
    #[arg(skip)]
    pub password: Password,
}

/// A change of an administrator. An omitted field keeps its value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetAdministrator {
    /// The role.
    pub role: Option<Role>,
    /// The password; a new one ends the administrator's sessions.
    pub password: Option<Password>,
}

/// One administrator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Administrator {
    /// The name.
    pub name: String,
    /// The role.
    pub role: Role,
    /// When it was created, in seconds since 1970.
    pub created: i64,
    /// Whether this node refuses its logins after too many wrong passwords.
    pub locked: bool,
    /// Whether its logins need a second factor.
    #[serde(default)]
    pub totp: bool,
}

/// `plexus admin list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Administrators {
    /// All administrators, sorted by name.
    pub administrators: Vec<Administrator>,
}

/// An API token to create.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct CreateApiToken {
    /// The name under which it is listed, logged and revoked.
    pub name: String,
    /// What its holder may do.
    #[arg(long)]
    pub role: Role,
    /// The number of days until it expires; it does not if omitted.
    #[arg(long, value_name = "N")]
    pub days: Option<u16>,
}

/// One API token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApiToken {
    /// Its name.
    pub name: String,
    /// The role.
    pub role: Role,
    /// When it was created, in seconds since 1970.
    pub created: i64,
    /// When it expires, in seconds since 1970.
    pub expires: Option<i64>,
    /// The token itself; only in the reply to its creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Password>,
}

/// `plexus admin token list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApiTokens {
    /// All tokens, sorted by name.
    pub tokens: Vec<ApiToken>,
}
