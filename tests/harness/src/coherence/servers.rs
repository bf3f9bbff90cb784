//! The servers of a run: one daemon, or a cluster.

use super::cifs;
use super::node_faults::{FaultLog, Injector, Nodes};
use crate::daemon::Daemon;
use crate::mount::Mount;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Output;

pub(super) enum Servers {
    Single(Box<Daemon>),
    Cluster(Box<Nodes>),
    /// A cluster while faults are injected.
    Disturbed(Injector),
    /// The thread that injected faults has panicked.
    Lost,
}

fn unavailable() -> io::Error {
    io::Error::other("this step is not possible with the servers of this run")
}

impl Servers {
    /// The daemon of a run without a cluster.
    pub(super) fn single(&mut self) -> io::Result<&mut Daemon> {
        if let Servers::Single(daemon) = self { Ok(daemon) } else { Err(unavailable()) }
    }

    /// The node that serves the mount with this index. Mounts are spread over the nodes.
    pub(super) fn node_of(&self, mount: usize) -> usize {
        match self {
            Servers::Cluster(nodes) if nodes.grown_from.is_none() => mount % nodes.lan.networks().len() + 1,
            _ => 1,
        }
    }

    fn daemon_of(&self, mount: usize) -> io::Result<&Daemon> {
        match self {
            Servers::Single(daemon) => Ok(daemon),
            Servers::Cluster(nodes) => Ok(nodes.cluster.node(self.node_of(mount))),
            Servers::Disturbed(_) | Servers::Lost => Err(unavailable()),
        }
    }

    /// Starts the FUSE mount with this index.
    pub(super) fn mount(&self, mount: usize, at: &Path) -> io::Result<Mount> {
        if let (Servers::Cluster(nodes), 1) = (self, mount)
            && let Some(old) = &nodes.grown_from
        {
            return Mount::with_program(&old.join("plexus"), self.daemon_of(mount)?, at);
        }
        Mount::new(self.daemon_of(mount)?, at)
    }

    /// The port on this machine's loopback for the NFS mount with this index.
    pub(super) fn nfs_port(&self, mount: usize) -> io::Result<u16> {
        let address = self.daemon_of(mount)?.nfs();
        match self {
            Servers::Cluster(nodes) => nodes.lan.forward(self.node_of(mount), address),
            _ => Ok(address.port()),
        }
    }

    /// Creates the cifs worker's share, and returns the options of the mount with this index.
    pub(super) fn prepare_cifs(&self, mount: usize) -> io::Result<String> {
        let (daemon, node) = (self.daemon_of(mount)?, self.node_of(mount));
        cifs::prepare(daemon)?;
        let port = match self {
            Servers::Cluster(nodes) => nodes.lan.forward(node, nodes.cluster.smb(node))?,
            _ => {
                let address = daemon.status()?.smb.unwrap_or_default();
                address.parse::<SocketAddr>().map_err(io::Error::other)?.port()
            }
        };
        Ok(cifs::mount_options(port))
    }

    /// Creates the bucket and the key of the S3 worker, which uses the node of the mount with this index.
    pub(super) fn prepare_s3(&self, mount: usize, job: &Path) -> io::Result<()> {
        let daemon = self.daemon_of(mount)?;
        let mut endpoint = daemon.s3();
        if let Servers::Cluster(nodes) = self {
            endpoint = ([127, 0, 0, 1], nodes.lan.forward(self.node_of(mount), endpoint)?).into();
        }
        super::s3_worker::prepare(daemon, endpoint, job)
    }

    /// Starts to disturb the nodes of a cluster.
    pub(super) fn start_faults(&mut self, seed: u64) {
        *self = match std::mem::replace(self, Servers::Lost) {
            Servers::Cluster(nodes) => Servers::Disturbed(nodes.inject(seed)),
            other => other,
        };
    }

    /// Whether a cluster has not recovered from a fault.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self, Servers::Disturbed(injector) if injector.has_failed())
    }

    /// Whether a cluster has yet to meet one of the kinds of fault.
    pub(super) fn needs_more_faults(&self) -> bool {
        matches!(self, Servers::Disturbed(injector) if !injector.has_covered_each_kind())
    }

    /// Ends the faults of a cluster. Returns what was done, and whether the cluster recovered each time.
    pub(super) fn end_faults(&mut self) -> (FaultLog, io::Result<()>) {
        let Servers::Disturbed(injector) = self else { return (FaultLog::default(), Ok(())) };
        let Some((mut nodes, outcome)) = injector.finish() else {
            *self = Servers::Lost;
            return (FaultLog::default(), Err(io::Error::other("the injection of faults has panicked")));
        };
        let log = std::mem::take(&mut nodes.log);
        *self = Servers::Cluster(Box::new(nodes));
        (log, outcome)
    }

    pub(super) fn fsck(&self) -> io::Result<Output> {
        self.daemon_of(0)?.plexus(&["fsck"])
    }

    /// The end of each daemon's log.
    pub(super) fn logs(&self) -> String {
        match self {
            Servers::Single(daemon) => daemon.log(),
            Servers::Cluster(nodes) => nodes.cluster.logs(),
            Servers::Disturbed(_) | Servers::Lost => String::new(),
        }
    }

    /// Copies the daemons' logs into `directory`.
    pub(super) fn keep_logs(&self, directory: &Path) -> io::Result<()> {
        match self {
            Servers::Single(daemon) => {
                std::fs::copy(daemon.log_file(), directory.join("daemon.txt")).map(drop)
            }
            Servers::Cluster(nodes) => (1..=nodes.lan.networks().len()).try_for_each(|node| {
                let kept = directory.join(format!("node-{node}.txt"));
                std::fs::copy(nodes.cluster.node(node).log_file(), kept).map(drop)
            }),
            Servers::Disturbed(_) | Servers::Lost => Ok(()),
        }
    }
}
