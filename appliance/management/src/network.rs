//! The network of this node.
//!
//! The daemon changes nothing itself. On an appliance, systemd starts `plexus-system network-service` as root for each
//! connection to [`SOCKET`]. That program validates the request, applies it, and undoes it unless it is confirmed.

use super::{Front, backup_schedules, conflict, failed, host_name};
use admin::{ApplianceNetwork, ControlError, ErrorKind, NetworkReport, NetworkSettings, SetNetwork};
use serde::Serialize;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

const SOCKET: &str = "/run/plexus-network/socket";
/// The name of a caller at `admin.sock`. No administrator or token can have it.
const LOCAL_CALLER: &str = "(socket)";
const REPLY_BYTES_MAX: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Each is answered with a `Result<ApplianceNetwork, ControlError>`.
#[derive(Serialize)]
#[serde(tag = "request", rename_all = "snake_case")]
pub(super) enum Request {
    Show,
    /// The change must not take away `keep`, the node's address in its cluster.
    Set {
        change: Box<SetNetwork>,
        keep: Option<IpAddr>,
    },
    Confirm,
    Undo,
}

/// `None` if this is not an appliance.
async fn exchange(request: &Request) -> io::Result<Option<Result<ApplianceNetwork, ControlError>>> {
    let mut socket = match UnixStream::connect(SOCKET).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        connected => connected?,
    };
    socket.write_all(&serde_json::to_vec(request)?).await?;
    socket.shutdown().await?;
    let mut reply = Vec::new();
    socket.take(REPLY_BYTES_MAX).read_to_end(&mut reply).await?;
    Ok(Some(serde_json::from_slice(&reply)?))
}

pub(super) async fn call(request: Request) -> Result<NetworkReport, ControlError> {
    let reply = tokio::time::timeout(TIMEOUT, exchange(&request)).await;
    let reply = reply.unwrap_or_else(|late| Err(late.into())).map_err(|error| {
        ControlError::new(ErrorKind::Unavailable, format!("plexus-network.socket does not answer: {error}"))
    })?;
    if reply.is_none() && !matches!(request, Request::Show) {
        return Err(conflict(
            "Plexus changes the network only on an appliance installed from its ISO; use this system's own tools",
        ));
    }
    let appliance = reply.transpose()?;
    let interfaces = tokio::task::spawn_blocking(addresses::host::list).await.map_err(failed)?;
    let interfaces = interfaces.map_err(|error| failed(format!("cannot list the interfaces: {error}")))?;
    Ok(NetworkReport { host: host_name(), interfaces, appliance })
}

async fn has_locked_snapshot(front: &Front) -> Result<bool, ControlError> {
    let filesystems = match front.daemon.filesystems().await {
        // The daemon has no storage yet.
        Err(error) if error.kind == ErrorKind::NotYet => return Ok(false),
        list => list?.filesystems,
    };
    for filesystem in filesystems {
        let (_, snapshots) = backup_schedules::of(&front.daemon, &filesystem.name).await?;
        if snapshots.iter().any(|it| it.locked_until > Some(env::steady::earliest(front.state.now()))) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Locks bind administrators, and a time server can end them by moving the clock. So can DNS, which names it.
async fn check_time_source(front: &Front, new: &NetworkSettings) -> Result<(), ControlError> {
    let is_local = admin::caller().is_some_and(|caller| caller.name == LOCAL_CALLER);
    let Some(old) = call(Request::Show).await?.appliance.map(|it| it.settings) else { return Ok(()) };
    let is_same = old.dns == new.dns && old.search == new.search && old.ntp == new.ntp;
    if is_local || is_same || !has_locked_snapshot(front).await? {
        return Ok(());
    }
    Err(conflict(
        "snapshots are locked and rely on the clock, so only root on this server may change its time and DNS servers and its search domains",
    ))
}

pub(super) async fn set(front: &Front, change: SetNetwork) -> Result<NetworkReport, ControlError> {
    check_time_source(front, &change.settings).await?;
    let keep = front.state.node().and_then(|node| Some(node.topology().node(node.id())?.address.ip()));
    call(Request::Set { change: Box::new(change), keep }).await
}
