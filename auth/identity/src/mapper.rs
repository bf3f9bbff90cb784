//! Translates between user and group ids, SIDs and names.
//!
//! Files and ACLs store ids. The SID of an id is computed, so it is the same on every node and does not depend on
//! an account's name or existence: relative id `2 * uid + 1000` or `2 * gid + 1001` in the server's domain. Ids
//! too large for that are `S-1-22-1-uid` and `S-1-22-2-gid`, which are accepted for all ids.

mod domain;

use crate::LocalUsers;
use std::sync::Arc;
use types::{Sid, Who};

const FIRST_RID: u32 = 1000;
const NT_AUTHORITY: u64 = 5;
const UNIX_AUTHORITY: u64 = 22;

/// Domain, name and SID.
const WELL_KNOWN: [(&str, &str, u64, &[u32]); 11] = [
    ("", "Everyone", 1, &[0]),
    ("", "CREATOR OWNER", 3, &[0]),
    ("", "CREATOR GROUP", 3, &[1]),
    ("", "OWNER RIGHTS", 3, &[4]),
    ("NT AUTHORITY", "NETWORK", 5, &[2]),
    ("NT AUTHORITY", "ANONYMOUS LOGON", 5, &[7]),
    ("NT AUTHORITY", "Authenticated Users", 5, &[11]),
    ("NT AUTHORITY", "SYSTEM", 5, &[18]),
    ("BUILTIN", "Administrators", 5, &[32, 544]),
    ("BUILTIN", "Users", 5, &[32, 545]),
    ("BUILTIN", "Guests", 5, &[32, 546]),
];

/// A principal with its name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    /// The principal.
    pub who: Who,
    /// The name of its domain; empty for some well-known principals.
    pub domain: String,
    /// Its name. An id without an account is `uid 1234` or `gid 1234`.
    pub name: String,
}

/// The one place where protocols translate identities. Its source is the local users and groups,
/// and those of the directory that this clone has resolved.
#[derive(Clone, Debug)]
pub struct Mapper {
    name: String,
    domain: [u32; 4],
    local: Arc<LocalUsers>,
    resolved: Vec<domain::Resolved>,
}

impl Mapper {
    /// The mapper of the server `name`. The first 12 bytes of the cluster's identity make the domain's SID.
    #[must_use]
    pub fn new(name: &str, cluster: [u8; 16], local: Arc<LocalUsers>) -> Mapper {
        let (words, _) = cluster.as_chunks::<4>();
        let word = |at: usize| u32::from_be_bytes(words[at]);
        Mapper {
            name: name.to_uppercase(),
            domain: [21, word(0), word(1), word(2)],
            local,
            resolved: Vec::new(),
        }
    }

    /// The name and SID of the server's own domain.
    #[must_use]
    pub fn domain(&self) -> (&str, Sid) {
        (&self.name, Sid::new(NT_AUTHORITY, &self.domain))
    }

    /// The SID of a principal. The owner and the owning group are CREATOR OWNER and CREATOR GROUP.
    #[must_use]
    pub fn sid(&self, who: &Who) -> Sid {
        if let Some(sid) = self.resolved(who).and_then(|known| known.sid.clone()) {
            return sid;
        }
        let of_id = |id: u32, is_group: u32| match id
            .checked_mul(2)
            .and_then(|n| n.checked_add(FIRST_RID + is_group))
        {
            Some(rid) => Sid::new(NT_AUTHORITY, &[&self.domain[..], &[rid]].concat()),
            None => Sid::new(UNIX_AUTHORITY, &[1 + is_group, id]),
        };
        match who {
            Who::Owner => Sid::new(3, &[0]),
            Who::OwningGroup => Sid::new(3, &[1]),
            Who::Everyone => Sid::new(1, &[0]),
            Who::User(uid) => of_id(*uid, 0),
            Who::Group(gid) => of_id(*gid, 1),
            Who::Sid(sid) => sid.clone(),
        }
    }

    /// The user or group that a SID stands for, [`Who::Everyone`], or else the SID itself.
    #[must_use]
    pub fn who(&self, sid: &Sid) -> Who {
        if let Some(known) = self.resolved.iter().find(|known| known.sid.as_ref() == Some(sid)) {
            return known.account.who.clone();
        }
        match (sid.authority, &*sid.parts) {
            (1, [0]) => Who::Everyone,
            (UNIX_AUTHORITY, &[1, uid]) if uid != u32::MAX => Who::User(uid),
            (UNIX_AUTHORITY, &[2, gid]) if gid != u32::MAX => Who::Group(gid),
            (NT_AUTHORITY, [domain @ .., rid]) if domain == self.domain && *rid >= FIRST_RID => {
                let id = (rid - FIRST_RID) / 2;
                if rid % 2 == 0 { Who::User(id) } else { Who::Group(id) }
            }
            _ => Who::Sid(sid.clone()),
        }
    }

    /// The account of a principal; `None` for an unknown SID.
    #[must_use]
    pub fn account(&self, who: &Who) -> Option<Account> {
        if let Some(known) = self.resolved(who) {
            return Some(known.account.clone());
        }
        let unnamed = |what: &str, id: u32| if id == 0 { "root".to_owned() } else { format!("{what} {id}") };
        let (domain, name) = match who {
            Who::User(uid) => {
                (&*self.name, self.local.user_name(*uid).unwrap_or_else(|| unnamed("uid", *uid)))
            }
            Who::Group(gid) => {
                (&*self.name, self.local.group_name(*gid).unwrap_or_else(|| unnamed("gid", *gid)))
            }
            _ => {
                let sid = self.sid(who);
                let (domain, name, ..) = WELL_KNOWN.into_iter().find(|known| sid.is(known.2, known.3))?;
                (domain, name.to_owned())
            }
        };
        Some(Account { who: who.clone(), domain: domain.to_owned(), name })
    }

    /// The account of `NAME` or `DOMAIN\NAME`, ignoring case. A user comes before a group of the same name.
    #[must_use]
    pub fn find(&self, text: &str) -> Option<Account> {
        let (domain, name) = text.split_once('\\').unwrap_or(("", text));
        let is_in = |own: &str| domain.is_empty() || domain.eq_ignore_ascii_case(own);
        let number = |prefix| name.strip_prefix(prefix)?.parse().ok().filter(|id| *id != u32::MAX);
        let local = || {
            let user = self.local.get(name).map(|user| Who::User(user.uid));
            user.or_else(|| self.local.group(name).map(|group| Who::Group(group.gid)))
                .or_else(|| name.eq_ignore_ascii_case("root").then_some(Who::User(0)))
                .or_else(|| number("uid ").map(Who::User))
                .or_else(|| number("gid ").map(Who::Group))
        };
        let well_known = || {
            let known =
                WELL_KNOWN.into_iter().find(|known| is_in(known.0) && known.1.eq_ignore_ascii_case(name));
            known.map(|(_, _, authority, parts)| self.who(&Sid::new(authority, parts)))
        };
        let own = local().filter(|_| is_in(&self.name)).or_else(well_known);
        own.map_or_else(|| self.resolved_name(text), |who| self.account(&who))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LocalGroup, LocalUser};

    fn mapper() -> Mapper {
        let ann = LocalUser { name: "Ann".into(), uid: 7, gid: 8, groups: Vec::new(), nt_hash: [0; 16] };
        let local = LocalUsers::new([ann]);
        local.replace_groups([LocalGroup { name: "users".into(), gid: 8 }]);
        Mapper::new("nas", *b"\0\0\0\x01\0\0\0\x02\0\0\0\x03node", Arc::new(local))
    }

    #[test]
    fn sids_are_frozen_and_map_back() {
        for (who, sid) in [
            (Who::User(0), "S-1-5-21-1-2-3-1000"),
            (Who::Group(8), "S-1-5-21-1-2-3-1017"),
            (Who::User(1 << 31), "S-1-22-1-2147483648"),
            (Who::Group(u32::MAX - 1), "S-1-22-2-4294967294"),
            (Who::Everyone, "S-1-1-0"),
            (Who::Sid(Sid::new(5, &[21, 1, 2, 3, 500])), "S-1-5-21-1-2-3-500"),
            (Who::Sid(Sid::new(5, &[21, 9, 2, 3, 1000])), "S-1-5-21-9-2-3-1000"),
        ] {
            assert_eq!(mapper().sid(&who).to_string(), sid);
            assert_eq!(mapper().who(&Sid::parse(sid).unwrap()), who);
        }
    }

    #[test]
    fn names_are_found_with_and_without_their_domain() {
        let found = |text| mapper().find(text).map(|account| format!("{}\\{}", account.domain, account.name));
        assert_eq!(found("ann").as_deref(), Some("NAS\\Ann"));
        assert_eq!(found("nas\\uid 7").as_deref(), Some("NAS\\Ann"));
        assert_eq!(found("Users").as_deref(), Some("NAS\\users"));
        assert_eq!(found("builtin\\users").as_deref(), Some("BUILTIN\\Users"));
        assert_eq!((found("other\\ann"), found("bob")), (None, None));
    }
}
