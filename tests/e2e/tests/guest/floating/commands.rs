//! Adding and removing addresses, and their moves when a node's network fails or its daemon stops.

use crate::guest::floating::site::{Site, ip};
use admin::AddressReport;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

fn connect(address: &str, port: u16) -> TcpStream {
    let stream = TcpStream::connect((address, port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream
}

/// Sends `request`, and checks that the reply has `expected` at `offset`.
fn exchange(stream: &mut TcpStream, request: &[u8], offset: usize, expected: &[u8]) {
    stream.write_all(request).unwrap();
    let mut reply = vec![0; offset + expected.len()];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(&reply[offset..], expected);
}

/// Checks that each protocol answers at `address`, and returns the open connections.
fn greet_all(site: &Site, address: &str, node: usize) -> [TcpStream; 3] {
    let mut streams = [2049, 445, site.cluster.node(node).s3().port()].map(|port| connect(address, port));
    let null_call = [0x8000_0028, 7, 0, 2, 100_003, 4, 0, 0, 0, 0, 0].map(u32::to_be_bytes);
    exchange(&mut streams[0], null_call.as_flattened(), 4, &[0, 0, 0, 7, 0, 0, 0, 1]);
    // An SMB2 header, and a NEGOTIATE request for dialect 2.1.
    let negotiate = [&b"\0\0\0\x66\xfeSMB\x40\0"[..], &[0; 58], b"\x24\0\x01\0\x01\0", &[0; 30], b"\x10\x02"];
    exchange(&mut streams[1], &negotiate.concat(), 4, b"\xfeSMB");
    exchange(&mut streams[2], b"GET / HTTP/1.1\r\nHost: plexus\r\n\r\n", 0, b"HTTP/1.1 ");
    streams
}

#[test]
fn addresses_are_checked_served_moved_and_removed() {
    let Some(mut site) = Site::enter() else { return };
    ip("-n node3 address add 10.0.2.50/24 dev eth0");
    for (arguments, reason) in [
        (&["add", "10.0.2.200"][..], "expected IP/PREFIX"),
        (&["add", "10.0.2.102/24"], "the address of node 2"),
        (&["add", "10.0.2.50/24"], "node 3 cannot hold it: the address is already configured"),
        (&["add", "198.51.100.1/24"], "no interface"),
        (&["add", "10.0.2.200/24", "--interface", "eth9"], "no interface"),
        (&["remove", "10.0.2.200"], "is not a floating address"),
    ] {
        let error = site.cluster.plexus(2, &[&["address"], arguments].concat()).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    assert_eq!(site.list(), []);
    assert_eq!(site.holders("10.0.2.50/24"), [3]);

    let addresses = ["10.0.2.200", "2001:db8::200"];
    let added: AddressReport = site.cluster.json(2, &["address", "add", "10.0.2.200/24"]).unwrap();
    assert!(added.server_id >= 1 << 16 && added.problems.is_empty(), "{added:?}");
    site.cluster.plexus(3, &["address", "add", "2001:db8::200/64", "--interface", "eth0"]).unwrap();
    let greet = |site: &Site, nodes: Vec<usize>| [0, 1].map(|at| greet_all(site, addresses[at], nodes[at]));
    let nodes = site.wait_served(|nodes| nodes[0] != nodes[1]);
    let (cut_off, _) = (nodes[1], greet(&site, nodes));

    // The node keeps its link, but the switch no longer forwards for it.
    ip(&format!("link set port{cut_off} nomaster"));
    site.cluster
        .wait_for("the move", || (site.holders(addresses[1]).iter().any(|it| *it != cut_off)).then_some(()))
        .unwrap();
    site.cluster
        .wait_for("the release", || (!site.holders(addresses[1]).contains(&cut_off)).then_some(()))
        .unwrap();
    ip(&format!("link set port{cut_off} master switch"));
    // Until then, a stop would be the second failure, and the remaining nodes would give up their addresses.
    site.wait_all_up();
    let nodes = site.wait_served(|_| true);
    let (stopped, _) = (nodes[0], greet(&site, nodes));

    site.cluster.stop(stopped).unwrap();
    assert!(!site.holders(addresses[0]).contains(&stopped));
    let [connections, _] = greet(&site, site.wait_served(|nodes| !nodes.contains(&stopped)));

    site.cluster.plexus(site.cluster.running()[0], &["address", "remove", addresses[0]]).unwrap();
    for mut connection in connections {
        connection.read_to_end(&mut Vec::new()).unwrap();
    }
    assert_eq!(site.holders(addresses[0]), [0; 0]);
    assert_eq!(site.list().len(), 1);
}
