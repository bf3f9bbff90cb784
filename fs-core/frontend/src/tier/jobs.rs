//! Jobs on a file or a tree: count where its data are, release them to the tier, or fetch them to the drives.
//!
//! Fetching writes new stripes and repoints the extents, as compaction does. A job lives in memory; after a restart
//! the same request goes on with what is left.

use super::damage::Damage;
use super::walk::TreeWalk;
use super::{NAMED_FILES_MAX, Tier, TierError};
use crate::maintenance::Pace;
use crate::owners::holds::files::FileCall;
use crate::owners::peers::{Answer, Upkeep, unexpected};
use crate::{PlacedStripe, Purpose, StripeError};
use bytes::{Bytes, BytesMut};
use namespace::Move;
use namespace::queries::sparse::Part;
use namespace::queries::{accounts, inode, pending};
use namespace::records::Stripe;
use namespace::tier::records::ObjectId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use types::{FileId, FsError, FsId, InodeId, StripeId};
use vfs::OwnerId;

/// Jobs that run at the same time, and that are remembered.
const RUNNING_MAX: usize = 4;
const REMEMBERED_MAX: usize = 32;
/// Extents that are fetched into one stripe. A command relocates at most 128.
const MOVES_MAX: usize = 64;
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
    /// The first of the files that it could not read in full.
    pub unreadable: Vec<String>,
    /// How it has ended.
    pub result: Option<Result<(), String>>,
}

type Shared = Arc<Mutex<TierJob>>;

/// The oldest first.
#[derive(Default)]
pub(super) struct Jobs(VecDeque<Shared>);

/// Extents of one slot that a fetch has read, for one new stripe.
#[derive(Default)]
struct Batch {
    data: BytesMut,
    moves: Vec<Move>,
}

impl Tier<'_> {
    /// Starts a job on the file or directory `top`. `path` is only for reports.
    ///
    /// # Errors
    /// [`FsError::Busy`] if too many are running; [`FsError::ReadOnly`] for a fetch in a snapshot.
    pub fn start_tier_job(self, kind: TierJobKind, top: FileId, path: String) -> Result<TierJob, FsError> {
        if kind == TierJobKind::Fetch && !top.fs.is_live() {
            return Err(FsError::ReadOnly);
        }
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
        let report = TierJob {
            id,
            kind,
            path,
            on_drives: 0,
            tiered: 0,
            moved: 0,
            unreadable: Vec::new(),
            result: None,
        };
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
        let path = job.lock().path.clone();
        let tree = || TreeWalk::new(top, top_kind, &path);
        let mut walk = tree();
        while let Some(parts) = walk.next(self.core).await? {
            let mut job = job.lock();
            for (part, record) in parts {
                *if record.is_tiered() { &mut job.tiered } else { &mut job.on_drives } +=
                    u64::from(part.length);
            }
        }
        match kind {
            TierJobKind::Count => Ok(()),
            TierJobKind::Fetch => self.fetch_tree(top.fs, tree(), job).await,
            TierJobKind::Release => {
                let released = self.release_tree(tree(), job).await;
                if matches!(released, Err(TierError::Skipped)) {
                    self.name_unreadable(tree(), job).await?;
                }
                released?;
                // A stripe that files share may have moved before the walk came to all of them.
                let mut job = job.lock();
                job.moved = job.moved.max(job.on_drives);
                Ok(())
            }
        }
    }

    /// Lists the files whose data a release has left on the drives because it cannot read them.
    async fn name_unreadable(self, mut walk: TreeWalk, job: &Shared) -> Result<(), FsError> {
        let mut named = Vec::<String>::new();
        while named.len() < NAMED_FILES_MAX
            && let Some(parts) = walk.next(self.core).await?
        {
            for (part, record) in parts {
                let place = PlacedStripe::of(part.stripe, &record);
                if !record.is_tiered()
                    && named.last().is_none_or(|last| last != walk.path())
                    && self.core.stripes.read(place, 0..place.length).await.is_err()
                {
                    named.push(walk.path().to_owned());
                }
            }
        }
        job.lock().unreadable = named;
        Ok(())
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
                match self.release(std::mem::take(&mut batch)).await {
                    Err(error @ (TierError::Shared | TierError::Skipped)) => result = result.and(Err(error)),
                    released => released?,
                }
                job.lock().moved += std::mem::take(&mut bytes);
            }
            if parts.is_none() {
                return result;
            }
        }
    }

    /// A stripe follows the policy of the filesystem that wrote it, which for a clone's files may be its origin.
    /// Stripes without a policy, and unreadable ones, are reported after all others have moved.
    async fn release(self, stripes: BTreeMap<StripeId, PlacedStripe>) -> Result<(), TierError> {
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
        let mut result = Ok(());
        for ((owner, fs), stripes) in by_writer {
            let released = if owner == self.core.owners().own() {
                self.release_own(fs, stripes).await
            } else {
                match self.core.peers().ask(owner, Upkeep::Release(fs, stripes)).await? {
                    Answer::Released(Err(why)) if why == TierError::Skipped.to_string() => {
                        Err(TierError::Skipped)
                    }
                    Answer::Released(result) => result.map_err(TierError::OtherOwner),
                    _ => return Err(unexpected().into()),
                }
            };
            match released {
                Ok(true) => {}
                Ok(false) => result = result.and(Err(TierError::Shared)),
                Err(TierError::Skipped) => result = Err(TierError::Skipped),
                Err(error) => return Err(error),
            }
        }
        // The report shows them when the job has ended.
        self.core.peers().exchange_news().await;
        result
    }

    /// Returns whether the filesystem has a policy.
    async fn release_own(self, fs: FsId, mut stripes: Vec<PlacedStripe>) -> Result<bool, TierError> {
        stripes.retain(|place| !self.core.write_back().in_flight.has(place.stripe));
        match self.move_out(fs, stripes, true).await {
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

    /// Passes over the data of damaged objects, and ends when the store fails.
    async fn fetch_tree(self, fs: FsId, mut walk: TreeWalk, job: &Shared) -> Result<(), TierError> {
        let (mut batch, mut checked) = (Batch::default(), None);
        let (mut unreadable, mut last_unreadable) = (0, None);
        while let Some(parts) = walk.next(self.core).await? {
            for (part, record) in parts {
                let Some(id) = record.object(part.stripe) else { continue };
                let (ino, offset, length, seen) = (part.ino, part.offset, part.length, part.seen());
                let fits = batch.moves.first().is_none_or(|first| first.ino.slot() == ino.slot())
                    && batch.data.len() + length as usize <= self.core.stripes.stripe_bytes_max()
                    && batch.moves.len() < MOVES_MAX;
                if !fits {
                    self.store_batch(fs, std::mem::take(&mut batch), job).await?;
                }
                // A file with several names is found once for each.
                if batch.moves.iter().any(|other| (other.ino, other.offset) == (ino, offset)) {
                    continue;
                }
                // Each read of a refused object would wait as for an outage.
                if checked.is_none_or(|(other, _)| other != id) {
                    checked = Some((id, matches!(self.damage_of(id).await, Ok(Some(Damage::Refused(_))))));
                }
                let read = if checked == Some((id, true)) {
                    Ok(None)
                } else {
                    self.read_part(fs, id, &part, &record).await
                };
                match read {
                    Ok(Some(bytes)) => {
                        // A stripe is at most 16 MiB long.
                        batch.moves.push(Move { ino, offset, length, seen, at: batch.data.len() as u32 });
                        batch.data.extend_from_slice(&bytes);
                    }
                    Ok(None) if last_unreadable.replace(ino) != Some(ino) => {
                        unreadable += 1;
                        let named = &mut job.lock().unreadable;
                        named.extend((named.len() < NAMED_FILES_MAX).then(|| walk.path().to_owned()));
                    }
                    Ok(None) | Err(StripeError::Gone(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        self.store_batch(fs, batch, job).await?;
        if unreadable == 0 { Ok(()) } else { Err(TierError::Unreadable(unreadable)) }
    }

    async fn damage_of(self, id: ObjectId) -> Result<Option<Damage>, TierError> {
        let Some(object) = self.object_record(id).await? else { return Ok(None) };
        self.check_object(id, &object).await.map_err(|error| TierError::Store(object.store.clone(), error))
    }

    /// `None` if the extent cannot be read although the store answers and the filesystem has its key.
    async fn read_part(
        self,
        fs: FsId,
        id: ObjectId,
        part: &Part,
        record: &Stripe,
    ) -> Result<Option<Bytes>, StripeError> {
        let (encodings, range) = (self.core.encodings(), part.at()..part.at().saturating_add(part.length));
        match encodings.read_plain(part.stripe, record, range).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error @ StripeError::Gone(_)) => Err(error),
            Err(error) if encodings.is_locked(fs).await || self.damage_of(id).await.is_err() => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Has the slot's owner write the new stripe. An extent that has changed meanwhile stays as it is.
    async fn store_batch(
        self,
        fs: FsId,
        Batch { data, moves }: Batch,
        job: &Shared,
    ) -> Result<(), TierError> {
        let Some(first) = moves.first() else { return Ok(()) };
        let (bytes, data) = (data.len() as u64, data.freeze());
        match self.core.holds.foreign(FileId { fs, ino: first.ino }) {
            Some(owner) => {
                let call = || FileCall::StoreFetched(fs, data.clone(), moves.clone());
                let stored: Result<(), String> = self.core.holds.call_repeatedly(owner, call).await?;
                stored.map_err(TierError::OtherOwner)?;
            }
            None => self.store_own(fs, data, moves).await?,
        }
        job.lock().moved += bytes;
        Ok(())
    }

    /// [`Self::store_own`] for another owner's job.
    pub(crate) async fn store_for_job(self, fs: FsId, data: Bytes, moves: Vec<Move>) -> Result<(), String> {
        self.store_own(fs, data, moves).await.map_err(|error| error.to_string())
    }

    async fn store_own(self, fs: FsId, data: Bytes, moves: Vec<Move>) -> Result<(), TierError> {
        let Some(first) = moves.first() else { return Ok(()) };
        let reserved = self.core.write_back().reserve_for_destaging(data.len()).ok_or(FsError::NoSpace)?;
        let laid = self.core.write_back().stripe_id(FileId { fs, ino: first.ino }).await?;
        let new = self.core.encodings().write_stripe(Purpose::Ordinary, fs, laid.stripe, data).await?;
        drop(reserved);
        self.core
            .maintenance()
            .relocate(fs, new, vec![moves], &AtomicU64::new(0), &mut Pace::awaited())
            .await?;
        Ok(())
    }
}
