//! Finds the users and groups that gain or lose rights, by asking the access decision before and after.

use super::edit::Permissions;
use super::principals;
use admin::{AccessChange, AclPrincipal};
use identity::LocalUsers;
use std::collections::{BTreeSet, HashMap};
use types::{Cred, FileKind, Mode, Who, right};

/// Each different change is evaluated for each principal, so both are bounded.
const CHANGES_MAX: usize = 1000;
const PRINCIPALS_MAX: usize = 2000;
/// An id that no file or entry has.
pub(super) const STRANGER: u32 = u32::MAX;
/// The owner and group of the files that a preview imagines.
pub(super) const CREATOR: u32 = u32::MAX - 1;
pub(super) const GUEST: u32 = 65_534;

/// The changes below a directory. Inodes with the same permissions before and after are only counted.
#[derive(Default)]
pub(super) struct Sample {
    changes: HashMap<(Permissions, Permissions), u64>,
    named: BTreeSet<Who>,
}

impl Sample {
    pub(super) fn add(&mut self, before: Permissions, after: Permissions) {
        self.name(&before, &after);
        *self.changes.entry((before, after)).or_default() += 1;
    }

    pub(super) fn is_full(&self) -> bool {
        self.changes.len() >= CHANGES_MAX || self.named.len() >= PRINCIPALS_MAX
    }

    fn name(&mut self, before: &Permissions, after: &Permissions) {
        self.named.extend([Who::User(before.uid), Who::User(after.uid)]);
        for ace in before.entries().into_iter().chain(after.entries()) {
            self.named.extend(match ace.who {
                Who::OwningGroup => Some(Who::Group(before.gid)),
                who @ (Who::User(_) | Who::Group(_)) => Some(who),
                _ => None,
            });
        }
    }

    /// The changes of rights if the top of the tree goes from `before` to `after`: first those of everyone,
    /// then of groups, then of users.
    pub(super) async fn compare(
        mut self,
        users: &LocalUsers,
        before: &Permissions,
        after: &Permissions,
    ) -> Vec<AccessChange> {
        self.name(before, after);
        self.named.extend(users.list().into_iter().map(|user| Who::User(user.uid)));
        let (before, after) = (with_new_items(before), with_new_items(after));
        let everyone = self.change_for(&Cred::user(STRANGER, STRANGER), &before, &after);
        if self.change_for(&Cred::user(GUEST, GUEST), &before, &after) != everyone {
            self.named.insert(Who::User(GUEST));
        }
        let mut named: Vec<Who> = self.named.iter().filter(|who| **who != Who::User(0)).cloned().collect();
        named.sort_by_key(|who| matches!(who, Who::User(_)));
        let mut changes = Vec::from_iter(everyone);
        for who in named {
            let cred = match who {
                Who::User(uid) => credentials(users, uid).await,
                Who::Group(gid) => Cred::user(STRANGER, gid),
                _ => continue,
            };
            if let Some(change) = self.change_for(&cred, &before, &after) {
                changes.push(AccessChange { principal: principals::describe(users, &who).await, ..change });
            }
            tokio::task::yield_now().await;
        }
        changes
    }

    fn change_for(&self, cred: &Cred, before: &[Permissions], after: &[Permissions]) -> Option<AccessChange> {
        let (mut gains_below, mut losses_below) = (0, 0);
        for ((old, new), count) in &self.changes {
            let (old, new) = (rights(cred, old), rights(cred, new));
            gains_below += if new & !old == 0 { 0 } else { *count };
            losses_below += if old & !new == 0 { 0 } else { *count };
        }
        let masks = |all: &[Permissions]| all.iter().map(|it| rights(cred, it)).collect::<Vec<u32>>();
        let of_new_items = |masks: &[u32]| masks[1..].iter().fold(0, |all, mask| all | mask);
        let (before, after) = (masks(before), masks(after));
        (before != after || gains_below + losses_below > 0_u64).then(|| AccessChange {
            principal: AclPrincipal {
                who: principals::text(&Who::Everyone),
                name: "Everyone else".to_owned(),
            },
            before: before[0],
            after: after[0],
            new_items_before: of_new_items(&before),
            new_items_after: of_new_items(&after),
            gains_below,
            losses_below,
        })
    }
}

/// The rights without the differences in form between a mode and an ACL.
fn rights(cred: &Cred, permissions: &Permissions) -> u32 {
    let rights = access::rights(cred, &permissions.object());
    // A mode gives these to everybody.
    if rights & !(right::READ_ATTRIBUTES | right::READ_ACL | right::SYNCHRONIZE) == 0 {
        0
    } else if permissions.kind != FileKind::Directory && rights & right::READ_DATA != 0 {
        rights | right::EXECUTE
    } else {
        rights
    }
}

/// The inode and, if it is a directory, a file and a directory that are created in it with the usual modes.
fn with_new_items(top: &Permissions) -> Vec<Permissions> {
    let mut all = vec![top.clone()];
    if top.kind == FileKind::Directory {
        for (kind, asked) in [(FileKind::File, 0o666), (FileKind::Directory, 0o777)] {
            let plain =
                Permissions { uid: CREATOR, gid: CREATOR, kind, mode: Mode(asked & 0o755), acl: None };
            let acl = top.acl.as_deref();
            all.push(
                plain
                    .with(acl.and_then(|acl| access::inherit_permissions(acl, &plain.object(), Mode(asked)))),
            );
        }
    }
    all
}

/// The ids with which a user logs on through SMB. A uid whose account cannot be found is in no group.
pub(super) async fn credentials(users: &LocalUsers, uid: u32) -> Cred {
    let mut cred = match users.user_name(uid).and_then(|name| users.get(&name)) {
        Some(user) => Cred { uid, gid: user.gid, groups: user.groups.into() },
        None => {
            let user = users.directory().user_by_uid(uid).await.ok().flatten();
            user.map_or_else(|| Cred::user(uid, STRANGER), |user| user.cred())
        }
    };
    if users.is_administrator(&cred).await {
        cred.groups = cred.groups.iter().copied().chain([smb::ADMINISTRATORS_GID]).collect();
    }
    cred
}
