//! Who may log on as the guest, and who may connect to a share.
//!
//! The guest is the user name `guest` with an empty password, and exists only while a share admits guests. An unknown
//! user or a wrong password never becomes the guest. The logon is ordinary NTLMv2, so the session can sign and encrypt,
//! but with keys that anybody who sees the logon can derive.
//!
//! A directory user is admitted only where a share names it or one of its groups with the domain, so joining a domain
//! opens no share.

use crate::config::SmbConfig;
use identity::LocalUser;
use serve::{Share, ShareOptions};
use std::net::IpAddr;
use types::Cred;

pub(crate) const GUEST: &str = "guest";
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
    pub(crate) async fn admits(&self, share: &Share, user: &str, cred: &Cred, address: IpAddr) -> bool {
        let options = &share.options;
        if !options.clients.is_empty() && !options.clients.iter().any(|rule| rule.admits(address)) {
            return false;
        }
        if user == GUEST && self.users.get(GUEST).is_none() {
            return options.guest;
        }
        // No local name has this character.
        if user.contains('@') {
            return Box::pin(self.admits_directory_user(options, user, cred)).await;
        }
        let gid =
            |group: &String| group.parse().ok().or_else(|| self.users.group(group).map(|group| group.gid));
        let is_member = |group| gid(group).is_some_and(|gid| cred.in_group(gid));
        (options.users.is_empty() && options.groups.is_empty())
            || options.users.iter().any(|allowed| allowed.eq_ignore_ascii_case(user))
            || options.groups.iter().any(is_member)
    }

    async fn admits_directory_user(&self, options: &ShareOptions, user: &str, cred: &Cred) -> bool {
        let directory = self.users.directory();
        let Some(domain) = directory.domain() else { return false };
        let is_qualified = |name: &&String| name.contains(['@', '\\']);
        let short = |name: &str| domain.unqualify(name).map(str::to_lowercase);
        if short(user).is_some()
            && options.users.iter().filter(is_qualified).any(|name| short(name) == short(user))
        {
            return true;
        }
        for name in options.groups.iter().filter(is_qualified) {
            if directory
                .group(name)
                .await
                .is_ok_and(|group| group.is_some_and(|group| cred.in_group(group.gid)))
            {
                return true;
            }
        }
        false
    }

    /// The names of the shares that a user sees when it browses the server.
    pub(crate) async fn listed_shares(&self, user: &str, cred: &Cred, address: IpAddr) -> Vec<String> {
        let mut listed = Vec::new();
        for share in self.shares.list() {
            if !share.options.hidden && self.admits(&share, user, cred, address).await {
                listed.push(share.name);
            }
        }
        listed
    }
}
