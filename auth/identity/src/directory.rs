//! A tenant's LDAP or Active Directory domain, as the protocol servers see it. The `directory` crate implements it.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use types::{Cred, Sid};

/// No directory server answers, and the cache has no entry.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the directory is unavailable: {0}")]
pub struct Unavailable(pub String);

/// `Ok(None)` means that there is no such entry, or that it has no usable id.
pub type Lookup<T> = Result<Option<Arc<T>>, Unavailable>;

/// The answer of a [`DirectorySource`].
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Why a directory user cannot log on.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LogonError {
    /// The cause is for the log, not for the client.
    #[error("{0}")]
    Refused(String),
    /// Nothing is known about the password.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The names of a joined domain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Domain {
    /// The DNS name, in lower case.
    pub name: String,
    /// The NetBIOS name, in upper case.
    pub short_name: String,
    /// Only Active Directory has one.
    pub sid: Option<Sid>,
}

impl Domain {
    /// `name@domain`.
    #[must_use]
    pub fn qualify(&self, name: &str) -> String {
        format!("{name}@{}", self.name)
    }

    /// The name in `name`, `DOMAIN\name` or `name@domain`; `None` if the text names another domain.
    #[must_use]
    pub fn unqualify<'a>(&self, text: &'a str) -> Option<&'a str> {
        let split =
            text.split_once('\\').or_else(|| text.rsplit_once('@').map(|(name, domain)| (domain, name)));
        let Some((domain, name)) = split else { return Some(text) };
        (domain.eq_ignore_ascii_case(&self.name) || domain.eq_ignore_ascii_case(&self.short_name))
            .then_some(name)
    }

    /// The relative id of a SID of this domain.
    #[must_use]
    pub fn rid(&self, sid: &Sid) -> Option<u32> {
        let (rid, domain) = sid.parts.split_last()?;
        self.sid.as_ref()?.is(sid.authority, domain).then_some(*rid)
    }
}

/// A user or machine of the directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirectoryUser {
    /// The logon name as the directory spells it, without the domain.
    pub name: String,
    /// The user id for file access.
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// All groups, also nested ones and the primary one, ascending.
    pub groups: Arc<[u32]>,
    /// Only Active Directory has one.
    pub sid: Option<Sid>,
    /// False if the account is disabled or has expired.
    pub enabled: bool,
    /// The distinguished name; empty if the user is known only from a ticket.
    pub dn: String,
}

impl DirectoryUser {
    /// The user's credentials for file access.
    #[must_use]
    pub fn cred(&self) -> Cred {
        Cred { uid: self.uid, gid: self.gid, groups: self.groups.clone() }
    }
}

/// A group of the directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirectoryGroup {
    /// The name as the directory spells it, without the domain.
    pub name: String,
    /// The group id for file access.
    pub gid: u32,
    /// Only Active Directory has one.
    pub sid: Option<Sid>,
}

/// The account of the server in Active Directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MachineAccount {
    /// The Kerberos realm.
    pub realm: String,
    /// The NetBIOS name, without `$`.
    pub name: String,
    /// The account's own principal and its service principals, with the realm.
    pub principals: Vec<String>,
    /// The salt of its AES keys.
    pub salt: String,
    /// Newest first. Tickets may have been issued with any of them.
    pub passwords: Vec<MachinePassword>,
}

/// One password of a [`MachineAccount`].
#[derive(Clone, PartialEq, Eq)]
pub struct MachinePassword {
    /// The key version that the domain controller is expected to use for it.
    pub kvno: u32,
    /// ASCII.
    pub password: String,
}

impl fmt::Debug for MachinePassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MachinePassword").field("kvno", &self.kvno).finish_non_exhaustive()
    }
}

/// What an entry is looked up by.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Key {
    /// In lower case, without the domain.
    Name(String),
    /// A uid or gid.
    Id(u32),
    /// A SID.
    Sid(Sid),
}

/// What a domain controller has stated about a user, in a ticket or in the answer to a logon.
#[derive(Clone, Copy, Debug)]
pub struct Token<'a> {
    /// The logon name, without the domain.
    pub name: &'a str,
    /// The user.
    pub user: &'a Sid,
    /// The primary group.
    pub primary_group: &'a Sid,
    /// The other groups.
    pub groups: &'a [Sid],
}

/// A client's NTLMv2 response, which only a domain controller can check.
#[derive(Clone, Copy, Debug)]
pub struct NtlmResponse<'a> {
    /// As the client sent it.
    pub user: &'a str,
    /// As the client sent it.
    pub domain: &'a str,
    /// The server's challenge.
    pub challenge: [u8; 8],
    /// The NT response.
    pub response: &'a [u8],
}

/// The user of an [`NtlmResponse`], and the session base key.
pub type NtlmLogon = (Arc<DirectoryUser>, [u8; 16]);

/// A joined directory.
pub trait DirectorySource: fmt::Debug + Send + Sync {
    /// Its names.
    fn domain(&self) -> Arc<Domain>;
    /// See [`Directory::machine_account`].
    fn machine_account(&self) -> Option<Arc<MachineAccount>>;
    /// Looks up a user.
    fn user(&self, key: Key) -> Answer<'_, Lookup<DirectoryUser>>;
    /// Looks up a group.
    fn group(&self, key: Key) -> Answer<'_, Lookup<DirectoryGroup>>;
    /// See [`Directory::user_from_pac`].
    fn user_from_token<'a>(&'a self, token: Token<'a>) -> Answer<'a, Lookup<DirectoryUser>>;
    /// See [`Directory::check_ntlm`].
    fn check_ntlm<'a>(&'a self, response: NtlmResponse<'a>) -> Answer<'a, Result<NtlmLogon, LogonError>>;
}

/// The directory of one tenant. While none is joined, no lookup finds anything.
#[derive(Debug, Default)]
pub struct Directory {
    source: RwLock<Option<Arc<dyn DirectorySource>>>,
}

impl Directory {
    /// Puts a join or a leave in force.
    pub fn replace(&self, source: Option<Arc<dyn DirectorySource>>) {
        *self.source.write().unwrap_or_else(PoisonError::into_inner) = source;
    }

    fn source(&self) -> Option<Arc<dyn DirectorySource>> {
        self.source.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The joined domain.
    #[must_use]
    pub fn domain(&self) -> Option<Arc<Domain>> {
        Some(self.source()?.domain())
    }

    /// The server's account in Active Directory. It is a new `Arc` after each change.
    #[must_use]
    pub fn machine_account(&self) -> Option<Arc<MachineAccount>> {
        self.source()?.machine_account()
    }

    fn name_key(&self, text: &str) -> Option<Key> {
        Some(Key::Name(self.domain()?.unqualify(text)?.to_lowercase()))
    }

    async fn find_user(&self, key: Option<Key>) -> Lookup<DirectoryUser> {
        let Some((source, key)) = self.source().zip(key) else { return Ok(None) };
        source.user(key).await
    }

    async fn find_group(&self, key: Option<Key>) -> Lookup<DirectoryGroup> {
        let Some((source, key)) = self.source().zip(key) else { return Ok(None) };
        source.group(key).await
    }

    /// The user `name`, `DOMAIN\name` or `name@domain`, ignoring case.
    pub async fn user(&self, name: &str) -> Lookup<DirectoryUser> {
        self.find_user(self.name_key(name)).await
    }

    /// The user with this id.
    pub async fn user_by_uid(&self, uid: u32) -> Lookup<DirectoryUser> {
        self.find_user(Some(Key::Id(uid))).await
    }

    /// The user with this SID.
    pub async fn user_by_sid(&self, sid: &Sid) -> Lookup<DirectoryUser> {
        self.find_user(Some(Key::Sid(sid.clone()))).await
    }

    /// The group `name`, `DOMAIN\name` or `name@domain`, ignoring case.
    pub async fn group(&self, name: &str) -> Lookup<DirectoryGroup> {
        self.find_group(self.name_key(name)).await
    }

    /// The group with this id.
    pub async fn group_by_gid(&self, gid: u32) -> Lookup<DirectoryGroup> {
        self.find_group(Some(Key::Id(gid))).await
    }

    /// The group with this SID.
    pub async fn group_by_sid(&self, sid: &Sid) -> Lookup<DirectoryGroup> {
        self.find_group(Some(Key::Sid(sid.clone()))).await
    }

    /// `name@domain` of a user id, if it can be found out.
    pub async fn user_name(&self, uid: u32) -> Option<String> {
        let user = self.user_by_uid(uid).await.ok()??;
        Some(self.domain()?.qualify(&user.name))
    }

    /// `name@domain` of a group id, if it can be found out.
    pub async fn group_name(&self, gid: u32) -> Option<String> {
        let group = self.group_by_gid(gid).await.ok()??;
        Some(self.domain()?.qualify(&group.name))
    }

    /// The user of a verified PAC. The groups are the directory's current ones, so that a removal does not wait
    /// for the ticket to expire; the PAC's count where the directory does not reveal them or cannot be asked.
    pub async fn user_from_pac(
        &self,
        name: &str,
        user: &Sid,
        primary_group: &Sid,
        groups: &[Sid],
    ) -> Lookup<DirectoryUser> {
        let Some(source) = self.source() else { return Ok(None) };
        let name = source.domain().unqualify(name).unwrap_or(name);
        source.user_from_token(Token { name, user, primary_group, groups }).await
    }

    /// Has a domain controller check an NTLM logon.
    pub async fn check_ntlm(&self, response: NtlmResponse<'_>) -> Result<NtlmLogon, LogonError> {
        let source = self.source().ok_or_else(|| LogonError::Refused("no domain is joined".to_owned()))?;
        source.check_ntlm(response).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_sids_of_other_domains_are_not_ours() {
        let sid = Sid::parse("S-1-5-21-1-2-3");
        let domain = Domain { name: "corp.test".into(), short_name: "CORP".into(), sid };
        for text in ["ann", "corp\\ann", "ann@CORP.TEST", "ann@corp"] {
            assert_eq!(domain.unqualify(text), Some("ann"));
        }
        for text in ["other\\ann", "ann@other.test", "ann@corp.test@other.test", "\\ann"] {
            assert_eq!(domain.unqualify(text), None);
        }
        let rid = |text| domain.rid(&Sid::parse(text).unwrap());
        assert_eq!(
            (rid("S-1-5-21-1-2-3-7"), rid("S-1-5-21-1-2-4-7"), rid("S-1-5-21-1-2-3")),
            (Some(7), None, None)
        );
    }
}
