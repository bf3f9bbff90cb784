//! Other servers as sources of an import: an NFS export, an SMB share or an S3 bucket.
//!
//! The clients have no request that changes a file, and contact no host but the one that is named.

#![forbid(unsafe_code)]

mod bucket;
mod export;
mod pool;
mod share;
mod url;

use identity::{LocalUsers, Mapper};
use import::{Error, Result, Source};
use std::sync::Arc;
use url::Url;

/// Where a source is, and how to log on.
pub struct Settings {
    /// `nfs://HOST[:PORT]/PATH`, `smb://HOST[:PORT]/SHARE[/DIR]` or `s3://BUCKET[/PREFIX]`.
    pub url: String,
    /// The SMB user, or the S3 access key.
    pub user: Option<String>,
    /// Its password or secret key.
    pub password: Option<String>,
    /// The S3 server's URL; Amazon's if absent.
    pub endpoint: Option<String>,
    /// The S3 region.
    pub region: Option<String>,
    /// Certificates in PEM form to trust for S3.
    pub ca_certificate: Option<String>,
    /// The session token of temporary S3 credentials.
    pub session_token: Option<String>,
    /// Whether S3 requests name the bucket in the host.
    pub virtual_hosted: bool,
    /// 3 or 4; by default the newest that serves the path.
    pub nfs_version: Option<u8>,
}

impl Settings {
    /// The source's address in one spelling, and the account if that decides what a listing shows. Hashes of both are stored.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn identity(&self) -> Result<(String, String)> {
        let Url { scheme, host, port, names } = Url::parse(&self.url)?;
        let port = port.filter(|port| ![445, 2049].contains(port)).unwrap_or(0);
        let endpoint = self.endpoint.as_deref().unwrap_or_default().trim_end_matches('/');
        let account = self.user.as_deref().filter(|_| scheme == "smb").unwrap_or_default();
        Ok((
            format!("{scheme}://{}:{port}/{} {endpoint}", host.to_lowercase(), names.join("/")),
            account.to_lowercase(),
        ))
    }
}

/// Checks the settings, and sends nothing yet. `users` and `mapper` give ids to the source's names and SIDs.
///
/// # Errors
/// What is wrong with the settings.
pub fn open(settings: Settings, users: Arc<LocalUsers>, mapper: Mapper) -> Result<Arc<dyn Source>> {
    let url = Url::parse(&settings.url)?;
    let is_for_s3 = settings.endpoint.is_some()
        || settings.region.is_some()
        || settings.ca_certificate.is_some()
        || settings.session_token.is_some()
        || settings.virtual_hosted;
    if is_for_s3 && url.scheme != "s3" {
        return Err(Error::refused(
            "only an S3 source has an endpoint, a region, a CA certificate, a session token or a virtual host",
        ));
    }
    if settings.nfs_version.is_some_and(|version| url.scheme != "nfs" || !matches!(version, 3 | 4)) {
        return Err(Error::refused("the NFS version is 3 or 4, and needs an NFS source"));
    }
    match (url.scheme, settings.user.clone(), settings.password.clone()) {
        ("nfs", None, None) => Ok(Arc::new(export::Export::new(url, settings.nfs_version, users))),
        ("nfs", ..) => Err(Error::refused("an NFS source is read as root, and takes no user or password")),
        ("smb", Some(user), Some(password)) => Ok(Arc::new(share::Share::new(url, user, password, mapper)?)),
        (_, Some(key), Some(secret)) => Ok(Arc::new(bucket::Objects::new(url, key, secret, settings)?)),
        _ => Err(Error::refused("this source needs a user or access key, and its password or secret key")),
    }
}

fn unavailable(why: impl std::fmt::Display) -> Error {
    Error::Unavailable(why.to_string())
}

/// Ends a listing that a server would continue for ever without new entries.
const PAGES_MAX: usize = 200_000;

fn endless() -> Error {
    Error::refused("its listing does not end")
}

fn no_directory() -> Error {
    Error::Fatal("the directory service does not answer, so owners and ACLs cannot be mapped".to_owned())
}

fn malformed() -> Error {
    Error::refused("the source's reply is malformed")
}
