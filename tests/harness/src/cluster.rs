//! A cluster of one test: several [`Daemon`]s, formed with the `plexus` commands.
//!
//! Nodes are numbered from 1, in the order in which they join. Without a network of its own, a node serves its
//! protocols on free ports of 127.0.0.1 and has its cluster port on a random loopback address.

use crate::daemon::{Daemon, DaemonError, DaemonOptions, Network};
use crate::mount::Mount;
use crate::programs::{free_listener, free_port};
use admin::{NodeReport, NodeState, Nodes, Status};
use serde::de::DeserializeOwned;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SHARDS: u64 = 16;
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Small drives and caches, unless [`ClusterOptions::daemon`] sets the same key.
const DEFAULTS: [(&str, &str); 4] =
    [("drive_size", "256M"), ("memory.cache", "16M"), ("memory.data", "16M"), ("memory.dirty", "32M")];

/// The shape of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The number of nodes that form it; 3 by default.
    pub nodes: usize,
    /// `D+P`; the daemon's default if `None`.
    pub protection: Option<String>,
    /// Flags, configuration lines and log filter of every daemon.
    pub daemon: DaemonOptions,
    /// The failure domain of each node; nodes beyond the list have none.
    pub domains: Vec<String>,
    /// The namespace and address of each node; nodes beyond the list use loopback.
    pub networks: Vec<Network>,
    /// The data directory of each node; nodes beyond the list have it beside their log.
    pub data: Vec<PathBuf>,
}

impl Default for ClusterOptions {
    fn default() -> ClusterOptions {
        ClusterOptions {
            nodes: 3,
            protection: None,
            daemon: DaemonOptions::default(),
            domains: Vec::new(),
            networks: Vec::new(),
            data: Vec::new(),
        }
    }
}

/// The daemons. Dropping it kills them, and prints their logs if the test is failing.
///
/// Methods that take a node number panic if there is no such node.
#[derive(Debug)]
pub struct Cluster {
    directory: PathBuf,
    options: ClusterOptions,
    nodes: Vec<Node>,
    /// The second and third byte of this cluster's loopback addresses.
    subnet: [u8; 2],
}

#[derive(Debug)]
struct Node {
    daemon: Daemon,
    cluster: SocketAddr,
    smb: SocketAddr,
    /// Neither killed, stopped nor paused.
    running: bool,
}

impl Cluster {
    /// Starts the daemons in `directory/node-K`, forms the cluster and waits until every node serves.
    ///
    /// # Errors
    /// If a daemon does not start or a command fails; the error holds the logs.
    pub fn start(directory: &Path, options: &ClusterOptions) -> io::Result<Cluster> {
        let mut cluster = Cluster::unformed(directory, options)?;
        cluster.form().map_err(|error| io::Error::other(format!("{error}\n{}", cluster.logs())))?;
        Ok(cluster)
    }

    /// Starts the daemons as single nodes.
    ///
    /// # Errors
    /// If a daemon does not start.
    pub fn unformed(directory: &Path, options: &ClusterOptions) -> io::Result<Cluster> {
        let [second, third, ..] = RandomState::new().build_hasher().finish().to_le_bytes();
        let subnet = [second.clamp(1, 254), third];
        let mut cluster =
            Cluster { directory: directory.to_owned(), options: options.clone(), nodes: Vec::new(), subnet };
        for _ in 0..options.nodes {
            cluster.add_daemon()?;
        }
        Ok(cluster)
    }

    fn form(&mut self) -> io::Result<()> {
        self.create()?;
        (2..=self.options.nodes).try_for_each(|node| self.join(node))?;
        (1..=self.options.nodes).try_for_each(|node| self.wait_ready(node))?;
        self.wait_for_owners()
    }

    /// Waits until every running node reports that every shard has an owner, and every voter that is up has shards.
    ///
    /// # Errors
    /// If they do not within two minutes.
    pub fn wait_for_owners(&self) -> io::Result<()> {
        let is_spread = |list: Vec<NodeReport>| {
            list.iter().map(|it| u64::from(it.shards)).sum::<u64>() >= SHARDS
                && list.iter().all(|it| (it.shards > 0) == (it.voter && it.state == NodeState::Up))
        };
        self.running().into_iter().try_for_each(|node| {
            self.wait_for("all owners", || self.node_list(node).is_ok_and(is_spread).then_some(()))
        })
    }

    /// Starts one more daemon as a single node, and returns its number.
    ///
    /// # Errors
    /// If it does not start.
    pub fn add_daemon(&mut self) -> io::Result<usize> {
        let number = self.nodes.len() + 1;
        let given = self.options.networks.get(number - 1);
        let network = given.cloned().unwrap_or_default();
        let own = Ipv4Addr::new(
            127,
            self.subnet[0],
            self.subnet[1],
            u8::try_from(number).map_err(io::Error::other)?,
        );
        let cluster_ip = given.map_or(IpAddr::V4(own), |network| network.address);
        let cluster = SocketAddr::new(cluster_ip, free_port("127.0.0.1")?);
        // Held while the daemon's other ports are chosen, so that they differ.
        let held = free_listener("127.0.0.1")?;
        let smb = SocketAddr::new(network.address, held.local_addr()?.port());
        let mut options = self.options.daemon.clone();
        options.data = self.options.data.get(number - 1).cloned();
        let (smb_text, cluster_text) = (smb.to_string(), cluster.to_string());
        for (key, value) in
            DEFAULTS.into_iter().chain([("smb.listen", &*smb_text), ("cluster.listen", &cluster_text)])
        {
            if !options.configuration.contains(key) {
                options.configuration.insert_str(0, &format!("{key} = \"{value}\"\n"));
            }
        }
        let ports = Daemon::free_ports(network.address)?;
        drop(held);
        let directory = self.directory.join(format!("node-{number}"));
        let daemon = Daemon::spawn(&directory, &options, network.namespace, ports)?;
        self.nodes.push(Node { daemon, cluster, smb, running: true });
        self.wait_ready(number)?;
        Ok(number)
    }

    /// Runs `plexus cluster create` on node 1.
    ///
    /// # Errors
    /// If the command fails.
    pub fn create(&self) -> io::Result<()> {
        let nodes = self.options.nodes.to_string();
        let mut arguments = vec!["cluster", "create", "--nodes", &nodes];
        arguments.extend(self.options.protection.iter().flat_map(|it| ["--protection", it]));
        arguments.extend(self.domain(1));
        self.plexus(1, &arguments).map(drop)
    }

    /// Runs `plexus cluster join` on a node, with a token from the first other node that runs. Follow it with
    /// [`Cluster::wait_ready`] once the cluster has formed.
    ///
    /// # Errors
    /// If a command fails.
    pub fn join(&self, node: usize) -> io::Result<()> {
        let member = self.running().into_iter().find(|other| *other != node).unwrap_or(1);
        let token = self.plexus(member, &["cluster", "token"])?;
        let mut arguments = vec!["cluster", "join", token.trim()];
        arguments.extend(self.domain(node));
        self.plexus(node, &arguments).map(drop)
    }

    fn domain(&self, node: usize) -> impl Iterator<Item = &str> {
        self.options.domains.get(node - 1).into_iter().flat_map(|label| ["--domain", label])
    }

    /// A node's daemon: its NFS and S3 addresses, data directory, pid, status, log and S3 keys.
    #[must_use]
    pub fn node(&self, node: usize) -> &Daemon {
        &self.nodes[node - 1].daemon
    }

    /// A node's SMB address.
    #[must_use]
    pub fn smb(&self, node: usize) -> SocketAddr {
        self.nodes[node - 1].smb
    }

    /// The address of a node's cluster port.
    #[must_use]
    pub fn cluster_address(&self, node: usize) -> SocketAddr {
        self.nodes[node - 1].cluster
    }

    /// The numbers of the nodes that are neither killed, stopped nor paused.
    #[must_use]
    pub fn running(&self) -> Vec<usize> {
        (1..).zip(&self.nodes).filter(|(_, node)| node.running).map(|(number, _)| number).collect()
    }

    /// Runs `plexus` against a node and returns its standard output.
    ///
    /// # Errors
    /// With its standard error, if it fails.
    pub fn plexus(&self, node: usize, arguments: &[&str]) -> io::Result<String> {
        let output = self.node(node).plexus(arguments)?;
        if !output.status.success() {
            let command = arguments[..arguments.len().min(2)].join(" ");
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("`{command}` on node {node}: {}", error.trim_end())));
        }
        String::from_utf8(output.stdout).map_err(io::Error::other)
    }

    /// Runs `plexus --json` against a node and parses its output.
    ///
    /// # Errors
    /// As [`Cluster::plexus`].
    pub fn json<T: DeserializeOwned>(&self, node: usize, arguments: &[&str]) -> io::Result<T> {
        Ok(serde_json::from_str(&self.plexus(node, &[arguments, &["--json"]].concat())?)?)
    }

    /// `plexus node list` on a node.
    ///
    /// # Errors
    /// As [`Cluster::plexus`].
    pub fn node_list(&self, node: usize) -> io::Result<Vec<NodeReport>> {
        Ok(self.json::<Nodes>(node, &["node", "list"])?.nodes)
    }

    /// Waits until a running node reports itself as the first owner, and returns its number.
    ///
    /// # Errors
    /// If none does within two minutes.
    pub fn owner(&self) -> io::Result<usize> {
        let owns = |node: &usize| {
            let address = self.cluster_address(*node);
            let is_self =
                |it: &NodeReport| it.address == address.ip().to_string() && it.port == Some(address.port());
            self.node_list(*node).is_ok_and(|list| list.iter().any(|it| it.owner && is_self(it)))
        };
        self.wait_for("an owner", || self.running().into_iter().find(owns))
    }

    /// Waits until a node's status satisfies `holds`.
    ///
    /// # Errors
    /// With the last status, if it does not within two minutes.
    pub fn wait_status(&self, node: usize, holds: impl Fn(&Status) -> bool) -> io::Result<Status> {
        let status = || self.json::<Status>(node, &["status"]);
        let found = self.wait_for("a status", || status().ok().filter(&holds));
        found.map_err(|error| io::Error::other(format!("{error}; node {node} reports {:?}", status())))
    }

    /// Polls until `found` returns a value.
    ///
    /// # Errors
    /// If it does not within two minutes.
    pub fn wait_for<T>(&self, what: &str, found: impl FnMut() -> Option<T>) -> io::Result<T> {
        crate::poll(WAIT_TIMEOUT, POLL_INTERVAL, found).ok_or_else(|| {
            io::Error::other(format!("timed out waiting for {what} in {}", self.directory.display()))
        })
    }

    /// Mounts the filesystem `default` through a node with FUSE.
    ///
    /// # Errors
    /// As [`Mount::new`].
    pub fn mount(&self, node: usize, at: &Path) -> io::Result<Mount> {
        Mount::new(self.node(node), at)
    }

    /// Sends SIGKILL to a node and waits until it is gone.
    ///
    /// # Errors
    /// Those of the system.
    pub fn kill(&mut self, node: usize) -> io::Result<()> {
        self.set_running(node, false).kill()
    }

    /// Sends SIGTERM to a node and waits until it has drained.
    ///
    /// # Errors
    /// If it does not exit in time, or not with status 0.
    pub fn stop(&mut self, node: usize) -> io::Result<()> {
        let status = self.set_running(node, false).stop().map_err(|error| failed(node, &error))?;
        if status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!("node {node} ended with {status}")))
        }
    }

    /// Sends SIGSTOP to a node.
    ///
    /// # Errors
    /// Those of the system.
    pub fn pause(&mut self, node: usize) -> io::Result<()> {
        self.set_running(node, false).pause()
    }

    /// Sends SIGCONT to a node.
    ///
    /// # Errors
    /// Those of the system.
    pub fn resume(&mut self, node: usize) -> io::Result<()> {
        self.set_running(node, true).resume()
    }

    /// Kills a node if it runs, starts it again on the same ports and waits until it serves. That needs a
    /// quorum; without one, [`Cluster::respawn`] the nodes first and then wait for each.
    ///
    /// # Errors
    /// If it does not serve in time.
    pub fn restart(&mut self, node: usize) -> io::Result<()> {
        self.respawn(node)?;
        self.wait_ready(node)
    }

    /// Sends SIGTERM to all nodes at once, starts them again and waits until they serve.
    ///
    /// # Errors
    /// If a node does not serve in time.
    pub fn restart_all(&mut self) -> io::Result<()> {
        std::thread::scope(|scope| {
            for node in self.nodes.iter_mut().filter(|node| node.running) {
                // A node that does not drain in time is killed.
                scope.spawn(move || drop(node.daemon.stop()));
            }
        });
        (1..=self.nodes.len()).try_for_each(|node| self.respawn(node))?;
        (1..=self.nodes.len()).try_for_each(|node| self.wait_ready(node))
    }

    /// As [`Cluster::restart`], from now on with another `plexusd`, or with this build's.
    pub(crate) fn restart_with(&mut self, node: usize, program: Option<&Path>) -> io::Result<()> {
        self.nodes[node - 1].daemon.set_program(program);
        self.restart(node)
    }

    /// As [`Cluster::restart`], without waiting.
    ///
    /// # Errors
    /// Those of the system.
    pub fn respawn(&mut self, node: usize) -> io::Result<()> {
        self.set_running(node, true).respawn()
    }

    /// Waits for a node's next `plexus is ready`: once after a respawn, and once after a create or join.
    ///
    /// # Errors
    /// If it exits or does not serve in time.
    pub fn wait_ready(&mut self, node: usize) -> io::Result<()> {
        self.nodes[node - 1].daemon.wait_ready().map_err(|error| failed(node, &error))
    }

    /// The end of every node's log.
    #[must_use]
    pub fn logs(&self) -> String {
        let log = |number| format!("--- log of node {number} ---\n{}\n", self.node(number).log());
        (1..=self.nodes.len()).map(log).collect()
    }

    fn set_running(&mut self, node: usize, running: bool) -> &mut Daemon {
        let node = &mut self.nodes[node - 1];
        node.running = running;
        &mut node.daemon
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

fn failed(node: usize, error: &DaemonError) -> io::Error {
    io::Error::other(format!("node {node}: {error}"))
}
