//! Jobs on a file or a tree: count where its data are, release them to the tier, or fetch them to the drives.
//!
//! Fetching writes new stripes and repoints the extents, as compaction does. A job lives in memory; after a restart
//! the same request goes on with what is left.

use super::Tier;
use super::TierError;
use crate::maintenance::Pace;
use crate::owners::peers::{Answer, Upkeep, unexpected};
use crate::{Frontend, PlacedStripe, Purpose, StripeError};
use bytes::BytesMut;
use namespace::Move;
use namespace::queries::sparse::Part;
use namespace::queries::{accounts, inode, pending};
use namespace::records::Stripe;
use namespace::tier::queries;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use types::{Cookie, Cred, FileId, FileKind, FsError, FsId, InodeId, StripeId};
use vfs::{Ctx, OwnerId, ReadDir, Vfs};

/// Jobs that run at the same time, and that are remembered.
const RUNNING_MAX: usize = 4;
const REMEMBERED_MAX: usize = 32;
/// Directory entries or extents read in one step. A command relocates at most 128 extents.
const PAGE: usize = 64;
/// A release moves what it has gathered at this many bytes or stripes.
const BATCH_BYTES: u64 = 128 << 20;
const BATCH_STRIPES: usize = 4096;
/// How often an owner checks whether it has been given a new object store.
const STORE_POLL: Duration = Duration::from_millis(100);

/// What a job does after it has counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TierJobKind {
    /// Nothing.
    Count,
    /// Moves the data to the drives.
    Fetch,
    /// Moves the data to the tier.
    Release,
}

/// A job and its progress. Bytes are those of files; small data in the metadata store are not counted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TierJob {
    /// Its number.
    pub id: u32,
    /// What it does.
    pub kind: TierJobKind,
    /// The path that it was started with.
    pub path: String,
    /// Bytes that it found on the drives.
    pub on_drives: u64,
    /// Bytes that it found in the tier.
    pub tiered: u64,
    /// Bytes that it has moved.
    pub moved: u64,
    /// How it has ended.
    pub result: Option<Result<(), String>>,
}

type Shared = Arc<Mutex<TierJob>>;

/// The oldest first.
#[derive(Default)]
pub(super) struct Jobs(VecDeque<Shared>);

/// The extents of all files of a tree, depth first.
struct TreeWalk {
    /// Each directory on the way, with the last entry that was visited.
    directories: Vec<(FileId, Cookie)>,
    /// Files to visit, each with the offset at which to go on.
    files: VecDeque<(FileId, u64)>,
}

impl TreeWalk {
    fn new(top: FileId, kind: FileKind) -> TreeWalk {
        TreeWalk {
            directories: (kind == FileKind::Directory).then_some((top, Cookie(0))).into_iter().collect(),
            files: (kind == FileKind::File).then_some((top, 0)).into_iter().collect(),
        }
    }

    /// Some extents of one file, perhaps none; `None` at the end. What is deleted meanwhile is passed over.
    async fn next(&mut self, frontend: &Frontend) -> Result<Option<Vec<(Part, Stripe)>>, FsError> {
        tokio::task::yield_now().await;
        if let Some((file, from)) = self.files.pop_front() {
            let look = || frontend.query(|map| queries::parts(map, file, from, PAGE));
            let (parts, next) = match frontend.unlocked(look).await {
                Err(FsError::Stale) => (Vec::new(), None),
                found => found?,
            };
            next.into_iter().for_each(|from| self.files.push_front((file, from)));
            return Ok(Some(parts));
        }
        let Some((dir, after)) = self.directories.pop() else { return Ok(None) };
        let request = ReadDir { dir, after, limit: PAGE as u32, attrs: false };
        let listing = match frontend.readdir(&Ctx::new(Cred::root()), request).await {
            Err(FsError::Stale | FsError::NotFound) => return Ok(Some(Vec::new())),
            listing => listing?,
        };
        self.directories
            .extend(listing.entries.last().filter(|_| !listing.end).map(|last| (dir, last.cookie)));
        // A directory of snapshots is another filesystem.
        for entry in listing.entries.into_iter().filter(|entry| entry.file.fs == dir.fs) {
            match entry.kind {
                FileKind::Directory => self.directories.push((entry.file, Cookie(0))),
                FileKind::File => self.files.push_back((entry.file, 0)),
                _ => {}
            }
        }
        Ok(Some(Vec::new()))
    }
}

impl Tier<'_> {
    /// Starts a job on the file or directory `top`. `path` is only for reports.
    ///
    /// # Errors
    /// [`FsError::Busy`] if too many are running; [`FsError::ReadOnly`] for a fetch in a snapshot.
    pub fn start_tier_job(self, kind: TierJobKind, top: FileId, path: String) -> Result<TierJob, FsError> {
        crate::snapshots::writable_if(top.fs, kind == TierJobKind::Fetch)?;
        let Jobs(jobs) = &mut *self.state.jobs.lock();
        if jobs.iter().filter(|job| job.lock().result.is_none()).count() >= RUNNING_MAX {
            return Err(FsError::Busy);
        }
        // A client that polls across a restart must not find another job under its number.
        let [a, b, c, ..] = namespace::digest(&self.core.maintenance().digest_key, [&b"jobs"[..]]);
        let id = jobs.back().map_or(u32::from_le_bytes([a, b, c, 0]), |last| last.lock().id.wrapping_add(1));
        if jobs.len() >= REMEMBERED_MAX {
            jobs.remove(jobs.iter().position(|job| job.lock().result.is_some()).unwrap_or(0));
        }
        let report = TierJob { id, kind, path, on_drives: 0, tiered: 0, moved: 0, result: None };
        let (this, job) = (self.core.clone(), Arc::new(Mutex::new(report.clone())));
        jobs.push_back(job.clone());
        env::spawn(async move {
            let result = this.tier().run_job(kind, top, &job).await;
            job.lock().result = Some(result.map_err(|error| error.to_string()));
        });
        Ok(report)
    }

    /// The running jobs and the last that have ended, the oldest first.
    #[must_use]
    pub fn tier_jobs(self) -> Vec<TierJob> {
        self.state.jobs.lock().0.iter().map(|job| job.lock().clone()).collect()
    }

    async fn run_job(self, kind: TierJobKind, top: FileId, job: &Shared) -> Result<(), TierError> {
        if kind == TierJobKind::Release {
            self.core.write_back().stripes_landed().await?;
        }
        let look = || self.core.query(|map| Ok(inode::attr_of(top, &inode::inode(map, top)?).kind));
        let top_kind = self.core.unlocked(look).await?;
        let mut walk = TreeWalk::new(top, top_kind);
        while let Some(parts) = walk.next(self.core).await? {
            let mut job = job.lock();
            for (part, record) in parts {
                *if record.is_tiered() { &mut job.tiered } else { &mut job.on_drives } +=
                    u64::from(part.length);
            }
        }
        match kind {
            TierJobKind::Count => Ok(()),
            TierJobKind::Fetch => self.fetch_tree(top.fs, TreeWalk::new(top, top_kind), job).await,
            TierJobKind::Release => {
                self.release_tree(TreeWalk::new(top, top_kind), job).await?;
                // A stripe that files share may have moved before the walk came to all of them.
                let mut job = job.lock();
                job.moved = job.moved.max(job.on_drives);
                Ok(())
            }
        }
    }

    async fn release_tree(self, mut walk: TreeWalk, job: &Shared) -> Result<(), TierError> {
        let (mut batch, mut bytes, mut result) = (BTreeMap::new(), 0, Ok(()));
        loop {
            let parts = walk.next(self.core).await?;
            for (part, record) in parts.iter().flatten().filter(|(_, record)| !record.is_tiered()) {
                batch.insert(part.stripe, PlacedStripe::of(part.stripe, record));
                bytes += u64::from(part.length);
            }
            if parts.is_none() || bytes >= BATCH_BYTES || batch.len() >= BATCH_STRIPES {
                if !self.release(std::mem::take(&mut batch)).await? {
                    result = Err(TierError::Shared);
                }
                job.lock().moved += std::mem::take(&mut bytes);
            }
            if parts.is_none() {
                return result;
            }
        }
    }

    /// A stripe follows the policy of the filesystem that wrote it, which for a clone's files may be its origin.
    /// Returns whether all had a policy.
    async fn release(self, stripes: BTreeMap<StripeId, PlacedStripe>) -> Result<bool, TierError> {
        let mut by_writer: BTreeMap<(OwnerId, FsId), Vec<PlacedStripe>> = BTreeMap::new();
        for (stripe, place) in stripes {
            let writer = self.core.query_stale(|map| {
                for fs in accounts::filesystems_in(map, InodeId(stripe.0).slot())? {
                    if pending::knows_stripe(map, fs, stripe)? {
                        return Ok(Some(fs));
                    }
                }
                Ok(None)
            });
            if let Some(fs) = writer.await? {
                let owner = self.core.owners().map().of_slot(InodeId(stripe.0).slot());
                by_writer.entry((owner, fs)).or_default().push(place);
            }
        }
        let mut is_complete = true;
        for ((owner, fs), stripes) in by_writer {
            is_complete &= if owner == self.core.owners().own() {
                self.release_own(fs, stripes).await?
            } else {
                match self.core.owners().call(owner, Upkeep::Release(fs, stripes)).await? {
                    Answer::Released(result) => result.map_err(TierError::OtherOwner)?,
                    _ => return Err(unexpected().into()),
                }
            };
        }
        // The report shows them when the job has ended.
        self.core.peers().exchange_news(false).await?;
        Ok(is_complete)
    }

    /// Returns whether the filesystem has a policy.
    async fn release_own(self, fs: FsId, mut stripes: Vec<PlacedStripe>) -> Result<bool, TierError> {
        stripes.retain(|place| !self.core.write_back().in_flight.has(place.stripe));
        match self.move_out(fs, stripes).await {
            Err(TierError::NoPolicy) => Ok(false),
            moved => moved.map(|()| true),
        }
    }

    /// [`Self::release_own`] for another owner's job. A store that has just been added may not be open here yet.
    pub(crate) async fn release_for_job(self, fs: FsId, stripes: Vec<PlacedStripe>) -> Result<bool, String> {
        let (tier, end) = (&self.state, self.core.clock.monotonic() + self.core.options.tier_wait);
        let lacks_store =
            || tier.policies.read().get(&fs).is_some_and(|it| tier.stores.get(&it.store).is_err());
        while lacks_store() && self.core.clock.monotonic() < end {
            tokio::time::sleep(STORE_POLL).await;
        }
        self.release_own(fs, stripes).await.map_err(|error| error.to_string())
    }

    async fn fetch_tree(self, fs: FsId, mut walk: TreeWalk, job: &Shared) -> Result<(), TierError> {
        let (mut batch, mut bytes): (Vec<(Part, Stripe)>, usize) = (Vec::new(), 0);
        while let Some(parts) = walk.next(self.core).await? {
            for (part, record) in parts.into_iter().filter(|(_, record)| record.is_tiered()) {
                let fits = batch.first().is_none_or(|(first, _)| first.ino.slot() == part.ino.slot())
                    && bytes + part.length as usize <= self.core.stripes.stripe_bytes_max()
                    && batch.len() < PAGE;
                if !fits {
                    self.fetch_parts(fs, std::mem::take(&mut batch)).await?;
                    job.lock().moved += std::mem::take(&mut bytes) as u64;
                }
                // A file with several names is found once for each.
                if !batch.iter().any(|(other, _)| (other.ino, other.offset) == (part.ino, part.offset)) {
                    bytes += part.length as usize;
                    batch.push((part, record));
                }
            }
        }
        self.fetch_parts(fs, batch).await?;
        job.lock().moved += bytes as u64;
        Ok(())
    }

    /// Copies extents of one slot into one new stripe. An extent that has changed meanwhile stays as it is.
    async fn fetch_parts(self, fs: FsId, parts: Vec<(Part, Stripe)>) -> Result<(), TierError> {
        let (mut data, mut moves) = (BytesMut::new(), Vec::new());
        for (part, record) in parts {
            match self
                .core
                .encodings()
                .read_plain(part.stripe, &record, part.at()..part.at().saturating_add(part.length))
                .await
            {
                Ok(bytes) => {
                    let (ino, offset, length, seen) = (part.ino, part.offset, part.length, part.seen());
                    // A stripe is at most 16 MiB long.
                    moves.push(Move { ino, offset, length, seen, at: data.len() as u32 });
                    data.extend_from_slice(&bytes);
                }
                Err(StripeError::Gone(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let Some(first) = moves.first() else { return Ok(()) };
        let reserved = self.core.write_back().reserve_for_destaging(data.len()).ok_or(FsError::NoSpace)?;
        let laid = self.core.write_back().stripe_id(FileId { fs, ino: first.ino }).await?;
        let new =
            self.core.encodings().write_stripe(Purpose::Ordinary, fs, laid.stripe, data.freeze()).await?;
        drop(reserved);
        Ok(self
            .core
            .maintenance()
            .relocate(fs, new, vec![moves], &AtomicU64::new(0), &mut Pace::awaited())
            .await?)
    }
}
