//! The credentials under which a mount's requests run.

use types::{Attr, Cred, Who};

/// The user and group that stand in for root.
const NOBODY: u32 = 65_534;
const SETGID: u16 = 0o2000;

/// The users that the mounts of a token may act as.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MountUser {
    /// Any user and group but 0, which becomes 65534.
    SquashRoot,
    /// Any user, including root.
    Any,
    /// This user and group, without supplementary groups, whoever the caller is.
    Fixed {
        /// The user.
        uid: u32,
        /// The group.
        gid: u32,
    },
}

impl MountUser {
    /// The credentials of a caller that claims to be `claimed`.
    pub(super) fn map(self, claimed: Cred) -> Cred {
        let squash = |id: u32| if id == 0 { NOBODY } else { id };
        match self {
            MountUser::Any => claimed,
            MountUser::Fixed { uid, gid } => Cred::user(uid, gid),
            MountUser::SquashRoot => {
                let groups = claimed.groups.iter().copied().map(squash).collect();
                Cred { uid: squash(claimed.uid), gid: squash(claimed.gid), groups }
            }
        }
    }

    /// The credentials for reopening `file`, replaying a write to it or restoring its modification time.
    ///
    /// A recovering mount no longer knows the original caller, and the file's mode may have changed since, or
    /// never have allowed writing (`open(O_CREAT | O_WRONLY, 0444)`). If the token may act as the file's owner,
    /// it could change the mode anyway, so permissions are not checked. Otherwise the request gets the best
    /// credentials that the mount could have claimed.
    pub(super) fn for_recovery(self, file: &Attr) -> Cred {
        let owner = self.map(Cred::user(file.uid, file.gid));
        let is_owner = owner.uid == file.uid;
        // Root's write would keep the setgid bit of a group that the token may not use.
        if is_owner && (file.mode.0 & SETGID == 0 || owner.gid == file.gid) {
            return Cred::root();
        }
        if let Some(acl) = file.acl.as_ref().filter(|_| !is_owner) {
            let named = acl.effective().filter_map(|ace| match ace.who {
                Who::User(uid) => Some(Cred::user(uid, NOBODY)),
                Who::Group(gid) => Some(Cred::user(NOBODY, gid)),
                _ => None,
            });
            let claims = named.chain([Cred::root()]).map(|cred| self.map(cred)).chain([owner.clone()]);
            return claims.max_by_key(|cred| access::granted(cred, &file.into()).0).unwrap_or(owner);
        }
        let (group, others) = ((file.mode.0 >> 3) & 7, file.mode.0 & 7);
        if is_owner || group & others == others { owner } else { self.map(Cred::root()) }
    }
}
