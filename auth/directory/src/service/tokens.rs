//! The user of a token, which is a verified PAC or the answer to an NTLM logon.

use super::lookup::{Fetch, Kind, Lanes};
use super::{Service, Shared};
use crate::active_directory::ActiveDirectory;
use crate::cache::{Cache, Record};
use crate::connection::Connection;
use identity::{DirectoryUser, Domain, Key, Lookup, NtlmResponse, Token, Unavailable};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Sid;
use types::limits::GROUPS_MAX;

/// A user and the groups that its token states.
pub(super) type TokenKey = (Sid, BTreeSet<Sid>);

/// The gids that the joined domain gives to a token.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct TokenGroups {
    /// The number of groups in the key, which counts for the size of the cache.
    stated: u32,
    gids: BTreeSet<u32>,
}

impl Record for TokenGroups {
    type Key = TokenKey;

    fn keys(&self) -> Vec<TokenKey> {
        Vec::new()
    }

    fn bytes(&self) -> usize {
        512 + 96 * self.stated as usize + 8 * self.gids.len()
    }
}

impl Kind for TokenGroups {
    fn cache(shared: &Shared) -> &Cache<Self> {
        &shared.tokens
    }

    fn lanes<'a>(shared: &'a Shared, _: &TokenKey) -> Option<&'a Lanes> {
        Some(&shared.lanes)
    }

    fn fetch<'a>(
        shared: &'a Shared,
        connection: Connection,
        (user, groups): &'a TokenKey,
    ) -> Fetch<'a, Self> {
        Box::pin(async move {
            let Some(domain) = &shared.active_directory else { return Ok(None) };
            let sids: Vec<Sid> = [user].into_iter().chain(groups).cloned().collect();
            let gids = match shared.domain.rid(user) {
                Some(_) => domain.gids(&connection, &sids[1..]).await?,
                None => domain.gids_with_members(&connection, &sids).await?,
            };
            Ok(Some(TokenGroups { stated: groups.len() as u32, gids }))
        })
    }
}

impl Service {
    async fn token_gids(&self, user: &Sid, groups: BTreeSet<Sid>) -> Result<BTreeSet<u32>, Unavailable> {
        let found = self.lookup::<TokenGroups>((user.clone(), groups)).await?;
        Ok(found.map(|found| found.gids.clone()).unwrap_or_default())
    }

    /// Whether another forest has answered an NTLM logon with a user that is not its own. Within a forest, a
    /// principal name can have another domain's suffix.
    pub(super) fn is_misattributed(&self, response: NtlmResponse<'_>, user: &Sid) -> bool {
        let (domain, trusts) = (&self.0.domain, &self.0.policy.trusts);
        let is_external =
            |it: &Domain| trusts.iter().any(|trust| trust.name == it.name && !trust.same_forest);
        let actual = domain.of_account(user);
        match domain.named(response.domain) {
            Some(named) => is_external(named) && actual != Some(named),
            None => {
                let suffix = response.user.rsplit_once('@').and_then(|(_, suffix)| domain.named(suffix));
                suffix.is_some_and(is_external) && !actual.is_some_and(is_external)
            }
        }
    }

    pub(super) async fn user_of(&self, token: Token<'_>) -> Lookup<DirectoryUser> {
        let Some(domain) = &self.0.active_directory else { return Ok(None) };
        if self.0.domain.rid(token.user).is_none() {
            return self.trusted_user_of(domain, token).await;
        }
        let user = match self.lookup::<DirectoryUser>(Key::Sid(token.user.clone())).await {
            Ok(Some(user)) if user.groups.is_empty() => user,
            Err(error) => return Ok(Some(Arc::new(domain.computed_user(token).ok_or(error)?))),
            found => return found,
        };
        let mut groups = match domain.ids {
            Some(_) => domain.computed_gids(token.groups),
            None => self.token_gids(token.user, token.groups.iter().cloned().collect()).await?,
        };
        groups.insert(user.gid);
        Ok(Some(Arc::new(DirectoryUser { groups: groups.into_iter().collect(), ..(*user).clone() })))
    }

    async fn trusted_user_of(&self, domain: &ActiveDirectory, token: Token<'_>) -> Lookup<DirectoryUser> {
        let Some(index) = domain.trust_of(&Key::Sid(token.user.clone())) else { return Ok(None) };
        // `CORP\ann@other.test` would read as a name of the domain CORP.
        if token.name.contains('\\') {
            return Ok(None);
        }
        let stated = domain.filtered_groups(index, token);
        let gid = stated.get(token.primary_group).and_then(|sid| domain.trusted_id(sid));
        let Some((uid, gid)) = domain.trusted_id(token.user).zip(gid) else { return Ok(None) };
        let mut groups: BTreeSet<u32> = stated.iter().filter_map(|sid| domain.trusted_id(sid)).collect();
        groups.extend(self.token_gids(token.user, stated).await?);
        if groups.len() > GROUPS_MAX {
            return Ok(None);
        }
        Ok(Some(Arc::new(DirectoryUser {
            name: domain.trust(index).0.account_name(token.name),
            uid,
            gid,
            groups: groups.into_iter().collect(),
            sid: Some(token.user.clone()),
            enabled: true,
            dn: String::new(),
            unique_id: None,
        })))
    }
}
