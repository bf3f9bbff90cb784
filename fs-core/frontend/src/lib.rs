//! The file server: implements the VFS interface for the heads on top of the namespace, the metadata shards,
//! the data plane and locking.
//!
//! Changes to directory entries and attributes are commands to the inode's shard and are durable when
//! acknowledged. Written data is buffered in memory, up to a limit, until a client asks for durability, the
//! limit is reached or the data is old enough. It is then written to stripes, and a command makes it part of
//! the file (law 2). Until then, dirty data is overlaid on every read.
//!
//! The main module groups:
//!
//! - `ops`: the VFS operations.
//! - `owners`: the slots that this frontend owns, and calls to the other owners.
//! - `holds`: guards that an operation keeps at other owners.
//! - `inode`: in-memory state of inodes in use: opens, locks, pending creates and the dirty-data overlay.
//! - `sessions`: clients and mounts, their connections and reclaim records, and the grace period.
//! - `token_mounts`: confines mounts on machines without a daemon to what their token allows.
//! - `recall`: cache coherence: leases, delegations and their recall before a conflicting operation.
//! - `writeback`: dirty data, its space reservations and its write-back to stripes.
//! - `notify`: callbacks to mounts: their subscriptions and pending notifications.
//! - `watch`: change notification for heads.
//! - `peers`: background work, space and administration with several owners.
//! - `tier`: stripes in object stores.
//! - `arrival`: files whose data are still in an archive.
//! - `maintenance`: background work such as garbage collection, destaging, compaction and scrubbing.

#![forbid(unsafe_code)]

mod arrival;
mod audit;
mod data_plane;
mod encoding;
mod explain;
mod holds;
mod inode;
mod maintenance;
mod metadata_read;
pub mod metrics;
mod notify;
mod ops;
mod owners;
mod parts;
mod peers;
mod propose;
mod quotas;
mod read_cache;
mod recall;
mod removals;
mod restripe;
mod routed;
mod routing;
mod sessions;
pub mod sim;
mod snapshots;
mod tier;
mod token_mounts;
mod usage;
mod version;
mod watch;
mod writeback;

pub use arrival::{ArchiveReader, ArchivedRuns, ArrivalError, Filled, OpenArchive};
pub use data_plane::{AskRoom, DataPlane, placed, stripe_place};
pub use encoding::Compressed;
pub use maintenance::{Background, Check, Checks, OnDrives, ScrubReport, Taken};
pub use ops::{FilesystemUsage, Space};
pub use owners::{Answering, OwnerCall, OwnerLinks, Owners, Topic};
pub use parts::{
    ListFrom, ListedStripe, PlacedStripe, Purpose, Room, Shards, ShardsView, StripeError, StripePage,
    Stripes, Usage, Verified, View,
};
pub use quotas::{QuotaAmount, QuotaInfo, QuotaLimit, QuotaLimits, QuotaList, QuotaTarget, TENANT_QUOTAS};
pub use read_cache::ReadCacheUse;
pub use recall::coherent::Coherent;
pub use recall::coherent::mount_list::MountClient;
pub use recall::delegation_file::DelegationFile;
pub use recall::lease_marker::LeaseMarker;
pub use removals::{FilesystemRemoval, RemoveError};
pub use restripe::StripeTotals;
pub use routed::Routed;
pub use sessions::cluster::{ClusterHandler, ClusterService, HasLease};
pub use sessions::mounts::{MountRegistry, SaveMounts};
pub use sessions::serve::{ServeOptions, serve_unix};
pub use snapshots::{ChangeKind, PathChange, RestoreError, SnapshotInfo, SnapshotList, SnapshotSchedule};
pub use snapshots::{CloneOrigin, SnapshotHold};
pub use tier::{TierJob, TierJobKind, TierPolicy, TierReport, TierUsage};
pub use token_mounts::{MountGrant, MountTokens, MountUser, serve_mount_nodes};

use env::{Clock, Random, Workers};
use inode::active::Nodes;
use inode::creating::PendingCreates;
use inode::locks::LockTable;
use inode::opens::Opens;
use maintenance::{Activity, Progress, Work};
use metadata::Locking;
use read_cache::ReadCache;
use recall::name_locks::NameLocks;
use removals::Removals;
use sessions::clients::Clients;
use sessions::reply_expiry::ReplyExpiry;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify, mpsc, oneshot};
use tokio::task::JoinSet;
use types::FsError;
use usage::Ledger;
use vfs::{BoxFuture, Verifier, Vfs};
use writeback::in_flight::InFlightStripes;
use writeback::stripe_ids::StripeIds;

/// A frontend's resource limits and its thresholds for write-back and background work.
#[derive(Clone, Debug)]
pub struct Options {
    /// Limit on bytes written but not yet durable, over all files. Writers block above it.
    pub dirty_bytes_max: u64,
    /// Size of the read cache in bytes; 0 disables it.
    pub read_cache_bytes: u64,
    /// Dirty bytes in one file that trigger write-back.
    pub dirty_file_bytes: u64,
    /// Age of dirty data that triggers write-back.
    pub dirty_age: Duration,
    /// How long clients of the previous run have to reclaim their state.
    pub grace: Duration,
    /// How long a file must be unchanged before its small writes are destaged to stripes.
    pub fold_age: Duration,
    /// Bytes of small writes in one slot at which they are destaged regardless of age.
    pub fold_bytes: u64,
    /// Interval between checks for slots with enough dead data to compact.
    pub clean_period: Duration,
    /// Period within which all data is scrubbed; zero disables scrubbing.
    pub scrub_period: Duration,
    /// How long a request waits for an object store that fails or does not answer.
    pub tier_wait: Duration,
    /// Reads the data that a restore has left in its archive. All owners must have it, or none.
    pub open_archive: Option<OpenArchive>,
    /// Number of entries at which a directory is split over shards; zero disables splitting.
    pub split_entries: u64,
    /// The threads that run background work.
    pub workers: Workers,
    /// The slots that this frontend owns, and the other owners.
    pub owners: Owners,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            dirty_bytes_max: 256 << 20,
            read_cache_bytes: 0,
            dirty_file_bytes: 16 << 20,
            dirty_age: Duration::from_secs(1),
            grace: Duration::from_secs(90),
            fold_age: Duration::from_secs(10),
            fold_bytes: 1 << 20,
            clean_period: Duration::from_secs(3),
            scrub_period: Duration::from_secs(7 * 86_400),
            tier_wait: Duration::from_secs(20),
            open_archive: None,
            split_entries: 1_000_000,
            workers: Workers::default(),
            owners: Owners::default(),
        }
    }
}

/// The file system as heads see it. Cheap to clone.
pub struct Frontend(Arc<Inner>);

impl Clone for Frontend {
    fn clone(&self) -> Self {
        Frontend(self.0.clone())
    }
}

struct Inner {
    shards: Box<dyn Shards>,
    stripes: Box<dyn Stripes>,
    options: Options,
    clock: Arc<dyn Clock>,
    verifier: Verifier,
    holds: holds::Holds,
    nodes: Nodes,
    opens: Opens,
    making: PendingCreates,
    /// The names, regardless of case, that requests on handles are using.
    folded_names: NameLocks,
    locks: LockTable,
    watches: watch::Watches,
    quotas: Arc<quotas::Quotas>,
    removals: Arc<Removals>,
    snapshots: Arc<snapshots::Snapshots>,
    stripe_ids: StripeIds,
    read_cache: ReadCache,
    encodings: encoding::Encodings,
    audit: audit::Audit,
    /// Approximate memory used by dirty data in all files.
    dirty_bytes: AtomicU64,
    /// Bytes on drives reserved for dirty data.
    promised: AtomicU64,
    /// Held by the task that flushes and rechecks free space on behalf of all writers.
    making_room: AsyncMutex<()>,
    /// Held while a directory is being split.
    splitting: AsyncMutex<()>,
    /// Number of write-backs that have ended.
    written_back: AtomicU64,
    /// Signalled when a write-back has ended and the data it wrote no longer counts as dirty.
    write_back_ended: Notify,
    /// Set when work did not fit the queue or failed, so a scan must find it again.
    missed: AtomicBool,
    clients: Arc<Clients>,
    forgetting: Arc<ReplyExpiry>,
    counted: AsyncMutex<Option<ops::Counted>>,
    /// Space usage of files.
    ledger: Ledger,
    users: Arc<Activity>,
    progress: Progress,
    tier: tier::Tier,
    archive_readers: arrival::Readers,
    laying: InFlightStripes,
    grants: writeback::grants::WriteGrants,
    direct_turns: writeback::turns::WaitingTurns,
    peers: Arc<peers::Peers>,
    /// The key for digests in this run's commands.
    fold_key: [u8; 16],
    work: mpsc::Sender<Work>,
    /// Whether stripes not yet committed are freed: a deliberate bug that tests inject.
    hasty: bool,
    /// Dropped with the frontend, which stops the background work.
    _life: oneshot::Sender<Infallible>,
}

/// The components a frontend is started with.
struct Parts {
    shards: Box<dyn Shards>,
    stripes: Box<dyn Stripes>,
    options: Options,
    clock: Arc<dyn Clock>,
}

impl Frontend {
    /// Starts on the existing state: resumes the work that the previous run left unfinished, and frees
    /// stripes that it wrote but never committed.
    ///
    /// # Errors
    /// [`FsError::Io`] when shards or drives cannot be read.
    pub async fn start(
        shards: impl Shards,
        stripes: impl Stripes,
        options: Options,
        clock: Arc<dyn Clock>,
        random: &dyn Random,
    ) -> Result<Self, FsError> {
        let (shards, stripes) = (Box::new(shards), Box::new(stripes));
        Self::start_with(Parts { shards, stripes, options, clock }, random, false).await
    }

    fn start_with(parts: Parts, random: &dyn Random, hasty: bool) -> BoxFuture<'_, Result<Self, FsError>> {
        Box::pin(Self::recover(parts, random, hasty))
    }

    async fn recover(parts: Parts, random: &dyn Random, hasty: bool) -> Result<Self, FsError> {
        let Parts { shards, stripes, options, clock } = parts;
        let (clients, forgetting, removals) = {
            let view = shards.view(Locking::Nobody);
            let ended = metadata_read::read(&view, namespace::queries::client::ended).await?;
            let removals = Arc::new(Removals::recall(&view).await?);
            (Arc::new(Clients::recall(&view).await?), Arc::new(ReplyExpiry::recall(ended)), removals)
        };
        let (sender, receiver) = mpsc::channel(maintenance::QUEUE);
        let (life, ended) = oneshot::channel();
        let mut fold_key = [0; 16];
        random.fill(&mut fold_key);
        let read_cache = ReadCache::new(options.read_cache_bytes);
        let owners = options.owners.clone();
        let inner = Inner {
            quotas: quotas::Quotas::new(clock.monotonic()),
            shards,
            stripes,
            options,
            clock,
            verifier: Verifier(random.next().to_be_bytes()),
            nodes: Nodes::default(),
            opens: Opens::new(owners.own()),
            making: PendingCreates::default(),
            folded_names: NameLocks::default(),
            locks: LockTable::default(),
            watches: watch::Watches::of(&owners),
            holds: holds::Holds::new(owners),
            removals,
            snapshots: Arc::default(),
            stripe_ids: StripeIds::default(),
            read_cache,
            encodings: encoding::Encodings::default(),
            audit: audit::Audit::default(),
            dirty_bytes: AtomicU64::new(0),
            promised: AtomicU64::new(0),
            making_room: AsyncMutex::default(),
            splitting: AsyncMutex::default(),
            written_back: AtomicU64::new(0),
            write_back_ended: Notify::new(),
            missed: AtomicBool::new(false),
            clients,
            forgetting,
            counted: AsyncMutex::default(),
            ledger: Ledger::default(),
            users: Arc::default(),
            progress: Progress::default(),
            tier: tier::Tier::default(),
            archive_readers: arrival::Readers::default(),
            laying: InFlightStripes::default(),
            grants: Default::default(),
            direct_turns: Default::default(),
            peers: Arc::default(),
            fold_key,
            work: sender,
            hasty,
            _life: life,
        };
        let frontend = Frontend(Arc::new(inner));
        frontend.load_encodings().await?;
        // Load the usage counters now, so that inline and preallocated bytes count from the first write.
        frontend.with_ledger(|_| ()).await?;
        frontend.load_snapshots().await?;
        frontend.load_quotas().await?;
        frontend.load_tier_policies().await?;
        maintenance::start(&frontend, receiver, ended).await?;
        // Last, so that other owners' operations find the keys, quotas and snapshots loaded.
        frontend.answer_file_calls();
        Ok(frontend)
    }

    /// Finds the filesystem `name`, or creates it with a root owned by the superuser.
    ///
    /// # Errors
    /// Any error from the shard.
    #[env::boxed]
    pub async fn make_filesystem(&self, name: &str, random: &dyn Random) -> Result<types::FsId, FsError> {
        self.make_filesystem_for(types::Cred::root(), name, random).await
    }

    /// Finds the filesystem `name`, or makes it with a root that belongs to `owner`.
    ///
    /// # Errors
    /// Those of the shard.
    #[env::boxed]
    pub async fn make_filesystem_for(
        &self,
        owner: types::Cred,
        name: &str,
        random: &dyn Random,
    ) -> Result<types::FsId, FsError> {
        let mut hash_key = [0; 16];
        random.fill(&mut hash_key);
        if let Some((_, fs)) = self.filesystems().await?.into_iter().find(|(known, _)| known == name) {
            return Ok(fs);
        }
        let action = namespace::Action::MakeFilesystem { name: name.to_owned(), hash_key };
        match self.propose_as(owner, types::FsId(0), action).await? {
            namespace::Reply::Filesystem(fs) => {
                self.note_new_filesystem().await;
                Ok(fs)
            }
            reply => Err(propose::unexpected(&reply)),
        }
    }

    /// Includes a filesystem that was just created in `statfs` and in its tenant's quota.
    pub(crate) async fn note_new_filesystem(&self) {
        let _ = self.on_all_owners(peers::Upkeep::ForgetUsage).await;
        // The background task does this too, and repeats it if it fails.
        let _ = Box::pin(self.meter_tenants()).await;
    }

    /// Names of all filesystems.
    ///
    /// # Errors
    /// [`FsError::Io`].
    #[env::boxed]
    pub async fn filesystems(&self) -> Result<Vec<(String, types::FsId)>, FsError> {
        let found = self.past(namespace::queries::inode::filesystems).await?;
        Ok(found.into_iter().filter(|fs| !fs.is_retired()).map(|fs| (fs.name, fs.id)).collect())
    }

    /// This frontend's place among the owners.
    #[must_use]
    pub fn owners(&self) -> &Owners {
        &self.0.options.owners
    }

    /// Writes back all dirty data of this owner.
    ///
    /// # Errors
    /// The first error of any file; an error that means a change may still take effect takes precedence. The
    /// remaining files are flushed regardless.
    #[env::boxed]
    pub async fn flush_all(&self) -> Result<(), FsError> {
        let (mut result, mut under_way) = (Ok(()), JoinSet::new());
        for party in self.parties(self.0.nodes.chosen(|state| !state.is_clean())) {
            if under_way.len() == maintenance::CONCURRENT_FILES {
                result = writeback::flush::graver(result, maintenance::ended(under_way.join_next().await));
            }
            let this = self.clone();
            under_way.spawn(async move { this.flush_together(party).await });
        }
        while !under_way.is_empty() {
            result = writeback::flush::graver(result, maintenance::ended(under_way.join_next().await));
        }
        result
    }
}

macro_rules! implement {
    ($($kind:ident $method:ident($request:ident) -> $reply:ty;)*) => {
        implement! { @vfs Frontend {
            $(async fn $method(&self, ctx: &vfs::Ctx, request: vfs::$request) -> vfs::FsResult<$reply> {
                let pending = match audit::log_for(ctx) {
                    Some(log) => Box::pin(self.begin_audit(log, ctx, request.clone().into())).await,
                    None => None,
                };
                let result: vfs::FsResult<$reply> = implement!(@$kind self, ctx, request, $method);
                if let Some(pending) = pending {
                    let reply = result.as_ref().map(|reply| reply as &(dyn std::any::Any + Sync));
                    Box::pin(self.end_audit(pending, reply.map_err(|error| *error))).await;
                }
                result
            })*
        }}

        #[async_trait::async_trait]
        impl vfs::Backend for Frontend {
            async fn accepts_batches(&self, root: Option<types::FileId>) -> bool {
                self.cluster_version() >= namespace::VERSION_5
                    && match root {
                        Some(root) => self.may_buffer(root).await,
                        None => true,
                    }
            }

            async fn reserve_inodes(&self, ctx: &vfs::Ctx, root: types::FileId, extends: bool)
                -> vfs::FsResult<Vec<types::FileId>> {
                ops::reserve_inodes(self, ctx, root, extends).await
            }

            async fn apply_batch(&self, ctx: &vfs::Ctx, batch: vfs::Batch) -> vfs::FsResult<()> {
                let (this, ctx) = (self.clone(), ctx.clone());
                propose::whole(async move { ops::apply_batch(&this, &ctx, batch).await }).await
            }

            fn hold(&self, file: types::FileId, client: vfs::ClientId, locks: &[vfs::Lock]) {
                self.0.locks.hold(file, client, locks);
            }

            fn open_elsewhere(&self, file: types::FileId, client: vfs::ClientId) -> vfs::OpenElsewhere {
                self.0.locks.elsewhere(file, client)
            }

            async fn expect_back(&self, client: vfs::ClientId) -> vfs::FsResult<()> {
                let (this, holds) = (self.clone(), locking::Holds::open(locking::ShareAccess::NONE));
                propose::whole(async move { this.note_holds(client, holds).await }).await
            }

            fn may_claim(&self, client: Option<vfs::ClientId>) -> bool {
                self.0.clients.in_grace() && client.is_none_or(|client| self.0.clients.owes(client))
            }

            async fn break_caching(&self, ctx: &vfs::Ctx, file: types::FileId, used: vfs::CacheUse)
                -> vfs::FsResult<Option<vfs::CacheGuard>> {
                ops::break_caching(self, ctx, file, used).await
            }

            fn knows_grant(&self, client: vfs::ClientId, write: &vfs::WriteDirect) -> bool {
                self.0.grants.find(client, write).is_some()
            }

            fn caches_writes(&self, asker: vfs::ClientId, file: types::FileId) -> bool {
                ops::caches_writes(self, asker, file)
            }

            fn reclaiming(&self) -> Vec<vfs::ClientId> {
                self.0.clients.owed()
            }

            async fn all_claimed(&self) {
                self.0.clients.grace_is_over().await;
            }
        }

        implement! { @vfs Routed {
            $(async fn $method(&self, ctx: &vfs::Ctx, request: vfs::$request) -> vfs::FsResult<$reply> {
                match Box::pin(self.run(ctx, request.into())).await? {
                    vfs::Reply::$request(reply) => Ok(reply),
                    _ => Err(FsError::Io),
                }
            })*
        }}
    };
    // Only `Coherent` grants delegations, and only a mount's client buffers writes.
    (@vfs $type:ident { $($operations:tt)* }) => {
        #[async_trait::async_trait]
        impl Vfs for $type {
$($operations)*

        fn tenant(&self) -> &'static str {
            vfs::tenant::DEFAULT
        }

        fn subscribe(&self, _: vfs::Subscription, _: vfs::CallbackHandler) {}

        async fn delegate(&self, _: &vfs::Ctx, _: vfs::Delegate) -> Result<types::DelegationId, vfs::NotDelegated> {
            Err(vfs::NotDelegated::NotSupported)
        }

        fn give_back(&self, _: types::DelegationId) {}

        async fn settle(&self, _: types::FileId, _: vfs::OpenId) -> vfs::FsResult<()> {
            Ok(())
        }

        async fn sync_directory(&self, _: types::FileId) -> vfs::FsResult<()> {
            Ok(())
        }

        fn take_loss(&self, _: types::FileId, _: vfs::OpenId) -> vfs::FsResult<()> {
            Ok(())
        }
}
    };
    (@may_end_early $this:ident, $ctx:ident, $request:ident, $method:ident) => {
        ops::$method($this, $ctx, $request).await
    };
    (@whole $this:ident, $ctx:ident, $request:ident, $method:ident) => {{
        let (this, ctx) = ($this.clone(), $ctx.clone());
        propose::whole(async move { ops::$method(&this, &ctx, $request).await }).await
    }};
    (@unremembered $this:ident, $ctx:ident, $request:ident, $method:ident) => {
        if $ctx.again { Err(FsError::NotDone) } else { ops::$method($this, $ctx, $request).await }
    };
    (@unremembered_whole $this:ident, $ctx:ident, $request:ident, $method:ident) => {
        if $ctx.again { Err(FsError::NotDone) } else { implement!(@whole $this, $ctx, $request, $method) }
    };
}

// `whole` operations run to completion even if the caller is cancelled, because they have work to do here
// after their command takes effect. `unremembered` operations are changes whose replies are not cached.
implement! {
    may_end_early filesystem(Filesystem) -> vfs::FilesystemReply;
    may_end_early statfs(StatFs) -> vfs::StatFsReply;
    may_end_early lookup(Lookup) -> vfs::LookupReply;
    may_end_early find(Find) -> vfs::FindReply;
    may_end_early lookup_parent(LookupParent) -> vfs::LookupReply;
    may_end_early getattr(GetAttr) -> vfs::GetAttrReply;
    whole setattr(SetAttrOf) -> vfs::GetAttrReply;
    may_end_early access(Access) -> vfs::AccessReply;
    may_end_early mkdir(Mkdir) -> vfs::CreateReply;
    may_end_early symlink(Symlink) -> vfs::CreateReply;
    may_end_early mknod(Mknod) -> vfs::CreateReply;
    may_end_early readlink(ReadLink) -> vfs::ReadLinkReply;
    whole link(Link) -> vfs::LinkReply;
    whole unlink(Unlink) -> vfs::RemoveReply;
    whole rmdir(Rmdir) -> vfs::RemoveReply;
    whole remove_if(RemoveIf) -> vfs::RemoveReply;
    whole rename(Rename) -> vfs::RenameReply;
    may_end_early readdir(ReadDir) -> vfs::ReadDirReply;
    whole open(Open) -> vfs::OpenReply;
    unremembered_whole open_handle(OpenHandle) -> vfs::OpenHandleReply;
    unremembered_whole use_handle(UseHandle) -> vfs::HandleState;
    may_end_early poll_breaks(PollBreaks) -> vfs::PollBreaksReply;
    may_end_early list_holders(ListHolders) -> vfs::ListHoldersReply;
    whole name_handle(NameHandle) -> vfs::HandleState;
    may_end_early check_name(CheckName) -> ();
    unremembered reopen(Reopen) -> ();
    unremembered_whole close(Close) -> ();
    may_end_early read(Read) -> vfs::ReadReply;
    unremembered write(Write) -> vfs::WriteReply;
    may_end_early read_layout(ReadLayout) -> vfs::ReadLayoutReply;
    unremembered grant_write(GrantWrite) -> vfs::GrantWriteReply;
    unremembered_whole write_direct(WriteDirect) -> vfs::WriteReply;
    may_end_early commit(Commit) -> vfs::CommitReply;
    unremembered_whole allocate(Allocate) -> ();
    may_end_early seek(Seek) -> vfs::SeekReply;
    unremembered_whole clone_range(CloneRange) -> ();
    may_end_early getxattr(GetXattr) -> vfs::GetXattrReply;
    whole setxattr(SetXattr) -> vfs::SetXattrReply;
    may_end_early listxattr(ListXattr) -> vfs::ListXattrReply;
    whole create_stream(CreateStream) -> vfs::NamedStream;
    may_end_early list_streams(ListStreams) -> Vec<vfs::NamedStream>;
    may_end_early use_watcher(UseWatcher) -> Vec<vfs::WatchEvent>;
    whole removexattr(RemoveXattr) -> vfs::SetXattrReply;
    unremembered_whole stage(Stage) -> vfs::OpenReply;
    unremembered_whole tmpfile(Tmpfile) -> vfs::OpenReply;
    unremembered note_read(NoteRead) -> ();
    whole put(Put) -> vfs::PutReply;
    may_end_early list(List) -> vfs::ListReply;
    may_end_early system(System) -> vfs::SystemReply;
    may_end_early getsystem(GetSystem) -> vfs::GetSystemReply;
    unremembered_whole setsystem(SetSystem) -> vfs::GetAttrReply;
    unremembered_whole retain(Retain) -> vfs::GetAttrReply;
    unremembered_whole set_guard(SetGuard) -> vfs::GetAttrReply;
    unremembered lock(Lock) -> ();
    may_end_early test_lock(TestLock) -> vfs::TestLockReply;
    unremembered release_owner(ReleaseOwner) -> ();
    unremembered_whole end_client(EndClient) -> ();
    unremembered_whole keep_client(KeepClient) -> ();
    may_end_early kept_clients(KeptClients) -> vfs::KeptClientsReply;
    unremembered_whole reclaimed(Reclaimed) -> ();
    unremembered_whole forget_requests(ForgetRequests) -> ();
    may_end_early lookup_folded(LookupFolded) -> vfs::LookupFoldedReply;
    unremembered_whole adopt_clients(AdoptClients) -> ();
}
