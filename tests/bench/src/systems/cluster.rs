//! Plexus as a cluster on this machine: one node on each disk, and a FUSE mount on the second node.

use super::{Ground, Kind, Mounted, System, leave};
use crate::client::Client;
use crate::disk::Disks;
use crate::processes::{self, Program};
use crate::{BenchError, stop};
use harness::free_port;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const READY_LIMIT: Duration = Duration::from_secs(120);
/// The part of a disk that holds chunks; the rest is for the logs, the stores and ext4.
const DRIVE_PERCENT: u64 = 75;

#[derive(Debug)]
pub(super) struct Cluster {
    // Dropped in this order: the mount first.
    mount: Option<Mounted>,
    daemons: Vec<Program>,
    folder: PathBuf,
    programs: PathBuf,
    /// The data directory of each node.
    nodes: Vec<PathBuf>,
    write_behind: bool,
}

impl Cluster {
    pub(super) fn start(ground: &Ground<'_>, kind: Kind) -> Result<Cluster, BenchError> {
        let mut cluster = Cluster {
            mount: None,
            daemons: Vec::new(),
            folder: ground.folder.to_owned(),
            programs: ground.programs.plexus.clone(),
            nodes: ground.disks.folders().iter().map(|disk| disk.join("node")).collect(),
            write_behind: kind == Kind::PlexusClusterWriteBehind,
        };
        let mebibytes = (ground.disk_bytes * DRIVE_PERCENT / 100) >> 20;
        for node in 0..cluster.nodes.len() {
            let port = free_port("127.0.0.1")?;
            let text = format!(
                "drive_size = \"{mebibytes}M\"\ncluster.listen = \"127.0.0.1:{port}\"\nnfs.listen = \"127.0.0.1:0\"\n\
                 nfs.lease = 10\nadmin.listen = \"127.0.0.1:0\"\ns3.listen = \"none\"\nsmb.listen = \"none\"\n"
            );
            std::fs::write(cluster.configuration(node), text)?;
        }
        cluster.launch()?;
        cluster.wait_until_healthy()?;
        processes::run(cluster.plexus(0).args(["cluster", "create"]))?;
        for node in 1..cluster.nodes.len() {
            let token = processes::run(cluster.plexus(0).args(["cluster", "token"]))?;
            processes::run(cluster.plexus(node).args(["cluster", "join", token.trim()]))?;
        }
        cluster.wait_until_healthy()?;
        Ok(cluster)
    }

    fn configuration(&self, node: usize) -> PathBuf {
        self.folder.join(format!("node-{node}.toml"))
    }

    fn plexus(&self, node: usize) -> Command {
        let mut command = Command::new(self.programs.join("plexus"));
        command.arg("--data").arg(&self.nodes[node]);
        command
    }

    fn launch(&mut self) -> Result<(), BenchError> {
        for (node, data) in self.nodes.iter().enumerate() {
            let mut command = Command::new(self.programs.join("plexusd"));
            command.arg("--data").arg(data).arg("--config").arg(self.configuration(node));
            self.daemons.push(Program::start(command, &self.folder.join(format!("node-{node}.log")))?);
        }
        Ok(())
    }

    fn wait_until_healthy(&self) -> Result<(), BenchError> {
        let is_healthy = |node| {
            let status = processes::run(self.plexus(node).args(["--json", "status"]));
            status.is_ok_and(|status| status.contains("\"healthy\""))
        };
        stop::wait_for("healthy nodes", READY_LIMIT, || {
            Ok((0..self.nodes.len()).all(is_healthy).then_some(()))
        })
    }
}

impl System for Cluster {
    fn mount(&mut self, _: &mut Client, at: &Path) -> Result<(), BenchError> {
        std::fs::create_dir_all(at)?;
        let mut command = self.plexus(1);
        command.args(["mount", "default"]).arg(at);
        if self.write_behind {
            command.args(["-o", "write_behind"]);
        }
        self.mount = Some(Mounted::by(command, &self.folder.join("mount.log"), at)?);
        // After a start, the first open waits for the end of the grace period.
        let probe = at.join("probe");
        std::fs::write(&probe, "")?;
        Ok(std::fs::remove_file(probe)?)
    }

    fn unmount(&mut self, client: &mut Client, at: &Path) -> Result<(), BenchError> {
        leave(&mut self.mount, client, at)
    }

    /// Restarts all nodes, which empties their caches.
    fn cool(&mut self, _: &mut Disks) -> Result<(), BenchError> {
        std::thread::scope(|scope| {
            for daemon in self.daemons.drain(..) {
                scope.spawn(move || drop(daemon));
            }
        });
        self.launch()?;
        self.wait_until_healthy()
    }
}
