//! The server and its accounts, as the RPC services on IPC$ report them.

use crate::config::SmbConfig;
use dcerpc::{Account, AccountKind, Host};
use identity::{LocalUsers, Mapper, Unavailable};
use parking_lot::Mutex;
use std::sync::Arc;
use types::{Sid, Who};

const ADMINISTRATORS_RID: u32 = 544;
/// Administrators, Users and Guests.
const BUILTIN_RIDS: [u32; 3] = [ADMINISTRATORS_RID, 545, 546];

/// The accounts as one pipe sees them. Clones share what is resolved.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    pub(crate) host: Host,
    /// The server's name outside a domain. Local accounts are still found under it after a join.
    standalone_name: String,
    /// The domain and the name of the pipe's user.
    caller: (String, String),
    users: Arc<LocalUsers>,
    own: Mapper,
    /// Knows the directory's accounts that the current request asks for, and whether any lookup has failed.
    resolved: Arc<Mutex<(Mapper, bool)>>,
}

impl Names {
    /// A member has the name of its computer account. The SIDs of its local accounts do not depend on the name.
    pub(crate) fn new(config: &SmbConfig, user: &str) -> Names {
        let (users, standalone_name) = (config.users.clone(), config.name.clone());
        let (machine, joined) = (users.directory().machine_account(), users.directory().domain());
        let own =
            Mapper::new(machine.as_ref().map_or(&config.name, |it| &it.name), config.guid, users.clone());
        let domain = joined.as_ref().and_then(|it| {
            Some(dcerpc::Domain {
                short_name: it.short_name.clone(),
                dns_name: it.name.clone(),
                sid: it.sid.clone()?,
            })
        });
        let (name, sid) = own.domain();
        let host = Host { name: name.to_owned(), sid, domain };
        let qualified = user.rsplit_once('@').filter(|_| host.domain.is_some() && users.get(user).is_none());
        let caller = qualified
            .and_then(|(name, domain)| {
                Some((joined.as_ref()?.named(domain)?.short_name.clone(), name.to_owned()))
            })
            .unwrap_or_else(|| (host.name.clone(), user.to_owned()));
        Names {
            host,
            standalone_name,
            caller,
            users,
            resolved: Arc::new(Mutex::new((own.clone(), false))),
            own,
        }
    }

    pub(crate) async fn resolve(&self, lookups: dcerpc::Lookups) {
        let mut mapper = self.own.clone();
        mapper.resolve_ids(lookups.sids.iter().map(|sid| self.own.who(sid)).collect()).await;
        let mut outcome: Result<(), Unavailable> =
            mapper.resolve_sids(lookups.sids.into_iter().collect()).await;
        for name in &lookups.names {
            outcome = mapper.resolve_name(name).await.and(outcome);
        }
        *self.resolved.lock() = (mapper, outcome.is_err());
    }

    fn administrators(&self) -> Vec<Sid> {
        let members = self.users.administrators();
        let of_directory = members.directory.into_iter().map(|member| {
            let who = if member.is_group { Who::Group(member.id) } else { Who::User(member.id) };
            member.sid.unwrap_or_else(|| self.own.sid(&who))
        });
        members.local.into_iter().map(|uid| self.own.sid(&Who::User(uid))).chain(of_directory).collect()
    }
}

fn described(identity::Account { who, domain, name }: identity::Account, sid: Sid) -> Account {
    let kind = match who {
        Who::User(_) => AccountKind::User,
        Who::Group(_) => AccountKind::Group,
        _ if domain == "BUILTIN" => AccountKind::Alias,
        _ => AccountKind::WellKnownGroup,
    };
    let domain = match (sid.authority, kind) {
        (22, AccountKind::User) => "Unix User".to_owned(),
        (22, _) => "Unix Group".to_owned(),
        _ => domain,
    };
    Account { sid, kind, domain, name }
}

impl dcerpc::Accounts for Names {
    fn caller(&self) -> (&str, &str) {
        (&self.caller.0, &self.caller.1)
    }

    fn local(&self, kind: AccountKind) -> Vec<(Sid, String)> {
        let builtin = |rid: u32| self.by_sid(&Sid::new(5, &[32, rid])).map(|it| (it.sid, it.name));
        match kind {
            AccountKind::User => {
                self.users.list().into_iter().map(|it| (self.own.sid(&Who::User(it.uid)), it.name)).collect()
            }
            AccountKind::Group => self
                .users
                .groups()
                .into_iter()
                .map(|it| (self.own.sid(&Who::Group(it.gid)), it.name))
                .collect(),
            AccountKind::Alias => BUILTIN_RIDS.into_iter().filter_map(builtin).collect(),
            AccountKind::WellKnownGroup => Vec::new(),
        }
    }

    fn members(&self, group: &Sid) -> Vec<Sid> {
        if group.is(5, &[32, ADMINISTRATORS_RID]) {
            return self.administrators();
        }
        let Who::Group(gid) = self.own.who(group) else { return Vec::new() };
        let members =
            self.users.list().into_iter().filter(|user| user.gid == gid || user.groups.contains(&gid));
        members.map(|user| self.own.sid(&Who::User(user.uid))).collect()
    }

    fn groups(&self, user: &Sid) -> Vec<Sid> {
        let Who::User(uid) = self.own.who(user) else { return Vec::new() };
        let Some(user) = self.users.user_name(uid).and_then(|name| self.users.get(&name)) else {
            return Vec::new();
        };
        let others = user.groups.iter().copied().filter(|gid| *gid != user.gid);
        std::iter::once(user.gid).chain(others).map(|gid| self.own.sid(&Who::Group(gid))).collect()
    }

    fn by_sid(&self, sid: &Sid) -> Option<Account> {
        let (mapper, _) = &*self.resolved.lock();
        Some(described(mapper.account(&mapper.who(sid))?, sid.clone()))
    }

    fn by_name(&self, name: &str) -> Option<Account> {
        let (mapper, _) = &*self.resolved.lock();
        let account = mapper.find(name).or_else(|| {
            let (_, local) =
                name.split_once('\\').filter(|it| it.0.eq_ignore_ascii_case(&self.standalone_name))?;
            mapper.find(&format!("{}\\{local}", self.host.name))
        })?;
        let sid = mapper.sid(&account.who);
        Some(described(account, sid))
    }

    fn is_incomplete(&self) -> bool {
        self.resolved.lock().1
    }
}
