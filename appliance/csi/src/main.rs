//! The CSI driver. `plugin` serves the CSI services, and `mounter` holds a node's mounts while the plugin restarts.

#![forbid(unsafe_code)]

mod api;
mod attachments;
mod busy;
mod checks;
mod class;
mod grpc;
mod mounter;
mod mounts;
mod names;
mod node;
mod records;
mod sealing;
mod snapshots;
mod volumes;
mod wire;

use clap::Parser;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

/// The CSI driver of Plexus
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Serve the identity and controller services, and with --node also the node service
    Plugin {
        /// The Unix socket to listen on
        #[arg(long, value_name = "FILE")]
        socket: PathBuf,
        /// This machine's name, and the address from which it reaches Plexus
        #[arg(long, value_name = "NAME@IP", requires = "mounter", value_parser = node_id)]
        node: Option<String>,
        /// The socket of this machine's mounter
        #[arg(long, value_name = "FILE", requires = "node")]
        mounter: Option<PathBuf>,
        /// A secret of at least 32 bytes, the same for all plugins, that encrypts the mount tokens in attachments
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
    /// Mount volumes for the plugin, and keep their FUSE processes
    Mounter {
        /// The Unix socket to listen on
        #[arg(long, value_name = "FILE")]
        socket: PathBuf,
    },
}

fn node_id(text: &str) -> Result<String, &'static str> {
    let (name, address) = names::node(text).ok_or("expected NAME@IP of at most 255 bytes")?;
    Ok(format!("{name}@{address}"))
}

/// Listens on a socket that only this user can open. It replaces that of a process that has ended.
fn listen(path: &Path) -> io::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
    if is_socket && UnixStream::connect(path).is_err_and(|it| it.kind() == io::ErrorKind::ConnectionRefused) {
        fs::remove_file(path)?;
    }
    let umask = rustix::process::umask(0o177.into());
    let listener = UnixListener::bind(path);
    rustix::process::umask(umask);
    listener.map_err(|error| io::Error::other(format!("cannot listen on {}: {error}", path.display())))
}

fn run(command: Command) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match command {
        Command::Mounter { socket } => runtime.block_on(mounter::serve(listen(&socket)?)),
        Command::Plugin { socket, node, mounter, key_file } => {
            let node =
                node.zip(mounter).map(|(id, mounter)| node::Node { id, mounter, key_file: key_file.clone() });
            let served = runtime.block_on(grpc::serve(listen(&socket)?, node, key_file));
            // A thread may be waiting for an unreachable server. The caller repeats every interrupted call.
            runtime.shutdown_background();
            served
        }
    }
}

fn main() -> ExitCode {
    let Err(error) = run(Command::parse()) else { return ExitCode::SUCCESS };
    eprintln!("plexus-csi: {error}");
    ExitCode::FAILURE
}
