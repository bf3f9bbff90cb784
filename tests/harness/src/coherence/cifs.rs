//! The share and the user of the cifs worker.
//!
//! The share is continuously available, so that the worker's handles and acknowledged writes survive the daemon.

use crate::daemon::Daemon;
use crate::programs::program;
use rustix::process::{getgid, getuid};
use std::io::{self, Write};
use std::process::{Command, Stdio};

const USER: &str = "worker";
const PASSWORD: &str = "correct-horse";

/// Creates both through `daemon`.
pub(super) fn prepare(daemon: &Daemon) -> io::Result<()> {
    let (uid, gid) = (getuid().as_raw().to_string(), getgid().as_raw().to_string());
    let mut create = Command::new(program("plexus")?)
        .args(["user", "create", USER, "--uid", &uid, "--gid", &gid, "--password-stdin"])
        .env("PLEXUS_DATA", daemon.data())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()?;
    create.stdin.take().map(|mut input| writeln!(input, "{PASSWORD}")).transpose()?;
    let share = ["share", "set", "always", "--filesystem", "default", "--continuously-available"];
    if create.wait()?.success() && daemon.plexus(&share)?.status.success() {
        Ok(())
    } else {
        Err(io::Error::other("cannot create the SMB user and share"))
    }
}

/// The options of the mount. The client caches neither data, attributes nor directories: it learns of a change
/// only a moment after it, or once it has reconnected.
pub(super) fn mount_options(port: u16) -> String {
    format!(
        "port={port},username={USER},password={PASSWORD},vers=3.1.1,sec=ntlmsspi,iocharset=utf8,hard,\
         persistenthandles,echo_interval=10,cache=none,actimeo=0,nohandlecache"
    )
}
