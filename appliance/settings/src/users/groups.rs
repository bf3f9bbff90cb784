//! Local groups. A group is a name for a group id; memberships are the group ids of the users.

use super::administrators::{MemberRow, NO_GID};
use super::free_id::free_id;
use super::{GROUPS_MAX, Row, UserStore, check_name, invalid, is_plain_name, position};
use crate::table::Format;
use crate::table_file;
use admin::{ControlError, CreateGroup, ErrorKind, GroupReport};
use identity::{LocalGroup, LocalUsers, same_name};
use serde::{Deserialize, Serialize};

const NAME: &str = "groups";
const ROWS_MAX: usize = 10_000;

/// A group as stored. Format: docs/formats/users-and-shares.md.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GroupRow {
    pub(super) name: String,
    pub(super) gid: u32,
    /// Only in version 2, and only for the built-in group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) members: Vec<MemberRow>,
    /// Only in version 3. The row is not a group: `gid` is the highest id of a deleted user or group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) retired: bool,
}

/// Versions 2 and 3 are written only while a row needs them.
pub(super) fn format() -> Format<GroupRow> {
    Format {
        encode: |name, rows: &[GroupRow]| {
            let is_old =
                rows.iter().all(|row| !row.retired && row.members.is_empty() && is_plain_name(&row.name));
            let newer = if rows.iter().any(|row| row.retired) { 3 } else { 2 };
            table_file::encode_as(name, if is_old { 1 } else { newer }, rows)
        },
        decode: |name, text| table_file::decode_up_to(name, 3, text),
        ..table_file::format(NAME)
    }
}

pub(super) fn publish(rows: &[GroupRow], table: &LocalUsers) {
    let listed: Vec<_> = rows.iter().flat_map(|row| &row.members).map(MemberRow::member).collect();
    table.update_administrators(|members| members.directory = listed);
    let ordinary = rows.iter().filter(|row| row.gid != NO_GID && !row.retired);
    table.replace_groups(ordinary.map(|row| LocalGroup { name: row.name.clone(), gid: row.gid }));
}

fn conflict<T>(message: String) -> Result<T, ControlError> {
    Err(ControlError::new(ErrorKind::Conflict, message))
}

fn refuse_primary(user: &Row, group: &LocalGroup) -> Result<(), ControlError> {
    if user.gid != group.gid {
        return Ok(());
    }
    conflict(format!("{} is the primary group of user {}", group.name, user.name))
}

impl UserStore {
    /// All local groups, with their members.
    pub fn groups(&self) -> Vec<GroupReport> {
        self.refresh();
        let (users, mut groups) = (self.table.list(), self.table.groups());
        groups.sort_by_key(|group| group.name.to_lowercase());
        let report = |LocalGroup { name, gid }| {
            let members = users.iter().filter(|user| user.gid == gid || user.groups.contains(&gid));
            GroupReport { name, gid, members: members.map(|user| user.name.clone()).collect() }
        };
        groups.into_iter().map(report).collect()
    }

    /// Checks and stores a new group.
    pub async fn create_group(&self, request: CreateGroup) -> Result<GroupReport, ControlError> {
        let CreateGroup { name, gid } = request;
        self.refuse_builtin(&name)?;
        check_name("group", &name, self.table.directory())?;
        if let Some(gid @ u32::MAX) = gid {
            return Err(invalid(format!("{gid} is not a valid group id")));
        }
        self.rows.refresh();
        let (new_name, users) = (name.clone(), self.rows.rows());
        let add = move |rows: &mut Vec<GroupRow>| {
            let gid = gid.map_or_else(|| free_id(&users, rows), Ok)?;
            let row = GroupRow { name: new_name.clone(), gid, members: Vec::new(), retired: false };
            if let Some(old) =
                rows.iter().find(|old| !old.retired && (old.gid == gid || same_name(&old.name, &row.name)))
            {
                return conflict(format!("group {} already exists, with id {}", old.name, old.gid));
            }
            if rows.len() >= ROWS_MAX {
                return conflict(format!("the limit of {ROWS_MAX} groups is reached"));
            }
            rows.push(row);
            Ok(gid)
        };
        let gid = self.groups.update(add).await?;
        let created = self.groups().into_iter().find(|group| group.gid == gid);
        Ok(created.unwrap_or(GroupReport { name, gid, members: Vec::new() }))
    }

    /// The gid of a group, unless its deletion would be refused.
    pub fn deletable_group(&self, name: &str) -> Result<u32, ControlError> {
        self.refuse_builtin(name)?;
        let group = self.group(name)?;
        self.rows.rows().iter().try_for_each(|user| refuse_primary(user, &group))?;
        Ok(group.gid)
    }

    /// The memberships end first, so that an interrupted deletion leaves nobody with rights of a deleted group.
    pub async fn delete_group(&self, name: &str, cluster_version: u32) -> Result<(), ControlError> {
        self.refuse_builtin(name)?;
        let group = self.group(name)?;
        let gid = group.gid;
        self.retire_ids(vec![gid], cluster_version).await?;
        let leave = move |users: &mut Vec<Row>| {
            users.iter().try_for_each(|user| refuse_primary(user, &group))?;
            users.iter_mut().for_each(|user| user.groups.retain(|id| *id != gid));
            Ok(())
        };
        self.rows.update(leave).await?;
        let remove = move |rows: &mut Vec<GroupRow>| {
            rows.retain(|row| row.retired || row.gid != gid);
            Ok(())
        };
        self.groups.update(remove).await
    }

    /// Adds a user to a group, or removes the user from it.
    pub async fn set_member(&self, name: &str, user: String, is_member: bool) -> Result<(), ControlError> {
        if self.is_builtin(name) {
            return Box::pin(self.set_administrator(user, is_member)).await;
        }
        let group = self.group(name)?;
        let change = move |users: &mut Vec<Row>| {
            let at = position(users, &user)?;
            let user = &mut users[at];
            if !is_member {
                refuse_primary(user, &group)?;
                user.groups.retain(|gid| *gid != group.gid);
            } else if user.gid != group.gid && !user.groups.contains(&group.gid) {
                if user.groups.len() >= GROUPS_MAX {
                    return conflict(format!("a user has at most {GROUPS_MAX} supplementary groups"));
                }
                user.groups.push(group.gid);
            }
            Ok(())
        };
        self.rows.update(change).await
    }

    /// Whether a name means the built-in group `administrators`.
    pub fn is_builtin(&self, name: &str) -> bool {
        self.refresh();
        self.table.names_administrators(name)
    }

    fn refuse_builtin(&self, name: &str) -> Result<(), ControlError> {
        if self.is_builtin(name) {
            return conflict(format!(
                "group {name} is built in: it always exists, and only its members change"
            ));
        }
        Ok(())
    }

    fn group(&self, name: &str) -> Result<LocalGroup, ControlError> {
        self.refresh();
        let missing = || ControlError::new(ErrorKind::NotFound, format!("there is no group {name:?}"));
        self.table.group(name).ok_or_else(missing)
    }
}
