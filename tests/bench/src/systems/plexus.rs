//! Plexus: `plexusd` on its drives, and `plexus mount`, the client library, or an NFS or SMB client.

use super::{Ground, Kind, Mounted, Programs, SMB_USER, System, give_password, leave, mount_cifs, mount_nfs};
use crate::BenchError;
use crate::client::Client;
use crate::disk::Disks;
use crate::network::{CLIENTS, HERE};
use crate::processes::{self, Program};
use harness::free_port;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const READY: &str = "plexus is ready";
const READY_LIMIT: Duration = Duration::from_secs(60);
/// A daemon that was started anew does not wait longer for clients of the former one.
const LEASE_SECONDS: u32 = 10;
/// The part of a disk that is the drive's chunks; the rest is for log, map and ext4 itself.
const DRIVE_PERCENT: u64 = 75;

#[derive(Debug)]
pub(super) struct Plexus {
    // Dropped in this order: the mount first.
    mount: Option<Mounted>,
    daemon: Option<Program>,
    folder: PathBuf,
    programs: PathBuf,
    flags: Vec<String>,
    nfs: bool,
    write_behind: bool,
    executors: u32,
    port: u16,
    smb_port: Option<u16>,
    /// The address of the cluster port, which only the library needs.
    cluster: Option<String>,
    library: Option<Vec<String>>,
    starts: u32,
}

pub(super) fn version(programs: &Programs) -> Result<String, BenchError> {
    processes::run(Command::new(programs.plexus.join("plexusd")).arg("--version"))
}

impl Plexus {
    pub(super) fn start(ground: &Ground<'_>, kind: Kind) -> Result<Plexus, BenchError> {
        let drives = kind.disks();
        let size = ground.disk_bytes * DRIVE_PERCENT / 100;
        let nfs = kind.is_nfs();
        let cluster_port = (kind == Kind::PlexusLibrary).then(|| free_port("127.0.0.1")).transpose()?;
        let mut plexus = Plexus {
            mount: None,
            daemon: None,
            folder: ground.folder.to_owned(),
            programs: ground.programs.plexus.clone(),
            flags: crate::drive_flags(drives == 6, (size >> 20) * drives),
            nfs,
            write_behind: kind == Kind::PlexusWriteBehind,
            executors: u32::from(kind == Kind::PlexusExecutor),
            port: free_port(if nfs { HERE } else { "127.0.0.1" })?,
            smb_port: kind.is_smb().then(|| free_port(HERE)).transpose()?,
            cluster: cluster_port.map(|port| format!("127.0.0.1:{port}")),
            library: None,
            starts: 0,
        };
        plexus.configure()?;
        plexus.launch()?;
        if kind.is_smb() {
            let mut create = plexus.command();
            create.args(["user", "create", SMB_USER, "--uid", "0", "--gid", "0", "--password-stdin"]);
            give_password(&mut create, 1, &plexus.folder)?;
        }
        if let Some(cluster) = plexus.cluster.clone() {
            plexus.library = Some(plexus.prepare_library(cluster)?);
        }
        Ok(plexus)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(self.programs.join("plexus"));
        command.arg("--data").arg(self.folder.join("data"));
        command
    }

    /// Creates a mount token, and returns the command that uses it.
    fn prepare_library(&self, cluster: String) -> Result<Vec<String>, BenchError> {
        let create = ["mount-token", "create", "bench", "--filesystem", "default", "--no-root-squash"];
        let token = self.folder.join("token");
        std::fs::write(&token, processes::run(self.command().args(create))?)?;
        let script = harness::repository().join("tests/bench/library.py");
        let [script, library, token] =
            [script, self.programs.join("libplexus_client.so"), token].map(|path| path.display().to_string());
        Ok(vec!["python3".to_owned(), "-B".to_owned(), script, library, cluster, token])
    }

    fn configure(&self) -> Result<(), BenchError> {
        let listen = if self.nfs { HERE } else { "127.0.0.1" };
        let smb = self.smb_port.map_or_else(|| "none".to_owned(), |port| format!("{HERE}:{port}"));
        let text = format!(
            "nfs.listen = \"{listen}:{}\"\nnfs.lease = {LEASE_SECONDS}\nadmin.listen = \"127.0.0.1:0\"\ns3.listen = \"none\"\n\
             smb.listen = \"{smb}\"\n[[export]]\npath = \"/default\"\nfilesystem = \"default\"\nclients = [\"{CLIENTS}\"]\nsquash = \"none\"\n",
            self.port
        );
        // Older programs do not know the option.
        let executors = if self.executors > 0 {
            format!("executors.count = {}\n", self.executors)
        } else {
            String::new()
        };
        let cluster =
            self.cluster.as_ref().map(|at| format!("cluster.listen = \"{at}\"\n")).unwrap_or_default();
        std::fs::write(self.folder.join("plexus.toml"), [executors, cluster, text].concat())?;
        Ok(())
    }

    fn launch(&mut self) -> Result<(), BenchError> {
        self.starts += 1;
        let log = self.folder.join(format!("plexusd-{}.log", self.starts));
        let mut command = Command::new(self.programs.join("plexusd"));
        command.arg("--data").arg(self.folder.join("data"));
        command.arg("--config").arg(self.folder.join("plexus.toml")).args(&self.flags);
        let mut daemon = Program::start(command, &log)?;
        daemon.wait_until(READY, READY_LIMIT, || {
            std::fs::read_to_string(&log).is_ok_and(|said| said.contains(READY))
        })?;
        self.daemon = Some(daemon);
        Ok(())
    }
}

impl System for Plexus {
    fn mount(&mut self, client: &mut Client, at: &Path) -> Result<(), BenchError> {
        if let Some(port) = self.smb_port {
            return mount_cifs(client, port, at);
        }
        if self.nfs {
            return mount_nfs(client, self.port, at);
        }
        std::fs::create_dir_all(at)?;
        let mut command = self.command();
        command.args(["mount", "default"]).arg(at);
        if self.write_behind {
            command.args(["-o", "write_behind"]);
        }
        self.mount = Some(Mounted::by(command, &self.folder.join("mount.log"), at)?);
        Ok(())
    }

    fn unmount(&mut self, client: &mut Client, at: &Path) -> Result<(), BenchError> {
        leave(&mut self.mount, client, at)
    }

    /// The daemon has caches of its own: a new one has none.
    fn cool(&mut self, _: &mut Disks) -> Result<(), BenchError> {
        self.daemon = None;
        self.launch()
    }

    fn library(&self) -> Option<&[String]> {
        self.library.as_deref()
    }
}
