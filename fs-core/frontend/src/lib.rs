//! File semantics: implements the VFS interface on top of the namespace, the metadata shards, the data plane and
//! locking.
//!
//! Changes to directory entries and attributes are commands to the inode's shard and are durable when
//! acknowledged. Written data is buffered in memory, up to a limit, until a client asks for durability, the
//! limit is reached or the data is old enough. It is then written to stripes, and a command makes it part of
//! the file (law 2). Until then, dirty data is overlaid on every read.
//!
//! The main modules:
//!
//! - `core`: the state that all operations share, and the list of services.
//! - `ops`: the VFS operations.
//! - `inode`: in-memory state of inodes in use: opens, locks, pending creates and the dirty-data overlay.
//! - `owners`: the slots that this frontend owns, calls to the other owners, and holds at them.
//! - The services: [`WriteBack`], [`Quotas`], [`Snapshots`], [`Tier`], [`Encodings`], [`Removals`],
//!   [`ArchiveRestore`], [`Maintenance`], [`Peers`], [`RecycleBins`], [`Sizes`], and `watch`, `reclaim` and `audit`.

#![forbid(unsafe_code)]

pub mod activity;
mod archive_restore;
mod audit;
mod core;
mod data_plane;
mod encoding;
mod explain;
mod filesystems;
mod inode;
mod interface;
pub mod location;
mod maintenance;
mod metadata_read;
pub mod metrics;
mod ops;
mod options;
pub mod owners;
mod parts;
mod propose;
mod quotas;
mod read_ahead;
mod read_cache;
mod reclaim;
mod recycle;
mod removals;
mod restripe;
mod routing;
pub mod sim;
mod sizes;
mod snapshots;
mod spread;
mod tier;
mod usage;
mod version;
mod watch;
mod writeback;

pub use crate::core::{Core, Frontend};
pub use archive_restore::{ArchiveReader, ArchiveRestore, ArchivedRuns, ArrivalError, Filled, OpenArchive};
pub use data_plane::{AskRoom, DataPlane, placed, stripe_place};
pub use encoding::{Compressed, Encodings};
pub use inode::name_locks::{NameGuard, NameLocks};
pub use interface::open_new;
pub use maintenance::Unreferenced;
pub use maintenance::{Background, Check, Checks, JobFailure, Maintenance, OnDrives, ScrubReport, Taken};
pub use namespace::DirectoryParts;
pub use ops::{FilesystemUsage, Space, report_lost_batch, reserve_in_existing, with_free_target};
pub use options::Options;
pub use owners::peers::{Peers, retrying};
pub use owners::{Answering, OwnerCall, OwnerLinks, Owners, Topic};
pub use parts::{
    ListFrom, ListedStripe, PlacedStripe, Purpose, Room, Shards, ShardsView, StripeError, StripePage,
    Stripes, Usage, Verified, View,
};
pub use propose::run_to_completion;
pub use quotas::recycle::QuotaDemand;
pub use quotas::{
    QuotaAmount, QuotaInfo, QuotaLimit, QuotaLimits, QuotaList, QuotaTarget, Quotas, TENANT_QUOTAS,
    TreeCredit,
};
pub use read_cache::ReadCacheUse;
pub use reclaim::clients::grace_delays_clients;
pub use reclaim::delegations::DelegationRecord;
pub use reclaim::records::ClientRecords;
pub use reclaim::sessions::SessionList;
pub use recycle::{
    BinEntry, BinSettings, BinWalk, Holder, RECYCLE_BIN_NAME, RecycleBins, ReflinkTally, Shortage,
};
pub use removals::{FilesystemRemoval, Removals, RemoveError};
pub use restripe::StripeTotals;
pub use routing::directory_after_change;
pub use sizes::Sizes;
pub use snapshots::{
    Acceptance, CloneOrigin, Delivery, DiffWindow, Offer, ReplicaState, SnapshotHold, Snapshots,
};
pub use snapshots::{ChangeKind, PathChange, RestoreError, SnapshotInfo, SnapshotList, SnapshotSchedule};
pub use tier::{Tier, TierJob, TierJobKind, TierPolicy, TierReport, TierUsage};
pub use writeback::WriteBack;

/// How long a request waits for a recall if its client retries by itself. Most holders respond sooner.
pub const BRIEF_WAIT: std::time::Duration = std::time::Duration::from_millis(250);
