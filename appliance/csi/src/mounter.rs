//! The mounter, and the plugin's calls to it. A FUSE process dies with its container, so the mounter has a pod of
//! its own, which an upgrade does not restart. Newer plugins therefore call older mounters: see docs/formats/csi.md.

use crate::api::parse;
use crate::busy::Busy;
use crate::mounts::{self, failed};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use tokio::signal::unix::{SignalKind, signal};
use tonic::{Code, Result, Status};

const MESSAGE_BYTES_MAX: u64 = 64 << 10;

/// How a FUSE process has ended. The error is its last complaint and its exit status.
type Outcome = Arc<OnceLock<Result<(), String>>>;

/// The FUSE process of each mount point.
static PROCESSES: Mutex<BTreeMap<PathBuf, Outcome>> = Mutex::new(BTreeMap::new());
static STOPPING: AtomicBool = AtomicBool::new(false);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Request {
    pub(crate) volume: String,
    pub(crate) path: PathBuf,
    pub(crate) action: Action,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Action {
    Nfs { address: String, options: String },
    Fuse { address: String, options: String, token: String },
    Unmount,
}

fn receive(source: impl Read) -> io::Result<Vec<u8>> {
    let mut message = Vec::new();
    source.take(MESSAGE_BYTES_MAX).read_to_end(&mut message)?;
    Ok(message)
}

pub(crate) fn call(socket: &Path, request: &Request) -> Result<()> {
    let exchange = || -> io::Result<(i32, String)> {
        let mut stream = UnixStream::connect(socket)?;
        stream.write_all(&serde_json::to_vec(request)?)?;
        stream.shutdown(Shutdown::Write)?;
        Ok(serde_json::from_slice(&receive(stream)?)?)
    };
    match exchange() {
        Ok((0, _)) => Ok(()),
        Ok((code, message)) => Err(Status::new(Code::from(code), message)),
        Err(error) => {
            Err(Status::unavailable(format!("the mounter at {} does not answer: {error}", socket.display())))
        }
    }
}

/// Serves until SIGTERM, and then waits until the FUSE processes have flushed, since they end with the container.
pub(crate) async fn serve(listener: UnixListener) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    // A killed FUSE process can be stuck in the kernel, and its pods with it, until its connection is aborted.
    mounts::staged_through_fuse()?.iter().for_each(|path| mounts::abort(path));
    thread::Builder::new().spawn(move || accept_calls(&listener))?;
    terminate.recv().await;
    STOPPING.store(true, Ordering::SeqCst);
    let processes = PROCESSES.lock().clone();
    // In parallel, so that an unreachable server holds up only its own volumes.
    thread::scope(|scope| {
        for (path, outcome) in &processes {
            scope.spawn(move || {
                // The kernel may hold pages that were changed through mmap. A dead mount has none to write.
                let _ = std::fs::File::open(path).map(rustix::fs::syncfs);
                mounts::abort(path);
                outcome.wait()
            });
        }
    });
    processes.values().try_for_each(|outcome| outcome.wait().clone()).map_err(io::Error::other)
}

/// Never returns for an error of one call, which would end the mounts of all pods.
fn accept_calls(listener: &UnixListener) -> ! {
    let answer = |mut stream: UnixStream| {
        let done = parse("the plugin's request", &receive(&stream)?).and_then(|request| execute(&request));
        let status = done.err().unwrap_or_else(|| Status::ok(""));
        stream.write_all(&serde_json::to_vec(&(i32::from(status.code()), status.message()))?)
    };
    loop {
        if let Err(error) =
            listener.accept().and_then(|(stream, _)| thread::Builder::new().spawn(move || answer(stream)))
        {
            eprintln!("cannot accept a call: {error}");
            thread::sleep(std::time::Duration::from_secs(1));
        }
    }
}

fn execute(Request { volume, path, action }: &Request) -> Result<()> {
    let _busy = Busy::mark(path.display().to_string())?;
    let mounted = match action {
        Action::Unmount => return unmount(volume, path),
        _ if !prepare(volume, path)? => return Ok(()),
        Action::Nfs { address, options } => mount_nfs(volume, path, address, options),
        Action::Fuse { address, options, token } => mount_fuse(volume, path, address, options, token),
    };
    mounted.map_err(|error| failed("mount at", path, error))?;
    if STOPPING.load(Ordering::SeqCst) {
        unmount(volume, path)?;
        return Err(Status::unavailable("the mounter is stopping"));
    }
    Ok(())
}

/// Clears the mount point of a dead mount. Returns false if it has a working one.
fn prepare(volume: &str, path: &Path) -> Result<bool> {
    if mounts::find(volume, path)?.is_some() && !mounts::is_dead(path) {
        return Ok(false);
    }
    mounts::unmount(volume, path)?;
    mounts::create_point(path).map(|()| true)
}

fn unmount(volume: &str, path: &Path) -> Result<()> {
    mounts::unmount(volume, path)?;
    // Other containers may have copies of the mount, which end with the directory.
    if std::fs::remove_dir(path).is_ok() {
        mounts::create_point(path)?;
    }
    // The process still flushes its unsynced writes, and the detachment that follows revokes its token.
    let Some(outcome) = PROCESSES.lock().get(path).cloned() else { return Ok(()) };
    let ended = outcome.wait().clone();
    // The caller's next attempt succeeds.
    PROCESSES.lock().remove(path);
    ended.map_err(Status::data_loss)
}

fn mount_nfs(volume: &str, path: &Path, address: &str, options: &str) -> io::Result<()> {
    let mut command = Command::new("mount");
    command.args(["-t", "nfs4", "-o", &format!("retry=0,{options}"), "--", &format!("{address}:/{volume}")]);
    let output = command.arg(path).output()?;
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
    }
}

fn mount_fuse(volume: &str, path: &Path, address: &str, options: &str, token: &str) -> io::Result<()> {
    let ((token_reader, mut token_writer), (output, output_writer)) = (io::pipe()?, io::pipe()?);
    let mut child = Command::new("plexus")
        .args(["mount", "--cluster", address, "--token-file", "/proc/self/fd/0", "-o", options, "--", volume])
        .arg(path)
        .stdin(token_reader)
        .stdout(output_writer.try_clone()?)
        .stderr(output_writer)
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot run plexus: {error}")))?;
    // If the program has already ended, its output says why.
    let _ = token_writer.write_all(token.as_bytes());
    drop(token_writer);
    let prefix = volume.to_owned();
    let mut lines = BufReader::new(output)
        .split(b'\n')
        .map_while(io::Result::ok)
        .map(|line| String::from_utf8_lossy(&line).into_owned())
        .inspect(move |line| eprintln!("{prefix}: {line}"));
    let mut reason = String::new();
    loop {
        match lines.next() {
            Some(line) if line.starts_with(&format!("{volume} is mounted at ")) => break,
            Some(line) if line.starts_with("plexus: ") || reason.is_empty() => reason = line,
            Some(_) => {}
            None => return Err(io::Error::other(format!("{reason} ({})", child.wait()?))),
        }
    }
    let (volume, outcome) = (volume.to_owned(), Outcome::default());
    let result = outcome.clone();
    thread::Builder::new().spawn(move || {
        let reason = lines.filter(|line| line.starts_with("plexus: ")).last().unwrap_or_default();
        let failure = |status: String| format!("the FUSE process of {volume} has failed ({status}) {reason}");
        let ended = match child.wait() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(failure(status.to_string())),
            Err(error) => Err(failure(error.to_string())),
        };
        result.set(ended.inspect_err(|message| eprintln!("{message}")))
    })?;
    PROCESSES.lock().insert(path.into(), outcome);
    Ok(())
}
