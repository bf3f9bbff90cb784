//! Mounting a filesystem here through FUSE.

use crate::failure::Failure;
use crate::mount_options::Options;
use crate::mount_token;
use crate::printable::printable;
use client::{Address, ClientOptions, VfsClient};
use env::{Random, SystemRandom};
use fuse::{Mount, MountOptions, Session, Watched};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Where messages of a mount in the background go that nobody asked for: whoever started it has gone.
const NOWHERE: &str = "/dev/null";

/// How often a mount that has ended looks whether there is still a daemon to wait for.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Interval between checks that the caller still waits for the mount.
const CALLER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What to mount, and how.
pub(crate) struct Request {
    /// The daemon's data folder.
    pub(crate) data: PathBuf,
    pub(crate) filesystem: String,
    pub(crate) folder: PathBuf,
    pub(crate) options: Options,
    /// Where messages go once it is mounted.
    pub(crate) log: Option<PathBuf>,
}

/// Connects to the daemon, and prepares the mount.
async fn connect(request: &Request) -> Result<(Arc<VfsClient>, Mount), Failure> {
    let Request { data, filesystem, folder, .. } = request;
    if request.options.rdma {
        fabric::enable_rdma();
    }
    let token = match &request.options.token_file {
        Some(file) => Some(mount_token::access(&request.options.cluster, file).await?),
        None => check_mount_point(data, folder).map(|()| None)?,
    };
    let mut session = [0; 16];
    SystemRandom.fill(&mut session);
    let options = ClientOptions {
        prefetch: !request.options.no_prefetch,
        ..ClientOptions::new(u128::from_be_bytes(session))
    };
    let client = options.client();
    let address = token.clone().map_or_else(|| Address::Folder(data.clone()), Address::Token);
    let vfs = Arc::new(VfsClient::connect(address, options).await?);
    let admission = token.and_then(|token| token.admission());
    // A token says which tenant is meant.
    let stored = match admission.as_ref().filter(|_| vfs::tenant::of(filesystem) == vfs::tenant::DEFAULT) {
        Some(admission) => vfs::tenant::qualified(vfs::tenant::of(&admission.filesystem), filesystem),
        None => filesystem.clone(),
    };
    if let Some(allowed) = admission.as_ref().map(|admission| &admission.filesystem)
        && !stored.strip_prefix(allowed).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '@']))
    {
        return Err(Failure::Mount(format!("the token is for filesystem {allowed}, not for {filesystem}")));
    }
    let found = vfs::find_directory(&*vfs, &stored).await;
    let root = found.map_err(|error| Failure::Mount(format!("filesystem {filesystem}: {error}")))?;
    let unknown = |error| Failure::Mount(format!("cannot check the token for the option 'idmap': {error}"));
    if request.options.idmap
        && admission.is_some()
        && !fuse::acts_as_root(&*vfs, client, root).await.map_err(unknown)?
    {
        let why = "the option 'idmap' needs a token made with --no-root-squash: this one fixes a user or squashes root";
        return Err(Failure::Mount(why.to_owned()));
    }
    if request.options.write_behind && vfs.buffer_metadata().await.is_err() {
        let why = types::NeedsUpgrade(types::Feature::WriteBehind);
        return Err(Failure::Mount(format!("the option 'write_behind': {why}")));
    }
    let options = MountOptions {
        source: format!("plexus:{filesystem}"),
        client,
        read_only: request.options.read_only
            || !root.fs.is_live()
            || admission.as_ref().is_some_and(|admission| admission.read_only),
        ..as_the_kernel_has(&request.options)
    };
    let mount = Mount::new(vfs.clone(), root, options, Handle::current());
    Ok((vfs, mount))
}

/// Mounts, and returns when it is unmounted.
///
/// An exit while the kernel has the mount would leave a dead one. So from then on no error returns early, and nothing
/// uses `println!` or `eprintln!`, which panic if the caller has gone.
pub(crate) async fn mount(request: &Request) -> Result<(), Failure> {
    telemetry::init().map_err(|error| Failure::Mount(error.to_string()))?;
    let (vfs, mount) = tokio::select! {
        connected = connect(request) => connected?,
        () = until_caller_has_gone() => return Err(interrupted()),
    };
    if caller_has_gone() {
        return Err(interrupted());
    }
    // Until here a signal ends the process. One that arrives from now on is handled once the mount is complete.
    let mut signals = Signals::new()?;
    // The mount outlives its terminal. The handler stays installed, and does nothing.
    drop(signal(SignalKind::hangup())?);
    let target = request.folder.clone();
    let session = tokio::task::spawn_blocking(move || mount.mount(&target)).await;
    let session = session.map_err(|error| Failure::Mount(error.to_string()))??;
    if let Some(mount) = session.watched()
        && let Err(error) = watch(&mount)
    {
        warn(&format!(
            "cannot start the mount watchdog; if the mount is killed, other clients may wait for it: {error}"
        ));
    }
    let announced = announce(request, &session);
    let is_detached = announced.is_err() && session.detach().is_ok();
    if !is_detached {
        until_unmounted(&session, &mut signals).await;
    }
    let unwritten = |why: &str| Failure::Mount(format!("data were not written: {why}"));
    let written = async {
        let ended = session.wait().await;
        vfs.flush().await.map_err(|error| unwritten(&error.to_string()))?;
        ended?;
        announced
    };
    let is_local = request.options.token_file.is_none();
    tokio::select! {
        written = written => written,
        () = signals.next() => Err(unwritten("stopped by a signal before they were flushed to the daemon")),
        () = until_gone(&request.data), if is_local => Err(unwritten("the daemon and its data directory no longer exist")),
    }
}

/// Switches to the log file, and reports the mount to the caller.
fn announce(request: &Request, session: &Session) -> Result<(), Failure> {
    if let Some(log) = &request.log {
        telemetry::into_file(log)
            .map_err(|error| Failure::Mount(format!("cannot open the log {}: {error}", log.display())))?;
    }
    let line = format!("{} is mounted at {}", request.filesystem, session.path().display());
    let mut output = std::io::stdout().lock();
    writeln!(output, "{}", printable(&line))?;
    Ok(output.flush()?)
}

fn warn(message: &str) {
    let _ = writeln!(std::io::stderr(), "plexus: {message}");
}

fn interrupted() -> Failure {
    Failure::Mount("nothing was mounted: the caller has closed standard output".to_owned())
}

/// Whether standard output has lost its reader, as when the parent of a background mount is killed.
fn caller_has_gone() -> bool {
    let output = std::io::stdout();
    let mut polled = [PollFd::new(&output, PollFlags::empty())];
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut polled, Some(&at_once)).is_ok() && polled[0].revents().contains(PollFlags::ERR)
}

async fn until_caller_has_gone() {
    while !caller_has_gone() {
        tokio::time::sleep(CALLER_POLL_INTERVAL).await;
    }
}

/// Refuses a mount that would hide the data directory or a drive in it: the daemon would wait for itself.
fn check_mount_point(data: &Path, at: &Path) -> Result<(), Failure> {
    // A path that does not exist is reported when it is used.
    let (Ok(data), Ok(at)) = (data.canonicalize(), at.canonicalize()) else { return Ok(()) };
    let in_drive = at.strip_prefix(&data).is_ok_and(|rest| rest.to_string_lossy().starts_with("drive-"));
    if data.starts_with(&at) || in_drive {
        let (at, data) = (at.display(), data.display());
        return Err(Failure::Mount(format!(
            "cannot mount at {at}: it would hide files of the data directory {data}"
        )));
    }
    Ok(())
}

/// Gives a mount that is there the options of the request.
pub(crate) fn remount(request: &Request) -> Result<(), Failure> {
    Ok(fuse::remount(&request.folder, &as_the_kernel_has(&request.options))?)
}

fn as_the_kernel_has(options: &Options) -> MountOptions {
    MountOptions {
        read_only: options.read_only,
        suid: !options.no_suid,
        dev: !options.no_dev,
        exec: !options.no_exec,
        relatime: options.relatime,
        prefetch: !options.no_prefetch,
        idmap: options.idmap,
        io_uring: options.io_uring,
        require_allow_other: options.allow_other,
        ..MountOptions::default()
    }
}

/// Has a process of its own watch `mount`.
fn watch(mount: &Watched) -> std::io::Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("watch-mount").args([mount.process, mount.connection].map(|number| number.to_string()));
    command.arg(&mount.path).current_dir("/").process_group(0);
    // It outlives this one, or ends with it.
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(drop)
}

/// Those that ask for an end.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> Result<Signals, Failure> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// No daemon will come back where there is no folder any more.
async fn until_gone(data: &Path) {
    while !matches!(std::fs::metadata(data), Err(error) if error.kind() == ErrorKind::NotFound) {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// Ends with the mount; a signal unmounts.
async fn until_unmounted(session: &Session, signals: &mut Signals) {
    loop {
        tokio::select! {
            () = session.unmounted() => return,
            () = signals.next() => {}
        }
        // A busy mount stays; the next signal tries again.
        if let Err(error) = session.unmount() {
            warn(&error.to_string());
        }
    }
}

/// Runs the same in a process of its own, and returns the line that it says when it has mounted.
pub(crate) fn in_background(request: &Request) -> Result<String, Failure> {
    let Request { data, filesystem, folder, options, log } = request;
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--data").arg(data).arg("mount").arg(filesystem).arg(folder);
    if let Some(file) = &options.token_file {
        command.arg("--cluster").arg(options.cluster.join(",")).arg("--token-file").arg(file);
    }
    let log = log.as_deref().unwrap_or(Path::new(NOWHERE));
    command.args(["-o", &options.list(), "--log"]).arg(log).process_group(0);
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (output, errors) = (child.stdout.take(), child.stderr.take());
    let mut line = String::new();
    if let Some(output) = output {
        BufReader::new(output).read_line(&mut line)?;
    }
    if line.is_empty() {
        let mut why = String::new();
        if let Some(mut errors) = errors {
            errors.read_to_string(&mut why)?;
        }
        child.wait()?;
        return Err(Failure::Mount(why.trim_end().trim_start_matches("plexus: ").to_owned()));
    }
    Ok(line)
}
