//! The directory's principals in a [`Mapper`]. They are looked up first, so that translating never waits.

use super::{Account, Mapper};
use crate::{Directory, DirectoryGroup, DirectoryUser, Key, Unavailable};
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
        let (own, short) = joined.split(name);
        let (domain, name) = match sid {
            Some(_) => (own.short_name.clone(), short.to_owned()),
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

    /// Learns the ids of these SIDs. One from a SID history stands for the account that has it.
    ///
    /// # Errors
    /// One may be the directory's and cannot be looked up. Stored as a SID, its entry would never match.
    pub async fn resolve_sids(&mut self, sids: BTreeSet<Sid>) -> Result<(), Unavailable> {
        for sid in sids {
            // No SID history can claim the server's own SIDs.
            if !matches!(self.who(&sid), Who::Sid(_)) {
                continue;
            }
            let key = Some(Key::Sid(sid.clone()));
            // During an outage the cache may know it as one kind only.
            match self.directory().find_group(key.clone()).await {
                Ok(Some(group)) => {
                    self.add_group(&group);
                    self.add(Who::Group(group.gid), &group.name, Some(&sid));
                }
                group => match self.directory().find_user(key).await? {
                    Some(user) => {
                        self.add_user(&user);
                        self.add(Who::User(user.uid), &user.name, Some(&sid));
                    }
                    None => drop(group?),
                },
            }
        }
        Ok(())
    }

    /// Learns the account that [`Mapper::find`] is about to be asked for.
    ///
    /// # Errors
    /// Only the directory can know the name, and it cannot be asked.
    pub async fn resolve_name(&mut self, text: &str) -> Result<(), Unavailable> {
        if self.find(text).is_some() {
            return Ok(());
        }
        let own = text.split_once('\\').filter(|(domain, _)| domain.eq_ignore_ascii_case(&self.name));
        let text = own.map(|(_, name)| name).filter(|name| name.contains('@')).unwrap_or(text);
        match self.directory().user(text).await {
            Ok(Some(user)) => self.add_user(&user),
            user => match self.directory().group(text).await? {
                Some(group) => self.add_group(&group),
                None => drop(user?),
            },
        }
        Ok(())
    }

    pub(super) fn resolved(&self, who: &Who) -> Option<&Resolved> {
        self.resolved.iter().find(|known| known.account.who == *who)
    }

    pub(super) fn resolved_name(&self, text: &str) -> Option<Account> {
        let joined = self.directory().domain()?;
        let wanted = joined.key_name(text);
        let is_named = |known: &&Resolved| {
            let full = format!("{}\\{}", known.account.domain, known.account.name);
            let own = joined.key_name(if known.sid.is_some() { &full } else { &known.account.name });
            (wanted.is_some() && own == wanted) || full.eq_ignore_ascii_case(text)
        };
        self.resolved.iter().find(is_named).map(|known| known.account.clone())
    }
}
