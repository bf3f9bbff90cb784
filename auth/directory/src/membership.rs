//! What is stored about a joined directory. Format: docs/formats/directory.md.

use env::Random;
use identity::{Domain, MachineAccount, MachinePassword};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use types::Sid;

/// The custom of Windows members.
const ROTATION_SECONDS: i64 = 30 * 86_400;
const PASSWORDS_MAX: usize = 3;
const PASSWORD_CHARS: usize = 120;
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+-";

/// A password. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Secret {
    pub(crate) fn random(random: &dyn Random) -> Secret {
        let mut bytes = [0; PASSWORD_CHARS];
        random.fill(&mut bytes);
        Secret(bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte & 63)])).collect())
    }
}

/// A joined directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// Where it is.
    pub site: Site,
    /// What Plexus binds as.
    pub account: Account,
    /// How ids are found.
    pub mapping: Mapping,
    /// How long an answer is used before the directory is asked again.
    pub cache_seconds: u32,
    /// Trusts, SID history and low gids. Other than the default, it needs cluster version 7.
    #[serde(default, skip_serializing_if = "crate::Policy::is_default")]
    pub policy: crate::Policy,
}

/// How to reach a directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Site {
    /// The DNS name, in lower case.
    pub domain: String,
    /// The entry below which users and groups are searched.
    pub base: String,
    /// URLs, the preferred one first. If there are none, they are found in DNS.
    pub servers: Vec<String>,
    /// If there are none, the machine's resolver is used.
    pub dns_servers: Vec<IpAddr>,
    /// The certificate authorities to trust, in PEM, instead of the machine's.
    pub authorities: Option<String>,
    /// Kerberos seals the connections, instead of TLS. From format 8 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sealed: bool,
    /// Searches follow referrals within the domain. From format 8 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub referrals: bool,
}

/// What Plexus binds as.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum Account {
    /// An LDAP directory that anybody may read.
    Anonymous,
    /// An entry of an LDAP directory.
    Reader {
        /// Its distinguished name.
        dn: String,
        /// Its password.
        password: Secret,
    },
    /// A computer of Active Directory.
    Machine(Machine),
}

/// How the ids of users and groups are found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum Mapping {
    /// In the attributes uidNumber and gidNumber.
    Rfc2307,
    /// As Samba's `rid` backend computes them with this range.
    Rid {
        /// The id of relative id 0.
        first: u32,
        /// The largest id.
        last: u32,
    },
    /// As SSSD computes them with its default range.
    Sssd,
}

/// A computer account.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    /// The NetBIOS name, in upper case.
    pub name: String,
    /// The DNS names under which clients reach the server.
    pub hosts: Vec<String>,
    /// The domain's NetBIOS name.
    pub short_domain: String,
    /// The three numbers that follow `S-1-5-21` in the domain's SID.
    pub domain_sid: [u32; 3],
    /// Key versions and passwords, newest first.
    pub passwords: Vec<(u32, Secret)>,
    /// The domain may not have the newest password yet.
    pub rotating: bool,
    /// When the password was last changed, in seconds since 1970.
    pub rotated: i64,
}

impl Membership {
    /// The computer account, if this is Active Directory.
    #[must_use]
    pub fn machine(&self) -> Option<&Machine> {
        match &self.account {
            Account::Machine(machine) => Some(machine),
            _ => None,
        }
    }

    pub(crate) fn domain(&self) -> Domain {
        let name = self.site.domain.clone();
        let first_label = || name.split('.').next().unwrap_or_default().to_ascii_uppercase();
        let short_name = self.machine().map_or_else(first_label, |machine| machine.short_domain.clone());
        let sid = self.machine().map(|machine| Sid::new(5, &[&[21], &machine.domain_sid[..]].concat()));
        Domain { name, short_name, sid, trusted: self.policy.trusted_domains() }
    }

    pub(crate) fn machine_account(&self) -> Option<MachineAccount> {
        Some(self.machine()?.account(&self.site.domain))
    }
}

impl Machine {
    pub(crate) fn account(&self, domain: &str) -> MachineAccount {
        let (name, realm) = (self.name.clone(), domain.to_ascii_uppercase());
        let principals = [format!("{name}$")].into_iter().chain(self.service_principals());
        let password = |(kvno, Secret(password)): &(u32, Secret)| MachinePassword {
            kvno: *kvno,
            password: password.clone(),
        };
        MachineAccount {
            principals: principals.map(|principal| format!("{principal}@{realm}")).collect(),
            // MS-KILE 3.1.1.2.
            salt: format!("{realm}host{}.{domain}", name.to_ascii_lowercase()),
            passwords: self.passwords.iter().map(password).collect(),
            realm,
            name,
        }
    }

    pub(crate) fn service_principals(&self) -> Vec<String> {
        let hosts = || [self.name.to_ascii_lowercase()].into_iter().chain(self.hosts.iter().cloned());
        let of_service = |service| hosts().map(move |host| format!("{service}/{host}"));
        ["host", "cifs", "nfs"].into_iter().flat_map(of_service).collect()
    }

    /// The passwords that a domain controller may have: a change takes time to reach all of them.
    pub(crate) fn likely_passwords(&self) -> impl Iterator<Item = &Secret> {
        self.passwords.iter().take(2).map(|(_, password)| password)
    }

    /// Whether the password is old enough to be changed, or a change is unfinished.
    #[must_use]
    pub fn is_rotation_due(&self) -> bool {
        self.rotating || crate::unix_now().abs_diff(self.rotated) >= ROTATION_SECONDS.unsigned_abs()
    }

    /// Draws the next password, unless a change is unfinished. Store the result before
    /// [`Service::send_password`](crate::Service::send_password), so that no crash loses the only valid password.
    pub fn begin_rotation(&mut self, random: &dyn Random) {
        if !self.rotating {
            let kvno = self.passwords.first().map_or(1, |(kvno, _)| kvno.wrapping_add(1));
            self.passwords.insert(0, (kvno, Secret::random(random)));
            self.passwords.truncate(PASSWORDS_MAX);
            self.rotating = true;
        }
    }

    /// Records that the domain has `password`, under this key version.
    pub fn finish_rotation(&mut self, kvno: u32, password: &Secret) {
        if let Some(newest) = self.passwords.first_mut().filter(|newest| newest.1 == *password) {
            (newest.0, self.rotating, self.rotated) = (kvno, false, crate::unix_now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_rotation_keeps_both_passwords_however_often_it_is_retried() {
        let (random, first) = (env::SeededRandom::new(1), Secret("first".into()));
        let mut machine = Machine {
            name: "NAS".into(),
            hosts: Vec::new(),
            short_domain: "CORP".into(),
            domain_sid: [1, 2, 3],
            passwords: vec![(1, first.clone())],
            rotating: false,
            rotated: 0,
        };
        (0..5).for_each(|_| machine.begin_rotation(&random));
        machine.finish_rotation(1, &first);
        let second = machine.passwords[0].1.clone();
        assert!(machine.is_rotation_due() && machine.likely_passwords().eq([&second, &first]));
        machine.finish_rotation(2, &second);
        assert!(!machine.is_rotation_due());
    }
}
