//! Requests and reports about the network of the node that is asked.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One logical interface of an appliance, with its name and time servers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkSettings {
    /// The port, or the ports of a bond. With none, every Ethernet port uses DHCP.
    #[serde(default)]
    pub interfaces: Vec<String>,
    /// The bond's mode: `active-backup`, `802.3ad`, `balance-alb`, `balance-tlb`, `balance-xor` or `balance-rr`.
    pub bond: Option<String>,
    /// The VLAN, from 1 to 4094.
    pub vlan: Option<u16>,
    /// A static address with its prefix length, such as `10.0.0.5/24`; null for DHCP.
    pub address: Option<String>,
    /// The default gateway of a static address.
    pub gateway: Option<String>,
    /// The addresses of DNS servers, in addition to those from DHCP.
    #[serde(default)]
    pub dns: Vec<String>,
    /// The names or addresses of NTP servers, in addition to those from DHCP.
    #[serde(default)]
    pub ntp: Vec<String>,
    /// The domains in which short names are looked up, in addition to the one from DHCP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub search: Vec<String>,
}

/// Network settings to try.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetNetwork {
    /// They replace all earlier settings.
    pub settings: NetworkSettings,
    /// The former settings return unless the change is confirmed within this time: 10 to 3600, by default 180.
    pub confirm_seconds: Option<u32>,
}

/// A change of the network that is not confirmed yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NetworkTrial {
    /// Whether the new settings are in force. Only then can they be confirmed.
    pub applied: bool,
    /// The time until the former settings return.
    pub seconds_left: u32,
}

/// The network settings of an appliance, and their state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApplianceNetwork {
    /// During a trial, the new ones.
    pub settings: NetworkSettings,
    /// The change that waits for its confirmation.
    pub trial: Option<NetworkTrial>,
    /// Why the last change was undone, until the next change or boot.
    pub undone: Option<String>,
    /// The DNS servers in use, also those from DHCP.
    pub dns_in_use: Vec<String>,
    /// Whether a time server has set the clock since the boot.
    pub clock_synchronized: bool,
}

/// A network interface.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NetworkInterface {
    /// Its name.
    pub name: String,
    /// Whether it is enabled and has a link.
    pub up: bool,
    /// Whether it is a port of the machine, and not a bond, a VLAN or another virtual interface.
    pub physical: bool,
    /// Its Ethernet address.
    pub mac: Option<String>,
    /// The speed of its link in Mbit/s, if known.
    pub speed_mbit: Option<u32>,
    /// The bond or bridge that it is part of.
    pub member_of: Option<String>,
    /// Its IP addresses with their prefix lengths.
    pub addresses: Vec<String>,
}

/// `plexus network show`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NetworkReport {
    /// The host name of the node that was asked.
    pub host: String,
    /// Its interfaces, without loopback.
    pub interfaces: Vec<NetworkInterface>,
    /// Null unless the node was installed from the ISO. Only then can Plexus change its network.
    pub appliance: Option<ApplianceNetwork>,
}
