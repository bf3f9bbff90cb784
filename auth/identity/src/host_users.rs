//! The users of this machine, through the C library's name service switch (NSS). The calls may block for seconds.

use nix::unistd::{Gid, Uid, User, getgrouplist};
use std::ffi::CString;
use std::io;
use types::Cred;
use types::limits::GROUPS_MAX;

/// The ids of the user with this name. The groups ascend, and include the primary one.
pub fn host_user(name: &str) -> io::Result<Option<Cred>> {
    User::from_name(name)?.map(cred).transpose()
}

/// As [`host_user`], by uid.
pub fn host_user_by_uid(uid: u32) -> io::Result<Option<Cred>> {
    User::from_uid(Uid::from_raw(uid))?.map(cred).transpose()
}

fn cred(user: User) -> io::Result<Cred> {
    let groups = getgrouplist(&CString::new(user.name)?, user.gid)?;
    let mut groups: Vec<u32> = groups.into_iter().map(Gid::as_raw).take(GROUPS_MAX).collect();
    groups.sort_unstable();
    groups.dedup();
    Ok(Cred { uid: user.uid.as_raw(), gid: user.gid.as_raw(), groups: groups.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_found_both_ways_and_a_name_with_nul_is_nobody() {
        let root = host_user("root").unwrap().unwrap();
        assert!(root.uid == 0 && root.groups.contains(&root.gid));
        assert_eq!(host_user_by_uid(0).unwrap(), Some(root));
        assert_eq!(host_user("root\0x").unwrap(), None);
    }
}
