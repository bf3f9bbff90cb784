//! Plexus as a cluster on this machine: one node on each disk, and a FUSE mount on the second node.

use super::{Ground, Kind, Mounted, System, leave};
use crate::client::Client;
use crate::disk::Disks;
use crate::{BenchError, stop};
use admin::Health;
use harness::{ClusterOptions, DaemonOptions};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const READY_LIMIT: Duration = Duration::from_secs(120);
/// The part of a disk that holds chunks; the rest is for the logs, the stores and ext4.
const DRIVE_PERCENT: u64 = 75;
/// The daemon's own cache sizes replace the small caches of test clusters.
const CONFIGURATION: &str = r#"
memory.cache = "auto"
memory.data = "auto"
memory.dirty = "auto"
nfs.lease = 10
smb.listen = "none"
"#;

#[derive(Debug)]
pub(super) struct Cluster {
    // Dropped in this order: the mount first.
    mount: Option<Mounted>,
    nodes: harness::Cluster,
    folder: PathBuf,
    programs: PathBuf,
    write_behind: bool,
}

impl Cluster {
    pub(super) fn start(ground: &Ground<'_>, kind: Kind) -> Result<Cluster, BenchError> {
        let mebibytes = (ground.disk_bytes * DRIVE_PERCENT / 100) >> 20;
        let daemon = DaemonOptions {
            configuration: format!("drive_size = \"{mebibytes}M\"{CONFIGURATION}"),
            program: Some(ground.programs.plexus.join("plexusd")),
            command_line: Some(ground.programs.plexus.join("plexus")),
            own_process_group: true,
            ..DaemonOptions::default()
        };
        let data: Vec<_> = ground.disks.folders().iter().map(|disk| disk.join("node")).collect();
        let options = ClusterOptions { nodes: data.len(), daemon, data, ..ClusterOptions::default() };
        let cluster = Cluster {
            mount: None,
            nodes: harness::Cluster::start(ground.folder, &options)?,
            folder: ground.folder.to_owned(),
            programs: ground.programs.plexus.clone(),
            write_behind: kind == Kind::PlexusClusterWriteBehind,
        };
        cluster.wait_until_healthy()?;
        Ok(cluster)
    }

    fn wait_until_healthy(&self) -> Result<(), BenchError> {
        let is_healthy =
            |node| self.nodes.node(node).status().is_ok_and(|status| status.health == Health::Healthy);
        stop::wait_for("healthy nodes", READY_LIMIT, || {
            Ok(self.nodes.running().into_iter().all(is_healthy).then_some(()))
        })
    }
}

impl System for Cluster {
    fn mount(&mut self, _: &mut Client, at: &Path) -> Result<(), BenchError> {
        std::fs::create_dir_all(at)?;
        let mut command = Command::new(self.programs.join("plexus"));
        command.arg("--data").arg(self.nodes.node(2).data());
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
        self.nodes.restart_all()?;
        self.wait_until_healthy()
    }
}
