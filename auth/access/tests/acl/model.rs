//! Slow models of the two standards, which share no code with the crate.

use super::{GROUP, OWNER};
use access::PosixAcl;
use types::{Ace, Cred, Who, right};

fn is_member(cred: &Cred, gid: u32) -> bool {
    std::iter::once(&cred.gid).chain(cred.groups.iter()).any(|group| *group == gid)
}

/// The access check of MS-DTYP 2.5.3.2 and RFC 8881 6.2.1, for a whole request.
pub(crate) fn ordered(cred: &Cred, entries: &[Ace], wanted: u32) -> bool {
    let mut token = vec!["EVERYONE".to_owned(), format!("user {}", cred.uid)];
    token.extend((0..20).filter(|gid| is_member(cred, *gid)).map(|gid| format!("group {gid}")));
    if cred.uid != 65_534 {
        token.push("S-1-5-11".into());
    }
    let name = |ace: &Ace| match &ace.who {
        Who::Owner => format!("user {OWNER}"),
        Who::OwningGroup => format!("group {GROUP}"),
        Who::Everyone => "EVERYONE".into(),
        Who::User(uid) => format!("user {uid}"),
        Who::Group(gid) => format!("group {gid}"),
        Who::Sid(sid) => sid.to_string(),
    };
    let entries: Vec<&Ace> = entries.iter().filter(|ace| ace.flags & 8 == 0).collect();
    let mut remaining = wanted;
    if cred.uid == OWNER {
        token.push("S-1-3-4".into());
        if entries.iter().all(|ace| name(ace) != "S-1-3-4") {
            remaining &= !(right::READ_ACL | right::WRITE_ACL);
        }
    }
    for ace in entries.into_iter().filter(|ace| token.contains(&name(ace))) {
        if ace.allow {
            remaining &= !ace.mask;
        } else if remaining & ace.mask != 0 {
            return false;
        }
    }
    remaining == 0
}

/// The access check of acl(5), for one of the `rwx` bits.
pub(crate) fn posix(cred: &Cred, acl: &PosixAcl, bit: u16) -> bool {
    let mask = acl.mask.unwrap_or(7);
    if cred.uid == OWNER {
        return acl.owner & bit != 0;
    }
    if let Some(bits) = acl.users.get(&cred.uid) {
        return bits & mask & bit != 0;
    }
    let groups = acl.groups.iter().chain([(&GROUP, &acl.group)]);
    let own: Vec<u16> = groups.filter(|(gid, _)| is_member(cred, **gid)).map(|(_, bits)| *bits).collect();
    if own.is_empty() { acl.other & bit != 0 } else { own.iter().any(|bits| bits & mask & bit != 0) }
}
