//! The kernel's client does verified I/O through layouts on three nodes, while data servers fail or are out of reach.

use crate::guest::floating::site::{Site, TAP, fixed_address, ip};
use harness::{Guest, Known, Pynfs, RunningGuest};
use std::process::Command;
use std::time::Duration;

/// Commands that cut the guest off from nodes 2 and 3: with an error for each connection, and silently.
const REJECT: &str = "ip route add unreachable 10.0.2.102/31";
const DROP: &str = "for n in 2 3; do ip neighbour add 10.0.2.10$n lladdr 02:00:00:00:00:99 dev eth0; done";

/// Counters of a server's socket. Linux 6.1 only reads through layouts.
const READS: &[&str] = &["bytes_acked:"];
const READS_AND_WRITES: &[&str] = &["bytes_acked:", "bytes_received:"];

struct Client(RunningGuest);

fn export(site: &Site) {
    let export = ["export", "set", "/default", "--client", "10.0.2.0/24", "--squash", "none"];
    site.cluster.plexus(1, &export).unwrap();
}

/// Whether the node's present connections to the guest have carried file data in these directions.
fn carries_data(node: usize, directions: &[&str]) -> bool {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/node{node}")).args(["ss", "-Htin", "dst", "10.0.2.15"]);
    let sockets = String::from_utf8(command.output().unwrap().stdout).unwrap();
    directions.iter().all(|name| {
        let counts =
            sockets.split_whitespace().filter_map(|word| word.strip_prefix(name)?.parse::<u64>().ok());
        counts.sum::<u64>() >= 1 << 20
    })
}

impl Client {
    fn start(site: &Site, guest: Guest, address: &str, preparation: &str) -> Client {
        export(site);
        ip(&format!("tuntap add {TAP} mode tap"));
        ip(&format!("link set {TAP} up master switch"));
        let guest = guest.memory_mb(384).tap(TAP).limit(Duration::from_secs(900));
        Client(guest.start(include_str!("pnfs/client.sh"), &[address, preparation]).unwrap())
    }

    /// Waits until the round in progress and one more have passed.
    fn wait_for_rounds(&mut self, site: &Site) {
        let job = self.0.job().unwrap().to_owned();
        let round = |number: u32| job.join(format!("round-{number}"));
        let running = (1..u32::MAX).find(|number| !round(*number).exists()).unwrap();
        for done in [round(running), round(running + 1)] {
            let waited = site
                .cluster
                .wait_for("the guest", || (done.exists() || self.0.has_ended().unwrap()).then_some(()));
            assert!(done.exists(), "{waited:?}\n{}", self.0.cut());
        }
    }

    fn wait_for_io_on_all_nodes(&mut self, site: &Site, directions: &[&str]) {
        let carries_data = |node| carries_data(node, directions);
        for _ in 0..50 {
            self.wait_for_rounds(site);
            if (1..=3).all(carries_data) {
                return;
            }
        }
        panic!("not all nodes carry data: {:?}\n{}", [1, 2, 3].map(carries_data), self.0.cut());
    }

    fn finish(self) {
        std::fs::write(self.0.job().unwrap().join("stop"), "").unwrap();
        let done = self.0.wait().unwrap();
        println!("{}", done.output);
        assert_eq!(done.status, 0);
    }
}

fn kill_a_data_server(guest: Guest, directions: &[&str]) {
    let Some(mut site) = Site::enter() else { return };
    let mut client = Client::start(&site, guest, &fixed_address(1), "true");
    client.wait_for_io_on_all_nodes(&site, directions);
    site.cluster.kill(2).unwrap();
    client.wait_for_rounds(&site);
    site.cluster.restart(2).unwrap();
    client.wait_for_io_on_all_nodes(&site, directions);
    client.finish();
}

fn reach_one_address(guest: Guest, preparation: &str) {
    let Some(site) = Site::enter() else { return };
    Client::start(&site, guest, &fixed_address(1), preparation).finish();
}

#[test]
fn one_mount_uses_all_nodes_and_survives_a_killed_data_server() {
    kill_a_data_server(Guest::uml(), READS);
}

#[test]
#[ignore = "run by the long run pnfs"]
fn linux_6_12_survives_a_killed_data_server() {
    kill_a_data_server(Guest::qemu(), READS_AND_WRITES);
}

#[test]
fn a_client_that_reaches_one_address_keeps_working() {
    reach_one_address(Guest::uml(), REJECT);
}

#[test]
#[ignore = "run by the long run pnfs"]
fn a_client_whose_packets_are_dropped_keeps_working() {
    reach_one_address(Guest::uml(), DROP);
}

#[test]
#[ignore = "run by the long run pnfs"]
fn linux_6_12_keeps_working_while_its_packets_are_dropped() {
    reach_one_address(Guest::qemu(), DROP);
}

#[test]
#[ignore = "run by the long run pnfs"]
fn a_data_server_that_wakes_from_a_pause_overwrites_nothing() {
    pause_a_data_server(Guest::qemu(), READS_AND_WRITES);
}

#[test]
#[ignore = "run by the long run pnfs"]
fn linux_6_1_survives_a_paused_data_server() {
    pause_a_data_server(Guest::uml(), READS);
}

fn pause_a_data_server(guest: Guest, directions: &[&str]) {
    let Some(mut site) = Site::enter() else { return };
    for last in 201..=203 {
        site.cluster.plexus(1, &["address", "add", &format!("10.0.2.{last}/24")]).unwrap();
    }
    let paused = site.wait_served(|nodes| (1..=3).all(|node| nodes.contains(&node)))[1];
    let mut client = Client::start(&site, guest, "10.0.2.201", "true");
    client.wait_for_io_on_all_nodes(&site, directions);
    site.cluster.pause(paused).unwrap();
    client.wait_for_rounds(&site);
    site.cluster.resume(paused).unwrap();
    client.wait_for_rounds(&site);
    client.finish();
}

#[test]
#[ignore = "run by the long run pynfs"]
fn the_flexible_file_tests_of_pynfs_pass_or_are_explained() {
    let Some(site) = Site::enter() else { return };
    export(&site);
    // pynfs cannot clear its earlier tree, since it would change the mode of a symbolic link.
    let mut runs = 0;
    let mut run = |tests: &str| {
        runs += 1;
        let checkout = std::env::var_os("PYNFS").expect("PYNFS names a built pynfs").into();
        let known = Known::parse(include_str!("../../known-failures/pynfs"), 2).unwrap();
        let pynfs =
            Pynfs { checkout, minor: 2, lease: 45, tests: vec![tests.to_owned()], known, cluster: true };
        pynfs.run_at(&format!("{}:2049/default/run{runs}", fixed_address(1)), &mut || Ok(())).unwrap()
    };
    site.cluster.wait_for("a layout", || (run("FFST1").passed == 1).then_some(())).unwrap();
    let report = run("flex");
    println!("{report:?}");
    assert!(report.passed > 0 && report.is_as_known());
}
