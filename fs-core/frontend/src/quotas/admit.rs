//! Checks commands and writes against the quotas, and reserves what they will add.

use super::Quotas;
use super::Reservation;
use super::books::{Key, Need, Refusal};
use crate::inode::active::State;
use crate::maintenance::Work;
use crate::owners::peers::{Resource, Upkeep, Verdict};
use bytes::Bytes;
use map::{MapError, OrderedMap};
use namespace::arrival::ArrivalAction;
use namespace::queries::reserved::held;
use namespace::queries::{Answer, QueryError, inode, system};
use namespace::quotas::records::{Amount, Owners, Target};
use namespace::quotas::{Note, queries};
use namespace::records::{Body, Inode};
use namespace::{Action, Applied, Command, Exists, PutSource, Space};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use types::limits::INLINE_FILE_BYTES_MAX;
use types::{ByteRange, FileId, FsError, InodeId, Name};
use vfs::Ctx;

/// How long a request waits for other changes to show what they need, and how often it checks.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);
/// For how long after the grace period clients may still replay writes that an earlier run acknowledged.
const REPLAY_TIME: Duration = Duration::from_secs(60);
/// The extents that are read for one range of a write. Any beyond count as holes.
const EXTENTS: usize = 1024;
/// The levels between a directory and the system directory above it, at most: those of a key of S3.
const SYSTEM_DEPTH_MAX: usize = 1024;
/// The system attribute of the parts of S3's multipart uploads.
const UPLOAD_PART: &str = "s3.part";

/// What a write adds to the usage.
pub(crate) struct Growth {
    owners: Owners,
    bytes: u64,
}

/// The bytes of `range` that are neither allocated nor dirty.
pub(crate) fn growth(
    map: &dyn OrderedMap,
    (file, inode): (FileId, &Inode),
    state: &State,
    range: ByteRange,
) -> Answer<Option<Growth>> {
    let Body::File(body) = &inode.body else { return Ok(None) };
    let mut dirty = state.dirty.within(range);
    dirty.extend(state.in_flight.iter().flat_map(|taken| taken.within(range)));
    let mut covered: Vec<_> = dirty.iter().map(|(at, data)| (*at, at + data.len() as u64)).collect();
    covered.sort_unstable();
    let (mut at, mut bytes) = (range.offset, 0);
    // A file that is stored in its inode has no holes.
    if body.inline.is_some() && range.end.max(state.end()) <= INLINE_FILE_BYTES_MAX as u64 {
        at = at.min(state.end());
    }
    for (begin, end) in covered.into_iter().chain([(range.end, range.end)]) {
        if begin > at {
            let has = held(map, file, ByteRange { offset: at, end: begin }, EXTENTS)?;
            bytes += (begin - at).saturating_sub(has.reserved + has.written);
        }
        at = at.max(end);
    }
    if bytes == 0 { Ok(None) } else { Ok(Some(Growth { owners: queries::owners(map, file, inode)?, bytes })) }
}

/// The state of one request's wait for other changes.
#[derive(Default)]
pub(crate) struct Timeout {
    end: Option<Instant>,
    has_flushed: bool,
}

/// Whether a command can add to any usage, other than by writing back data that was admitted.
fn may_grow(action: &Action) -> bool {
    match action {
        Action::Create(_)
        | Action::CreateUnnamed { .. }
        | Action::Stage { .. }
        | Action::Put(_)
        | Action::Link { .. } => true,
        Action::CloneRange { .. } | Action::Batch { .. } => true,
        Action::Arrival(ArrivalAction::Declare { .. }) => true,
        Action::Replica { action, .. } => action.receives(),
        Action::Space { space, .. } => *space != Space::Punch,
        Action::SetAttr { set, .. } => set.uid.is_some() || set.gid.is_some(),
        // S3 restores a version when it deletes a newer one.
        Action::Rename { exists: Exists::Restore, .. } => false,
        Action::Rename { from_dir, to_dir, exists, .. } => from_dir != to_dir || *exists == Exists::Whiteout,
        _ => false,
    }
}

impl Quotas<'_> {
    /// Reserves the growth of a write with the file's dirty data.
    pub(crate) fn admit_write(
        self,
        ctx: &Ctx,
        file: FileId,
        Growth { owners, bytes }: Growth,
        state: &mut State,
    ) -> Result<(), Refusal> {
        let quotas = self.state;
        let keys = quotas.books.lock().quotas_over(file.fs, owners);
        let need = keys.into_iter().map(|key| (key, Amount { bytes, files: 0 })).collect();
        let reservation = self.reserve(need, self.is_replay(ctx))?;
        match &mut state.quota {
            Some(earlier) => earlier.merge(reservation),
            none => *none = Some(reservation),
        }
        Ok(())
    }

    /// Whether an earlier run has admitted this request.
    pub(super) fn is_replay(self, ctx: &Ctx) -> bool {
        let uptime = self.core.clock.monotonic().saturating_sub(self.state.started);
        ctx.restores && uptime < self.core.options.grace + REPLAY_TIME
    }

    /// Call after a refusal, and try again if this succeeds. It flushes nothing itself, since the caller may
    /// hold a file's locks.
    pub(crate) async fn wait_for_quota(self, refusal: Refusal, wait: &mut Timeout) -> Result<(), FsError> {
        let refusal = match refusal {
            Refusal::Uncovered(resource, count) => {
                let (key, amount) = match resource {
                    Resource::Bytes(key) => (key, Amount { bytes: count, files: 0 }),
                    Resource::Files(key) => (key, Amount { bytes: 0, files: count }),
                    Resource::Space => return Err(FsError::NoSpace),
                };
                match Box::pin(self.core.peers().acquire(resource, count)).await? {
                    Verdict::Granted => return Ok(()),
                    Verdict::Exceeded => Refusal::Exceeded(key, amount),
                    _ => Refusal::Undecided(key),
                }
            }
            decided => decided,
        };
        let end = *wait.end.get_or_insert_with(|| Instant::now() + TIMEOUT);
        if let Refusal::Exceeded(key, amount) = refusal
            && Instant::now() < end
            && Box::pin(self.ask_recycle_bin(key, amount.both())).await?
        {
            return Ok(());
        }
        match refusal {
            Refusal::Undecided(key) if Instant::now() < end => {
                if !std::mem::replace(&mut wait.has_flushed, true) {
                    self.flush_soon(key);
                    self.core.peers().try_others(Upkeep::FlushQuota(key)).await;
                }
                tokio::time::sleep(POLL).await;
                Ok(())
            }
            _ => {
                self.state.refused.fetch_add(1, Ordering::Relaxed);
                Err(FsError::QuotaExceeded)
            }
        }
    }

    pub(crate) fn flush_soon(self, key: Key) {
        self.state.contend(key, TIMEOUT);
        let holds = |state: &State| !state.queued && state.quota.as_ref().is_some_and(|it| it.holds(key));
        for group in self.core.write_back().flush_groups(self.core.inodes.chosen(holds)) {
            group.iter().for_each(|active| active.state.lock().queued = true);
            self.core.maintenance().enqueue(Work::Flush(group));
        }
    }

    pub(super) async fn reserve_quota(self, need: Need) -> Result<Reservation, FsError> {
        let mut timeout = Timeout::default();
        loop {
            match self.reserve(need.clone(), false) {
                Ok(reservation) => return Ok(reservation),
                Err(refusal) => self.wait_for_quota(refusal, &mut timeout).await?,
            }
        }
    }

    /// Reserves what a command will add. Drop the reservation once the notes of its reply are entered.
    pub(crate) async fn admit(self, command: &Command) -> Result<Option<Reservation>, FsError> {
        if !may_grow(&command.action) || !self.state.apply_to(command.fs) {
            return Ok(None);
        }
        Box::pin(self.admit_growing(command)).await
    }

    async fn admit_growing(self, command: &Command) -> Result<Option<Reservation>, FsError> {
        let encoded = command.encode()?;
        let run = |map: &dyn OrderedMap| dry_run(map, &encoded);
        // First without waiting for transactions. The command may fail there because one has not finished.
        let notes = match self.core.query_stale(run).await? {
            Some(Applied { outcome: Ok(_), notes, .. }) => notes,
            _ => self.read_quotas(run).await?.map(|applied| applied.notes).unwrap_or_default(),
        };
        let changes = notes.into_iter().filter_map(|note| match note {
            Note::Usage { owner, before, after, .. } => Some((owner, before, after.amount)),
            Note::Quota(_) | Note::Relabel(_) => None,
        });
        let mut need = self.state.books.lock().need(command.fs, changes);
        if matches!(command.action, Action::Replica { .. }) {
            // The source enforces the quotas inside a filesystem. After a reversal, the quota on the whole
            // filesystem is also left from the time when this site served it.
            // The floor shows a promotion at either site, and such a snapshot that this site has served.
            let catalog = self.core.snapshots().catalog(command.fs);
            let is_reversed = catalog.state.replication.floor > 0
                && catalog.existing().any(|(_, it)| {
                    it.schedule.is_none()
                        && ["switch-", "diverged-"].iter().any(|kind| it.name.starts_with(kind))
                });
            need.retain(|((_, target), _)| {
                matches!((*target, is_reversed), (Target::Tenant(_), _) | (Target::Filesystem, false))
            });
        }
        if need.is_empty() {
            return Ok(None);
        }
        if let Action::Batch { root, steps } = &command.action
            && let Some(mut drawn) = self.draw_credit(FileId { fs: command.fs, ino: *root }, steps, &mut need)
        {
            drawn.merge(self.reserve_quota(need).await?);
            return Ok(Some(drawn));
        }
        if let Ok(reservation) = self.reserve(need.clone(), false) {
            return Ok(Some(reservation));
        }
        self.exempt(command, &mut need).await?;
        self.reserve_quota(need).await.map(Some)
    }

    /// Takes out of a need what must be possible in a full filesystem.
    async fn exempt(self, command: &Command, need: &mut Need) -> Result<(), FsError> {
        let file = |ino| FileId { fs: command.fs, ino };
        match &command.action {
            // The parts of an upload are deleted once they are joined.
            Action::CloneRange { from, .. } if command.cred.uid == 0 => {
                let name = Name::new(UPLOAD_PART).map_err(|_| FsError::Io)?;
                let part = || self.core.query(|map| system::of(map, file(*from), Some(&name)));
                if let (inode, Some(_)) = self.core.unlocked(part).await? {
                    let charged = self.state.books.lock().quotas_over(command.fs, Owners::of(&inode));
                    need.retain(|(key, _)| !charged.contains(key));
                }
            }
            // A file that was not relabelled yet only seems to enter its quota.
            Action::Rename { from_dir, to_dir, exists, .. } if *exists != Exists::Whiteout => {
                let old = self.directory_quotas(file(*from_dir)).await?;
                let crosses = old != self.directory_quotas(file(*to_dir)).await?;
                need.retain(|_| crosses);
            }
            // The record of a persistent SMB handle, without which a file could not even be deleted.
            Action::Put(namespace::Put { dir, source: PutSource::Content { .. }, values, .. })
                if values.iter().all(|(name, _)| name.as_bytes().starts_with(b"smb.")) =>
            {
                let is_system = self.is_in_system_directory(file(*dir)).await?;
                need.retain(|_| !is_system);
            }
            // A delete in a bucket with versions makes an empty file and directories there.
            Action::Create(namespace::Create { dir, .. })
            | Action::Put(namespace::Put { dir, .. })
            | Action::Stage { near: dir, .. } => {
                let is_system = self.is_in_system_directory(file(*dir)).await?;
                need.iter_mut().filter(|_| is_system).for_each(|(_, amount)| amount.files = 0);
            }
            _ => {}
        }
        Ok(())
    }

    async fn is_in_system_directory(self, mut dir: FileId) -> Result<bool, FsError> {
        let fs = dir.fs;
        let Some(top) = self.core.unlocked(|| self.core.query(|map| system::directory(map, fs))).await?
        else {
            return Ok(false);
        };
        for _ in 0..SYSTEM_DEPTH_MAX {
            if dir == top || dir.ino == InodeId::ROOT {
                break;
            }
            let inode = self.core.unlocked(|| self.core.query(|map| inode::inode(map, dir))).await?;
            dir.ino = inode.parent().unwrap_or(InodeId::ROOT);
        }
        Ok(dir == top)
    }
}

/// A dry run reads the shards at different moments, so records may not fit together. That is no damage: the
/// command itself will tell.
fn dry_run(map: &dyn OrderedMap, command: &Bytes) -> Answer<Option<Applied>> {
    match queries::dry_run(map, command) {
        Err(QueryError::Map(MapError::Broken(_) | MapError::Inconsistent(_))) => Ok(None),
        ran => ran.map(Some),
    }
}
