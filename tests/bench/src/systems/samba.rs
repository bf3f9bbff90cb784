//! Samba's smbd, over the disk's ext4.

use super::{Ground, SMB_USER, System, give_password, mount_cifs, unmount};
use crate::BenchError;
use crate::client::Client;
use crate::network::HERE;
use crate::processes::{self, Program};
use harness::free_port;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const READY_LIMIT: Duration = Duration::from_secs(30);
/// The options that name where Samba keeps its state.
const DIRECTORIES: [&str; 6] =
    ["lock directory", "state directory", "cache directory", "private dir", "pid directory", "ncalrpc dir"];

#[derive(Debug)]
pub(super) struct Samba {
    _server: Program,
    port: u16,
}

impl Samba {
    pub(super) fn start(ground: &Ground<'_>) -> Result<Samba, BenchError> {
        let (state, port) = (ground.folder.join("samba"), free_port(HERE)?);
        std::fs::create_dir_all(&state)?;
        let directories = DIRECTORIES.map(|key| format!("{key} = {}\n", state.display())).concat();
        let text = format!(
            "[global]\n{directories}log file = {}/log\nserver role = standalone server\nsmb ports = {port}\n\
             interfaces = {HERE}/30\nbind interfaces only = yes\ndisable netbios = yes\nload printers = no\n\
             server signing = mandatory\n[default]\npath = {}\nread only = no\n",
            state.display(),
            ground.disks.folder().display(),
        );
        let configuration = state.join("smb.conf");
        std::fs::write(&configuration, text)?;
        let mut add = Command::new(processes::find("smbpasswd"));
        give_password(add.arg("-c").arg(&configuration).args(["-s", "-a", SMB_USER]), 2, &state)?;
        let mut command = Command::new(processes::find("smbd"));
        command
            .args(["--foreground", "--no-process-group", "--debug-stdout", "--configfile"])
            .arg(&configuration);
        let mut server = Program::start(command, &ground.folder.join("smbd.log"))?;
        server.wait_until("smbd", READY_LIMIT, || TcpStream::connect((HERE, port)).is_ok())?;
        Ok(Samba { _server: server, port })
    }
}

impl System for Samba {
    fn mount(&mut self, client: &mut Client, at: &Path) -> Result<(), BenchError> {
        mount_cifs(client, self.port, at)
    }

    fn unmount(&mut self, client: &mut Client, at: &Path) -> Result<(), BenchError> {
        unmount(client, at)
    }
}
