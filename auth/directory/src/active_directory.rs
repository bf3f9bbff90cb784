//! Users and groups of Active Directory. A user's groups are its `tokenGroups`, in which the domain controller has
//! resolved the nesting; no group's member list is read.

use crate::Error;
use crate::connection::{Connection, Entry, equals};
use crate::idmap::IdMap;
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
}

fn sid_filter(sid: &Sid) -> String {
    let mut bytes = Vec::new();
    sid.write(&mut bytes);
    format!("(objectSid={})", bytes.iter().map(|byte| format!("\\{byte:02x}")).collect::<Vec<_>>().concat())
}

impl ActiveDirectory {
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
            (Key::Sid(sid), _) => self.domain.rid(sid).map(|_| sid_filter(sid)),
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
            let id = self.ids.as_ref().map_or_else(|| entry.id(id_attribute), |ids| ids.id(rid))?;
            Some((entry.text("sAMAccountName")?.to_owned(), sid, id, entry))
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
        let gid = match entry.id("gidNumber").filter(|_| self.ids.is_none()) {
            Some(gid) => Some(gid),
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
        Ok(Some(DirectoryUser { name, uid, gid, groups, sid: Some(sid), enabled, dn: entry.dn }))
    }

    /// The ids of those groups that are in this domain and have one.
    pub(crate) async fn gids(&self, connection: &Connection, sids: &[Sid]) -> Result<BTreeSet<u32>, Error> {
        if self.ids.is_some() {
            return Ok(sids.iter().filter_map(|sid| self.computed_id(sid)).collect());
        }
        let terms: Vec<_> =
            sids.iter().filter(|sid| self.domain.rid(sid).is_some()).map(sid_filter).collect();
        let mut gids = BTreeSet::new();
        for batch in terms.chunks(BATCH) {
            let filter = format!("(&(|{})(objectClass=group))", batch.concat());
            let groups = connection.search(&self.base, &filter, &["gidNumber"]).await?;
            gids.extend(groups.iter().filter_map(|group| group.id("gidNumber")));
        }
        Ok(gids)
    }

    fn computed_id(&self, sid: &Sid) -> Option<u32> {
        self.ids.as_ref()?.id(self.domain.rid(sid)?)
    }

    /// The user of a token, without asking the directory; `None` if the ids are in attributes.
    pub(crate) fn computed_user(&self, token: Token<'_>) -> Option<DirectoryUser> {
        let (uid, gid) = (self.computed_id(token.user)?, self.computed_id(token.primary_group)?);
        let groups: BTreeSet<_> =
            token.groups.iter().filter_map(|sid| self.computed_id(sid)).chain([gid]).collect();
        Some(DirectoryUser {
            name: token.name.to_owned(),
            uid,
            gid,
            groups: groups.into_iter().take(GROUPS_MAX).collect(),
            sid: Some(token.user.clone()),
            enabled: true,
            dn: String::new(),
        })
    }
}
