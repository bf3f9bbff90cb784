//! Decides which user a principal is: by a rule for it, by the directory of its realm, or by a rule for its realm.

use crate::acceptor::Kerberos;
use crate::pac::LogonInfo;
use identity::{DirectoryUser, Domain, Unavailable, fold_name};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use types::Cred;

/// How long the result of a mapping is reused.
const REUSE_FOR: Duration = Duration::from_secs(1);
/// The services whose keys `rpc.gssd` uses for the machine.
const MACHINE_SERVICES: [&str; 3] = ["nfs/", "host/", "root/"];

/// Maps principals to users.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    /// A principal, or `*@REALM` for those of the realm that have one component.
    pub principal: String,
    /// A local user, or `name@domain` of the directory. `None` with `*`: the user of the principal's name.
    pub user: Option<String>,
    /// Identifies a user of the directory.
    pub pin: Option<identity::Pin>,
}

/// The user that a client acts as.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// A local user's name, or `name@domain` for one of the directory.
    pub name: Arc<str>,
    /// The ids for file access.
    pub cred: Cred,
}

/// Why a client is no user.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unidentified {
    /// Nothing maps it.
    #[error(
        "{0} is no user: no directory knows it, and no rule of `plexus kerberos map` names an existing user"
    )]
    Unknown(String),
    /// It must not log on.
    #[error("{0}")]
    Refused(String),
    /// It may be a user of the directory.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// What a ticket says about its client.
#[derive(Debug)]
pub struct Client {
    principal: String,
    /// The realm whose KDC has issued the ticket.
    issuer: String,
    logon_info: Option<LogonInfo>,
    end_time: u32,
    latest: Mutex<Option<(Instant, Result<Identity, Unidentified>)>>,
}

impl Client {
    pub(crate) fn new(
        principal: String,
        issuer: String,
        logon_info: Option<LogonInfo>,
        end_time: u32,
    ) -> Client {
        Client { principal, issuer, logon_info, end_time, latest: Mutex::default() }
    }

    /// Such as `ann@EXAMPLE.COM`.
    pub fn principal(&self) -> &str {
        &self.principal
    }

    /// Whether its ticket has expired.
    pub fn is_expired(&self) -> bool {
        SystemTime::now() >= UNIX_EPOCH + Duration::from_secs(self.end_time.into())
    }

    /// Whether it is named like a computer.
    pub fn is_machine(&self) -> bool {
        self.principal.contains("$@") || MACHINE_SERVICES.iter().any(|it| self.principal.starts_with(it))
    }

    /// Active Directory gives the computer `ann$` a ticket as `ann` if it has no such user, and any user may create
    /// computers. Only the PAC reveals it.
    fn is_named_as_its_account(&self) -> bool {
        let name = self.principal.rsplit_once('@').map_or("", |(name, _)| name);
        self.logon_info.as_ref().is_none_or(|info| fold_name(&info.name) == fold_name(name))
    }

    /// The name and realm, if the name has one component and no special characters.
    fn plain_name(&self) -> Option<(&str, &str)> {
        self.principal.split_once('@').filter(|(name, _)| !name.contains(['/', '\\']))
    }
}

impl Kerberos {
    /// The user that `client` is now. Whether its ticket has expired does not matter here.
    ///
    /// # Errors
    /// Why there is none.
    pub async fn identify(&self, client: &Client) -> Result<Identity, Unidentified> {
        let latest = client.latest.lock().clone();
        if let Some((_, outcome)) = latest.filter(|(when, _)| when.elapsed() < REUSE_FOR) {
            return outcome;
        }
        let outcome = match Box::pin(self.map(client)).await {
            Ok(user) if self.users.is_disabled(&user.name) => {
                Err(Unidentified::Refused(format!("the user {} is disabled", user.name)))
            }
            outcome => outcome,
        };
        *client.latest.lock() = Some((Instant::now(), outcome.clone()));
        outcome
    }

    async fn map(&self, client: &Client) -> Result<Identity, Unidentified> {
        if !self.has_keys_of(&client.issuer) {
            return Err(Unidentified::Refused(format!(
                "the keys of the realm {} were removed",
                client.issuer
            )));
        }
        let (settings, unknown) = (self.settings(), || Unidentified::Unknown(client.principal.clone()));
        let rules = if client.is_named_as_its_account() { &settings.rules[..] } else { &[] };
        let rule = |principal: &str| rules.iter().find(|rule| rule.principal == principal);
        if let Some(Rule { user: Some(user), pin, .. }) = rule(&client.principal) {
            return self.named(user, pin.as_ref()).await?.ok_or_else(unknown);
        }
        if let Some(identity) = self.in_directory(client).await? {
            return Ok(identity);
        }
        let (name, realm) = client.plain_name().ok_or_else(unknown)?;
        let of_realm = rule(&format!("*@{realm}")).ok_or_else(unknown)?;
        let identity = match &of_realm.user {
            Some(user) => self.named(user, of_realm.pin.as_ref()).await?,
            None => self.of_same_name(name, client).await?,
        };
        identity.ok_or_else(unknown)
    }

    /// The directory speaks only for tickets of its own realm's KDC. Another KDC could state any name or PAC.
    async fn in_directory(&self, client: &Client) -> Result<Option<Identity>, Unidentified> {
        let directory = self.users.directory();
        let Some(domain) = directory.domain().filter(|it| it.name.eq_ignore_ascii_case(&client.issuer))
        else {
            return Ok(None);
        };
        let user = match (&domain.sid, &client.logon_info, client.plain_name()) {
            (Some(_), Some(info), _) => {
                // The KDC of a trusted realm wrote this PAC, and not every controller filters it.
                let parts = client.principal.rsplit_once('@').filter(|(name, _)| !name.ends_with('\\'));
                let realm = parts.and_then(|(_, realm)| domain.named(realm));
                if domain.of_account(&info.user).is_some_and(|own| Some(own) != realm) {
                    let why = format!("the ticket of {} has a SID of another domain", client.principal);
                    return Err(Unidentified::Refused(why));
                }
                directory.user_from_pac(&info.name, &info.user, &info.primary_group, &info.groups).await?
            }
            (Some(_), None, _) => {
                return Err(Unidentified::Refused(format!(
                    "the ticket of {} has no valid PAC",
                    client.principal
                )));
            }
            (None, _, Some((name, realm))) if realm == client.issuer => {
                directory.user(name).await?.filter(|user| user.name == name)
            }
            (None, ..) => None,
        };
        user.map(|user| of_directory(&domain, &user)).transpose()
    }

    /// Principals differ by case, and users do not, so the spelling must match. It never yields the superuser.
    async fn of_same_name(&self, name: &str, client: &Client) -> Result<Option<Identity>, Unidentified> {
        // The directory has been asked about its own clients. It may have given a deleted user's name to another.
        let is_own = |domain: &Domain| {
            client.plain_name().is_some_and(|(_, realm)| domain.name.eq_ignore_ascii_case(realm))
        };
        let identity = match (self.local(name), self.users.directory().domain().filter(|it| !is_own(it))) {
            (None, Some(domain)) => self.directory_user(&domain.qualify(name)).await?,
            (local, _) => local,
        };
        Ok(identity.filter(|it| it.cred.uid != 0 && it.name.split('@').next() == Some(name)))
    }

    async fn named(&self, name: &str, pin: Option<&identity::Pin>) -> Result<Option<Identity>, Unidentified> {
        if let Some(pin) = pin {
            let Some((name, uid)) = self.users.directory().pinned(name, pin, false).await? else {
                return Ok(None);
            };
            return Ok(self.directory_user(&name).await?.filter(|it| it.cred.uid == uid));
        }
        match self.local(name) {
            None if name.contains('@') => self.directory_user(name).await,
            local => Ok(local),
        }
    }

    fn local(&self, name: &str) -> Option<Identity> {
        self.users.get(name).map(|user| Identity {
            name: user.name.into(),
            cred: Cred { uid: user.uid, gid: user.gid, groups: user.groups.into() },
        })
    }

    async fn directory_user(&self, name: &str) -> Result<Option<Identity>, Unidentified> {
        let directory = self.users.directory();
        let found = directory.user(name).await?.filter(|user| user.has_entry()).zip(directory.domain());
        found.map(|(user, domain)| of_directory(&domain, &user)).transpose()
    }
}

fn of_directory(domain: &Domain, user: &DirectoryUser) -> Result<Identity, Unidentified> {
    let name = domain.qualify(&user.name);
    if !user.enabled {
        return Err(Unidentified::Refused(format!("the account {name} is disabled or has expired")));
    }
    Ok(Identity { name: name.into(), cred: user.cred() })
}

#[cfg(test)]
mod tests {
    use super::{Client, LogonInfo};

    #[test]
    fn an_account_with_the_kelvin_sign_does_not_pass_for_its_namesake() {
        for (account, is_named) in [("KATE", true), ("\u{212a}ate", false)] {
            let sid = || types::Sid::new(5, &[21, 1, 2, 3, 1104]);
            let info =
                LogonInfo { name: account.into(), user: sid(), primary_group: sid(), groups: Vec::new() };
            let client = Client::new("kate@CORP.TEST".into(), "CORP.TEST".into(), Some(info), 0);
            assert_eq!(client.is_named_as_its_account(), is_named, "{account}");
        }
    }
}
