//! Users and groups of Active Directory. A user's groups are its `tokenGroups`, in which the domain controller has
//! resolved the nesting; no group's member list is read.

mod trusts;

use crate::connection::{Connection, Entry, equals};
use crate::idmap::IdMap;
use crate::{Error, Mapping, Policy};
use identity::{DirectoryGroup, DirectoryUser, Domain, Key, Token};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Sid;
use types::limits::GROUPS_MAX;

/// SIDs in one filter.
const BATCH: usize = 100;
const ACCOUNT_DISABLED: u32 = 2;
const SECONDS_FROM_1601_TO_1970: i64 = 11_644_473_600;

/// The lookups of one domain.
#[derive(Debug)]
pub(crate) struct ActiveDirectory {
    pub(crate) domain: Arc<Domain>,
    pub(crate) sid: Sid,
    pub(crate) base: String,
    /// `None` if the ids are in attributes.
    pub(crate) ids: Option<IdMap>,
    pub(crate) policy: Policy,
    /// One for each of the policy's trusts.
    trusted_ids: Vec<IdMap>,
}

fn sid_filter(sid: &Sid) -> String {
    has_sid("objectSid", sid)
}

fn has_sid(attribute: &str, sid: &Sid) -> String {
    let mut bytes = Vec::new();
    sid.write(&mut bytes);
    format!("({attribute}={})", bytes.iter().map(|byte| format!("\\{byte:02x}")).collect::<Vec<_>>().concat())
}

impl ActiveDirectory {
    /// `None` for an LDAP directory.
    pub(crate) fn new(domain: Arc<Domain>, base: String, mapping: Mapping, policy: Policy) -> Option<Self> {
        let sid = domain.sid.clone()?;
        let ids = IdMap::new(mapping, &sid);
        Some(ActiveDirectory { trusted_ids: policy.id_maps(ids.as_ref()), domain, sid, base, ids, policy })
    }

    /// The id in an attribute, if it may be used.
    fn stated_id(&self, entry: &Entry, attribute: &str) -> Option<u32> {
        let id = match attribute {
            "gidNumber" => entry.number(attribute).filter(|gid| self.policy.accepts_gid(*gid)),
            _ => entry.id(attribute),
        };
        id.filter(|id| !self.is_reserved(*id))
    }

    fn sid_of(&self, rid: u32) -> Sid {
        Sid::new(self.sid.authority, &[&self.sid.parts[..], &[rid]].concat())
    }

    /// False if the key is known not to be in this domain without asking.
    pub(crate) fn may_have(&self, key: &Key) -> bool {
        self.filter(key, "uidNumber").is_some()
    }

    fn filter(&self, key: &Key, id_attribute: &str) -> Option<String> {
        match (key, &self.ids) {
            (Key::Name(name), _) => Some(equals("sAMAccountName", name)),
            (Key::Sid(sid), _) if self.domain.rid(sid).is_some() => Some(sid_filter(sid)),
            (Key::Sid(sid), _) => {
                let is_of_a_domain = matches!((sid.authority, &*sid.parts), (5, [21, _, _, _, _]));
                (self.policy.sid_history && is_of_a_domain).then(|| has_sid("sIDHistory", sid))
            }
            (Key::Id(id), Some(ids)) => ids.rid(*id).map(|rid| sid_filter(&self.sid_of(rid))),
            (Key::Id(id), None) => Some(equals(id_attribute, &id.to_string())),
        }
    }

    /// The entry of a class with its name, SID and id.
    async fn find(
        &self,
        connection: &Connection,
        key: &Key,
        class: &str,
        id_attribute: &str,
    ) -> Result<Option<(String, Sid, u32, Entry)>, Error> {
        let Some(term) = self.filter(key, id_attribute) else { return Ok(None) };
        let attributes = [
            "sAMAccountName",
            "objectSid",
            "uidNumber",
            "gidNumber",
            "primaryGroupID",
            "userAccountControl",
            "accountExpires",
        ];
        let entries =
            connection.search(&self.base, &format!("(&(objectClass={class}){term})"), &attributes).await?;
        let identify = |entry: Entry| {
            let sid = entry.sids("objectSid").next()?;
            let rid = self.domain.rid(&sid)?;
            let id =
                self.ids.as_ref().map_or_else(|| self.stated_id(&entry, id_attribute), |ids| ids.id(rid))?;
            // No entry may pass for an account of a trusted domain.
            let name = entry.text("sAMAccountName").filter(|name| self.domain.split(name).1 == *name)?;
            Some((name.to_owned(), sid, id, entry))
        };
        Ok(entries.into_iter().filter_map(identify).min_by(|a, b| a.1.cmp(&b.1)))
    }

    pub(crate) async fn group(
        &self,
        connection: &Connection,
        key: &Key,
    ) -> Result<Option<DirectoryGroup>, Error> {
        let found = self.find(connection, key, "group", "gidNumber").await?;
        Ok(found.map(|(name, sid, gid, _)| DirectoryGroup { name, gid, sid: Some(sid) }))
    }

    /// The user's `groups` are empty if the domain does not let the machine account read them.
    pub(crate) async fn user(
        &self,
        connection: &Connection,
        key: &Key,
    ) -> Result<Option<DirectoryUser>, Error> {
        let Some((name, sid, uid, entry)) = self.find(connection, key, "user", "uidNumber").await? else {
            return Ok(None);
        };
        let primary: Vec<_> =
            entry.number("primaryGroupID").map(|rid| self.sid_of(rid)).into_iter().collect();
        let gid = match entry.number::<u32>("gidNumber").filter(|_| self.ids.is_none()) {
            Some(gid) => {
                (self.policy.accepts_primary_gid(&name, gid) && !self.is_reserved(gid)).then_some(gid)
            }
            None => self.gids(connection, &primary).await?.pop_first(),
        };
        let Some(gid) = gid else { return Ok(None) };
        let token = connection.read(&entry.dn, &["tokenGroups"]).await?.unwrap_or_default();
        let sids: Vec<Sid> = token.sids("tokenGroups").collect();
        let mut groups = self.gids(connection, &sids).await?;
        groups.extend((!sids.is_empty()).then_some(gid));
        let is_disabled =
            entry.number("userAccountControl").is_some_and(|flags: u32| flags & ACCOUNT_DISABLED != 0);
        let is_past =
            |time: i64| time != 0 && time / 10_000_000 - SECONDS_FROM_1601_TO_1970 <= crate::unix_now();
        let enabled = !is_disabled && !entry.number("accountExpires").is_some_and(is_past);
        let groups = groups.into_iter().take(GROUPS_MAX).collect();
        Ok(Some(DirectoryUser {
            name,
            uid,
            gid,
            groups,
            sid: Some(sid),
            enabled,
            dn: entry.dn,
            unique_id: None,
        }))
    }

    /// The ids of those groups that count for a user of this domain.
    pub(crate) async fn gids(&self, connection: &Connection, sids: &[Sid]) -> Result<BTreeSet<u32>, Error> {
        let mut gids = self.computed_gids(sids);
        if self.ids.is_some() {
            return Ok(gids);
        }
        let terms: Vec<_> =
            sids.iter().filter(|sid| self.domain.rid(sid).is_some()).map(sid_filter).collect();
        for batch in terms.chunks(BATCH) {
            let filter = format!("(&(|{})(objectClass=group))", batch.concat());
            let groups = connection.search(&self.base, &filter, &["gidNumber"]).await?;
            gids.extend(groups.iter().filter_map(|group| self.stated_id(group, "gidNumber")));
        }
        Ok(gids)
    }

    pub(crate) fn computed_gids(&self, sids: &[Sid]) -> BTreeSet<u32> {
        sids.iter().filter_map(|sid| self.computed_id(sid).or_else(|| self.foreign_gid(sid))).collect()
    }

    fn computed_id(&self, sid: &Sid) -> Option<u32> {
        self.ids.as_ref()?.id(self.domain.rid(sid)?)
    }

    /// The user of a token, without asking the directory; `None` if the ids are in attributes, or if the search base
    /// may exclude the user.
    pub(crate) fn computed_user(&self, token: Token<'_>) -> Option<DirectoryUser> {
        if !self.base.eq_ignore_ascii_case(&crate::Site::base_of(&self.domain.name))
            || token.name.contains('\\')
        {
            return None;
        }
        let (uid, gid) = (self.computed_id(token.user)?, self.computed_id(token.primary_group)?);
        let mut groups = self.computed_gids(token.groups);
        groups.insert(gid);
        Some(DirectoryUser {
            name: token.name.to_owned(),
            uid,
            gid,
            groups: groups.into_iter().take(GROUPS_MAX).collect(),
            sid: Some(token.user.clone()),
            enabled: true,
            dn: String::new(),
            unique_id: None,
        })
    }
}
