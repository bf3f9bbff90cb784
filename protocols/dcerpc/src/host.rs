//! What the services report: the server, its shares and its accounts.

use std::fmt::Debug;
use types::Sid;

/// The server.
#[derive(Clone, Debug)]
pub struct Host {
    /// Its NetBIOS name, which is also that of the domain of its local accounts.
    pub name: String,
    /// The SID of the domain of its local accounts.
    pub sid: Sid,
    /// The domain that it is a member of.
    pub domain: Option<Domain>,
}

impl Host {
    /// The NetBIOS name of its domain or workgroup.
    pub(crate) fn workgroup(&self) -> &str {
        self.domain.as_ref().map_or("WORKGROUP", |domain| domain.short_name.as_str())
    }
}

/// An Active Directory domain.
#[derive(Clone, Debug)]
pub struct Domain {
    /// The NetBIOS name.
    pub short_name: String,
    /// The DNS name.
    pub dns_name: String,
    /// Its SID.
    pub sid: Sid,
}

/// A disk share that the caller may connect to.
#[derive(Clone, Debug, Default)]
pub struct Share {
    /// Its name.
    pub name: String,
    /// Its description.
    pub comment: String,
    /// It is described to a caller that knows its name, but not listed.
    pub hidden: bool,
    /// Whether it refuses the caller's changes.
    pub read_only: bool,
    /// Whether its listings leave out what the caller may not read.
    pub access_based_enumeration: bool,
}

/// SID_NAME_USE.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccountKind {
    /// A user.
    User = 1,
    /// A group.
    Group = 2,
    /// A built-in group.
    Alias = 4,
    /// A well-known group.
    WellKnownGroup = 5,
}

/// A SID with its name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    /// The SID; all but its last part is the SID of the domain.
    pub sid: Sid,
    /// What it stands for.
    pub kind: AccountKind,
    /// The name of the domain.
    pub domain: String,
    /// The name in the domain.
    pub name: String,
}

/// The accounts that the services know.
pub trait Accounts: Debug + Send + Sync {
    /// The domain and the name of the user who has opened the pipe.
    fn caller(&self) -> (&str, &str);
    /// The SIDs and names of the server's own accounts of one kind, in a stable order.
    fn local(&self, kind: AccountKind) -> Vec<(Sid, String)>;
    /// The members of a local or built-in group.
    fn members(&self, group: &Sid) -> Vec<Sid>;
    /// The groups of a local user, the primary one first.
    fn groups(&self, user: &Sid) -> Vec<Sid>;
    /// The account with this SID.
    fn by_sid(&self, sid: &Sid) -> Option<Account>;
    /// The account `NAME` or `DOMAIN\NAME`.
    fn by_name(&self, name: &str) -> Option<Account>;
    /// Whether an account that was not found may still exist, because the directory could not be asked.
    fn is_incomplete(&self) -> bool {
        false
    }
}
