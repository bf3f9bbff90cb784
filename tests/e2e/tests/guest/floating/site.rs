//! Three nodes, each in a network namespace, on a bridge with the test and a guest's tap device.

use admin::{AddressReport, AddressState, Addresses, NodeState};
use harness::{Cluster, ClusterOptions, DaemonOptions, Network};
use std::process::Command;
use tempfile::TempDir;

const INSIDE: &str = "PLEXUS_TEST_IN_NAMESPACE";
pub(crate) const TAP: &str = "guest";
/// NFS and SMB listen on the wildcard address. S3 listens on each node's own.
const CONFIGURATION: &str = "nfs.listen = \"0.0.0.0:2049\"\nsmb.listen = \"0.0.0.0:445\"\n";

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    _directory: TempDir,
}

pub(crate) fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// A node's fixed address, in the subnet that guests use.
pub(crate) fn fixed_address(node: usize) -> String {
    format!("10.0.2.{}", 100 + node)
}

impl Site {
    /// Runs the calling test again in new user, network and mount namespaces, and returns the site only there.
    pub(crate) fn enter() -> Option<Site> {
        if std::env::var_os(INSIDE).is_none() {
            let test = std::thread::current().name().unwrap().to_owned();
            let mut command = Command::new("unshare");
            command.args(["--map-root-user", "--net", "--mount"]).arg(std::env::current_exe().unwrap());
            let output = command
                .args(["--exact", "--include-ignored", "--nocapture", &test])
                .env(INSIDE, "1")
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            println!("{text}");
            assert!(
                output.status.success() && text.contains("1 passed"),
                "the test failed in its namespaces"
            );
            return None;
        }
        // For the files of `ip netns`.
        assert!(Command::new("mount").args(["-t", "tmpfs", "tmpfs", "/run"]).status().unwrap().success());
        ip("link set lo up");
        ip("link add switch up address 02:00:00:00:00:02 type bridge");
        ip("address add 10.0.2.2/24 dev switch");
        ip("address add 2001:db8::2/64 dev switch nodad");
        let mut networks = Vec::new();
        for node in 1..=3 {
            ip(&format!("netns add node{node}"));
            ip(&format!("link add port{node} up master switch type veth peer name eth0 netns node{node}"));
            ip(&format!("-n node{node} address add {}/24 dev eth0", fixed_address(node)));
            ip(&format!("-n node{node} address add 2001:db8::10{node}/64 dev eth0 nodad"));
            ip(&format!("-n node{node} link set eth0 up"));
            ip(&format!("-n node{node} link set lo up"));
            let namespace = Some(format!("/run/netns/node{node}").into());
            networks.push(Network { namespace, address: fixed_address(node).parse().unwrap() });
        }
        let directory = TempDir::new().unwrap();
        let daemon = DaemonOptions { configuration: CONFIGURATION.to_owned(), ..DaemonOptions::default() };
        let options = ClusterOptions { daemon, networks, ..ClusterOptions::default() };
        Some(Site { cluster: Cluster::start(directory.path(), &options).unwrap(), _directory: directory })
    }

    /// The addresses, as the first running node knows them.
    pub(crate) fn list(&self) -> Vec<AddressReport> {
        self.cluster.json::<Addresses>(self.cluster.running()[0], &["address", "list"]).unwrap().addresses
    }

    /// The nodes whose interface has `address`.
    pub(crate) fn holders(&self, address: &str) -> Vec<usize> {
        // A floating address is on its interface without the prefix of its subnet.
        let address = &format!(" {}/", address.split('/').next().unwrap_or(address));
        (1..=3).filter(|node| ip(&format!("-n node{node} address show dev eth0")).contains(address)).collect()
    }

    /// Waits until every node has heard from every other.
    pub(crate) fn wait_all_up(&self) {
        let sees_all = |node| {
            self.cluster.node_list(node).is_ok_and(|nodes| nodes.iter().all(|it| it.state == NodeState::Up))
        };
        self.cluster.wait_for("all nodes to be up", || (1..=3).all(sees_all).then_some(())).unwrap();
    }

    /// Waits until each address is served and is on its node alone, and `holds` accepts the list of these nodes.
    pub(crate) fn wait_served(&self, holds: impl Fn(&[usize]) -> bool) -> Vec<usize> {
        let node_of = |report: &AddressReport| {
            let node = report.node? as usize;
            (report.state == AddressState::Serving && self.holders(&report.address) == [node]).then_some(node)
        };
        let nodes =
            || self.list().iter().map(node_of).collect::<Option<Vec<_>>>().filter(|nodes| holds(nodes));
        let found = self.cluster.wait_for("the addresses to be served", nodes);
        found.unwrap_or_else(|error| panic!("{error}: {:?}", self.list()))
    }
}
