//! A tenant's service keys, and the acceptance of tickets.

use crate::cipher::Enctype;
use crate::keytab::{ServiceKey, write_keytab};
use crate::mapping::{Client, Rule};
use crate::messages::Protection;
use crate::pac::LogonInfo;
use identity::{LocalUsers, MachineAccount};
use parking_lot::{Mutex, RwLock};
use rustix::fs::{MemfdFlags, memfd_create};
use std::ffi::CString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use telemetry::Counter;
use telemetry::alerts::{self, Severity};

/// The tickets that this process has verified.
pub static ACCEPTED: Counter = Counter::new("kerberos.tickets_accepted");
/// Those that were invalid.
pub static REFUSED: Counter = Counter::new("kerberos.tickets_refused");

const LIBRARY_ALERT: &str = "kerberos_library_missing";
/// Of the library's explanation, which quotes names from the token.
const REASON_CHARS_MAX: usize = 500;

/// What the administrator has set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    /// The imported keys.
    pub keys: Vec<ServiceKey>,
    /// The rules that map principals to users.
    pub rules: Vec<Rule>,
    /// The domain in NFSv4 owner names; empty for numbers. `None` follows the directory or the keys' realm.
    pub nfs_domain: Option<String>,
}

/// An authenticated client.
pub struct Context {
    /// Who it is.
    pub client: Arc<Client>,
    /// The keys that it shares with the server.
    pub protection: Protection,
}

/// The Kerberos service of one tenant. Without keys it accepts nothing, and does not load the library.
#[derive(Debug, Default)]
pub struct Kerberos {
    pub(crate) users: Arc<LocalUsers>,
    settings: RwLock<Arc<Settings>>,
    /// The keys that were derived from the passwords of a machine account.
    derived: Mutex<Option<(Arc<MachineAccount>, Vec<ServiceKey>)>>,
    /// The authenticators of the last minutes, in the library's format. The lock also keeps a flood of tickets to one
    /// blocking thread.
    replay_cache: Arc<tokio::sync::Mutex<Option<File>>>,
}

impl Kerberos {
    /// A service for these users and their directory.
    #[must_use]
    pub fn new(users: Arc<LocalUsers>) -> Kerberos {
        Kerberos { users, ..Kerberos::default() }
    }

    /// Puts new settings in force.
    pub fn configure(&self, settings: Settings) {
        *self.settings.write() = Arc::new(settings);
        self.is_offered();
    }

    /// The settings in force.
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.read().clone()
    }

    /// The local users and the directory.
    pub fn users(&self) -> &LocalUsers {
        &self.users
    }

    /// Loads MIT's library, unless that has been done.
    ///
    /// # Errors
    /// A line for the administrator.
    pub fn check_library() -> Result<(), String> {
        crate::gss::Library::load().map(drop)
    }

    /// Whether there are keys, and the library to use them.
    pub fn is_offered(&self) -> bool {
        if self.settings.read().keys.is_empty() && self.users.directory().machine_account().is_none() {
            return false;
        }
        let loaded = Kerberos::check_library();
        match &loaded {
            Ok(()) => alerts::clear(LIBRARY_ALERT, "Kerberos"),
            Err(why) => alerts::raise(LIBRARY_ALERT, "Kerberos", Severity::Warning, why),
        }
        loaded.is_ok()
    }

    pub(crate) fn has_keys_of(&self, realm: &str) -> bool {
        self.settings.read().keys.iter().any(|key| key.realm.eq_ignore_ascii_case(realm))
            || self.users.directory().machine_account().is_some_and(|it| it.realm.eq_ignore_ascii_case(realm))
    }

    /// The domain in NFSv4 owner names; `None` if owners are numbers.
    pub fn nfs_domain(&self) -> Option<String> {
        let settings = self.settings();
        let of_directory = || self.users.directory().domain().map(|domain| domain.name.clone());
        let of_keys = || settings.keys.first().map(|key| key.realm.to_lowercase());
        settings.nfs_domain.clone().or_else(of_directory).or_else(of_keys).filter(|domain| !domain.is_empty())
    }

    /// Verifies a client's initial token. Returns the context, and the token for the client, which may be empty.
    ///
    /// # Errors
    /// The cause, for the log.
    pub async fn accept(self: &Arc<Self>, token: &[u8]) -> Result<(Context, Vec<u8>), String> {
        let (this, token) = (self.clone(), token.to_vec());
        let mut replay_cache = self.replay_cache.clone().lock_owned().await;
        let accepted = tokio::task::spawn_blocking(move || this.accept_now(&token, &mut replay_cache)).await;
        let accepted = accepted.unwrap_or_else(|error| Err(error.to_string()));
        if accepted.is_ok() { &ACCEPTED } else { &REFUSED }.add(1);
        accepted.map_err(|why| why.chars().take(REASON_CHARS_MAX).collect())
    }

    fn accept_now(
        &self,
        token: &[u8],
        replay_cache: &mut Option<File>,
    ) -> Result<(Context, Vec<u8>), String> {
        let (token, realm) = mechs::kerberos::initial_request(token).ok_or("malformed Kerberos token")?;
        // With only this realm's keys, success proves which KDC has issued the ticket.
        let mut keys = [self.machine_keys(), self.settings().keys.clone()].concat();
        keys.retain(|key| key.realm.eq_ignore_ascii_case(&realm));
        if keys.is_empty() {
            return Err(format!("the server has no key of the realm {realm}"));
        }
        let failed = |error: io::Error| format!("cannot create a file in memory: {error}");
        let keytab = in_memory(&write_keytab(&keys)).map_err(failed)?;
        let replay_cache = match replay_cache {
            Some(file) => file,
            None => replay_cache.insert(in_memory(&[]).map_err(failed)?),
        };
        let accepted = crate::gss::Library::load()?.accept(
            &name_of("FILE", &keytab),
            &name_of("file2", replay_cache),
            &token,
        )?;

        let protection = Protection::new(&accepted)
            .ok_or_else(|| format!("the session key has type {}; only AES is accepted", accepted.enctype))?;
        let principal = String::from_utf8(accepted.client).map_err(|_| "the client's name is not UTF-8")?;
        let logon_info = accepted.logon_info.map(|buffer| LogonInfo::decode(&buffer).ok_or("malformed PAC"));
        let client = Client::new(principal, realm, logon_info.transpose()?, accepted.end_time);
        // The library allows for clock skew here, but the client would be told at once that its context has expired.
        if client.is_expired() {
            return Err(format!("Ticket expired for {}", client.principal()));
        }
        Ok((Context { client: Arc::new(client), protection }, accepted.reply))
    }

    fn machine_keys(&self) -> Vec<ServiceKey> {
        let mut derived = self.derived.lock();
        let account = self.users.directory().machine_account();
        if !derived.as_ref().zip(account.as_ref()).is_some_and(|((old, _), new)| Arc::ptr_eq(old, new)) {
            *derived = account.map(|account| (account.clone(), keys_of(&account)));
        }
        derived.as_ref().map(|(_, keys)| keys.clone()).unwrap_or_default()
    }
}

/// The library tries every key of the ticket's type, whatever its principal and version.
fn keys_of(account: &MachineAccount) -> Vec<ServiceKey> {
    let mut keys = Vec::new();
    for password in &account.passwords {
        for enctype in [18, 17].into_iter().filter_map(Enctype::of) {
            let Ok(key) = enctype.string_to_key(&password.password, &account.salt) else { continue };
            keys.extend(account.principals.iter().filter_map(|principal| principal.split_once('@')).map(
                |(name, _)| ServiceKey {
                    realm: account.realm.clone(),
                    components: name.split('/').map(str::to_owned).collect(),
                    version: password.kvno,
                    enctype: enctype.number as u16,
                    key: key.clone(),
                },
            ));
        }
    }
    keys
}

/// A file without a name, so that keys reach no disk and tenants share nothing.
fn in_memory(content: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("kerberos", MemfdFlags::CLOEXEC)?);
    file.write_all(content)?;
    Ok(file)
}

fn name_of(kind: &str, file: &File) -> CString {
    CString::new(format!("{kind}:/proc/self/fd/{}", file.as_raw_fd())).unwrap_or_default()
}
