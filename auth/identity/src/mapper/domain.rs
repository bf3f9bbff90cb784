//! The directory's principals in a [`Mapper`]. They are looked up first, so that translating never waits.

use super::{Account, Mapper};
use crate::{Directory, DirectoryGroup, DirectoryUser, Unavailable};
use std::collections::BTreeSet;
use types::{Sid, Who};

/// A user or group of the directory.
#[derive(Clone, Debug)]
pub(super) struct Resolved {
    pub(super) account: Account,
    /// An LDAP directory has none; its ids get the server's own SIDs.
    pub(super) sid: Option<Sid>,
}

impl Mapper {
    fn directory(&self) -> &Directory {
        self.local.directory()
    }

    fn add(&mut self, who: Who, name: &str, sid: Option<&Sid>) {
        let Some(joined) = self.directory().domain() else { return };
        let (domain, name) = match sid {
            Some(_) => (joined.short_name.clone(), name.to_owned()),
            None => (self.name.clone(), joined.qualify(name)),
        };
        self.resolved.push(Resolved { account: Account { who, domain, name }, sid: sid.cloned() });
    }

    fn add_user(&mut self, user: &DirectoryUser) {
        self.add(Who::User(user.uid), &user.name, user.sid.as_ref());
    }

    fn add_group(&mut self, group: &DirectoryGroup) {
        self.add(Who::Group(group.gid), &group.name, group.sid.as_ref());
    }

    /// Learns the directory's SIDs and names of these ids. An id that a local account has, or that cannot be looked up,
    /// keeps the server's own SID, which maps back to it.
    pub async fn resolve_ids(&mut self, principals: BTreeSet<Who>) {
        if self.directory().domain().is_none() {
            return;
        }
        for who in principals {
            match who {
                Who::User(uid) if self.local.user_name(uid).is_none() => {
                    self.directory()
                        .user_by_uid(uid)
                        .await
                        .iter()
                        .flatten()
                        .for_each(|user| self.add_user(user));
                }
                Who::Group(gid) if self.local.group_name(gid).is_none() => {
                    self.directory()
                        .group_by_gid(gid)
                        .await
                        .iter()
                        .flatten()
                        .for_each(|group| self.add_group(group));
                }
                _ => {}
            }
        }
    }

    /// Learns the ids of these SIDs.
    ///
    /// # Errors
    /// One is of the joined domain and cannot be looked up. Stored as a SID, its entry would never match.
    pub async fn resolve_sids(&mut self, sids: BTreeSet<Sid>) -> Result<(), Unavailable> {
        for sid in sids {
            // During an outage the cache may know it as one kind only.
            match self.directory().group_by_sid(&sid).await {
                Ok(Some(group)) => self.add_group(&group),
                group => match self.directory().user_by_sid(&sid).await? {
                    Some(user) => self.add_user(&user),
                    None => drop(group?),
                },
            }
        }
        Ok(())
    }

    /// Learns the account that [`Mapper::find`] is about to be asked for.
    pub async fn resolve_name(&mut self, text: &str) {
        let own = text.split_once('\\').filter(|(domain, _)| domain.eq_ignore_ascii_case(&self.name));
        let text = own.map(|(_, name)| name).filter(|name| name.contains('@')).unwrap_or(text);
        if let Ok(Some(user)) = self.directory().user(text).await {
            self.add_user(&user);
        } else if let Ok(Some(group)) = self.directory().group(text).await {
            self.add_group(&group);
        }
    }

    pub(super) fn resolved(&self, who: &Who) -> Option<&Resolved> {
        self.resolved.iter().find(|known| known.account.who == *who)
    }

    pub(super) fn resolved_name(&self, text: &str) -> Option<Account> {
        let joined = self.directory().domain()?;
        let short = |text: &str| joined.unqualify(text).map(str::to_lowercase);
        let is_named = |account: &&Account| {
            short(&account.name).is_some_and(|name| Some(name) == short(text))
                || format!("{}\\{}", account.domain, account.name).eq_ignore_ascii_case(text)
        };
        self.resolved.iter().map(|known| &known.account).find(is_named).cloned()
    }
}
