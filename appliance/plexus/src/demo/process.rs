//! The daemon process of a demo node: started by the demo, or started by hand and adopted.

use super::layout::{NodeFiles, at};
use super::shell_word;
use env::durable;
use env::process::ProcessState;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const DAEMON: &str = "plexusd";
/// How much of a log's end is searched for its last line.
const LOG_TAIL_BYTES: u64 = 4096;

/// `plexusd` beside this program, else from PATH.
pub(super) fn daemon_program() -> PathBuf {
    let beside = std::env::current_exe().map(|own| own.with_file_name(DAEMON));
    beside.ok().filter(|path| path.is_file()).unwrap_or_else(|| DAEMON.into())
}

pub(super) struct Node {
    pub(super) files: NodeFiles,
    process: Option<Process>,
}

enum Process {
    Child(Child),
    /// The start time tells it from a later process with the same pid.
    Adopted {
        pid: u32,
        started: u64,
    },
}

impl Node {
    pub(super) fn new(files: NodeFiles) -> Node {
        Node { files, process: None }
    }

    pub(super) fn start(&mut self, program: &Path) -> io::Result<()> {
        let path = self.files.log_file();
        let log = File::options().create(true).append(true).open(&path).map_err(|error| at(&path, error))?;
        let child = Command::new(program)
            .arg("--config")
            .arg(self.files.config_file())
            // A service manager that started the demo does not expect notifications from its nodes.
            .env_remove("NOTIFY_SOCKET")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .map_err(|error| {
                let program = program.display();
                io::Error::other(format!(
                    "cannot run {program}: {error}; install it beside plexus or in PATH"
                ))
            })?;
        let pid = child.id();
        self.process = Some(Process::Child(child));
        self.write_pid(pid)
    }

    /// Takes over the daemon that listens on the node's administration socket, if there is one. The kernel
    /// names the process, so a stale pid file never leads to another one.
    pub(super) async fn adopt(&mut self) -> io::Result<bool> {
        let Some(pid) = self.files.client().daemon_pid().await else { return Ok(false) };
        let Some(state) = ProcessState::of(pid).filter(|state| !state.headless) else { return Ok(false) };
        self.process = Some(Process::Adopted { pid, started: state.started });
        self.write_pid(pid).map(|()| true)
    }

    fn write_pid(&self, pid: u32) -> io::Result<()> {
        let path = self.files.pid_file();
        durable::replace(&path, format!("{pid}\n").as_bytes()).map_err(|error| at(&path, error))
    }

    /// Also reaps a child that has exited.
    pub(super) fn is_running(&mut self) -> bool {
        let running = match &mut self.process {
            None => false,
            Some(Process::Child(child)) => matches!(child.try_wait(), Ok(None)),
            // During an exec the first thread is briefly dead while another one lives.
            Some(Process::Adopted { pid, started }) => ProcessState::of(*pid)
                .is_some_and(|state| state.started == *started && (!state.headless || state.threads > 1)),
        };
        if !running {
            self.process = None;
        }
        running
    }

    /// Reports on standard error when the daemon exits or is started again by hand.
    pub(super) async fn watch(&mut self, program: &Path) {
        let number = self.files.number;
        let event = if self.process.is_none() {
            match self.adopt().await {
                Ok(false) => return,
                Ok(true) => format!("node {number} is running again"),
                Err(error) => format!("node {number} is running again, but its pid file is stale: {error}"),
            }
        } else if self.is_running() {
            return;
        } else {
            let [program, config] =
                [program, &self.files.config_file()].map(|path| shell_word(&path.to_string_lossy()));
            format!("node {number} is down; start it with: {program} --config {config}")
        };
        // The nodes must keep running when standard error is closed.
        let _ = writeln!(io::stderr(), "{event}");
    }

    /// Why the daemon exited: the last line of its log.
    pub(super) fn exit_error(&self) -> io::Error {
        let path = self.files.log_file();
        let line = last_line(&path).unwrap_or_default();
        io::Error::other(format!("node {} exited: {line} (see {})", self.files.number, path.display()))
    }

    /// Asks the daemon to drain, also if it is stopped by SIGSTOP.
    pub(super) fn terminate(&mut self) {
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
    }

    /// Kills the daemon if it still runs, and removes the pid file.
    pub(super) fn finish(&mut self) {
        self.signal(Signal::KILL);
        if let Some(Process::Child(mut child)) = self.process.take() {
            let _ = child.wait();
        }
        let _ = std::fs::remove_file(self.files.pid_file());
    }

    fn signal(&mut self, signal: Signal) {
        let pid = match (self.is_running(), &self.process) {
            (true, Some(Process::Child(child))) => child.id(),
            (true, Some(Process::Adopted { pid, .. })) => *pid,
            _ => return,
        };
        if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
            // It may have exited just now.
            let _ = kill_process(pid, signal);
        }
    }
}

fn last_line(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut tail)?;
    Ok(String::from_utf8_lossy(&tail).lines().next_back().unwrap_or_default().to_owned())
}
