//! Floating addresses against the real kernel. Each test runs in a network namespace of its own.

use super::*;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Instant;

const INSIDE: &str = "PLEXUS_TEST_IN_NAMESPACE";
const NEAR_MAC: &str = "02:00:00:00:00:01";

/// Runs the calling test again in new user and network namespaces. Returns `true` there, after making the
/// interface `near` with 192.0.2.1/24 and 2001:db8::1/64, and its peer `far` without addresses.
pub(crate) fn in_namespace() -> bool {
    if std::env::var_os(INSIDE).is_none() {
        let test = std::thread::current().name().unwrap().to_owned();
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net"]).arg(std::env::current_exe().unwrap());
        let output = command.args(["--exact", &test]).env(INSIDE, "1").output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
        return false;
    }
    ip(&format!("link add near address {NEAR_MAC} type veth peer name far"));
    ip("address add 192.0.2.1/24 dev near");
    ip("address add 2001:db8::1/64 dev near nodad");
    ip("link set near up");
    ip("link set far up");
    eventually("the link is up", || check(cidr("192.0.2.99/24"), None).is_ok());
    true
}

pub(crate) fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn cidr(text: &str) -> Cidr {
    text.parse().unwrap()
}

fn is_on(interface: &str, address: &str) -> bool {
    ip(&format!("address show dev {interface}")).contains(address)
}

fn is_held(interface: &str, address: &str) -> bool {
    is_on(interface, &format!(" {} ", ipnet::IpNet::from(cidr(address).ip())))
}

pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn an_address_expires_unless_it_is_refreshed() {
    if !in_namespace() {
        return;
    }
    let addresses = ["192.0.2.10/24", "2001:db8::10/64"];
    let mut held = addresses.map(|address| HeldAddress::add(cidr(address), None).unwrap());
    assert!(held.iter().all(|held| held.interface() == "near"));
    assert!(addresses.iter().all(|address| is_held("near", address)));

    let mut refreshed =
        ["192.0.2.11/24", "2001:db8::11/64"].map(|text| HeldAddress::add(cidr(text), None).unwrap());
    eventually("the addresses expire", || {
        refreshed.iter_mut().for_each(|held| held.refresh().unwrap());
        !addresses.iter().any(|address| is_held("near", address))
    });
    assert!(is_held("near", "192.0.2.11/24") && is_held("near", "2001:db8::11/64"));

    held.iter_mut().for_each(|held| held.refresh().unwrap());
    assert!(addresses.iter().all(|address| is_held("near", address)));
    drop(held);
    assert!(!addresses.iter().any(|address| is_held("near", address)));
    assert!(is_on("near", "192.0.2.1/24") && is_on("near", "2001:db8::1/64"));
}

#[test]
fn an_address_that_came_first_takes_no_other_with_it() {
    if !in_namespace() {
        return;
    }
    for interface in ["all", "near"] {
        std::fs::write(format!("/proc/sys/net/ipv4/conf/{interface}/promote_secondaries"), "0").unwrap();
    }
    ip("address flush dev near scope global");
    let [first, mut second, mut third] = ["192.0.2.10/24", "192.0.2.11/24", "2001:db8::10/64"]
        .map(|text| HeldAddress::add(cidr(text), Some("near")).unwrap());
    for client in ["192.0.2.99", "2001:db8::99"] {
        assert!(ip(&format!("route get {client}")).contains("dev near"), "without an address of its own");
    }
    ip("address add 192.0.2.1/24 dev near");
    assert!(ip("route get 192.0.2.99").contains("src 192.0.2.1 "));
    second.refresh().unwrap();
    third.refresh().unwrap();
    drop(first);
    assert!(is_on("near", "192.0.2.1/24") && is_held("near", "192.0.2.11/24"));

    ip("address add 192.0.2.11/24 dev near");
    assert!(matches!(second.refresh(), Err(AddressError::Own(_))));
    drop(second);
    assert!(is_on("near", "192.0.2.11/24") && !is_held("near", "192.0.2.11/24"));
}

#[test]
fn an_address_with_a_longer_prefix_is_not_the_source_of_own_traffic() {
    if !in_namespace() {
        return;
    }
    let mut held = HeldAddress::add(cidr("192.0.2.10/25"), None).unwrap();
    held.refresh().unwrap();
    assert!(ip("route get 192.0.2.99").contains("src 192.0.2.1 "));
}

#[test]
fn a_neighbour_learns_the_new_link_layer_address() {
    if !in_namespace() {
        return;
    }
    // The neighbour is in this namespace too and would ignore an address of its own, so only announce.
    let all = interfaces::all().unwrap();
    let near = all.iter().find(|interface| interface.name == "near").unwrap();
    for address in ["192.0.2.10", "2001:db8::10"] {
        ip(&format!("neighbour add {address} lladdr 02:00:00:00:00:99 nud stale dev far"));
        eventually("the neighbour has the new address", || {
            announce::send(near, address.parse().unwrap()).unwrap();
            ip(&format!("neighbour show {address} dev far")).contains(NEAR_MAC)
        });
    }
}

#[test]
fn an_address_that_does_not_fit_the_machine_is_refused() {
    if !in_namespace() {
        return;
    }
    let refusal = |address, interface| HeldAddress::add(cidr(address), interface).unwrap_err();
    assert!(matches!(refusal("192.0.2.1/24", None), AddressError::Own(_)));
    assert!(matches!(refusal("192.0.2.1/25", Some("far")), AddressError::Own(_)));
    assert!(ip("-4 address show dev near").contains("valid_lft forever"));
    assert!(matches!(refusal("198.51.100.1/24", None), AddressError::NoSubnet(_)));
    assert!(matches!(refusal("192.0.2.10/24", Some("none")), AddressError::NoSuchInterface(_)));

    let mut named = HeldAddress::add(cidr("198.51.100.1/24"), Some("near")).unwrap();
    assert!(is_held("near", "198.51.100.1/24"));
    ip("link set near down");
    assert!(matches!(named.refresh(), Err(AddressError::Down(_))));
    assert!(matches!(refusal("192.0.2.10/24", None), AddressError::Down(_)));
}

#[test]
fn only_a_connection_that_this_machine_does_not_know_is_reset() {
    if !in_namespace() {
        return;
    }
    ip("link set lo up");
    for address in ["192.0.2.1:2049", "[2001:db8::1]:2049"] {
        let listener = TcpListener::bind(address).unwrap();
        rustix::net::sockopt::set_socket_reuseport(&listener, true).unwrap();
        let mut client = TcpStream::connect(address).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let (mut server, peer) = listener.accept().unwrap();
        reset_connection(address.parse().unwrap(), peer).unwrap();
        server.write_all(b"x").unwrap();
        client.read_exact(&mut [0]).unwrap();

        // In repair mode a socket closes without sending anything.
        nix::sys::socket::setsockopt(&server, nix::sys::socket::sockopt::TcpRepair, &1).unwrap();
        drop(server);
        reset_connection(address.parse().unwrap(), peer).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}
