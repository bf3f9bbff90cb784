//! An IP address with the prefix length of its subnet.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A unicast address and a prefix length, written `192.0.2.10/24`. It is not an [`IpNet`], since the table
/// stores these two fields.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Cidr {
    ip: IpAddr,
    prefix: u8,
}

/// Why text is not a [`Cidr`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CidrError {
    /// It does not have the form.
    #[error("expected IP/PREFIX, such as 192.0.2.10/24")]
    Syntax,
    /// The prefix length is out of range.
    #[error("the prefix length must be from 1 to {0}")]
    Prefix(u8),
    /// A host cannot have this address, or clients could not use it without a zone.
    #[error("not a host address: it is multicast, link-local, or the first or last address of its subnet")]
    NotHost,
}

impl Cidr {
    /// The address.
    #[must_use]
    pub fn ip(self) -> IpAddr {
        self.ip
    }

    /// The prefix length in bits.
    #[must_use]
    pub fn prefix(self) -> u8 {
        self.prefix
    }

    /// Whether `ip` is in its subnet.
    #[must_use]
    pub fn contains(self, ip: IpAddr) -> bool {
        IpNet::new(self.ip, self.prefix).is_ok_and(|subnet| subnet.contains(&ip))
    }

    fn is_host(self, subnet: IpNet) -> bool {
        let is_special = match self.ip {
            // Subnets of one or two addresses have no network or broadcast address (RFC 3021).
            IpAddr::V4(ip) => {
                ip.is_broadcast()
                    || (self.prefix < 31 && [subnet.network(), subnet.broadcast()].contains(&self.ip))
            }
            IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.to_ipv4_mapped().is_some(),
        };
        !is_special && !self.ip.is_unspecified() && !self.ip.is_multicast()
    }
}

impl FromStr for Cidr {
    type Err = CidrError;

    fn from_str(text: &str) -> Result<Cidr, CidrError> {
        let (ip, prefix) = text.split_once('/').ok_or(CidrError::Syntax)?;
        let ip: IpAddr = ip.parse().map_err(|_| CidrError::Syntax)?;
        let subnet =
            prefix.parse().ok().filter(|prefix| *prefix > 0).and_then(|prefix| IpNet::new(ip, prefix).ok());
        let subnet = subnet.ok_or(CidrError::Prefix(IpNet::from(ip).max_prefix_len()))?;
        let cidr = Cidr { ip, prefix: subnet.prefix_len() };
        if cidr.is_host(subnet) { Ok(cidr) } else { Err(CidrError::NotHost) }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_host_addresses_with_a_prefix_are_accepted() {
        for text in ["192.0.2.10/24", "192.0.2.0/31", "192.0.2.255/32", "2001:db8::a/64", "2001:db8::a/128"] {
            assert_eq!(text.parse::<Cidr>().unwrap().to_string(), text);
        }
        for (text, error) in [
            ("192.0.2.10", CidrError::Syntax),
            ("host/24", CidrError::Syntax),
            ("192.0.2.10/33", CidrError::Prefix(32)),
            ("192.0.2.10/0", CidrError::Prefix(32)),
            ("2001:db8::a/", CidrError::Prefix(128)),
            ("192.0.2.0/24", CidrError::NotHost),
            ("192.0.2.255/24", CidrError::NotHost),
            ("224.0.0.1/24", CidrError::NotHost),
            ("::/64", CidrError::NotHost),
            ("fe80::1/64", CidrError::NotHost),
            ("::ffff:192.0.2.10/120", CidrError::NotHost),
        ] {
            assert_eq!(text.parse::<Cidr>(), Err(error), "{text}");
        }
    }
}
