//! Floating addresses: IP addresses that move between the nodes of a cluster.
//!
//! [`table`] records which node has which address. [`AddressStore`] reads and changes that table, and the
//! first owner runs the [`assigner`]. [`health`] finds the nodes whose network has failed.
//!
//! [`HeldAddress`] puts an address on an interface with a short lifetime, and must be refreshed. So the
//! kernel drops the address when the daemon is killed or stopped, and another node can take it. The first
//! refreshes also announce the address to the neighbours. This needs `CAP_NET_ADMIN` and `CAP_NET_RAW`.

#![forbid(unsafe_code)]

mod announce;
pub mod assigner;
mod cidr;
mod commands;
pub mod health;
pub mod host;
mod interfaces;
mod netlink;
mod reset;
mod store;
pub mod table;

pub use cidr::{Cidr, CidrError};
pub use reset::reset_connection;
pub use store::AddressStore;

use interfaces::Interface;
use rustix::thread::CapabilitySet;
use std::io;
use std::time::Duration;

/// How long the kernel keeps an address that is not refreshed. It checks about once a second.
pub const LIFETIME: Duration = Duration::from_secs(3);
/// How often [`HeldAddress::refresh`] is to be called.
pub const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// So many refreshes in a row announce a new address. They outlast the former holder's [`LIFETIME`], in which
/// its kernel may still answer for the address.
const FIRST_ANNOUNCEMENTS: u64 = 12;
/// After those, one in so many does, for neighbours that were out of reach.
const ANNOUNCE_EVERY: u64 = 20;

/// Why an address cannot be held.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    /// The named interface does not exist.
    #[error("there is no interface {0:?}")]
    NoSuchInterface(String),
    /// No interface was named, and none is in the address's subnet.
    #[error("no interface has an address in the subnet of {0}; name an interface")]
    NoSubnet(Cidr),
    /// The interface is down, or has no link.
    #[error("interface {0} is down")]
    Down(String),
    /// The address is one of the machine's own. It is left as it is.
    #[error("the address is this machine's own, on interface {0}")]
    Own(String),
    /// The machine has this address as a host address, which a daemon may have added. It is left as it is.
    #[error("the address is already configured on interface {0}")]
    InUse(String),
    /// The daemon lacks a capability.
    #[error("not permitted: the daemon needs CAP_NET_ADMIN and CAP_NET_RAW")]
    NotPermitted,
    /// Another error of the kernel.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for AddressError {
    fn from(error: io::Error) -> AddressError {
        match error.kind() {
            io::ErrorKind::PermissionDenied => AddressError::NotPermitted,
            _ => AddressError::Io(error),
        }
    }
}

/// Checks, without changing anything, that the daemon may add addresses, and that the machine has an interface
/// for `address` but not the address itself.
///
/// # Errors
/// The [`AddressError`] that [`HeldAddress::add`] would return.
pub fn check(address: Cidr, interface: Option<&str>) -> Result<(), AddressError> {
    let chosen = interfaces::choose(&interfaces::all()?, address, interface).map(drop);
    // A node's own address must be reported also by a daemon that could hold no floating address.
    if matches!(chosen, Err(AddressError::Own(_) | AddressError::InUse(_))) {
        return chosen;
    }
    let capabilities = rustix::thread::capabilities(None).map_err(io::Error::from)?;
    if !capabilities.effective.contains(CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW) {
        return Err(AddressError::NotPermitted);
    }
    chosen
}

/// An address on an interface of this machine. Dropping it removes the address.
#[derive(Debug)]
pub struct HeldAddress {
    address: Cidr,
    interface: Interface,
    /// The number of refreshes since the address appeared.
    refreshes: u64,
}

impl HeldAddress {
    /// Adds `address` to the named interface, or else to the one that is in its subnet, and announces it.
    ///
    /// # Errors
    /// See [`AddressError`].
    pub fn add(address: Cidr, interface: Option<&str>) -> Result<HeldAddress, AddressError> {
        let interface = interfaces::choose(&interfaces::all()?, address, interface)?.clone();
        netlink::add(interface.index, address, LIFETIME)?;
        let mut held = HeldAddress { address, interface, refreshes: 0 };
        held.route()?;
        held.announce()?;
        Ok(held)
    }

    /// The name of the interface.
    #[must_use]
    pub fn interface(&self) -> &str {
        &self.interface.name
    }

    /// Renews the address for another [`LIFETIME`]. If it has expired, adds and announces it again.
    ///
    /// # Errors
    /// When the interface is gone or down, or has been given the address as the machine's own.
    pub fn refresh(&mut self) -> Result<(), AddressError> {
        let all = interfaces::all()?;
        let interface = all.into_iter().find(|interface| interface.index == self.interface.index);
        self.interface =
            interface.ok_or_else(|| AddressError::NoSuchInterface(self.interface.name.clone()))?;
        if !self.interface.is_up {
            return Err(AddressError::Down(self.interface.name.clone()));
        }
        if self.interface.has_as_own(self.address.ip()) {
            return Err(AddressError::Own(self.interface.name.clone()));
        }
        if !self.interface.has(self.address.ip()) {
            self.refreshes = 0;
        }
        netlink::renew(self.interface.index, self.address, LIFETIME)?;
        self.route()?;
        self.announce()
    }

    /// Adds a route to the subnet unless an own address provides one. A narrower route would make the floating address
    /// the source of the node's own connections.
    fn route(&self) -> io::Result<()> {
        if self.interface.covers(self.address) {
            return Ok(());
        }
        netlink::route_subnet(self.interface.index, self.address, LIFETIME)
    }

    fn announce(&mut self) -> Result<(), AddressError> {
        if self.refreshes < FIRST_ANNOUNCEMENTS || self.refreshes.is_multiple_of(ANNOUNCE_EVERY) {
            announce::send(&self.interface, self.address.ip())?;
        }
        self.refreshes += 1;
        Ok(())
    }
}

impl Drop for HeldAddress {
    fn drop(&mut self) {
        if let Err(error) = netlink::remove(self.interface.index, self.address) {
            tracing::warn!(address = %self.address, %error, "cannot remove a floating address: it will expire");
        }
    }
}

#[cfg(test)]
mod tests;
