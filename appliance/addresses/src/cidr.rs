//! An IP address with the prefix length of its subnet.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A unicast address and a prefix length, written `192.0.2.10/24`.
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

/// The address in the high bits of a number, and its width in bits.
fn bits(ip: IpAddr) -> (u128, u8) {
    match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96, 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    }
}

/// Whether two addresses agree in their first `prefix` bits.
pub(super) fn same_subnet(one: IpAddr, other: IpAddr, prefix: u8) -> bool {
    one.is_ipv4() == other.is_ipv4() && (bits(one).0 ^ bits(other).0).leading_zeros() >= u32::from(prefix)
}

/// The prefix length of a netmask.
pub(super) fn prefix_of(mask: IpAddr) -> u8 {
    bits(mask).0.leading_ones() as u8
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

    fn is_host(self) -> bool {
        let is_special = match self.ip {
            IpAddr::V4(ip) => {
                let host_mask = u32::MAX.checked_shr(u32::from(self.prefix)).unwrap_or(0);
                // Subnets of one or two addresses have no network or broadcast address (RFC 3021).
                ip.is_broadcast() || (host_mask > 1 && [0, host_mask].contains(&(ip.to_bits() & host_mask)))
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
        let width = bits(ip).1;
        let prefix = prefix.parse().ok().filter(|prefix| (1..=width).contains(prefix));
        let cidr = Cidr { ip, prefix: prefix.ok_or(CidrError::Prefix(width))? };
        if cidr.is_host() { Ok(cidr) } else { Err(CidrError::NotHost) }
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
