//! Logins: the one-time first password, lock-out, and browser sessions.
//!
//! Sessions and lock-outs belong to one node, so an administrator can log in while the cluster has no majority. A
//! session names its administrator and the password it began with, so deleting the administrator or changing the
//! password ends it on every node, and a new role applies at once. The same holds for a second factor, but a login
//! with one needs a majority, because all nodes must learn that its code is used.

use super::accounts::{Account, Accounts, first_login_is_over, tenant_of};
use super::passwords::{admit_login, in_turn, random_text, sha256, verify};
use super::totp::{self, Totp};
use super::{conflict, invalid, not_found};
use admin::{
    ChangePassword, ControlError, CreateAdministrator, DisableTotp, EnableTotp, ErrorKind, FirstLogin, Login,
    Password, Role, Session, SetAdministrator, TotpKey, unix_now,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use settings::table::{Table, TableError};
use settings::table_file;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

const SESSIONS: &str = "sessions";
const FIRST_PASSWORD: &str = "first-password";
/// A shorter file is not accepted as the first password.
const FIRST_PASSWORD_BYTES_MIN: usize = 12;
pub(super) const SESSION_SECONDS: i64 = 12 * 3600;
/// Per administrator; a further login ends the oldest.
pub(super) const SESSIONS_MAX: usize = 32;
const FAILURES_MAX: u32 = 5;
const LOCK_OUT: Duration = Duration::from_secs(300);

/// A session as stored. Format: docs/formats/administration.md.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    sha256: String,
    name: String,
    /// See [`Account::credentials_digest`].
    password: String,
    expires: i64,
}

/// The number of wrong passwords in a row and the time of the last, by administrator in lower case.
#[derive(Default)]
pub(super) struct Failures(Mutex<HashMap<String, (u32, Instant)>>);

impl Failures {
    pub(super) fn is_locked(&self, name: &str, now: Instant) -> bool {
        let failures = self.0.lock().get(&name.to_ascii_lowercase()).copied();
        failures.is_some_and(|(count, last)| count >= FAILURES_MAX && now < last + LOCK_OUT)
    }

    /// Returns the number of failures in a row, with this one.
    pub(super) fn add(&self, name: &str, now: Instant) -> u32 {
        let mut all = self.0.lock();
        all.retain(|_, (_, last)| now < *last + LOCK_OUT);
        let failures = all.entry(name.to_ascii_lowercase()).or_insert((0, now));
        *failures = (failures.0 + 1, now);
        failures.0
    }

    /// Takes back the last failure.
    fn withdraw(&self, name: &str) {
        if let Some((count, _)) = self.0.lock().get_mut(&name.to_ascii_lowercase()) {
            *count = count.saturating_sub(1);
        }
    }

    pub(super) fn clear(&self, name: &str) {
        self.0.lock().remove(&name.to_ascii_lowercase());
    }
}

pub(super) fn wrong_login() -> ControlError {
    let why = "wrong name or password; five wrong passwords lock an administrator out for five minutes";
    ControlError::new(ErrorKind::Denied, why)
}

pub(super) struct Logins {
    accounts: Arc<Accounts>,
    sessions: Arc<Table<Row>>,
    failures: Arc<Failures>,
    first_password: PathBuf,
    /// Held while that file is created or removed.
    keeping: Mutex<()>,
}

impl Logins {
    pub(super) fn open(data: &Path, accounts: Arc<Accounts>) -> Result<Logins, TableError> {
        let sessions = table_file::open(data, SESSIONS, Vec::new()).or_else(|error| {
            tracing::warn!("{error}; all administrators must log in again");
            drop(std::fs::remove_file(data.join(SESSIONS)));
            table_file::open(data, SESSIONS, Vec::new())
        })?;
        let (failures, keeping) = (Arc::default(), Mutex::default());
        let logins =
            Logins { accounts, sessions, failures, first_password: data.join(FIRST_PASSWORD), keeping };
        if let Err(error) = logins.keep_first_password() {
            tracing::warn!(%error, "cannot update {}; will retry", logins.first_password.display());
        }
        Ok(logins)
    }

    /// Makes the file of the first password exist while no administrator has the admin role, and only then. The
    /// monitor repeats this, and a file that is left over opens nothing.
    pub(super) fn keep_first_password(&self) -> std::io::Result<()> {
        let (_keeping, path) = (self.keeping.lock(), &self.first_password);
        match (self.accounts.has_admin(), path.exists()) {
            (true, true) => std::fs::remove_file(path),
            (false, false) => {
                let password = [(); 4].map(|()| random_text(5)).join("-");
                env::durable::replace_secret(path, format!("{password}\n").as_bytes())
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn first_login(&self, request: FirstLogin) -> Result<Session, ControlError> {
        let FirstLogin { first_password: Password(given), name, password } = request;
        if self.accounts.has_admin() {
            return Err(first_login_is_over());
        }
        let stored = std::fs::read_to_string(&self.first_password).unwrap_or_default();
        if stored.trim().len() < FIRST_PASSWORD_BYTES_MIN || sha256(stored.trim()) != sha256(given.trim()) {
            let why =
                "the one-time password is wrong; it is in the file first-password in the data directory";
            return Err(ControlError::new(ErrorKind::Denied, why));
        }
        let account =
            self.accounts.create(CreateAdministrator { name, role: Role::Admin, password }, true).await?;
        drop(self.keep_first_password());
        self.begin_session(account).await
    }

    pub(super) async fn login(&self, login: Login) -> Result<Session, ControlError> {
        self.begin_session(self.authenticate_fully(login).await?).await
    }

    /// Checks the password, and the second factor if there is one.
    async fn authenticate_fully(
        &self,
        Login { name, password, code }: Login,
    ) -> Result<Account, ControlError> {
        let account = self.authenticate(&name, password).await?;
        if account.totp.is_some() {
            let Password(code) =
                code.ok_or_else(|| ControlError::new(ErrorKind::Denied, "this login needs a one-time code"))?;
            // The failure is counted in advance, so that concurrent guesses do not get past the lock-out.
            if self.failures.add(&account.name, Instant::now()) > FAILURES_MAX {
                return Err(wrong_login());
            }
            let consumed = self.accounts.consume_code(account.clone(), code).await;
            match &consumed {
                Ok(_) => self.failures.clear(&account.name),
                // A right code that cannot be recorded is no guess. It stays usable, so it excuses no others.
                Err(error) if error.kind == ErrorKind::Unavailable => self.failures.withdraw(&account.name),
                Err(_) => {}
            }
            consumed?;
        }
        Ok(account)
    }

    /// The local administrator whose browser session makes the request. Others may have the same name.
    pub(super) fn caller(&self) -> Result<Account, ControlError> {
        let session =
            admin::caller().and_then(|caller| self.session_holder(&caller.cookie?, crate::clock::latest()));
        let account = session.and_then(|session| self.accounts.find(&session.name));
        account.ok_or_else(|| conflict("this needs the browser session of a local administrator"))
    }

    pub(super) async fn enable_own_totp(&self, request: EnableTotp) -> Result<TotpKey, ControlError> {
        let account = self.authenticate(&self.caller()?.name, request.password).await?;
        if account.totp.is_some() {
            return Err(conflict("you have a second factor; remove it first"));
        }
        let (mut totp, key) = Totp::new(&account.name, request.secret.0);
        if !totp.consume(&request.code.0, unix_now()) {
            return Err(invalid(
                "the code does not match the key; check the clocks of the device and the server",
            ));
        }
        self.accounts.set_totp(account, Some(totp)).await.map(|()| key)
    }

    pub(super) async fn disable_own_totp(&self, request: DisableTotp) -> Result<(), ControlError> {
        let login = Login { name: self.caller()?.name, password: request.password, code: Some(request.code) };
        self.accounts.set_totp(self.authenticate_fully(login).await?, None).await
    }

    pub(super) async fn enable_totp(&self, name: &str) -> Result<TotpKey, ControlError> {
        let (totp, key) = Totp::new(name, totp::new_secret());
        self.set_totp(name, Some(totp)).await.map(|()| key)
    }

    /// For an admin, who needs neither the password nor a code. It also ends a lock-out on this node.
    pub(super) async fn set_totp(&self, name: &str, totp: Option<Totp>) -> Result<(), ControlError> {
        let account = self.accounts.find(name).ok_or_else(|| not_found("administrator", name))?;
        self.accounts.set_totp(account, totp).await.map(|()| self.unlock(name))
    }

    pub(super) async fn change_password(
        &self,
        name: String,
        request: ChangePassword,
    ) -> Result<(), ControlError> {
        self.authenticate(&name, request.old_password).await?;
        self.accounts.set(name, SetAdministrator { role: None, password: Some(request.password) }).await
    }

    /// An unknown name, a wrong password and a lock-out take the same time and get the same reply.
    async fn authenticate(&self, name: &str, Password(password): Password) -> Result<Account, ControlError> {
        let _place = admit_login()?;
        let (account, failures) = (self.accounts.find(name), self.failures.clone());
        // The lock-out is checked in turn, so that queued guesses do not get past it.
        let check = move || {
            let account = account.filter(|account| !failures.is_locked(&account.name, Instant::now()));
            let is_right = verify(&password, account.as_ref().map(|account| account.password_hash.as_str()));
            let account = account?;
            if !is_right {
                failures.add(&account.name, Instant::now());
            } else if account.totp.is_none() {
                // Otherwise the password alone would buy further guesses of the code.
                failures.clear(&account.name);
            }
            is_right.then_some(account)
        };
        in_turn(check).await?.ok_or_else(wrong_login)
    }

    async fn begin_session(&self, account: Account) -> Result<Session, ControlError> {
        let password = account.credentials_digest();
        let (Account { name, role, .. }, secret, now) = (account, random_text(52), crate::clock::latest());
        let expires = now + SESSION_SECONDS;
        let row = Row { sha256: sha256(&secret), name: name.clone(), password, expires };
        let add = move |rows: &mut Vec<Row>| {
            rows.retain(|other| env::steady::earliest(now) < other.expires);
            let own: Vec<usize> = (0..rows.len()).filter(|at| rows[*at].name == row.name).collect();
            if own.len() >= SESSIONS_MAX {
                rows.remove(own[0]);
            }
            rows.push(row.clone());
            Ok(())
        };
        self.sessions.update(add).await?;
        Ok(Session { tenant: tenant_of(&name), name, role, expires: Some(expires), cookie: Some(secret) })
    }

    pub(super) fn session_holder(&self, secret: &str, now: i64) -> Option<Session> {
        let digest = sha256(secret);
        let row = self.sessions.rows().into_iter().find(|row| row.sha256 == digest && now < row.expires)?;
        let account = self.accounts.find(&row.name).filter(|it| it.credentials_digest() == row.password)?;
        Some(Session {
            tenant: tenant_of(&account.name),
            name: account.name,
            role: account.role,
            expires: Some(row.expires),
            cookie: None,
        })
    }

    pub(super) async fn logout(&self, secret: &str) -> Result<(), ControlError> {
        let digest = sha256(secret);
        let remove = move |rows: &mut Vec<Row>| {
            rows.retain(|row| row.sha256 != digest);
            Ok(())
        };
        self.sessions.update(remove).await
    }

    pub(super) fn is_locked(&self, name: &str) -> bool {
        self.failures.is_locked(name, Instant::now())
    }

    pub(super) fn unlock(&self, name: &str) {
        self.failures.clear(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::tests::accounts;

    #[test]
    fn a_lock_out_begins_with_the_fifth_failure_and_ends_by_itself() {
        let (failures, now) = (Failures::default(), Instant::now());
        for _ in 0..FAILURES_MAX {
            assert!(!failures.is_locked("ada", now));
            failures.add("Ada", now);
        }
        assert!(failures.is_locked("ada", now + LOCK_OUT / 2) && !failures.is_locked("bob", now));
        failures.add("ada", now + LOCK_OUT);
        assert!(!failures.is_locked("ada", now + LOCK_OUT));
    }

    #[tokio::test]
    async fn a_session_expires_and_an_empty_first_password_opens_nothing() {
        let data = tempfile::tempdir().unwrap();
        let logins = Logins::open(data.path(), Arc::new(accounts(data.path()))).unwrap();
        let first = |given: &str| FirstLogin {
            first_password: Password(given.into()),
            name: "ada".into(),
            password: Password("long enough".into()),
        };
        let real = std::fs::read_to_string(&logins.first_password).unwrap();
        std::fs::write(&logins.first_password, "").unwrap();
        assert_eq!(logins.first_login(first("")).await.unwrap_err().kind, ErrorKind::Denied);
        std::fs::write(&logins.first_password, &real).unwrap();
        let session = logins.first_login(first(&real)).await.unwrap();
        let (secret, expires) = (session.cookie.unwrap(), session.expires.unwrap());
        assert!(logins.session_holder(&secret, expires - 1).is_some());
        assert!(logins.session_holder(&secret, expires).is_none());
    }

    #[test]
    fn the_row_of_version_1_is_frozen() {
        let row = r#"{"sha256":"ab","name":"ada","password":"cd","expires":9}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Row>(row).unwrap()).unwrap(), row);
    }
}
