//! A FUSE mount of a test.

use crate::daemon::Daemon;
use crate::programs::program;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A FUSE mount by the command line; unmounted when dropped.
pub struct Mount {
    /// Where.
    pub at: PathBuf,
    child: Child,
    killed: bool,
}

/// Mount options that every FUSE mount of a test gets, such as `write_behind`.
pub(crate) fn extra_options() -> Option<String> {
    std::env::var("PLEXUS_E2E_MOUNT_OPTIONS").ok()
}

impl Mount {
    /// Mounts the filesystem `default` of `daemon` at `at`, which is made.
    ///
    /// # Errors
    /// What the system says, or that the mount has ended at once.
    pub fn new(daemon: &Daemon, at: &Path) -> io::Result<Mount> {
        Mount::with_program(&program("plexus")?, daemon, at)
    }

    /// The same with another `plexus`.
    pub(crate) fn with_program(plexus: &Path, daemon: &Daemon, at: &Path) -> io::Result<Mount> {
        Mount::start(daemon.beside(plexus).env("PLEXUS_DATA", daemon.data()).arg("mount"), at)
    }

    /// Mounts the filesystem `default` at `at` with these flags of `plexus mount`, without a data directory.
    ///
    /// # Errors
    /// As [`Mount::new`].
    pub fn with_flags(flags: &[&str], at: &Path) -> io::Result<Mount> {
        Mount::start(Command::new(program("plexus")?).arg("mount").args(flags), at)
    }

    fn start(command: &mut Command, at: &Path) -> io::Result<Mount> {
        std::fs::create_dir_all(at)?;
        let mut child = command
            .env("XDG_STATE_HOME", at.with_extension("state"))
            .args(extra_options().iter().flat_map(|options| ["-o", options]))
            .arg("default")
            .arg(at)
            .stdout(Stdio::piped())
            .stderr(File::create(at.with_extension("log"))?)
            .spawn()?;
        let mut line = String::new();
        if let Some(output) = child.stdout.take() {
            BufReader::new(output).read_line(&mut line)?;
        }
        let mount = Mount { at: at.to_owned(), child, killed: false };
        if line.contains("mounted") { Ok(mount) } else { Err(io::Error::other("the mount ended at once")) }
    }

    /// Has its process stand still.
    ///
    /// # Errors
    /// What the system says.
    pub fn stop(&self) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), Signal::STOP)?)
    }

    /// Lets it go on.
    ///
    /// # Errors
    /// What the system says.
    pub fn resume(&self) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), Signal::CONT)?)
    }

    /// SIGKILL, and nothing else.
    ///
    /// # Errors
    /// What the system says.
    pub fn crash(&mut self) -> io::Result<()> {
        self.child.kill()
    }

    /// Whether one of its threads waits in the kernel where no signal reaches it.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        let Ok(tasks) = std::fs::read_dir(format!("/proc/{}/task", self.child.id())) else { return false };
        let mut states =
            tasks.flatten().filter_map(|task| std::fs::read_to_string(task.path().join("stat")).ok());
        // proc_pid_stat(5): the state follows the name, which is in brackets.
        states.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('D')))
    }

    /// Unmounts, and waits until its process has ended.
    ///
    /// # Errors
    /// What the system says; also that somebody still uses it.
    pub fn unmount(mut self) -> io::Result<()> {
        let status = Command::new("umount").arg(&self.at).status()?;
        if !status.success() {
            return Err(io::Error::other("still in use"));
        }
        self.killed = true;
        self.child.wait().map(|_| ())
    }

    /// SIGKILL: what a crash is to it. Whoever uses the mount gets errors; it is taken away even when somebody still
    /// uses it.
    ///
    /// # Errors
    /// What the system says.
    pub fn kill(&mut self) -> io::Result<()> {
        // Another one may be where this one was.
        if self.killed {
            return Ok(());
        }
        self.killed = true;
        self.child.kill()?;
        // By force: a thread of it that has a name forgotten waits for who waits for its answer, and until then the
        // process does not end and the kernel does not notice.
        let _ = Command::new("umount").args(["-f", "-l"]).arg(&self.at).stderr(Stdio::null()).status();
        self.child.wait().map(|_| ())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
