//! Which identities count beyond the joined domain's ordinary ones. Format: docs/formats/directory-cache.md.

use crate::Mapping;
use crate::idmap::{self, IdMap};
use identity::Domain;
use serde::{Deserialize, Serialize};
use types::Sid;

/// Each field widens access, so each is off by default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// In the order in which they were added. None is ever removed, because files keep its ids.
    pub trusts: Vec<Trust>,
    /// Whether a SID in an account's `sIDHistory` stands for that account.
    pub sid_history: bool,
    /// The smallest `gidNumber` that is accepted, if not the default.
    pub lowest_gid: Option<u32>,
}

/// A domain that the joined one trusts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trust {
    /// The DNS name, in lower case.
    pub name: String,
    /// The NetBIOS name, in upper case.
    pub short_name: String,
    /// The three numbers that follow `S-1-5-21` in its SID.
    pub domain_sid: [u32; 3],
    /// How its ids are computed.
    pub mapping: Mapping,
    /// Whether it is in the joined domain's forest.
    pub same_forest: bool,
    /// Otherwise it only reserves its ids.
    pub enabled: bool,
}

impl Trust {
    /// The domain's SID.
    #[must_use]
    pub fn sid(&self) -> Sid {
        Sid::new(5, &[&[21], &self.domain_sid[..]].concat())
    }

    pub(crate) fn sid_of(&self, rid: u32) -> Sid {
        Sid::new(5, &[&[21], &self.domain_sid[..], &[rid]].concat())
    }

    pub(crate) fn rid(&self, sid: &Sid) -> Option<u32> {
        match (sid.authority, &*sid.parts) {
            (5, &[21, a, b, c, rid]) if [a, b, c] == self.domain_sid => Some(rid),
            _ => None,
        }
    }

    /// The name that Plexus has for one of its accounts.
    pub(crate) fn account_name(&self, name: &str) -> String {
        format!("{}\\{name}", self.name)
    }
}

impl Policy {
    /// Smaller gids are usually those of a system's own groups.
    pub const DEFAULT_LOWEST_GID: u32 = idmap::ID_MIN;

    pub(crate) fn is_default(&self) -> bool {
        *self == Policy::default()
    }

    pub(crate) fn trusted_domains(&self) -> Vec<Domain> {
        let domain = |it: &Trust| Domain {
            name: it.name.clone(),
            short_name: it.short_name.clone(),
            sid: Some(it.sid()),
            trusted: Vec::new(),
        };
        self.trusts.iter().filter(|it| it.enabled).map(domain).collect()
    }

    /// The ids of each trust. They yield to those of the joined domain and of earlier trusts.
    pub(crate) fn id_maps(&self, joined: Option<&IdMap>) -> Vec<IdMap> {
        let mut maps: Vec<IdMap> = Vec::new();
        for trust in &self.trusts {
            let mut ids = IdMap::new(trust.mapping, &trust.sid()).unwrap_or_default();
            maps.iter().chain(joined).for_each(|earlier| ids.yield_to(earlier));
            maps.push(ids);
        }
        maps
    }

    pub(crate) fn accepts_gid(&self, gid: u32) -> bool {
        idmap::is_usable(gid) || self.lowest_gid.is_some_and(|it| (it.max(1)..idmap::ID_MIN).contains(&gid))
    }

    /// Otherwise the user is refused: with another gid in its place, strangers would share the user's files.
    pub(crate) fn accepts_primary_gid(&self, user: &str, gid: u32) -> bool {
        let is_accepted = self.accepts_gid(gid);
        if !is_accepted {
            tracing::warn!(
                user,
                gid,
                "a user's primary group is refused; see `plexus directory policy --lowest-gid`"
            );
        }
        is_accepted
    }
}
