//! A daemon of one test: its own folder, free ports, ended by its own process id.

use crate::programs::{free_listener, program};
use admin::{Client, S3KeyReport, Status};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;

/// Where a drive has the tables of its map of names, in its folder `map` (docs/formats/log.md).
pub const TABLES: &str = "shards.4";

const READY: &str = "plexus is ready";
const READY_LIMIT: Duration = Duration::from_secs(60);
const DRAIN_LIMIT: Duration = Duration::from_secs(30);
/// How often a process that has been told to end is looked at.
const LOOK: Duration = Duration::from_millis(5);

/// Further lines of every daemon's configuration: any test can be run with `executors.count = 1`.
pub(crate) const CONFIGURATION: &str = "PLEXUS_E2E_CONFIGURATION";

/// Why a daemon did not do what the test needs.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// Of the machine.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It ended before it was ready.
    #[error("plexusd ended with {status} before it was ready:\n{log}")]
    Ended {
        /// Its status.
        status: ExitStatus,
        /// The end of what it logged.
        log: String,
    },
    /// It was not ready in time.
    #[error("plexusd was not ready after {} s:\n{log}", READY_LIMIT.as_secs())]
    Late {
        /// The end of what it logged.
        log: String,
    },
    /// It did not end in time and was killed.
    #[error("plexusd did not end {} s after SIGTERM:\n{log}", DRAIN_LIMIT.as_secs())]
    Stuck {
        /// The end of what it logged.
        log: String,
    },
}

/// How to run it.
#[derive(Clone, Debug, Default)]
pub struct DaemonOptions {
    /// Further flags, such as `["--drives", "6", "--protection", "4+2"]`.
    pub flags: Vec<String>,
    /// Further lines of the configuration, with dotted keys: `nfs.lease = 5`.
    pub configuration: String,
    /// Where it logs what, as `PLEXUS_LOG` has it.
    pub log: Option<String>,
    /// Another program in the place of `plexusd`.
    pub program: Option<PathBuf>,
    /// Another program in the place of `plexus`.
    pub command_line: Option<PathBuf>,
    /// Keeps Ctrl-C from reaching the daemon, for a caller that unmounts before it stops the daemon.
    pub own_process_group: bool,
    /// Its data directory, if that is not beside its configuration and log.
    pub data: Option<PathBuf>,
}

impl DaemonOptions {
    fn data_directory(&self, directory: &Path) -> PathBuf {
        self.data.clone().unwrap_or_else(|| directory.join("data"))
    }
}

/// Where a cluster node listens.
#[derive(Clone, Debug)]
pub struct Network {
    /// The file of its network namespace, such as `/run/netns/NAME`; `None` is the test's own namespace.
    pub namespace: Option<PathBuf>,
    /// The address of all its ports.
    pub address: IpAddr,
}

impl Default for Network {
    fn default() -> Network {
        Network { namespace: None, address: Ipv4Addr::LOCALHOST.into() }
    }
}

/// A running daemon; killed when dropped.
#[derive(Debug)]
pub struct Daemon {
    child: Child,
    ready: Mutex<mpsc::Receiver<()>>,
    folder: PathBuf,
    options: DaemonOptions,
    namespace: Option<PathBuf>,
    nfs: SocketAddr,
    admin: SocketAddr,
    s3: SocketAddr,
}

impl Daemon {
    /// Starts `plexusd` on `folder/data` with free ports, and waits until it is ready. A folder that
    /// a former daemon left is taken over, with new ports.
    ///
    /// # Errors
    /// See [`DaemonError`].
    pub fn start(folder: &Path, options: &DaemonOptions) -> Result<Daemon, DaemonError> {
        let mut daemon =
            Daemon::spawn(folder, options, None, Daemon::free_ports(Ipv4Addr::LOCALHOST.into())?)?;
        daemon.wait_ready()?;
        Ok(daemon)
    }

    /// Starts a daemon with `wait_for_setup`, and waits until it answers.
    ///
    /// # Errors
    /// See [`DaemonError`].
    pub fn unconfigured(folder: &Path) -> Result<Daemon, DaemonError> {
        let options = DaemonOptions { configuration: "wait_for_setup = true".into(), ..Default::default() };
        let daemon = Daemon::spawn(folder, &options, None, Daemon::free_ports(Ipv4Addr::LOCALHOST.into())?)?;
        let answer =
            || daemon.plexus(&["setup", "--status"]).map(|it| it.status.success().then_some(())).transpose();
        crate::poll(READY_LIMIT, 10 * LOOK, answer)
            .ok_or_else(|| DaemonError::Late { log: daemon.log() })??;
        Ok(daemon)
    }

    /// Addresses for NFS, administration and S3 at `ip`, with ports that are free on 127.0.0.1.
    pub(crate) fn free_ports(ip: IpAddr) -> io::Result<[SocketAddr; 3]> {
        // All ports are held together, so that they differ; then given up for the daemon to take.
        let bind = || free_listener("127.0.0.1");
        let free = [bind()?, bind()?, bind()?];
        let bound = [free[0].local_addr()?, free[1].local_addr()?, free[2].local_addr()?];
        Ok(bound.map(|address| SocketAddr::new(ip, address.port())))
    }

    /// Starts `plexusd`, in a network namespace if one is given, without waiting for it.
    pub(crate) fn spawn(
        folder: &Path,
        options: &DaemonOptions,
        namespace: Option<PathBuf>,
        [nfs, admin, s3]: [SocketAddr; 3],
    ) -> io::Result<Daemon> {
        std::fs::create_dir_all(folder)?;
        let configuration = folder.join("plexus.toml");
        let mut text =
            format!("admin.listen = \"{admin}\"\ns3.listen = \"{s3}\"\n{}\n", options.configuration);
        // A daemon in a namespace of its own can be given a fixed port.
        if !text.contains("nfs.listen") {
            text.insert_str(0, &format!("nfs.listen = \"{nfs}\"\n"));
        }
        // Another program may be a release that has no SMB.
        if options.program.is_none() && !text.contains("smb.listen") {
            text.insert_str(0, "smb.listen = \"none\"\n");
        }
        if let Ok(more) = std::env::var(CONFIGURATION) {
            text += &more;
        }
        std::fs::write(&configuration, text)?;
        let log = File::options().create(true).append(true).open(folder.join("log"))?;
        let program = options.program.clone().map_or_else(|| program("plexusd"), Ok)?;
        let mut command = command_in(namespace.as_deref(), &program);
        command
            .arg("--data")
            .arg(options.data_directory(folder))
            .arg("--config")
            .arg(&configuration)
            .args(&options.flags)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log);
        if let Some(filter) = &options.log {
            command.env("PLEXUS_LOG", filter);
        }
        if options.own_process_group {
            command.process_group(0);
        }
        let mut child = command.spawn()?;
        let ready = Mutex::new(ready(&mut child));
        Ok(Daemon {
            child,
            ready,
            folder: folder.to_owned(),
            options: options.clone(),
            namespace,
            nfs,
            admin,
            s3,
        })
    }

    /// Waits until it next prints that it is ready.
    pub(crate) fn wait_ready(&mut self) -> Result<(), DaemonError> {
        match self.ready.get_mut().unwrap_or_else(PoisonError::into_inner).recv_timeout(READY_LIMIT) {
            Ok(()) => Ok(()),
            Err(mpsc::RecvTimeoutError::Timeout) => Err(DaemonError::Late { log: self.log() }),
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                let status = self.child.wait()?;
                Err(DaemonError::Ended { status, log: self.log() })
            }
        }
    }

    /// Starts it again on the same folder and the same ports, after [`Daemon::kill`] or
    /// [`Daemon::stop`]; clients find it where it was.
    ///
    /// # Errors
    /// See [`DaemonError`].
    pub fn restart(mut self) -> Result<Daemon, DaemonError> {
        self.revive()?;
        Ok(self)
    }

    /// As [`Daemon::restart`], in place.
    ///
    /// # Errors
    /// See [`DaemonError`].
    pub fn revive(&mut self) -> Result<(), DaemonError> {
        self.respawn()?;
        self.wait_ready()
    }

    /// Chooses the program of the next start; `None` is this build's.
    pub(crate) fn set_program(&mut self, program: Option<&Path>) {
        self.options.program = program.map(Path::to_owned);
    }

    /// As [`Daemon::revive`], without waiting.
    pub(crate) fn respawn(&mut self) -> io::Result<()> {
        self.kill()?;
        let ports = [self.nfs, self.admin, self.s3];
        *self = Daemon::spawn(&self.folder, &self.options, self.namespace.clone(), ports)?;
        Ok(())
    }

    /// Where NFS clients of this machine reach it.
    #[must_use]
    pub fn nfs(&self) -> SocketAddr {
        self.nfs
    }

    /// Where S3 clients of this machine reach it.
    #[must_use]
    pub fn s3(&self) -> SocketAddr {
        self.s3
    }

    /// Where it serves the API and the console.
    #[must_use]
    pub fn admin(&self) -> SocketAddr {
        self.admin
    }

    /// A new S3 access key of an account.
    ///
    /// # Errors
    /// When it gives none.
    pub fn s3_key(&self, account: &str, more: &[&str]) -> io::Result<S3KeyReport> {
        let output = self.plexus(&[&["--json", "s3", "key", "create", account], more].concat())?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        serde_json::from_slice(&output.stdout).map_err(|_| io::Error::other(said))
    }

    /// A command that runs `program` in the daemon's network namespace, under the command's own pid.
    pub(crate) fn beside(&self, program: &Path) -> Command {
        command_in(self.namespace.as_deref(), program)
    }

    /// Its process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// KiB of memory that it has.
    ///
    /// # Errors
    /// What the system says of who is gone.
    pub fn resident(&self) -> io::Result<u64> {
        self.memory("VmRSS:")
    }

    /// KiB of memory that it has had at most.
    ///
    /// # Errors
    /// As of [`Daemon::resident`].
    pub fn most_resident(&self) -> io::Result<u64> {
        self.memory("VmHWM:")
    }

    fn memory(&self, what: &str) -> io::Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let line = status.lines().find_map(|line| line.strip_prefix(what));
        let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
        number.ok_or_else(|| io::Error::other(format!("no {what}")))
    }

    /// Its data folder.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.options.data_directory(&self.folder)
    }

    /// Runs the command line against it.
    ///
    /// # Errors
    /// When `plexus` cannot be run.
    pub fn plexus(&self, arguments: &[&str]) -> io::Result<Output> {
        let plexus = self.options.command_line.clone().map_or_else(|| program("plexus"), Ok)?;
        Command::new(plexus).args(arguments).env("PLEXUS_DATA", self.data()).output()
    }

    /// Its status.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn status(&self) -> io::Result<Status> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(Client::new(&self.data()).status()).map_err(io::Error::other)
    }

    /// What files of a filesystem use, and how many there are.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn files(&self, filesystem: &str) -> io::Result<(u64, u64)> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let all = runtime.block_on(Client::new(&self.data()).filesystems()).map_err(io::Error::other)?;
        let found = all.filesystems.into_iter().find(|own| own.name == filesystem);
        let counted = found.and_then(|own| own.used.zip(own.inodes));
        counted.ok_or_else(|| io::Error::other("it was not counted"))
    }

    /// SIGKILL: what a crash is to it.
    ///
    /// # Errors
    /// Those of the machine.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(|_| ())
    }

    /// SIGHUP: it reads its configuration again.
    ///
    /// # Errors
    /// Those of the machine.
    pub fn reload(&self) -> io::Result<()> {
        self.signal(Signal::HUP)
    }

    /// SIGTERM, and waits until it has drained.
    ///
    /// # Errors
    /// When it does not end in time.
    pub fn stop(&mut self) -> Result<ExitStatus, DaemonError> {
        self.signal(Signal::TERM)?;
        if let Some(status) = crate::poll(DRAIN_LIMIT, LOOK, || self.child.try_wait().transpose()) {
            return Ok(status?);
        }
        self.kill()?;
        Err(DaemonError::Stuck { log: self.log() })
    }

    /// The end of what it logged.
    #[must_use]
    pub fn log(&self) -> String {
        tail(&self.log_file())
    }

    /// All that it logged, in all its lives.
    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// Has its process stand still.
    ///
    /// # Errors
    /// What the system says.
    pub fn pause(&self) -> io::Result<()> {
        self.signal(Signal::STOP)
    }

    /// Lets it go on.
    ///
    /// # Errors
    /// What the system says.
    pub fn resume(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        kill_process(pid.ok_or_else(|| io::Error::other("no process id"))?, signal)?;
        Ok(())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

fn command_in(namespace: Option<&Path>, program: &Path) -> Command {
    let Some(namespace) = namespace else { return Command::new(program) };
    // nsenter executes the program under its own pid.
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace.display())).arg(program);
    command
}

/// Reads the daemon's output to its end; tells when it is ready, hangs up when it ends before that.
fn ready(child: &mut Child) -> mpsc::Receiver<()> {
    let (tell, ready) = mpsc::sync_channel(1);
    if let Some(output) = child.stdout.take() {
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines() {
                let Ok(line) = line else { return };
                if line.contains(READY) {
                    let _ = tell.try_send(());
                }
            }
        });
    }
    ready
}

/// The last lines of a file, whatever is in it.
pub(crate) fn tail(path: &Path) -> String {
    const LINES: usize = 40;
    let bytes = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}
