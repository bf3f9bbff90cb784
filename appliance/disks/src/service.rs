//! The disk service: the only part of Plexus that needs root.
//!
//! systemd starts one `plexusd disk-service` for each connection to its socket, which only the daemon's group may
//! open. A daemon that runs as root does the same work in its own process.

use super::devices::{self, Device};
use super::{ROOT, volumes};
use admin::ControlError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Formatting writes to the whole length of a disk, which may be slow.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(1800);
const TIMEOUT: Duration = Duration::from_secs(120);

/// What the daemon asks of root.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered with all [`Device`]s.
    List { smart: bool },
    /// Answered with the UUID of the new, mounted volume.
    Format { device: Box<Device>, set: String },
    /// Answered with one line for each volume that is not mounted.
    Mount { uuids: Vec<String> },
}

impl Request {
    fn execute(self, uid: u32) -> Result<Value, String> {
        Ok(match self {
            Request::List { smart } => json!(devices::list(smart)?),
            Request::Format { device, set } => json!(volumes::format(&device, &set, uid)?),
            Request::Mount { uuids } => json!(volumes::mount(&uuids, uid)?),
        })
    }

    fn send(self) -> Result<Value, String> {
        if rustix::process::geteuid().is_root() {
            return self.execute(0);
        }
        let exchange = || -> io::Result<Result<Value, String>> {
            let mut socket = UnixStream::connect(Path::new(ROOT).join("socket"))?;
            socket.write_all(&serde_json::to_vec(&self)?)?;
            socket.shutdown(Shutdown::Write)?;
            read(socket)
        };
        exchange().map_err(|error| {
            format!("no access to disks ({error}): start plexus-disks.socket, or run plexusd as root")
        })?
    }

    /// Has root execute this.
    pub(crate) async fn call<T: DeserializeOwned>(self) -> Result<T, ControlError> {
        let limit = if matches!(self, Request::Format { .. }) { FORMAT_TIMEOUT } else { TIMEOUT };
        let reply = super::detached(limit, move || self.send()).await;
        let reply = reply.unwrap_or_else(|| Err("the disks do not answer".to_owned()));
        reply
            .and_then(|value| serde_json::from_value(value).map_err(|error| error.to_string()))
            .map_err(super::refusal)
    }
}

fn read<T: DeserializeOwned>(input: impl Read) -> io::Result<T> {
    let mut bytes = Vec::new();
    input.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(serde_json::from_slice(&bytes)?)
}

/// Answers one request on the connection that is standard input and output.
pub fn serve() -> io::Result<()> {
    let uid = rustix::net::sockopt::socket_peercred(io::stdin())?.uid.as_raw();
    let request: Request = read(io::stdin())?;
    let mut output = io::stdout();
    output.write_all(&serde_json::to_vec(&request.execute(uid))?)?;
    output.flush()
}
