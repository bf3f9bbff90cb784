//! Says where the VFS requests of an S3 request come from, and records the S3 requests that are refused.
//!
//! Much of a request runs as root, deep in shared code, so its origin is a task-local value.

use crate::request::bucket_in;
use crate::{Location, S3Config};
use http::{Method, Request, StatusCode, header};
use std::net::SocketAddr;
use vfs::audit::{Origin, Protocol, Record};

tokio::task_local! {
    static ORIGIN: Origin;
}

/// The origin of a client's request.
pub(crate) fn origin(peer: SocketAddr, account: Option<&str>) -> Origin {
    Origin { protocol: Protocol::S3, address: Some(peer.ip().to_canonical()), user: account.map(Into::into) }
}

/// The origin of the running request. Lifecycle rules and clean-ups have no client.
pub(crate) fn current() -> Origin {
    ORIGIN.try_with(Origin::clone).unwrap_or(Origin { protocol: Protocol::S3, address: None, user: None })
}

/// Runs `work` as part of a request from `origin`.
pub(crate) fn from<F: Future>(origin: Origin, work: F) -> impl Future<Output = F::Output> {
    ORIGIN.scope(origin, work)
}

/// What a request asks for, kept until it is known whether it is refused.
pub(crate) struct Asked {
    operation: &'static str,
    filesystem: String,
    path: String,
}

impl Asked {
    /// `None` while nothing is audited.
    pub(crate) fn of<B>(request: &Request<B>, config: &S3Config, tenant: &str) -> Option<Asked> {
        vfs::audit::log()?;
        let operation = match *request.method() {
            Method::GET | Method::HEAD => "read",
            Method::DELETE => "remove",
            _ => "put",
        };
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let path = crate::text::unescape(request.uri().path());
        let path = path.strip_prefix('/').unwrap_or(&path);
        let (bucket, key) = match host.and_then(|host| bucket_in(&config.domains, host)) {
            Some(bucket) => (bucket, path),
            None => path.split_once('/').unwrap_or((path, "")),
        };
        let below_root = || Location {
            filesystem: config.filesystem.clone(),
            path: format!("{}/{bucket}", config.root),
            snapshot: None,
        };
        let Location { filesystem, path, .. } = config.published.get(bucket).unwrap_or_else(below_root);
        let filesystem = vfs::tenant::qualified(tenant, &filesystem);
        Some(Asked { operation, filesystem, path: format!("{}/{key}", path.trim_end_matches('/')) })
    }

    /// Records the request if its status is a refusal.
    pub(crate) fn ended(self, origin: Origin, status: StatusCode) {
        if let Some(log) = vfs::audit::log().filter(|_| status == StatusCode::FORBIDDEN) {
            let record = Record::refusal(origin, self.operation, "permission denied".to_owned());
            log.record(&self.filesystem, &Record { path: Some(self.path.into_bytes()), ..record });
        }
    }
}
