//! The ids and groups of accounts of trusted domains.
//!
//! A trusted domain speaks only for its own SIDs. The joined domain's groups that its users are in are read from the
//! joined domain, never from a token, which the trusted domain has written and not every controller filters.

use super::{ActiveDirectory, BATCH};
use crate::connection::{Connection, equals};
use crate::idmap::IdMap;
use crate::{Error, Site, Trust};
use identity::{Key, Token};
use std::collections::BTreeSet;
use types::Sid;
use types::limits::GROUPS_MAX;

const SECURITY_GROUP: &str = "(objectClass=group)(groupType:1.2.840.113556.1.4.803:=2147483648)";

impl ActiveDirectory {
    pub(crate) fn trust(&self, index: usize) -> (&Trust, &IdMap) {
        (&self.policy.trusts[index], &self.trusted_ids[index])
    }

    /// The index of the enabled trust that a key belongs to.
    pub(crate) fn trust_of(&self, key: &Key) -> Option<usize> {
        let has = |trust: &Trust, ids: &IdMap| match key {
            Key::Name(name) => self.domain.split(name).0.name == trust.name,
            Key::Id(id) => ids.rid(*id).is_some(),
            Key::Sid(sid) => trust.rid(sid).is_some(),
        };
        self.policy
            .trusts
            .iter()
            .zip(&self.trusted_ids)
            .position(|(trust, ids)| trust.enabled && has(trust, ids))
    }

    /// Whether an id is a trusted domain's, or has been.
    pub(super) fn is_reserved(&self, id: u32) -> bool {
        self.trusted_ids.iter().any(|ids| ids.rid(id).is_some())
    }

    pub(crate) fn trusted_id(&self, sid: &Sid) -> Option<u32> {
        let (trust, ids) = self.trust(self.trust_of(&Key::Sid(sid.clone()))?);
        ids.id(trust.rid(sid)?)
    }

    /// The gid of a trusted domain's SID that the joined domain states for its own user. Within a forest that is a
    /// universal group, and otherwise SID history.
    pub(super) fn foreign_gid(&self, sid: &Sid) -> Option<u32> {
        let (trust, _) = self.trust(self.trust_of(&Key::Sid(sid.clone()))?);
        self.trusted_id(sid).filter(|_| trust.same_forest || self.policy.sid_history)
    }

    /// The groups in a trusted user's token that are of the user's own domain.
    pub(crate) fn filtered_groups(&self, index: usize, token: Token<'_>) -> BTreeSet<Sid> {
        let groups = token.groups.iter().chain([token.primary_group]);
        groups.filter(|sid| self.trust(index).0.rid(sid).is_some()).cloned().collect()
    }

    /// The gids of this domain's groups that have one of these foreign members, also through nesting.
    pub(crate) async fn gids_with_members(
        &self,
        connection: &Connection,
        members: &[Sid],
    ) -> Result<BTreeSet<u32>, Error> {
        let (mut pending, mut found) = (members.to_vec(), BTreeSet::new());
        let root = Site::base_of(&self.domain.name);
        while !pending.is_empty() {
            let batch = pending.split_off(pending.len().saturating_sub(BATCH));
            let terms: Vec<_> = batch.iter().map(|sid| format!("(member=<SID={sid}>)")).collect();
            let filter = format!("(&(|{}){SECURITY_GROUP})", terms.concat());
            for group in connection.search(&root, &filter, &["objectSid"]).await? {
                let own = group.sids("objectSid").filter(|sid| self.domain.rid(sid).is_some());
                pending.extend(own.filter(|sid| found.insert(sid.clone())));
            }
            if found.len() >= GROUPS_MAX {
                return Err(Error::Refused(format!("a trusted user is in {GROUPS_MAX} groups or more")));
            }
        }
        self.gids(connection, &Vec::from_iter(found)).await
    }

    pub(crate) async fn is_in_forest(&self, connection: &Connection, domain: &str) -> Result<bool, Error> {
        let root = connection.read("", &["configurationNamingContext"]).await?.unwrap_or_default();
        let Some(configuration) = root.text("configurationNamingContext") else { return Ok(false) };
        let filter = format!("(&(objectClass=crossRef)(nETBIOSName=*){})", equals("dnsRoot", domain));
        Ok(!connection.search(&format!("CN=Partitions,{configuration}"), &filter, &["cn"]).await?.is_empty())
    }

    /// Refuses a further trust whose ids belong to another domain.
    pub(crate) async fn check_ids(&self, connection: &Connection, trust: &Trust) -> Result<(), Error> {
        let mut policy = self.policy.clone();
        policy.trusts.push(trust.clone());
        let ids = policy.id_maps(self.ids.as_ref()).pop().unwrap_or_default();
        let taken = |holder: &str| {
            let name = &trust.name;
            Error::Invalid(format!(
                "the ids of {name} collide with {holder}; choose others with --id-mapping rid:FIRST-LAST"
            ))
        };
        if ids.bounds().all(|(first, _)| ids.rid(first) != Some(0)) {
            return Err(taken("those of another domain"));
        }
        if self.ids.is_some() {
            return Ok(());
        }
        // The attributes are signed.
        let within = |(first, last): (u32, u32)| {
            let [first, last] = [first, last].map(|id| id.min(i32::MAX as u32));
            ["uidNumber", "gidNumber"].map(|id| format!("(&({id}>={first})({id}<={last}))")).concat()
        };
        let filter = format!("(|{})", ids.bounds().map(within).collect::<String>());
        let holders = connection.search(&self.base, &filter, &["cn"]).await?;
        holders.first().map_or(Ok(()), |entry| Err(taken(&format!("that of {:?}", entry.dn))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Mapping, Policy};
    use identity::Domain;
    use std::sync::Arc;

    fn sid(domain: u32, rid: u32) -> Sid {
        Sid::new(5, &[21, domain, 0, 0, rid])
    }

    /// Domain 0 is joined, 1 is its child, 2 is switched off, and the others are external.
    fn joined(sid_history: bool) -> ActiveDirectory {
        let trust = |number: u32| Trust {
            name: format!("d{number}.test"),
            short_name: format!("D{number}"),
            domain_sid: [number, 0, 0],
            mapping: Mapping::Sssd,
            same_forest: number == 1,
            enabled: number != 2,
        };
        let policy = Policy { trusts: (1..=20).map(trust).collect(), sid_history, lowest_gid: None };
        let (sid, trusted) = (Some(trust(0).sid()), policy.trusted_domains());
        let domain = Domain { name: "d0.test".into(), short_name: "D0".into(), sid, trusted };
        ActiveDirectory::new(Arc::new(domain), "dc=d0,dc=test".into(), Mapping::Sssd, policy).unwrap()
    }

    #[test]
    fn slices_that_collide_belong_to_the_earlier_domain() {
        let joined = joined(false);
        let mut ranges: Vec<_> =
            joined.trusted_ids.iter().chain(&joined.ids).flat_map(|it| it.bounds()).collect();
        ranges.sort_unstable();
        assert!((900..21 * 50).contains(&ranges.len()));
        assert!(ranges.windows(2).all(|pair| pair[0].1 < pair[1].0));
    }

    #[test]
    fn a_trusted_domain_speaks_only_for_its_own_sids() {
        let groups = [sid(0, 512), sid(1, 1200), sid(3, 1200), Sid::new(5, &[32, 544])];
        let token = Token { name: "tom", user: &sid(3, 1100), primary_group: &sid(0, 513), groups: &groups };
        assert_eq!(joined(true).filtered_groups(2, token), BTreeSet::from([sid(3, 1200)]));
    }

    #[test]
    fn sids_of_other_forests_count_for_own_users_only_as_sid_history() {
        let counted = |history| [1, 2, 3, 99].map(|it| joined(history).foreign_gid(&sid(it, 1200)).is_some());
        assert_eq!(
            [counted(false), counted(true)],
            [[true, false, false, false], [true, false, true, false]]
        );
        assert_eq!([false, true].map(|it| joined(it).may_have(&Key::Sid(sid(99, 1200)))), [false, true]);
        assert!(!joined(true).may_have(&Key::Sid(Sid::new(5, &[32, 544]))));
    }
}
