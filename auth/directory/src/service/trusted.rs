//! Names and SIDs of trusted domains. The joined domain's controller translates them, as it does for Windows members,
//! so a one-way trust suffices and no credential goes to another domain.

use super::lookup::Lanes;
use super::{Service, Shared};
use crate::connection::Connection;
use crate::idmap::IdMap;
use crate::netlogon::Channel;
use crate::netlogon::lsa::{self, Question, Translation};
use crate::{Error, Mapping, Trust};
use identity::{DirectoryGroup, DirectoryUser, Key};
use std::sync::Arc;

/// The relative id of the group that every domain has.
const DOMAIN_USERS: u32 = 513;

/// Each trust has its own, so that a silent domain delays no other.
#[derive(Default)]
pub(super) struct TrustState {
    pub(super) lanes: Lanes,
    channel: Channel,
}

/// The lookups of one trusted domain.
pub(super) struct Trusted<'a> {
    shared: &'a Shared,
    trust: &'a Trust,
    ids: &'a IdMap,
    pub(super) state: &'a TrustState,
}

fn no_trusts() -> Error {
    Error::Invalid("an LDAP directory has no trusted domains".to_owned())
}

impl Shared {
    /// The trusted domain that a key belongs to.
    pub(super) fn trusted(&self, key: &Key) -> Option<Trusted<'_>> {
        let domain = self.active_directory.as_ref()?;
        let index = domain.trust_of(key)?;
        let (trust, ids) = domain.trust(index);
        Some(Trusted { shared: self, trust, ids, state: &self.trusts[index] })
    }

    /// A failure may be the trusted domain's, so it does not count against the joined domain's controller.
    async fn translate(
        &self,
        channel: &Channel,
        server: &Connection,
        question: Question,
    ) -> Result<Option<Translation>, Error> {
        let membership = self.membership();
        let answer = self
            .netlogon
            .translate(channel, server, membership.machine().ok_or_else(no_trusts)?, question)
            .await;
        answer.map_err(|error| Error::Refused(error.to_string()))
    }
}

impl Trusted<'_> {
    async fn ask(&self, server: &Connection, question: Question) -> Result<Option<Translation>, Error> {
        let answer = self.shared.translate(&self.state.channel, server, question).await?;
        Ok(answer.filter(|it| it.domain_sid == self.trust.sid()))
    }

    async fn translate(&self, server: &Connection, key: &Key) -> Result<Option<Translation>, Error> {
        let sid = match key {
            Key::Sid(sid) => Some(sid.clone()),
            Key::Id(id) => self.ids.rid(*id).map(|rid| self.trust.sid_of(rid)),
            Key::Name(name) => {
                let name = format!("{}\\{}", self.trust.short_name, self.shared.domain.split(name).1);
                self.ask(server, Question::Name(name)).await?.map(|it| it.sid)
            }
        };
        if let Some(sid) = sid
            && let Some(found) = self.ask(server, Question::Sid(sid)).await?
        {
            return Ok(Some(found));
        }
        // A controller also answers "no such account" when it cannot reach the domain.
        match self.ask(server, Question::Sid(self.trust.sid_of(DOMAIN_USERS))).await? {
            Some(_) => Ok(None),
            None => Err(Error::Refused(format!("{} cannot reach {}", server.host, self.trust.name))),
        }
    }

    /// The account and its id, if it is of one of these kinds.
    async fn find(
        &self,
        server: &Connection,
        key: &Key,
        kinds: [u16; 2],
    ) -> Result<Option<(Translation, u32)>, Error> {
        let lanes = &self.state.lanes;
        lanes.refuse_during_pause().map_err(|why| Error::Refused(why.0))?;
        let found = self.translate(server, key).await.inspect_err(|error| lanes.pause(error.to_string()))?;
        let id = found.as_ref().and_then(|it| self.ids.id(self.trust.rid(&it.sid)?));
        Ok(found.filter(|it| kinds.contains(&it.kind)).zip(id))
    }

    /// Only a logon shows the user's groups.
    pub(super) async fn user(&self, server: &Connection, key: &Key) -> Result<Option<DirectoryUser>, Error> {
        let found = self.find(server, key, lsa::USERS).await?.zip(self.ids.id(DOMAIN_USERS));
        Ok(found.map(|((account, uid), gid)| DirectoryUser {
            name: self.trust.account_name(&account.name),
            uid,
            gid,
            groups: Arc::default(),
            sid: Some(account.sid),
            enabled: true,
            dn: String::new(),
            unique_id: None,
        }))
    }

    pub(super) async fn group(
        &self,
        server: &Connection,
        key: &Key,
    ) -> Result<Option<DirectoryGroup>, Error> {
        Ok(self.find(server, key, lsa::GROUPS).await?.map(|(account, gid)| DirectoryGroup {
            name: self.trust.account_name(&account.name),
            gid,
            sid: Some(account.sid),
        }))
    }
}

impl Service {
    /// The trusts with the domain `name` switched on, if the joined domain trusts it and its ids are free. A domain
    /// that has been added before keeps its ids.
    #[env::boxed]
    pub async fn trusts_with(&self, name: &str, mapping: Option<Mapping>) -> Result<Vec<Trust>, Error> {
        if !crate::servers::is_dns_name(name) || !name.contains('.') {
            return Err(Error::Invalid(format!("{name:?} is no DNS name of a domain")));
        }
        self.0.ask(false, |server| self.check_trust(server, name, mapping)).await
    }

    async fn check_trust(
        &self,
        server: Connection,
        name: &str,
        mapping: Option<Mapping>,
    ) -> Result<Vec<Trust>, Error> {
        let domain = self.0.active_directory.as_ref().ok_or_else(no_trusts)?;
        let unknown =
            || Error::Invalid(format!("{} does not trust {name}, or cannot reach it", self.0.domain.name));
        let found =
            self.0.translate(&Channel::default(), &server, Question::Name(format!("{name}\\"))).await?;
        let found = found.filter(|it| it.kind == lsa::DOMAIN).ok_or_else(unknown)?;
        let (5, &[21, a, b, c]) = (found.sid.authority, &*found.sid.parts) else { return Err(unknown()) };
        let mut trust = Trust {
            name: name.to_owned(),
            short_name: found.domain.to_uppercase(),
            domain_sid: [a, b, c],
            mapping: mapping.unwrap_or(Mapping::Sssd),
            same_forest: domain.is_in_forest(&server, name).await?,
            enabled: true,
        };
        let is_taken =
            |name: &str| self.0.domain.named(name).is_some_and(|it| it.sid.as_ref() != Some(&found.sid));
        if found.sid == domain.sid || is_taken(name) || is_taken(&trust.short_name) {
            return Err(Error::Invalid(format!(
                "{name} has the name or SID of the joined domain or of another trusted one"
            )));
        }
        let mut trusts = self.0.policy.trusts.clone();
        match trusts.iter_mut().find(|old| old.domain_sid == [a, b, c]) {
            Some(old) if mapping.is_some_and(|new| new != old.mapping) => {
                return Err(Error::Invalid(format!(
                    "{name} keeps its id mapping, because files may have its ids"
                )));
            }
            Some(old) => {
                trust.mapping = old.mapping;
                *old = trust;
            }
            None => {
                domain.check_ids(&server, &trust).await?;
                trusts.push(trust);
            }
        }
        Ok(trusts)
    }
}
