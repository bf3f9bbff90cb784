//! A daemon that serves SMB on a free port, with two users.

use harness::{Daemon, DaemonOptions, program};
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use tempfile::TempDir;

/// Has the ids of the test's process, and so owns what the test creates through FUSE.
pub(crate) const USER: &str = "ann";
/// Owns nothing.
const OTHER_USER: &str = "bob";
pub(crate) const PASSWORD: &str = "correct-horse";

pub(crate) struct Fixture {
    pub(crate) daemon: Daemon,
    pub(crate) port: String,
    pub(crate) scratch: TempDir,
}

impl Fixture {
    pub(crate) fn start(configuration: &str) -> Fixture {
        Fixture::with_drive(configuration, "256M")
    }

    pub(crate) fn with_drive(configuration: &str, size: &str) -> Fixture {
        let flags = ["--drive-size", size].map(str::to_owned).into();
        let scratch = TempDir::new().unwrap();
        let configuration = format!("smb.listen = \"127.0.0.1:0\"\n{configuration}");
        let options = DaemonOptions { configuration, flags, ..DaemonOptions::default() };
        let daemon = Daemon::start(scratch.path(), &options).unwrap();
        let address: SocketAddr = daemon.status().unwrap().smb.unwrap().parse().unwrap();
        create_users(&daemon);
        Fixture { daemon, port: address.port().to_string(), scratch }
    }

    /// One of Samba's tools, with the port and the user; later arguments override them.
    pub(crate) fn samba(&self, tool: &str) -> Command {
        samba(tool, self.scratch.path(), &self.port)
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn succeed(&self, command: &mut Command) -> String {
        let output = command.output().unwrap();
        let status = output.status;
        assert!(
            status.success(),
            "{command:?} ended with {status}:\n{}\n{}",
            text(&output),
            self.daemon.log()
        );
        text(&output)
    }
}

/// One of Samba's tools. It reads no configuration of the machine, and writes only in `scratch`.
pub(crate) fn samba(tool: &str, scratch: &Path, port: &str) -> Command {
    let directories = ["lock directory", "state directory", "cache directory", "private dir"];
    let lines = directories.map(|key| format!("{key} = {}\n", scratch.display())).concat();
    // Once, because another tool may be reading it.
    if !scratch.join("smb.conf").exists() {
        std::fs::write(scratch.join("smb.conf"), format!("[global]\n{lines}")).unwrap();
    }
    let mut command = Command::new(tool);
    command.current_dir(scratch).arg("--configfile=smb.conf");
    command.args(["-p", port, "-U", &format!("{USER}%{PASSWORD}"), "--use-kerberos=off"]);
    command
}

pub(crate) fn create_users(daemon: &Daemon) {
    let own = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    for (name, (uid, gid)) in [(USER, own), (OTHER_USER, (54_321, 54_321))] {
        let mut create = Command::new(program("plexus").unwrap())
            .args([
                "user",
                "create",
                name,
                "--uid",
                &uid.to_string(),
                "--gid",
                &gid.to_string(),
                "--password-stdin",
            ])
            .env("PLEXUS_DATA", daemon.data())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        writeln!(create.stdin.take().unwrap(), "{PASSWORD}").unwrap();
        assert!(create.wait().unwrap().success());
    }
}

pub(crate) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// A drive takes its whole size on the disk at once.
pub(crate) fn small_drive() -> Vec<String> {
    ["--drive-size", "256M"].map(str::to_owned).into()
}
