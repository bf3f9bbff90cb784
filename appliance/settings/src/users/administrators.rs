//! The members of the built-in group `administrators`.
//!
//! A local member is marked in its own row, so the membership ends with the user. The directory's members are in one
//! row of the groups, which exists only while there are any.

use super::groups::GroupRow;
use super::{Row, UserStore, position};
use crate::directories::unavailable;
use admin::errors::conflict;
use admin::{ControlError, ErrorKind};
use identity::{BUILTIN_ADMINISTRATORS, DirectoryMember, same_name};
use serde::{Deserialize, Serialize};
use types::Sid;

/// Marks the row of the built-in group. No ordinary group can have it.
pub(super) const NO_GID: u32 = u32::MAX;
/// The uid and gid of guests.
const NOBODY: u32 = 65_534;
const DIRECTORY_MEMBERS_MAX: usize = 256;

/// A [`DirectoryMember`] as stored. Format: docs/formats/users-and-shares.md.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MemberRow {
    name: String,
    joined: String,
    is_group: bool,
    id: u32,
    sid: Option<String>,
}

impl MemberRow {
    pub(super) fn member(&self) -> DirectoryMember {
        let MemberRow { name, joined, is_group, id, sid } = self.clone();
        DirectoryMember { name, joined, is_group, id, sid: sid.as_deref().and_then(Sid::parse) }
    }

    fn has_id_of(&self, other: &MemberRow) -> bool {
        (self.is_group, self.id) == (other.is_group, other.id)
    }
}

fn refuse_guest_id(name: &str, id: u32) -> Result<(), ControlError> {
    if id == NOBODY {
        return Err(conflict(format!(
            "{name} has the id {NOBODY} of guests, and cannot be an administrator"
        )));
    }
    Ok(())
}

impl UserStore {
    /// The names of the members of the built-in group.
    pub fn administrators(&self) -> Vec<String> {
        self.refresh();
        let local = self.rows.rows().into_iter().filter(|row| row.administrator).map(|row| row.name);
        local.chain(self.table.administrators().directory.into_iter().map(|member| member.name)).collect()
    }

    /// Adds or removes a local user, or a user or group of the directory.
    pub(super) async fn set_administrator(&self, name: String, is_member: bool) -> Result<(), ControlError> {
        if !is_member && let Some(listed) = self.listed_name(&name) {
            // The directory is not asked: it may be down, or have lost the account.
            return self.replace_member(move |old| old.name == listed, None).await;
        }
        if self.table.get(&name).is_some() {
            let mark = move |users: &mut Vec<Row>| {
                let at = position(users, &name)?;
                if is_member {
                    refuse_guest_id(&name, users[at].uid)?;
                }
                users[at].administrator = is_member;
                Ok(())
            };
            return self.rows.update(mark).await;
        }
        let found = self.find_in_directory(&name).await?;
        refuse_guest_id(&name, found.id)?;
        let added = is_member.then(|| found.clone());
        self.replace_member(move |old| old.name == found.name || old.has_id_of(&found), added).await
    }

    /// The stored name of the directory's member that `name` means.
    fn listed_name(&self, name: &str) -> Option<String> {
        let domain = self.table.directory().domain().filter(|_| name.contains(['@', '\\']));
        let key = |name: &str| domain.as_ref().and_then(|domain| domain.key_name(name));
        let mut listed = self.table.administrators().directory.into_iter().map(|member| member.name);
        listed.find(|listed| same_name(listed, name) || (key(name).is_some() && key(name) == key(listed)))
    }

    /// A user comes before a group of the same name.
    async fn find_in_directory(&self, name: &str) -> Result<MemberRow, ControlError> {
        let missing = || {
            let why = format!(
                "{name:?} is neither a local user, nor a user or group of the directory that has an id \
                 (write those as NAME@DOMAIN)"
            );
            ControlError::new(ErrorKind::NotFound, why)
        };
        let directory = self.table.directory();
        let domain = directory.domain().filter(|_| name.contains(['@', '\\'])).ok_or_else(missing)?;
        let row = |name: &str, is_group: bool, id: u32, sid: Option<&Sid>| MemberRow {
            name: domain.qualify(name),
            joined: domain.name.clone(),
            is_group,
            id,
            sid: sid.map(Sid::to_string),
        };
        if let Some(user) = directory.user(name).await.map_err(unavailable)? {
            return Ok(row(&user.name, false, user.uid, user.sid.as_ref()));
        }
        let group = directory.group(name).await.map_err(unavailable)?.ok_or_else(missing)?;
        Ok(row(&group.name, true, group.gid, group.sid.as_ref()))
    }

    async fn replace_member(
        &self,
        is_old: impl Fn(&MemberRow) -> bool + Send + 'static,
        new: Option<MemberRow>,
    ) -> Result<(), ControlError> {
        let replace = move |rows: &mut Vec<GroupRow>| {
            let at = rows.iter().position(|row| row.gid == NO_GID);
            let mut members = at.map(|at| rows.remove(at).members).unwrap_or_default();
            members.retain(|member| !is_old(member));
            members.extend(new.clone());
            if members.len() > DIRECTORY_MEMBERS_MAX {
                return Err(conflict(format!(
                    "at most {DIRECTORY_MEMBERS_MAX} members are from the directory"
                )));
            }
            if !members.is_empty() {
                rows.push(GroupRow {
                    name: BUILTIN_ADMINISTRATORS.to_owned(),
                    gid: NO_GID,
                    members,
                    retired: false,
                });
            }
            Ok(())
        };
        self.groups.update(replace).await
    }
}
