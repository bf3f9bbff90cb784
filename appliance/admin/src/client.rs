//! The client: calls a daemon through the socket in its data directory, or over the network.
//!
//! The methods for the operations come from the table in `control.rs`.

use crate::endpoint::{Endpoint, exchange, request};
use crate::server::Stream;
use crate::socket::{short_path, socket_path};
use crate::{ControlCall, ControlError, Download, ErrorKind, Password, RestoreFiles, RestoredFiles};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::io;
use std::path::{Path, PathBuf};
use tokio::net::UnixStream;

/// Largest reply that is taken.
const REPLY_BYTES_MAX: usize = 256 << 20;

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No daemon listens on the socket.
    #[error("cannot connect to the daemon at {}: {source}; is plexusd running on this data directory (--data, PLEXUS_DATA)?", path.display())]
    Absent {
        /// The socket.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A remote daemon cannot be reached, or its certificate is not trusted.
    #[error("cannot connect to {origin}: {source}")]
    Unreachable {
        /// The server.
        origin: String,
        /// Why.
        source: io::Error,
    },
    /// The daemon refused the call.
    #[error(transparent)]
    Refused(#[from] ControlError),
    /// The connection broke, or the reply is not one.
    #[error("invalid reply from the daemon: {0}")]
    Broken(String),
}

/// A client of one daemon; each request is a connection.
#[derive(Clone, Debug)]
pub struct Client(Daemon, Option<String>);

#[derive(Clone, Debug)]
enum Daemon {
    Local(PathBuf),
    Remote(Endpoint, Option<Password>),
}

impl Client {
    /// For the daemon of a data directory.
    #[must_use]
    pub fn new(data: &Path) -> Client {
        Client(Daemon::Local(data.to_owned()), None)
    }

    /// For the daemon at `server`, with an API token. Without one, only public operations work.
    #[must_use]
    pub fn remote(server: Endpoint, token: Option<&str>) -> Client {
        Client(Daemon::Remote(server, token.map(|token| Password(token.to_owned()))), None)
    }

    /// The same, for calls inside `tenant`; `None` is the caller's own. A daemon from before tenants ignores this.
    #[must_use]
    pub fn in_tenant(&self, tenant: Option<&str>) -> Client {
        Client(self.0.clone(), tenant.map(str::to_owned))
    }

    /// Whether the daemon is on this machine.
    #[must_use]
    pub fn is_local(&self) -> bool {
        matches!(self.0, Daemon::Local(_))
    }

    /// The id of the process that listens on the socket, as the kernel reports it; `None` if none does.
    pub async fn daemon_pid(&self) -> Option<u32> {
        let Daemon::Local(data) = &self.0 else { return None };
        let (path, _directory) = short_path(data).ok()?;
        let pid = UnixStream::connect(&path).await.ok()?.peer_cred().ok()?.pid()?;
        // A process of another pid namespace is reported as 0.
        u32::try_from(pid).ok().filter(|pid| *pid != 0)
    }

    /// Makes a call and decodes its reply.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn call<T: DeserializeOwned>(&self, call: ControlCall) -> Result<T, ClientError> {
        serde_json::from_slice(&self.send(call).await?)
            .map_err(|error| ClientError::Broken(error.to_string()))
    }

    /// Restores a directory or file from a snapshot. The file routes are not in the table of operations.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn restore_files(&self, files: &RestoreFiles) -> Result<RestoredFiles, ClientError> {
        let escaped = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let (path, to, replace) = (escaped(&files.path), escaped(&files.to), files.replace == Some(true));
        let tenant =
            self.1.as_deref().map(|name| format!("&{}={}", crate::tenancy::PARAMETER, escaped(name)));
        let target =
            format!("/v1/files/restore?path={path}&to={to}&replace={replace}{}", tenant.unwrap_or_default());
        serde_json::from_slice(&self.round_trip("POST", target, Vec::new()).await?)
            .map_err(|error| ClientError::Broken(error.to_string()))
    }

    /// Returns the reply as JSON text.
    async fn send(&self, call: ControlCall) -> Result<Vec<u8>, ClientError> {
        let (operation, (target, body)) = (call.operation(), call.request(self.1.as_deref()));
        let bytes = self.round_trip(operation.verb, target, body).await?;
        if !operation.is_download() {
            return Ok(bytes);
        }
        let content = String::from_utf8(bytes).map_err(|error| ClientError::Broken(error.to_string()))?;
        let content_type = "application/octet-stream".to_owned();
        Ok(json!(Download { file_name: None, content_type, content }).to_string().into_bytes())
    }

    /// Sends one request, and returns the body of a successful reply.
    async fn round_trip(
        &self,
        verb: &'static str,
        target: String,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, ClientError> {
        let (stream, request): (Box<dyn Stream>, _) = match &self.0 {
            Daemon::Local(data) => {
                let absent = |source| ClientError::Absent { path: socket_path(data), source };
                let (path, _directory) = short_path(data).map_err(absent)?;
                let stream = UnixStream::connect(&path).await.map_err(absent)?;
                (Box::new(stream), request(verb, "plexus", &target, None, body))
            }
            Daemon::Remote(server, token) => {
                let token = token.as_ref().map(|token| token.0.as_str());
                let unreachable = |source| ClientError::Unreachable { origin: server.origin(), source };
                let target = format!("{}{target}", server.target().trim_end_matches('/'));
                let request = request(verb, server.authority(), &target, token, body);
                (server.connect().await.map_err(unreachable)?, request)
            }
        };
        let request = request.map_err(ClientError::Broken)?;
        let (status, bytes) =
            exchange(stream, request, REPLY_BYTES_MAX).await.map_err(ClientError::Broken)?;
        let bytes = bytes.map_err(ClientError::Broken)?;
        if !status.is_success() {
            let error = serde_json::from_slice::<ControlError>(&bytes).unwrap_or_else(|_| {
                let text = String::from_utf8_lossy(&bytes[..bytes.len().min(200)]);
                ControlError::new(ErrorKind::Failed, format!("{status} {text}").trim_end())
            });
            return Err(error.into());
        }
        Ok(bytes.into())
    }
}
