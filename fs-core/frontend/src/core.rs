//! The frontend: a core that all operations share, and the services on top of it.
//!
//! A service is a handle that joins the service's own state to the core. The state is reached only through that
//! handle, and its fields are private to the service's module unless they say otherwise.

use crate::archive_restore::Readers;
use crate::audit::AuditState;
use crate::encoding::EncodingState;
use crate::inode::active::ActiveInodes;
use crate::inode::creating::PendingCreates;
use crate::inode::locks::LockTable;
use crate::inode::name_locks::NameLocks;
use crate::inode::opens::Opens;
use crate::maintenance::{self, MaintenanceState};
use crate::metadata_read::{Undecodable, read};
use crate::ops::Counted;
use crate::owners::holds::Holds;
use crate::owners::peers::PeerState;
use crate::quotas::QuotaState;
use crate::read_ahead::ReadAhead;
use crate::read_cache::ReadCache;
use crate::reclaim::ReclaimState;
use crate::recycle::RecycleState;
use crate::removals::RemovalState;
use crate::sizes::SizeState;
use crate::snapshots::SnapshotState;
use crate::spread::Spread;
use crate::tier::TierState;
use crate::usage::Ledger;
use crate::watch::WatchState;
use crate::writeback::WriteBackState;
use crate::{Options, Owners, Shards, Stripes};
use env::{Clock, Random};
use metadata::Locking;
use std::convert::Infallible;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::{Mutex as AsyncMutex, oneshot};
use types::FsError;
use vfs::Verifier;

/// Defines the handle of a service whose state is of the type in parentheses.
macro_rules! service {
    ($(#[$doc:meta])* $visibility:vis $name:ident($state:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy)]
        $visibility struct $name<'a> {
            core: &'a $crate::Frontend,
            /// For borrows that outlive the handle; others go through `Deref`.
            pub(crate) state: &'a $state,
        }

        impl<'a> $name<'a> {
            pub(crate) fn new(core: &'a $crate::Frontend, state: &'a $state) -> Self {
                $name { core, state }
            }
        }

        impl std::ops::Deref for $name<'_> {
            type Target = $state;

            fn deref(&self) -> &$state {
                self.state
            }
        }
    };
}
pub(crate) use service;

/// Lists the services: each with the accessor of its handle, and its state.
macro_rules! services {
    ($($visibility:vis $accessor:ident: $module:ident $(:: $path:ident)*, $state:ty;)*) => {
        struct Services {
            $($accessor: $state,)*
        }

        impl Frontend {
            $(#[doc = concat!("The service `", stringify!($accessor), "`.")]
            #[must_use]
            $visibility fn $accessor(&self) -> crate::$module$(::$path)*<'_> {
                crate::$module$(::$path)*::new(self, &self.services.$accessor)
            })*
        }
    };
}

services! {
    pub write_back: WriteBack, WriteBackState;
    pub quotas: Quotas, Arc<QuotaState>;
    pub snapshots: Snapshots, Arc<SnapshotState>;
    pub recycle_bins: RecycleBins, RecycleState;
    pub sizes: Sizes, SizeState;
    pub tier: Tier, TierState;
    pub encodings: Encodings, EncodingState;
    pub removals: Removals, Arc<RemovalState>;
    pub archive_restore: ArchiveRestore, Readers;
    pub maintenance: Maintenance, MaintenanceState;
    pub peers: Peers, Arc<PeerState>;
    pub(crate) watches: watch::Watches, WatchState;
    pub(crate) reclaim: reclaim::Reclaim, ReclaimState;
    pub(crate) audit: audit::Audit, AuditState;
}

/// The file system as heads see it. Cheap to clone.
#[derive(Clone)]
pub struct Frontend(pub(crate) Arc<Core>);

impl Deref for Frontend {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.0
    }
}

/// What the operations and services of a frontend share. Background tasks hold it weakly.
pub struct Core {
    pub(crate) shards: Box<dyn Shards>,
    pub(crate) stripes: Box<dyn Stripes>,
    pub(crate) options: Options,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) verifier: Verifier,
    pub(crate) holds: Holds,
    pub(crate) inodes: ActiveInodes,
    pub(crate) opens: Opens,
    pub(crate) pending_creates: PendingCreates,
    /// The names, regardless of case, that requests on handles are using.
    pub(crate) folded_names: NameLocks,
    pub(crate) locks: LockTable,
    pub(crate) read_cache: ReadCache,
    pub(crate) read_ahead: ReadAhead,
    /// Held while a directory is being split.
    pub(crate) splitting: AsyncMutex<()>,
    pub(crate) spread: Spread,
    /// The last count of inodes, for `statfs`.
    pub(crate) counted: AsyncMutex<Option<Counted>>,
    /// Space usage of files.
    pub(crate) ledger: Ledger,
    pub(crate) undecodable: Arc<Undecodable>,
    services: Services,
    /// Dropped with the frontend, which stops the background work.
    _running: oneshot::Sender<Infallible>,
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
        Self::start_with(Box::new(shards), Box::new(stripes), options, clock, random, false).await
    }

    #[env::boxed]
    pub(crate) async fn start_with(
        shards: Box<dyn Shards>,
        stripes: Box<dyn Stripes>,
        options: Options,
        clock: Arc<dyn Clock>,
        random: &dyn Random,
        frees_early: bool,
    ) -> Result<Frontend, FsError> {
        let undecodable = Arc::new(Undecodable::default());
        let ((reclaim, inheritance), removals) = {
            let view = undecodable.skipping_view(shards.view(Locking::Nobody));
            if options.owners.is_first() {
                // Only this read reports a damaged record of a filesystem's name: the others use its twin.
                read(&view, namespace::queries::inode::filesystems).await?;
            }
            (
                ReclaimState::load(&*shards, &view, &options).await?,
                Arc::new(RemovalState::recall(&view).await?),
            )
        };
        let (running, ended) = oneshot::channel();
        let mut digest_key = [0; 16];
        random.fill(&mut digest_key);
        let (maintenance, queue) = MaintenanceState::new(digest_key, frees_early);
        let owners = options.owners.clone();
        let services = Services {
            write_back: WriteBackState::default(),
            quotas: QuotaState::new(clock.monotonic()),
            snapshots: Arc::default(),
            recycle_bins: RecycleState::default(),
            sizes: SizeState::default(),
            tier: TierState::default(),
            encodings: EncodingState::default(),
            removals,
            archive_restore: Readers::default(),
            maintenance,
            peers: Arc::default(),
            watches: WatchState::of(&owners),
            reclaim,
            audit: AuditState::default(),
        };
        let run = shards.run();
        let frontend = Frontend(Arc::new(Core {
            read_cache: ReadCache::new(options.read_cache_bytes),
            read_ahead: ReadAhead::new(options.read_cache_bytes),
            shards,
            stripes,
            options,
            clock,
            verifier: Verifier(random.next().to_be_bytes()),
            inodes: ActiveInodes::default(),
            opens: Opens::new(&owners, run.epoch),
            holds: Holds::new(owners, run),
            pending_creates: PendingCreates::default(),
            folded_names: NameLocks::default(),
            locks: LockTable::default(),
            splitting: AsyncMutex::default(),
            spread: Spread::default(),
            counted: AsyncMutex::default(),
            ledger: Ledger::default(),
            undecodable,
            services,
            _running: running,
        }));
        // Load the usage counters now, so that inline and preallocated bytes count from the first write.
        frontend.with_ledger(|_| ()).await?;
        if frontend.owners().is_first() {
            frontend.encodings().load_encodings().await?;
            frontend.snapshots().load_snapshots().await?;
            frontend.recycle_bins().load().await?;
            frontend.quotas().load_quotas().await?;
            frontend.tier().load_tier_policies().await?;
        } else {
            // The first owner has state that is not stored: keys, and the removals that it is deciding.
            frontend.peers().await_first_owner().await?;
        }
        frontend.reclaim().inherit(inheritance).await?;
        maintenance::start(&frontend, queue, ended).await?;
        // Last, so that other owners' operations find the keys, quotas and snapshots loaded.
        frontend.answer_file_calls();
        Ok(frontend)
    }

    /// This frontend's place among the owners.
    #[must_use]
    pub fn owners(&self) -> &Owners {
        &self.options.owners
    }

    /// The clock, which a simulation replaces.
    #[must_use]
    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// The threads that run background work, which a simulation replaces.
    #[must_use]
    pub fn workers(&self) -> &env::Workers {
        &self.options.workers
    }

    /// The holds that this owner takes and keeps. The coherence layer shares them.
    #[must_use]
    pub fn holds(&self) -> &Holds {
        &self.holds
    }
}
