//! `plexus network`: the interfaces of a node, and the network settings of an appliance.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::table;
use admin::{ApplianceNetwork, Client, NetworkInterface, NetworkReport, NetworkSettings, SetNetwork};
use clap::{ArgGroup, Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum NetworkCommand {
    /// Show this node's interfaces and, on an appliance, its settings
    Show,
    /// Try other settings on an appliance; they are undone unless confirmed. What is not given stays
    Set(SetArguments),
    /// Keep the settings that are being tried; run it through the new address
    Confirm,
    /// Return to the former settings at once
    Undo,
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub(crate) struct SetArguments {
    /// The port, the ports of a bond, or "all" for DHCP on every Ethernet port
    #[arg(long, group = "change", value_name = "NAME[,NAME]", value_delimiter = ',')]
    interfaces: Option<Vec<String>>,
    /// active-backup, 802.3ad, balance-alb, balance-tlb, balance-xor, balance-rr, or "none"
    #[arg(long, group = "change", value_name = "MODE")]
    bond: Option<String>,
    /// From 1 to 4094, or "none"
    #[arg(long, group = "change", value_name = "ID", value_parser = vlan)]
    vlan: Option<u16>,
    /// A static address such as 10.0.0.5/24, or "dhcp"
    #[arg(long, group = "change", value_name = "IP/PREFIX")]
    address: Option<String>,
    /// The default gateway of a static address, or "none"
    #[arg(long, group = "change", value_name = "IP")]
    gateway: Option<String>,
    /// DNS servers, or "none"
    #[arg(long, group = "change", value_name = "IP[,IP]", value_delimiter = ',')]
    dns: Option<Vec<String>>,
    /// DNS search domains, or "none"
    #[arg(long, group = "change", value_name = "DOMAIN[,DOMAIN]", value_delimiter = ',')]
    search: Option<Vec<String>>,
    /// Time servers, or "none"
    #[arg(long, group = "change", value_name = "HOST[,HOST]", value_delimiter = ',')]
    ntp: Option<Vec<String>>,
    /// The time for `plexus network confirm`, from 10 to 3600 [default: 180]
    #[arg(long, value_name = "SECONDS")]
    confirm_within: Option<u32>,
}

/// 0 stands for none.
fn vlan(text: &str) -> Result<u16, &'static str> {
    let id = text.parse().ok().filter(|id| (1..=4094).contains(id));
    id.or(text.eq_ignore_ascii_case("none").then_some(0)).ok_or("a VLAN is from 1 to 4094, or \"none\"")
}

impl SetArguments {
    /// `old` with the given values. "all" and "dhcp" also drop the settings that cannot go with them.
    fn over(self, mut old: NetworkSettings) -> SetNetwork {
        let list = |given: Option<Vec<String>>, empty: &str, old| match given.as_deref() {
            Some([word]) if word.eq_ignore_ascii_case(empty) => Vec::new(),
            _ => given.unwrap_or(old),
        };
        let word = |given: Option<String>, empty: &str, old| {
            given.map_or(old, |word| (!word.eq_ignore_ascii_case(empty)).then_some(word))
        };
        let interfaces = list(self.interfaces, "all", old.interfaces);
        if interfaces.is_empty() {
            (old.bond, old.vlan, old.address) = (None, None, None);
        }
        let address = word(self.address, "dhcp", old.address);
        let settings = NetworkSettings {
            interfaces,
            bond: word(self.bond, "none", old.bond),
            vlan: self.vlan.or(old.vlan).filter(|id| *id != 0),
            gateway: word(self.gateway, "none", old.gateway.filter(|_| address.is_some())),
            address,
            dns: list(self.dns, "none", old.dns),
            ntp: list(self.ntp, "none", old.ntp),
            search: list(self.search, "none", old.search),
        };
        SetNetwork { settings, confirm_seconds: self.confirm_within }
    }
}

pub(crate) async fn run(command: NetworkCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    let settings = |report: &NetworkReport| report.appliance.as_ref().map(settings).unwrap_or_default();
    match command {
        NetworkCommand::Show => out.report(&client.network().await?, show)?,
        NetworkCommand::Set(arguments) => {
            let old = client.network().await?.appliance.map(|it| it.settings).unwrap_or_default();
            out.report(&client.network_set(&arguments.over(old)).await?, settings)?;
        }
        NetworkCommand::Confirm => {
            out.report(&client.network_confirm().await?, |_| "the network settings are kept\n".to_owned())?;
        }
        NetworkCommand::Undo => {
            out.report(&client.network_undo().await?, |_| "the former network settings return\n".to_owned())?;
        }
    }
    Ok(())
}

fn show(report: &NetworkReport) -> String {
    let row = |it: &NetworkInterface| {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let member = it.member_of.as_ref().map(|master| format!("part of {master}"));
        [
            it.name.clone(),
            if it.up { "up" } else { "down" }.to_owned(),
            or_dash(it.speed_mbit.map(|speed| format!("{speed} Mbit/s"))),
            or_dash(it.mac.clone()),
            or_dash(member.or_else(|| (!it.addresses.is_empty()).then(|| it.addresses.join(" ")))),
        ]
    };
    let rows: Vec<_> = report.interfaces.iter().map(row).collect();
    let unmanaged =
        || "this is not an appliance: change its network with the system's own tools\n".to_owned();
    let below = report.appliance.as_ref().map_or_else(unmanaged, settings);
    table(["INTERFACE", "LINK", "SPEED", "MAC", "ADDRESSES"], &rows) + "\n" + &below
}

fn settings(network: &ApplianceNetwork) -> String {
    let NetworkSettings { interfaces, bond, vlan, address, gateway, dns, ntp, search } = &network.settings;
    let list =
        |items: &[String], empty: &str| if items.is_empty() { empty.to_owned() } else { items.join(",") };
    let word = |word: &Option<String>, empty: &str| list(word.as_slice(), empty);
    let clock = if network.clock_synchronized { "synchronized" } else { "not synchronized" };
    let mut lines = vec![
        ("interfaces", list(interfaces, "all")),
        ("bond", word(bond, "none")),
        ("vlan", word(&vlan.map(|id| id.to_string()), "none")),
        ("address", word(address, "dhcp")),
        ("gateway", word(gateway, "none")),
        ("dns", format!("{} (in use: {})", list(dns, "none"), list(&network.dns_in_use, "none"))),
        ("search", list(search, "none")),
        ("ntp", format!("{} (the clock is {clock})", list(ntp, "none"))),
    ];
    lines.extend(network.undone.clone().map(|why| ("undone", why)));
    lines.extend(network.trial.as_ref().map(|trial| {
        ("on trial", format!("undone in {} s, unless you run `plexus network confirm`", trial.seconds_left))
    }));
    lines.iter().map(|(name, value)| format!("{name:<12}{}\n", printable(value))).collect()
}
