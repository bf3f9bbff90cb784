//! The head: what all requests share.

use crate::account::{Account, Accounts};
use crate::budget::Budget;
use crate::events::{Events, Webhook};
use crate::files::Files;
use crate::hasher::Hasher;
use crate::joining::Joining;
use crate::key_locks::KeyLocks;
use env::{Clock, Random};
use parking_lot::Mutex;
use s3s::auth::Credentials;
use s3s::{S3Result, s3_error};
use std::sync::Arc;
use std::time::Duration;
use types::{Cred, FileId, Time};
use vfs::{ClientId, Vfs};

/// What an administrator decides.
#[derive(Clone, Debug)]
pub struct S3Config {
    /// The filesystem that buckets are in.
    pub filesystem: String,
    /// The directory in it that they are in.
    pub root: String,
    /// The buckets that are elsewhere.
    pub published: crate::Published,
    /// The region that buckets say they are in.
    pub region: String,
    /// Domains below which a bucket's name may stand in a request's host.
    pub domains: Vec<String>,
    /// Connections at a time.
    pub connections: usize,
    /// How long a client may take for the head of a request, and for each step of its body.
    pub patience: Duration,
    /// Where events can be sent to.
    pub webhooks: Vec<Webhook>,
    /// Between two passes over what lifecycle rules say.
    pub lifecycle_period: Duration,
    /// The length of a day of these rules, in seconds; another than that of a day is for trials.
    pub lifecycle_day: i64,
    /// In a cluster, the client that owns this head's opens and locks: random, and new for each run. `None`: no other
    /// S3 head serves the filesystem.
    pub cluster_client: Option<ClientId>,
    /// While this holds, there is no other S3 head although `cluster_client` is set.
    pub is_standalone: IsStandalone,
}

/// Whether the node has yet to become part of a cluster.
#[derive(Clone)]
pub struct IsStandalone(pub Arc<dyn Fn() -> bool + Send + Sync>);

impl std::fmt::Debug for IsStandalone {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", (self.0)())
    }
}

impl Default for S3Config {
    fn default() -> S3Config {
        S3Config {
            filesystem: "default".to_owned(),
            root: "/buckets".to_owned(),
            published: crate::Published::default(),
            region: "us-east-1".to_owned(),
            domains: vec!["localhost".to_owned()],
            connections: 4096,
            patience: Duration::from_secs(60),
            webhooks: Vec::new(),
            lifecycle_period: Duration::from_secs(3600),
            lifecycle_day: 86_400,
            cluster_client: None,
            is_standalone: IsStandalone(Arc::new(|| false)),
        }
    }
}

pub(crate) struct Inner {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) config: S3Config,
    pub(crate) accounts: Accounts,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
    pub(crate) events: Events,
    pub(crate) warnings: Arc<crate::warnings::Warnings>,
    /// For bodies on their way.
    pub(crate) budget: Budget,
    pub(crate) hasher: Hasher,
    /// The way from the root to the directory that buckets are in, once it was found.
    pub(crate) buckets: Mutex<Vec<FileId>>,
    /// Parts of uploads on their way to one object.
    pub(crate) joining: Joining,
    pub(crate) locks: KeyLocks,
}

/// Serves one file system as S3. Cheap to clone.
pub(crate) struct Head(pub(crate) Arc<Inner>);

impl Clone for Head {
    fn clone(&self) -> Head {
        Head(self.0.clone())
    }
}

/// Who asks: nobody in particular without a key.
pub(crate) type Caller = Option<Arc<Account>>;

impl Head {
    pub(crate) fn files(&self, cred: Cred) -> Files {
        let mut files = Files::new(self.0.vfs.clone(), cred);
        files.ctx.origin = Some(crate::audit::current());
        if let Some(client) = self.0.config.cluster_client {
            files.ctx.client = client;
        }
        files
    }

    /// Whether other S3 heads serve the same filesystem.
    pub(crate) fn is_clustered(&self) -> bool {
        self.0.config.cluster_client.is_some() && !(self.0.config.is_standalone.0)()
    }

    /// Whose key a request was signed with.
    ///
    /// # Errors
    /// `InvalidAccessKeyId` when it was taken back meanwhile, `AccessDenied` when its user is disabled or unknown.
    pub(crate) fn caller(&self, credentials: Option<&Credentials>) -> S3Result<Caller> {
        let Some(credentials) = credentials else { return Ok(None) };
        let key = self.0.accounts.key(&credentials.access_key);
        let key = key.ok_or_else(|| s3_error!(InvalidAccessKeyId))?;
        key.account.user()?;
        Ok(Some(key.account))
    }

    /// The present.
    pub(crate) fn now(&self) -> Time {
        self.0.clock.now()
    }

    /// The time by which locks end and objects expire, in seconds since 1970.
    pub(crate) fn earliest(&self) -> i64 {
        self.0.clock.earliest().seconds
    }

    /// Bits that nobody can guess.
    pub(crate) fn random(&self) -> u64 {
        self.0.random.next()
    }
}
