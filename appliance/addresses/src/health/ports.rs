//! Finds the network ports that are in use and have no link.

use crate::interfaces::Interface;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

/// A link may be away for fewer rounds while it is negotiated or reconfigured.
const DEAD_AFTER_ROUNDS: u32 = 5;

/// For each port in use, by its index: the rounds for which it has had no link. A port is remembered, because a
/// network manager removes the addresses of a port that has lost its link.
#[derive(Default)]
pub(super) struct Ports(BTreeMap<u32, u32>);

impl Ports {
    /// Returns the names of the dead ports.
    pub(super) fn round(&mut self, all: &[Interface]) -> Vec<String> {
        let (former, mut dead) = (std::mem::take(&mut self.0), Vec::new());
        for interface in all.iter().filter(|interface| interface.ethernet.is_some()) {
            let sysfs_has =
                |file: &str| Path::new("/sys/class/net").join(&interface.name).join(file).exists();
            let has_address = interface.subnets().any(|subnet| !is_link_local(subnet.addr()));
            // A bridge for containers has no link while none runs. A bridge's physical ports count instead.
            let is_in_use = interface.is_in_bond
                || (has_address && !sysfs_has("bridge"))
                || (sysfs_has("device") && sysfs_has("master"));
            let rounds = match former.get(&interface.index) {
                _ if interface.is_up => is_in_use.then_some(0),
                Some(rounds) => (interface.is_enabled || is_in_use).then_some(rounds.saturating_add(1)),
                None => {
                    let is_port = interface.is_in_bond || sysfs_has("device");
                    (interface.is_enabled && is_in_use && is_port).then_some(1)
                }
            };
            let Some(rounds) = rounds else { continue };
            self.0.insert(interface.index, rounds);
            if rounds >= DEAD_AFTER_ROUNDS {
                dead.push(interface.name.clone());
            }
        }
        dead
    }
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interfaces;
    use crate::tests::{eventually, in_namespace, ip};

    #[test]
    fn only_a_port_that_was_in_use_is_dead() {
        if !in_namespace() {
            return;
        }
        let mut ports = Ports::default();
        let mut round = || ports.round(&interfaces::all().unwrap());
        assert!(round().is_empty());
        ip("link set far down");
        ip("address flush dev near");
        eventually("the port is dead", || round() == ["near"]);
        ip("link set near down");
        assert!(round().is_empty(), "it has been taken out of use");
    }
}
