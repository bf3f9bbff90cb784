//! The interfaces a frontend is built on: metadata shards and data stripes.

use crate::Unreferenced;
use bytes::Bytes;
use map::{Locked, MapError, OrderedMap, Reads, Visit};
use metadata::{Courier, Course, Locking, Member, MetadataError, Proposal, Run, ShardSet, Verdict, Views};
use std::ops::Range;
use std::sync::Arc;
use types::{FsId, GroupId, ShardId, Slot, StripeId};

/// The shards that hold the namespace. Each owns some of the slots.
#[env::boxed]
pub trait Shards: Send + Sync + 'static {
    /// See [`ShardSet::submit_by`].
    ///
    /// # Errors
    /// Those of [`ShardSet::submit`].
    async fn submit(
        &self,
        courier: Option<Arc<dyn Courier>>,
        home: Slot,
        command: Bytes,
        course: Course,
    ) -> Result<Bytes, MetadataError>;

    /// See [`ShardSet::accept`].
    async fn accept(&self, holders: Vec<Run>, proposal: Proposal) -> Verdict;

    /// See [`ShardSet::run`].
    fn run(&self) -> Run;

    /// See [`ShardSet::settled_own`].
    async fn settled_own(&self) -> bool;

    /// See [`ShardSet::held_own`].
    ///
    /// # Errors
    /// Any error from the shards.
    async fn held_own(&self) -> Result<Vec<Slot>, MetadataError>;

    /// See [`ShardSet::view`].
    fn view(&self, locking: Locking) -> View;

    /// See [`ShardSet::unlocked`].
    async fn unlocked(&self, locked: Locked);

    /// See [`ShardSet::settled`].
    async fn settled(&self) -> bool;

    /// The shard of a slot.
    fn shard_of(&self, slot: Slot) -> ShardId;

    /// See [`ShardSet::cluster_version`].
    fn cluster_version(&self) -> u32;

    /// The number of shards.
    fn count(&self) -> usize;

    /// Slots that a transaction is about to write to, including transactions already acknowledged.
    ///
    /// # Errors
    /// Any error from the shards.
    async fn held(&self) -> Result<Vec<Slot>, MetadataError>;
}

/// A view of all shards.
pub type View = Box<dyn ShardsView>;

impl OrderedMap for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        (**self).get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        (**self).scan(from, to, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        (**self).scan_back(from, to, visit)
    }
}

/// A view of all shards. Each shard's snapshot is taken when the view first reads from it.
#[env::boxed]
pub trait ShardsView: OrderedMap + Send + Sync + 'static {
    /// The number of shards read so far.
    fn asked(&self) -> usize;

    /// Takes the snapshot of every shard now.
    ///
    /// # Errors
    /// Any error from the shards.
    async fn ask_all(&self) -> Result<(), MetadataError>;

    /// Takes the snapshot of this group's shards now.
    ///
    /// # Errors
    /// Any error from the shards.
    async fn ask_own(&self) -> Result<(), MetadataError>;

    /// See [`Views::fetch`].
    ///
    /// # Errors
    /// Those of [`Views::fetch`].
    async fn fetch(&self) -> Result<(), MapError>;

    /// See [`Views::forget`].
    fn forget(&self);

    /// See [`Views::older`].
    fn older(&self, reads: Reads) -> Option<Reads>;

    /// See [`Views::again`].
    #[must_use]
    fn again(&self) -> View;
}

#[env::boxed]
impl<M: Member> Shards for ShardSet<M> {
    async fn submit(
        &self,
        courier: Option<Arc<dyn Courier>>,
        home: Slot,
        command: Bytes,
        course: Course,
    ) -> Result<Bytes, MetadataError> {
        ShardSet::submit_by(self, courier, home, command, course).await
    }

    async fn accept(&self, holders: Vec<Run>, proposal: Proposal) -> Verdict {
        ShardSet::accept(self, holders, proposal).await
    }

    fn run(&self) -> Run {
        ShardSet::run(self)
    }

    async fn settled_own(&self) -> bool {
        ShardSet::settled_own(self).await
    }

    async fn held_own(&self) -> Result<Vec<Slot>, MetadataError> {
        ShardSet::held_own(self).await
    }

    fn view(&self, locking: Locking) -> View {
        Box::new(ShardSet::view(self, locking))
    }

    async fn unlocked(&self, locked: Locked) {
        ShardSet::unlocked(self, locked).await;
    }

    async fn settled(&self) -> bool {
        ShardSet::settled(self).await
    }

    fn shard_of(&self, slot: Slot) -> ShardId {
        ShardSet::shard_of(self, slot)
    }

    fn cluster_version(&self) -> u32 {
        ShardSet::cluster_version(self)
    }

    fn count(&self) -> usize {
        self.members().count()
    }

    async fn held(&self) -> Result<Vec<Slot>, MetadataError> {
        ShardSet::held(self).await
    }
}

#[env::boxed]
impl<M: Member> ShardsView for Views<M> {
    fn asked(&self) -> usize {
        Views::asked(self).len()
    }

    async fn ask_all(&self) -> Result<(), MetadataError> {
        Views::ask_all(self).await
    }

    async fn ask_own(&self) -> Result<(), MetadataError> {
        Views::ask_own(self).await
    }

    async fn fetch(&self) -> Result<(), MapError> {
        Views::fetch(self).await
    }

    fn forget(&self) {
        Views::forget(self);
    }

    fn older(&self, reads: Reads) -> Option<Reads> {
        Views::older(self, reads)
    }

    fn again(&self) -> View {
        Box::new(Views::again(self))
    }
}

/// A stripe as the metadata records it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct PlacedStripe {
    /// The stripe's ID.
    pub stripe: StripeId,
    /// The row of the group table.
    pub group: GroupId,
    /// Data chunks.
    pub data_chunks: u8,
    /// Parity chunks.
    pub parity_chunks: u8,
    /// The cells of the group that hold a chunk, one bit each.
    pub cells: u32,
    /// Bytes of data.
    pub length: u32,
}

/// The position at which a stripe listing resumes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ListFrom {
    /// The group.
    pub group: GroupId,
    /// The first stripe to list in that group.
    pub stripe: StripeId,
}

/// A stripe that has chunks on the drives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedStripe {
    /// Its placement according to its chunks.
    pub place: PlacedStripe,
    /// The chunks that are in their proper place, one bit per index.
    pub present: u32,
    /// The number of its chunks found elsewhere.
    pub strays: u32,
}

/// One page of a stripe listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StripePage {
    /// Ordered by group and stripe. A stripe whose write was started in several places is listed once for
    /// each.
    pub stripes: Vec<ListedStripe>,
    /// Where to resume; `None` at the end.
    pub next: Option<ListFrom>,
}

/// Why stripes could not be written, read or freed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StripeError {
    /// Not enough free space.
    #[error("no space")]
    NoSpace,
    /// The stripe is not on its drives. If the extent has changed, it was freed concurrently.
    #[error("stripe {0:?} not found on its drives")]
    Gone(StripeId),
    /// Only shorter stripes can be written now, because drives are unavailable or their free space is
    /// fragmented.
    #[error("stripes of up to {bytes_max} bytes are possible now")]
    Narrow {
        /// Maximum bytes of data; less than the refused stripe had.
        bytes_max: usize,
    },
    /// Drives went out of reach during the write. Another write, under a new stripe id, waits for them.
    #[error("{0}")]
    Interrupted(String),
    /// The stripe's key has not been unwrapped.
    #[error("the filesystem is locked: its key is not available")]
    Locked,
    /// Any other error; the text is for the log.
    #[error("{0}")]
    Failed(String),
}

/// The result of verifying all chunks of a stripe.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Verified {
    /// Chunks that were intact.
    pub whole: u8,
    /// Chunks that were damaged or missing and have been rewritten.
    pub repaired: u8,
    /// Chunks whose drives do not respond now. Excludes chunks that are permanently lost and are rebuilt
    /// elsewhere.
    pub away: u8,
}

/// Capacity, net of protection, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Total capacity.
    pub total: u64,
    /// Free capacity.
    pub free: u64,
    /// Free space in bytes on drives, as [`Stripes::stored_bytes`] counts them. Stripes already written have
    /// been subtracted.
    pub room: u64,
    /// Like `room`, but including `held_back`.
    pub unused: u64,
    /// The spare space that drives hold back, in bytes on drives.
    pub held_back: u64,
}

/// Which changes are allowed, given the free space for the metadata logs and stores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Room {
    /// None: a full log cannot continue.
    None,
    /// Changes that free space or already have a reservation.
    Freeing,
    /// Changes that need no new space.
    Scarce,
    /// All changes.
    Ample,
}

/// Why a stripe is written, which decides how much held-back space it may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A write that may be refused.
    Ordinary,
    /// Data acknowledged against a reservation: may use part of the held-back space.
    Promised,
    /// A write that frees space: may use all of the held-back space.
    Essential,
}

/// The stripes of the data plane.
#[env::boxed]
pub trait Stripes: Send + Sync + 'static {
    /// Length in bytes of the largest stripe that is likely to be accepted now.
    fn stripe_bytes_max(&self) -> usize;

    /// Length in bytes of the shortest stripe that has a block in each data chunk. Shorter stripes waste
    /// space on padding.
    fn stripe_bytes_full(&self) -> usize;

    /// Bytes on drives that `bytes` of contiguous data occupy as stripes.
    fn stored_bytes(&self, bytes: u64) -> u64;

    /// Writes a stripe, which is durable on return. `fs` is stored with it. Use each ID for one call only.
    ///
    /// # Errors
    /// [`StripeError`]; after `Narrow` the same data may be written as several shorter stripes.
    async fn write(
        &self,
        purpose: Purpose,
        fs: FsId,
        stripe: StripeId,
        data: Bytes,
    ) -> Result<PlacedStripe, StripeError>;

    /// Reads verified bytes of a stripe.
    ///
    /// # Errors
    /// [`StripeError`].
    async fn read(&self, place: PlacedStripe, range: Range<u32>) -> Result<Bytes, StripeError>;

    /// Reads all chunks of a stripe from their devices and rewrites those that are damaged or missing.
    ///
    /// # Errors
    /// [`StripeError::Gone`] when too few chunks are left.
    async fn verify(&self, place: PlacedStripe) -> Result<Verified, StripeError>;

    /// False while the metadata may lack references, so that no stripe or tiered object may be deleted.
    fn may_free(&self) -> bool {
        true
    }

    /// Frees stripes; a missing stripe is not an error. Returns one result per stripe, in order. All fail unless
    /// [`Stripes::may_free`].
    async fn free(&self, proofs: &[Unreferenced]) -> Vec<Result<(), StripeError>>;

    /// Lists about `limit` stripes that have chunks on the drives, in order, starting at `from` or at the
    /// beginning.
    ///
    /// # Errors
    /// [`StripeError`] if a drive cannot be queried; the caller must then draw no conclusions.
    async fn list(&self, from: Option<ListFrom>, limit: usize) -> Result<StripePage, StripeError>;

    /// Whether the stripes of `group` await re-encoding. Chunks that such a stripe has in another group may be about
    /// to be committed, and must not be freed as leftovers. Ask after listing them.
    fn is_reencoding(&self, _group: GroupId) -> bool {
        false
    }

    /// The group into which a narrow stripe is re-encoded. Its chunks there must not be freed as leftovers either.
    fn widening_group(&self, _stripe: PlacedStripe) -> Option<GroupId> {
        None
    }

    /// How many stripes this run has written with fewer data chunks because drives were away. `None` while drives
    /// are away or being rebuilt.
    fn narrow_stripes(&self) -> Option<u64> {
        None
    }

    /// The places at which writes have failed since the last call, and may have left chunks.
    fn take_abandoned(&self) -> Vec<PlacedStripe> {
        Vec::new()
    }

    /// The data plane, if its drives are those of a cluster, which clients can reach.
    fn of_cluster(&self) -> Option<&crate::DataPlane> {
        None
    }

    /// The most recently cached capacity.
    fn usage(&self) -> Usage;

    /// The free space that the drives have for metadata. Cheap to call.
    fn metadata_room(&self) -> Room;

    /// Queries the drives again, so that [`Stripes::usage`] is current.
    async fn look_at_usage(&self);
}
