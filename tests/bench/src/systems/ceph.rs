//! CephFS through ceph-fuse: one OSD on each of three disks, with 2+1 for data. The script `ceph` runs it.

use super::{Ground, Kind, Mounted, System, leave};
use crate::BenchError;
use crate::client::Client;
use crate::disk::Disks;
use crate::processes::{self, Program};
use harness::free_port;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The start includes writing all disks once.
const READY_LIMIT: Duration = Duration::from_secs(600);
/// The part of a disk that an OSD gets; the rest is for ext4.
const OSD_PERCENT: u64 = 90;

#[derive(Debug)]
pub(super) struct Ceph {
    // Dropped in this order: the mount first.
    mount: Option<Mounted>,
    _daemons: Program,
    directory: PathBuf,
}

fn script(action: &str) -> Command {
    let mut command = Command::new(harness::repository().join("tests/bench/ceph"));
    command.arg(action);
    command
}

pub(super) fn version() -> Result<String, BenchError> {
    processes::run(&mut script("version"))
}

impl Ceph {
    pub(super) fn start(ground: &Ground<'_>, kind: Kind) -> Result<Ceph, BenchError> {
        let directory = ground.folder.join("ceph");
        let (port, replies_early) = (free_port("127.0.0.1")?, kind == Kind::Ceph);
        let mebibytes = (ground.disk_bytes * OSD_PERCENT / 100) >> 20;
        let mut command = script("serve");
        command.arg(&directory).args([port.to_string(), replies_early.to_string(), mebibytes.to_string()]);
        command.args(ground.disks.folders());
        let mut daemons = Program::start(command, &ground.folder.join("ceph.log"))?;
        daemons.wait_until("CephFS", READY_LIMIT, || directory.join("ready").exists())?;
        Ok(Ceph { mount: None, _daemons: daemons, directory })
    }
}

impl System for Ceph {
    fn mount(&mut self, _: &mut Client, at: &Path) -> Result<(), BenchError> {
        std::fs::create_dir_all(at)?;
        let mut command = script("mount");
        command.arg(&self.directory).arg(at);
        self.mount = Some(Mounted::by(command, &self.directory.join("mount.log"), at)?);
        Ok(())
    }

    fn unmount(&mut self, client: &mut Client, at: &Path) -> Result<(), BenchError> {
        leave(&mut self.mount, client, at)
    }

    fn cool(&mut self, _: &mut Disks) -> Result<(), BenchError> {
        processes::run(script("drop-caches").arg(&self.directory)).map(drop)
    }
}
