//! The cache in the form that outlasts a restart. Format: docs/formats/directory-cache.md.

use super::Service;
use super::tokens::{TokenGroups, TokenKey};
use crate::cache::Saved;
use crate::{Mapping, Policy};
use identity::{DirectoryGroup, DirectoryUser, Key};
use serde::{Deserialize, Serialize};
use types::Sid;

/// The settings on which answers depend.
#[derive(PartialEq, Serialize, Deserialize)]
struct Scope {
    domain: String,
    sid: Option<Sid>,
    base: String,
    servers: Vec<String>,
    referrals: bool,
    mapping: Mapping,
    policy: Policy,
}

/// What a directory has answered, and when.
#[derive(Serialize, Deserialize)]
pub struct SavedCache {
    scope: Scope,
    users: Vec<Saved<Key, DirectoryUser>>,
    groups: Vec<Saved<Key, DirectoryGroup>>,
    tokens: Vec<Saved<TokenKey, TokenGroups>>,
}

impl Service {
    fn scope(&self) -> Scope {
        let membership = self.0.membership();
        Scope {
            domain: self.0.domain.name.clone(),
            sid: self.0.domain.sid.clone(),
            base: self.0.base.clone(),
            servers: membership.site.servers.clone(),
            referrals: membership.site.referrals,
            mapping: membership.mapping,
            policy: self.0.policy.clone(),
        }
    }

    /// Whether an answer has changed since the last call. It is true at the first.
    #[must_use]
    pub fn take_cache_changed(&self) -> bool {
        self.0.users.take_changed() | self.0.groups.take_changed() | self.0.tokens.take_changed()
    }

    /// A copy of the cache.
    #[must_use]
    pub fn save_cache(&self) -> SavedCache {
        let (shared, now) = (&self.0, crate::unix_now());
        SavedCache {
            scope: self.scope(),
            users: shared.users.save(now),
            groups: shared.groups.save(now),
            tokens: shared.tokens.save(now),
        }
    }

    /// Fills the cache before the first lookup, unless the settings have changed. The answers count as stale, so they
    /// are used only if the directory gives no new ones.
    pub fn restore_cache(&self, saved: SavedCache) {
        let (shared, now) = (&self.0, crate::unix_now());
        if saved.scope == self.scope() {
            shared.users.restore(saved.users, now, shared.fresh_for);
            shared.groups.restore(saved.groups, now, shared.fresh_for);
            shared.tokens.restore(saved.tokens, now, shared.fresh_for);
        }
    }
}
