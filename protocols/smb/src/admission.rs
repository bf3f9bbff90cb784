//! Who may log on as the guest, and who may connect to a share.
//!
//! The guest is the user name `guest` with an empty password, and exists only while a share admits guests. An unknown
//! user or a wrong password never becomes the guest. The logon is ordinary NTLMv2, so the session can sign and encrypt,
//! but with keys that anybody who sees the logon can derive.

use crate::config::SmbConfig;
use identity::LocalUser;
use serve::Share;
use std::net::IpAddr;
use types::Cred;

const GUEST: &str = "guest";
/// `nobody` and `nogroup`.
const GUEST_ID: u32 = 65_534;

impl SmbConfig {
    /// The user that can log on under this name. A real user named `guest` takes the guest's place.
    pub(crate) fn logon_user(&self, name: &str) -> Option<LocalUser> {
        self.users.get(name).or_else(|| {
            (name.eq_ignore_ascii_case(GUEST) && self.shares.admit_guests()).then(|| LocalUser {
                name: GUEST.to_owned(),
                uid: GUEST_ID,
                gid: GUEST_ID,
                groups: Vec::new(),
                nt_hash: mechs::nt_hash(""),
            })
        })
    }

    /// Whether a logged-on user may use a share from this address.
    pub(crate) fn admits(&self, share: &Share, user: &str, cred: &Cred, address: IpAddr) -> bool {
        let options = &share.options;
        if !options.clients.is_empty() && !options.clients.iter().any(|rule| rule.admits(address)) {
            return false;
        }
        if user == GUEST && self.users.get(GUEST).is_none() {
            return options.guest;
        }
        let gid =
            |group: &String| group.parse().ok().or_else(|| self.users.group(group).map(|group| group.gid));
        let is_member = |group| gid(group).is_some_and(|gid| cred.in_group(gid));
        (options.users.is_empty() && options.groups.is_empty())
            || options.users.iter().any(|allowed| allowed.eq_ignore_ascii_case(user))
            || options.groups.iter().any(is_member)
    }

    /// The names of the shares that a user sees when it browses the server.
    pub(crate) fn listed_shares(&self, user: &str, cred: &Cred, address: IpAddr) -> Vec<String> {
        let shares = self.shares.list().into_iter();
        let listed = shares.filter(|share| !share.options.hidden && self.admits(share, user, cred, address));
        listed.map(|share| share.name).collect()
    }
}
