//! Accounts and their access keys.

use crate::roles::{KeyId, Role, RoleSession};
use crate::sums::hex;
use parking_lot::RwLock;
use s3s::crypto::{Checksum as _, Sha256};
use s3s::{S3Result, s3_error};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use types::Cred;

/// The canonical id of an account of a cluster, the same for ever.
#[must_use]
pub fn canonical_id(cluster: &[u8; 16], name: &str) -> String {
    let mut digest = Sha256::new();
    digest.update(b"plexus s3 account");
    digest.update(cluster);
    digest.update(name.as_bytes());
    hex(digest.finalize().as_ref())
}

/// Who owns buckets and objects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    /// Its name, which administrators know it by.
    pub name: String,
    /// 64 hexadecimal digits that stand for it in ACLs.
    pub canonical_id: String,
    /// How clients show it.
    pub display_name: String,
    /// By which grants may name it, too.
    pub email: Option<String>,
    /// As whom it uses files; `None` when its user does not exist: then it may nothing.
    pub cred: Option<Cred>,
    /// `cred` is absent only because the directory has not answered.
    pub awaits_directory: bool,
    /// Set if the caller has a temporary key.
    pub assumed: Option<RoleSession>,
}

impl Account {
    /// The ids of its user, or the error for a request that needs them.
    pub(crate) fn user(&self) -> S3Result<&Cred> {
        self.cred.as_ref().ok_or_else(|| match self.awaits_directory {
            true => s3_error!(ServiceUnavailable, "The user directory is unavailable. Please try again."),
            false => s3_error!(AccessDenied, "The user of the account is disabled or unknown."),
        })
    }
}

/// An access key.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessKey {
    /// What requests name it by.
    pub id: String,
    /// What they are signed with.
    pub secret: String,
    /// Whose it is.
    pub account: Arc<Account>,
}

/// All keys that are in force; shared, and replaced as a whole.
#[derive(Clone, Default)]
pub struct Accounts(Arc<Shared>);

#[derive(Default)]
struct Shared {
    table: RwLock<Arc<Table>>,
    /// By [`Role::id`].
    roles: RwLock<BTreeMap<u64, Arc<Role>>>,
    tenant: OnceLock<&'static str>,
}

#[derive(Default)]
struct Table {
    keys: BTreeMap<String, AccessKey>,
    accounts: BTreeMap<String, Arc<Account>>,
}

impl Accounts {
    /// Puts other keys into force.
    pub fn replace(&self, keys: Vec<AccessKey>) {
        let accounts =
            keys.iter().map(|key| (key.account.canonical_id.clone(), key.account.clone())).collect();
        let keys = keys.into_iter().map(|key| (key.id.clone(), key)).collect();
        *self.0.table.write() = Arc::new(Table { keys, accounts });
    }

    /// Puts other roles into force.
    pub fn replace_roles(&self, roles: Vec<Role>) {
        *self.0.roles.write() = roles.into_iter().map(|role| (role.id(), Arc::new(role))).collect();
    }

    /// The ARN of the role `name`.
    #[must_use]
    pub fn role_arn(&self, name: &str) -> String {
        format!("arn:aws:iam::{}:role/{name}", self.0.tenant.get().copied().unwrap_or_default())
    }

    pub(crate) fn set_tenant(&self, tenant: &'static str) {
        self.0.tenant.get_or_init(|| tenant);
    }

    pub(crate) fn role(&self, name: &str) -> Option<Arc<Role>> {
        self.0.roles.read().values().find(|role| role.name == name).cloned()
    }

    fn table(&self) -> Arc<Table> {
        self.0.table.read().clone()
    }

    /// The key of this name.
    pub(crate) fn key(&self, id: &str) -> Option<AccessKey> {
        self.table().keys.get(id).cloned().or_else(|| self.temporary_key(id))
    }

    /// It is found after its expiry too, so that a request which began in time can end.
    fn temporary_key(&self, id: &str) -> Option<AccessKey> {
        let (fields, table) = (KeyId::parse(id)?, self.table());
        let role = self.0.roles.read().get(&fields.role)?.clone();
        let mut account = Account::clone(table.accounts.get(&role.account)?);
        if !fields.parent.is_empty() {
            // The key lasts no longer than the key that asked for it, and than that key's user.
            let parent = &table.keys.get(fields.parent)?.account;
            if parent.cred.is_none() {
                (account.cred, account.awaits_directory) = (None, parent.awaits_directory);
            }
        }
        account.assumed = Some(RoleSession {
            role: role.name.clone(),
            role_arn: self.role_arn(&role.name),
            session: fields.session,
        });
        Some(AccessKey { id: id.to_owned(), secret: role.secret_key(id), account: Arc::new(account) })
    }

    /// Refuses a temporary key that has expired, or comes without its session token.
    pub(crate) fn check_session(&self, id: &str, token: &[u8], now: i64) -> S3Result<()> {
        let Some(fields) = KeyId::parse(id) else { return Ok(()) };
        if !self.0.roles.read().get(&fields.role).is_some_and(|role| role.is_session_token(id, token)) {
            return Err(s3_error!(InvalidToken, "The session token is missing, or belongs to another key."));
        }
        // No role issues a key for longer, unless the clock was ahead.
        const LIFETIME_SECONDS_MAX: i64 = 12 * 3600;
        if env::steady::latest(now) >= fields.expires
            || env::steady::is_future(fields.expires.saturating_sub(LIFETIME_SECONDS_MAX), now)
        {
            return Err(s3_error!(ExpiredToken, "The provided token has expired."));
        }
        Ok(())
    }

    /// The account of a canonical id.
    pub(crate) fn account(&self, canonical_id: &str) -> Option<Arc<Account>> {
        self.table().accounts.get(canonical_id).cloned()
    }

    /// The account that `chosen` picks, unless it picks none or several.
    pub(crate) fn only(&self, chosen: impl Fn(&Account) -> bool) -> Option<Arc<Account>> {
        let table = self.table();
        let mut found = table.accounts.values().filter(|account| chosen(account));
        found.next().filter(|_| found.next().is_none()).cloned()
    }

    /// The account of an e-mail address.
    pub(crate) fn by_email(&self, email: &str) -> Option<Arc<Account>> {
        let table = self.table();
        let mut all = table.accounts.values();
        all.find(|account| account.email.as_deref().is_some_and(|own| own.eq_ignore_ascii_case(email)))
            .cloned()
    }

    /// Accounts that policies name by name: `arn:aws:iam::ID:user/NAME`, `arn:aws:iam::ID:root` or the id itself.
    pub(crate) fn is_named(account: &Account, principal: &str) -> bool {
        if principal == account.canonical_id
            || principal == account.name
            || account.assumed.as_ref().is_some_and(|it| it.is_named(principal))
        {
            return true;
        }
        let Some(rest) = principal.strip_prefix("arn:aws:iam::") else { return false };
        let Some((id, user)) = rest.split_once(':') else { return false };
        match user.strip_prefix("user/") {
            Some(user) => user == account.name || user == account.canonical_id,
            None => user == "root" && (id == account.name || id == account.canonical_id),
        }
    }
}
