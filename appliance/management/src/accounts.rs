//! The tables of administrators and API tokens. Format: docs/formats/administration.md.

use super::passwords::{hash, random_text, sha256};
use super::totp::Totp;
use super::{check_name, conflict, invalid, not_found};
use admin::{
    Administrator, ApiToken, ControlError, CreateAdministrator, CreateApiToken, ErrorKind, Password, Role,
    Session, SetAdministrator, unix_now,
};
use serde::{Deserialize, Serialize};
use settings::table::Table;
use std::sync::Arc;

pub(super) const ADMINISTRATORS: &str = settings::ADMINISTRATORS_TABLE;
pub(super) const TOKENS: &str = settings::API_TOKENS_TABLE;
/// Of each table, so that it fits into a cluster's document.
const ROWS_MAX: usize = 500;
/// Of each table, for each tenant.
const TENANT_ROWS_MAX: usize = 8;
const DAY_SECONDS: i64 = 86_400;

/// An administrator as stored.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Account {
    pub(super) name: String,
    pub(super) role: Role,
    created: i64,
    pub(super) password_hash: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) totp: Option<Totp>,
    /// How often the second factor was set or removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    totp_changes: Option<u64>,
}

impl Account {
    /// Changes with the password and with the second factor. A session lasts as long as this stays.
    pub(super) fn credentials_digest(&self) -> String {
        match self.totp_changes {
            Some(changes) => sha256(&format!("{} {changes}", self.password_hash)),
            None => sha256(&self.password_hash),
        }
    }

    pub(super) fn report(&self) -> Administrator {
        Administrator {
            name: self.name.clone(),
            role: self.role,
            created: self.created,
            locked: false,
            totp: self.totp.is_some(),
        }
    }
}

/// An API token as stored.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Token {
    name: String,
    role: Role,
    created: i64,
    expires: Option<i64>,
    sha256: String,
    /// The local administrator with whom the token ends. Needs `Feature::TokenCreators`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    creator: Option<String>,
}

impl Token {
    fn report(self) -> ApiToken {
        ApiToken {
            name: self.name,
            role: self.role,
            created: self.created,
            expires: self.expires,
            token: None,
        }
    }
}

pub(super) struct Accounts {
    administrators: Arc<Table<Account>>,
    tokens: Arc<Table<Token>>,
}

impl Accounts {
    pub(super) fn new(administrators: Arc<Table<Account>>, tokens: Arc<Table<Token>>) -> Accounts {
        Accounts { administrators, tokens }
    }

    pub(super) fn has_admin(&self) -> bool {
        has_admin(&self.administrators.rows())
    }

    /// Case is ignored.
    pub(super) fn find(&self, name: &str) -> Option<Account> {
        self.administrators.rows().into_iter().find(|row| row.name.eq_ignore_ascii_case(name))
    }

    pub(super) fn list(&self) -> Vec<Administrator> {
        self.administrators.rows().iter().map(Account::report).collect()
    }

    /// With `is_first`, this fails if an administrator has the admin role.
    pub(super) async fn create(
        &self,
        request: CreateAdministrator,
        is_first: bool,
    ) -> Result<Account, ControlError> {
        let CreateAdministrator { name, role, password } = request;
        check_name(if is_first { &name } else { vfs::tenant::local(&name) })?;
        let account = Account {
            name,
            role,
            created: unix_now(),
            password_hash: hash(password).await?,
            totp: None,
            totp_changes: None,
        };
        let add = move |rows: &mut Vec<Account>| {
            if is_first && has_admin(rows) {
                return Err(first_login_is_over());
            }
            if position(rows, &account.name).is_ok() {
                return Err(conflict(format!("administrator {} already exists", account.name)));
            }
            check_count(rows.iter().map(|row| &row.name), &account.name, "administrators")?;
            rows.push(account.clone());
            rows.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(account.clone())
        };
        self.administrators.update(add).await
    }

    pub(super) async fn set(&self, name: String, request: SetAdministrator) -> Result<(), ControlError> {
        let password_hash = match request.password {
            Some(password) => Some(hash(password).await?),
            None => None,
        };
        let role = request.role;
        self.change(name, move |rows, at| {
            rows[at].role = role.unwrap_or(rows[at].role);
            password_hash.iter().for_each(|hash| rows[at].password_hash.clone_from(hash));
        })
        .await
    }

    /// Sets or removes the second factor, unless the credentials have changed since `account` was read.
    pub(super) async fn set_totp(&self, account: Account, totp: Option<Totp>) -> Result<(), ControlError> {
        let set = move |rows: &mut Vec<Account>| {
            let row = unchanged(rows, &account)?;
            if row.totp.is_none() && totp.is_none() {
                return Err(conflict(format!("{} has no second factor", row.name)));
            }
            (row.totp, row.totp_changes) =
                (totp.clone(), Some(row.totp_changes.unwrap_or(0).wrapping_add(1)));
            Ok(())
        };
        self.administrators.update(set).await
    }

    /// Uses up a one-time code. In a cluster this is a compare-and-set, so only one node accepts it.
    pub(super) async fn consume_code(&self, account: Account, code: String) -> Result<(), ControlError> {
        let now = unix_now();
        let consume = move |rows: &mut Vec<Account>| {
            if unchanged(rows, &account)?.totp.as_mut().is_some_and(|totp| totp.consume(&code, now)) {
                return Ok(());
            }
            Err(ControlError::new(
                ErrorKind::Denied,
                "the one-time code is wrong or was used; wait for the next one",
            ))
        };
        self.administrators.update(consume).await.map_err(|error| match error.kind {
            ErrorKind::Failed => ControlError::new(
                ErrorKind::Unavailable,
                format!(
                    "the code cannot be recorded as used, so use an API token or `plexus` on a node ({error})"
                ),
            ),
            _ => error,
        })
    }

    /// The table of a backup, with the present second factors. A restore must not switch one off, and must bring
    /// back neither a lost device nor a used code.
    pub(super) fn restored(&self, backup: &str) -> Result<String, ControlError> {
        let format = settings::table_file::format::<Account>(ADMINISTRATORS);
        let mut rows = (format.decode)(ADMINISTRATORS, backup).map_err(invalid)?;
        for row in &mut rows {
            if let Some(present) = self.find(&row.name).filter(|it| it.totp_changes.is_some()) {
                (row.totp, row.totp_changes) = (present.totp, present.totp_changes);
            }
        }
        (format.encode)(ADMINISTRATORS, &rows)
    }

    pub(super) async fn delete(&self, name: String) -> Result<(), ControlError> {
        // The tokens go first, so that an interrupted deletion can be repeated.
        let mut rows = self.administrators.rows();
        let (had_admin, at) = (has_admin(&rows), position(&rows, &name)?);
        let creator = Some(rows.remove(at).name);
        if has_admin(&rows) || !had_admin {
            let revoke = move |tokens: &mut Vec<Token>| {
                tokens.retain(|token| token.creator != creator);
                Ok(())
            };
            self.tokens.update(revoke).await?;
        }
        self.change(name, |rows, at| drop(rows.remove(at))).await
    }

    /// The creator of the API token that makes the request.
    pub(super) fn creator_of_caller(&self) -> Option<String> {
        let caller = admin::caller().filter(|caller| caller.cookie.is_none())?;
        let name = caller.name.strip_prefix("token:")?;
        self.tokens.rows().into_iter().find(|token| token.name == name)?.creator
    }

    /// Applies `change` to the position of `name`, unless that would leave no admin.
    async fn change(
        &self,
        name: String,
        change: impl Fn(&mut Vec<Account>, usize) + Send + 'static,
    ) -> Result<(), ControlError> {
        let checked = move |rows: &mut Vec<Account>| {
            let (had_admin, at) = (has_admin(rows), position(rows, &name)?);
            change(rows, at);
            if had_admin && !has_admin(rows) {
                return Err(conflict(format!(
                    "{name} is the last administrator with the admin role; create another first"
                )));
            }
            Ok(())
        };
        self.administrators.update(checked).await
    }

    /// Deletes the administrators and API tokens of a tenant.
    pub(super) async fn remove_tenant(&self, tenant: &str) -> Result<(), ControlError> {
        let tenant = Some(tenant.to_owned());
        let of_tokens = tenant.clone();
        let remove = move |rows: &mut Vec<Account>| {
            rows.retain(|row| tenant_of(&row.name) != tenant);
            Ok(())
        };
        self.administrators.update(remove).await?;
        let remove = move |rows: &mut Vec<Token>| {
            rows.retain(|row| tenant_of(&row.name) != of_tokens);
            Ok(())
        };
        self.tokens.update(remove).await
    }

    pub(super) fn tokens(&self) -> Vec<ApiToken> {
        self.tokens.rows().into_iter().map(Token::report).collect()
    }

    pub(super) fn token_holder(&self, secret: &str, now: i64) -> Option<Session> {
        let digest = sha256(secret);
        let Token { name, role, created, expires, .. } =
            self.tokens.rows().into_iter().find(|row| row.sha256 == digest)?;
        let holder =
            Session { name: format!("token:{name}"), role, tenant: tenant_of(&name), expires, cookie: None };
        expires.is_none_or(|expires| now < expires && !env::steady::is_future(created, now)).then_some(holder)
    }

    pub(super) async fn create_token(
        &self,
        request: CreateApiToken,
        creator: Option<String>,
    ) -> Result<ApiToken, ControlError> {
        let CreateApiToken { name, role, days } = request;
        check_name(vfs::tenant::local(&name))?;
        if days == Some(0) {
            return Err(invalid("a token lasts at least one day"));
        }
        let (secret, created) = (format!("plexus_{}", random_text(52)), crate::clock::latest());
        let expires = days.map(|days| created + i64::from(days) * DAY_SECONDS);
        let token = Token { name, role, created, expires, sha256: sha256(&secret), creator };
        let report = ApiToken { token: Some(Password(secret)), ..token.clone().report() };
        let add = move |rows: &mut Vec<Token>| {
            if rows.iter().any(|row| row.name == token.name) {
                return Err(conflict(format!("API token {} already exists", token.name)));
            }
            check_count(rows.iter().map(|row| &row.name), &token.name, "API tokens")?;
            rows.push(token.clone());
            rows.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(())
        };
        self.tokens.update(add).await.map(|()| report)
    }

    pub(super) async fn revoke_token(&self, name: String) -> Result<(), ControlError> {
        let remove = move |rows: &mut Vec<Token>| {
            let at =
                rows.iter().position(|row| row.name == name).ok_or_else(|| not_found("API token", &name))?;
            rows.remove(at);
            Ok(())
        };
        self.tokens.update(remove).await
    }
}

pub(super) fn first_login_is_over() -> ControlError {
    conflict("the first administrator exists; log in with a name and password")
}

/// The tenant of an administrator or token, which is the prefix of its stored name; `None` for the cluster's.
pub(super) fn tenant_of(name: &str) -> Option<String> {
    name.split_once(':').map(|(tenant, _)| tenant.to_owned())
}

/// Refuses a `new` row if its tenant, or the cluster, has too many.
fn check_count<'a>(
    names: impl Iterator<Item = &'a String>,
    new: &str,
    what: &str,
) -> Result<(), ControlError> {
    let tenant = tenant_of(new);
    let most = if tenant.is_some() { TENANT_ROWS_MAX } else { ROWS_MAX };
    if names.filter(|name| tenant_of(name) == tenant).count() >= most {
        return Err(conflict(format!("the limit of {most} {what} is reached")));
    }
    Ok(())
}

/// Whether the cluster has an administrator with the admin role.
pub(super) fn has_admin(rows: &[Account]) -> bool {
    rows.iter().any(|row| row.role == Role::Admin && tenant_of(&row.name).is_none())
}

fn unchanged<'a>(rows: &'a mut [Account], account: &Account) -> Result<&'a mut Account, ControlError> {
    let found = rows
        .iter_mut()
        .find(|row| row.name == account.name && row.credentials_digest() == account.credentials_digest());
    found.ok_or_else(|| conflict(format!("administrator {} was changed meanwhile; try again", account.name)))
}

fn position(rows: &[Account], name: &str) -> Result<usize, ControlError> {
    rows.iter()
        .position(|row| row.name.eq_ignore_ascii_case(name))
        .ok_or_else(|| not_found("administrator", name))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use settings::table_file::open;
    use std::path::Path;

    pub(crate) fn accounts(data: &Path) -> Accounts {
        Accounts::new(
            open(data, ADMINISTRATORS, Vec::new()).unwrap(),
            open(data, TOKENS, Vec::new()).unwrap(),
        )
    }

    #[tokio::test]
    async fn a_token_works_until_it_expires_or_is_revoked() {
        let data = tempfile::tempdir().unwrap();
        let accounts = accounts(data.path());
        let request = CreateApiToken { name: "ci".into(), role: Role::ReadOnly, days: Some(1) };
        let ApiToken { token, created, .. } = accounts.create_token(request, None).await.unwrap();
        let secret = token.unwrap().0;
        assert!(!std::fs::read_to_string(data.path().join(TOKENS)).unwrap().contains(&secret));
        assert_eq!(accounts.token_holder(&secret, created + DAY_SECONDS - 1).unwrap().name, "token:ci");
        assert!(accounts.token_holder(&secret, created + DAY_SECONDS).is_none());
        accounts.revoke_token("ci".into()).await.unwrap();
        assert!(accounts.token_holder(&secret, created).is_none());
    }

    #[test]
    fn an_operator_with_a_second_factor_is_frozen() {
        let row = r#"{"name":"ada","role":"operator","created":7,"password_hash":"h","totp":{"secret":"S","last_step":3,"recovery":["ab"]},"totp_changes":1}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Account>(row).unwrap()).unwrap(), row);
    }

    #[test]
    fn the_rows_of_version_1_are_frozen() {
        let account = r#"{"name":"ada","role":"admin","created":7,"password_hash":"$argon2id$"}"#;
        assert_eq!(
            serde_json::to_string(&serde_json::from_str::<Account>(account).unwrap()).unwrap(),
            account
        );
        let token = r#"{"name":"ci","role":"read_only","created":7,"expires":9,"sha256":"ab"}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Token>(token).unwrap()).unwrap(), token);
    }
}
