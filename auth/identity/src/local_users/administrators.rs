//! The built-in group `administrators` (S-1-5-32-544).
//!
//! It has no group id, so no stored user, and no id that a client states, makes a member by accident.

use super::LocalUsers;
use crate::Unavailable;
use std::sync::PoisonError;
use types::{Cred, Sid};

/// The name of the built-in group, unless an ordinary group from before format 8 has it.
pub const ADMINISTRATORS: &str = "administrators";
/// The name that always means the built-in group.
pub const BUILTIN_ADMINISTRATORS: &str = "BUILTIN\\administrators";

/// A user or group of the directory in the built-in group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirectoryMember {
    /// `name@domain`, when it was added.
    pub name: String,
    /// The DNS name of the domain that was joined then.
    pub joined: String,
    /// Whether `id` is a gid.
    pub is_group: bool,
    /// Its uid or gid.
    pub id: u32,
    /// Only Active Directory has one.
    pub sid: Option<Sid>,
}

/// The members of the built-in group.
#[derive(Clone, Debug, Default)]
pub struct Administrators {
    /// The ids of local users.
    pub local: Vec<u32>,
    /// The directory's users and groups.
    pub directory: Vec<DirectoryMember>,
}

impl LocalUsers {
    /// Whether a group name means the built-in group.
    #[must_use]
    pub fn names_administrators(&self, name: &str) -> bool {
        name.eq_ignore_ascii_case(BUILTIN_ADMINISTRATORS)
            || (name.eq_ignore_ascii_case(ADMINISTRATORS) && self.group(name).is_none())
    }

    /// The members of the built-in group.
    #[must_use]
    pub fn administrators(&self) -> Administrators {
        self.administrators.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Changes the members of the built-in group in one step.
    pub fn update_administrators(&self, change: impl FnOnce(&mut Administrators)) {
        change(&mut self.administrators.write().unwrap_or_else(PoisonError::into_inner));
    }

    /// Whether the authenticated user with these ids is known to be a member.
    pub async fn is_administrator(&self, cred: &Cred) -> bool {
        self.check_administrator(cred).await.unwrap_or(false)
    }

    /// Whether the authenticated user with these ids is a member. Only a member's check involves the directory.
    pub async fn check_administrator(&self, cred: &Cred) -> Result<bool, Unavailable> {
        let matching: Vec<DirectoryMember> = {
            let members = self.administrators.read().unwrap_or_else(PoisonError::into_inner);
            if members.local.contains(&cred.uid) {
                return Ok(true);
            }
            let matches =
                |it: &&DirectoryMember| if it.is_group { cred.in_group(it.id) } else { cred.uid == it.id };
            members.directory.iter().filter(matches).cloned().collect()
        };
        let mut answer = Ok(false);
        for member in &matching {
            // A local user's group may happen to have the id of one in the directory.
            let local = self.user_name(cred.uid).and_then(|name| self.get(&name));
            let is_local_group = member.is_group
                && local.is_some_and(|it| it.gid == member.id || it.groups.contains(&member.id));
            if !is_local_group {
                match Box::pin(self.still_has_id(member)).await {
                    Ok(true) => return Ok(true),
                    Ok(false) => {}
                    Err(error) => answer = Err(error),
                }
            }
        }
        answer
    }

    /// An id passes to another account if the directory reuses it, or after a join with another domain or mapping.
    /// During an outage the directory's cache decides.
    async fn still_has_id(&self, member: &DirectoryMember) -> Result<bool, Unavailable> {
        let Some(domain) = self.directory.domain().filter(|it| it.name == member.joined) else {
            return Ok(false);
        };
        let is_same = |name: &str, sid: &Option<Sid>| {
            *sid == member.sid && (sid.is_some() || super::same_name(&domain.qualify(name), &member.name))
        };
        if member.is_group {
            self.directory
                .group_by_gid(member.id)
                .await
                .map(|it| it.is_some_and(|it| is_same(&it.name, &it.sid)))
        } else {
            self.directory
                .user_by_uid(member.id)
                .await
                .map(|it| it.is_some_and(|it| is_same(&it.name, &it.sid)))
        }
    }
}
