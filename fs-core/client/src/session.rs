//! The mount's session: implements the VFS interface over its links to the owners.

pub(crate) mod all_owners;
mod backoff;
pub(crate) mod closes;
mod direct_io;
pub(crate) mod forwarded;
mod new_attributes;
mod opening;
mod operations;
mod reads;
mod requests;
mod sequence;
mod small_files;
mod uploads;
mod writes;

pub(crate) use backoff::Backoff;
pub(crate) use direct_io::WriteRun;
pub(crate) use requests::{Exchanged, exchange, once, once_locating};
pub(crate) use writes::again;

use crate::attr_cache::AttrCache;
use crate::cancelled_locks::LockRequests;
use crate::channels::Channels;
use crate::connection::{Address, ClientOptions, ConnectError, Connection, Greeting};
use crate::heads::HeadSession;
use crate::heads::break_polls::BreakPolls;
use crate::links::{Links, To};
use crate::local_opens::LocalOpens;
use crate::new_directories::NewDirectories;
use crate::open_proofs::OpenProofs;
use crate::opens::Opens;
use crate::pending_changes::PendingChanges;
use crate::post_op_attrs::PostOpAttrCache;
use crate::resend::PendingOverwrites;
use crate::retained::{Noted, Retained};
use crate::trees::{self, Trees};
use crate::write_behind::WriteBehind;
use crate::{callbacks, flush, reconnect};
use parking_lot::Mutex;
use rpc::wire::Call;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};
use types::{FileId, FsError, FsId};
use vfs::{CallbackHandler, FsResult, OwnerId, OwnerMap};

/// How long ending this client waits for an unreachable daemon.
pub(crate) const FAREWELL: Duration = Duration::from_secs(5);

/// How long a new mount waits for the owners other than the first.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// The VFS interface over a connection to a daemon. Must be created and dropped within a tokio runtime.
pub struct VfsClient {
    shared: Arc<Shared>,
    breaks: BreakPolls,
    tasks: Mutex<Vec<AbortHandle>>,
}

/// State shared by callers and background tasks.
pub(crate) struct Shared {
    pub(crate) address: Address,
    pub(crate) options: ClientOptions,
    pub(crate) links: Arc<Links>,
    pub(crate) opens: Opens,
    pub(crate) local_opens: LocalOpens,
    pub(crate) proofs: OpenProofs,
    small_files: small_files::SmallFiles,
    pub(crate) retained: Retained,
    pub(crate) unanswered: PendingChanges,
    pub(crate) overwrites: PendingOverwrites,
    pub(crate) beside: PostOpAttrCache,
    pub(crate) known: AttrCache,
    pub(crate) new_dirs: NewDirectories,
    pub(crate) behind: WriteBehind,
    pub(crate) lock_requests: LockRequests,
    pub(crate) trees: Trees,
    channels: Channels,
    pub(crate) direct: Arc<direct_io::DirectIo>,
    uploads: uploads::Uploads,
    /// Whether a listener for invalidations is registered.
    pub(crate) listens: AtomicBool,
    /// The handler of the mount's kernel caches.
    pub(crate) caches: OnceLock<Arc<CallbackHandler>>,
    /// The file system that was requested last. Reported to the daemon on each new connection.
    pub(crate) mounted: Mutex<Option<FsId>>,
    /// Set if the callers are the heads of a cluster node, not a mount.
    pub(crate) head: Option<HeadSession>,
}

/// The source of a request's [`rpc::wire::RequestNote`], which each attempt builds for the daemon's current run.
#[derive(Clone, Copy)]
pub(crate) enum Saying {
    /// An already acknowledged write to this file. Has a watermark if the write also commits the whole file.
    Late(FileId, Option<Noted>),
    /// A commit of the writes up to this watermark.
    Noted(Noted),
    /// A note that is the same for every attempt.
    Fixed(rpc::wire::RequestNote),
}

impl Drop for VfsClient {
    fn drop(&mut self) {
        self.tasks.lock().iter().for_each(AbortHandle::abort);
    }
}

impl VfsClient {
    /// Connects to the daemon. From then on the client reconnects by itself, also after daemon restarts.
    ///
    /// # Errors
    /// If the daemon is unreachable now, so that the attempt to mount reports it.
    #[env::boxed]
    pub async fn connect(address: Address, options: ClientOptions) -> Result<VfsClient, ConnectError> {
        let client = options.client();
        let hello = || Call::Hello { client, mounted: None, listens: false };
        let connection = Greeting {
            client,
            owner: OwnerId::FIRST,
            slots: None,
            expected: None,
            turns: crate::owner::DialTurns::default(),
            hello: &hello,
            caches_pages: false,
        }
        .connect(&address)
        .await?;
        let (this, deadline) =
            (VfsClient::start(address, options, Some(connection), None), Instant::now() + START_TIMEOUT);
        for link in this.shared.links.all() {
            // The requests for that owner's files wait for it.
            let _ = timeout_at(deadline, this.shared.links.reach(To::Owner(link.owner))).await;
        }
        Ok(this)
    }

    /// The client that the heads of one cluster node share. Returns at once; requests wait for an owner.
    ///
    /// It keeps each caller's client ID and request identity, and restores the opens, locks and unstable
    /// writes of all callers at a new owner. Ending the client [`ClientOptions::client`] ends the session.
    #[must_use]
    pub fn for_heads(address: Address, options: ClientOptions) -> VfsClient {
        let head = HeadSession::new(options.session);
        let client = VfsClient::start(address, options, None, Some(head));
        // The session must drop cached paths that change, and retained writes that others overwrite.
        let listening = callbacks::listen(client.shared.clone(), Arc::new(|_| std::future::ready(())));
        client.tasks.lock().push(env::spawn(listening).abort_handle());
        client
    }

    fn start(
        address: Address,
        options: ClientOptions,
        connection: Option<Connection>,
        head: Option<HeadSession>,
    ) -> VfsClient {
        let map =
            connection.as_ref().map_or_else(|| OwnerMap::single(0), |connection| connection.map.clone());
        let links = Arc::new(Links::new(map, matches!(address, Address::Token(_))));
        if let (Some(connection), Some(first)) = (&connection, links.all().first()) {
            first.notifies_changes.store(connection.notifies_changes, Ordering::Release);
        }
        links.set(OwnerId::FIRST, connection.as_ref().map(|connection| connection.member.clone()));
        let channels = Channels::new(options.session);
        let (opens, retained) = (Opens::default(), Retained::default());
        let beside = PostOpAttrCache::default();
        let behind = if head.is_some() { WriteBehind::for_heads() } else { WriteBehind::default() };
        let shared = Arc::new(Shared {
            direct: direct_io::DirectIo::start(address.clone()),
            uploads: Default::default(),
            address,
            options,
            links,
            opens,
            retained,
            local_opens: LocalOpens::default(),
            proofs: OpenProofs::default(),
            small_files: Default::default(),
            unanswered: PendingChanges::default(),
            overwrites: PendingOverwrites::default(),
            beside,
            known: AttrCache::default(),
            new_dirs: NewDirectories::default(),
            behind,
            lock_requests: LockRequests::default(),
            trees: Trees::default(),
            channels,
            listens: AtomicBool::new(false),
            caches: OnceLock::new(),
            mounted: Mutex::default(),
            head,
        });
        let keeper = env::spawn(reconnect::keep_connected(shared.clone(), connection)).abort_handle();
        let committer = env::spawn(writes::commit_old(shared.clone())).abort_handle();
        let sender = env::spawn(flush::send(shared.clone())).abort_handle();
        VfsClient {
            shared,
            breaks: BreakPolls::default(),
            tasks: Mutex::new(vec![keeper, committer, sender]),
        }
    }

    /// Switches metadata write-behind on. Call once. It has an effect only while the mount listens for callbacks.
    ///
    /// # Errors
    /// [`FsError::NotSupported`] without [`types::Feature::WriteBehind`].
    #[env::boxed]
    pub async fn buffer_metadata(&self) -> FsResult<()> {
        self.shared.enable_trees().await?;
        self.tasks.lock().push(env::spawn(trees::send(self.shared.clone())).abort_handle());
        Ok(())
    }

    /// Disconnects for good, as if the process had died. Waiting and later requests fail with [`FsError::Io`].
    pub fn abandon(&self) {
        self.tasks.lock().iter().for_each(AbortHandle::abort);
        self.shared.links.end(FsError::Io);
    }

    /// The owners that the session does not reach, not even through a relay, each with the time since it did.
    #[must_use]
    pub fn missing_owners(&self) -> Vec<(OwnerId, Duration)> {
        self.shared.links.missing()
    }

    /// Makes all writes so far durable, for a clean unmount.
    ///
    /// # Errors
    /// An error that one of the files hit. The other files are still flushed.
    #[env::boxed]
    pub async fn flush(&self) -> FsResult<()> {
        self.shared.trees.end_all().await;
        self.shared.deliver_all().await;
        let delivered = self.shared.behind.failures().and(self.shared.trees.check_whole());
        self.shared.commit_all(self.shared.retained.files()).await.and(delivered)
    }
}

impl Shared {
    /// Whether the mount's token has been revoked, so that there will be no further connection.
    pub(crate) fn is_revoked(&self) -> bool {
        matches!(&self.address, Address::Token(access) if access.is_refused())
    }

    /// Whether this is a mount that receives callbacks, and has no log of buffered metadata that orders its requests.
    pub(crate) fn is_default_mount(&self) -> bool {
        self.head.is_none() && self.listens.load(Ordering::Acquire) && !self.trees.is_enabled()
    }
}
