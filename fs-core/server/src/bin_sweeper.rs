//! Purges the entries of recycle bins: when they expire, when space runs out, and on request. It runs at the first
//! owner, and keeps no state that a restart would need.

use crate::Coherent;
use crate::recall::coherent::recycle;
use frontend::{BinEntry, BinWalk, Frontend, Holder, ReflinkTally, Shortage};
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{FileId, FileKind, Flags, FsError, FsId, Time};
use vfs::FsResult;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A filesystem is checked for expired entries ten times in their lifetime, and at least this often.
const EXPIRY_PERIOD_SECONDS_MAX: u64 = 3600;
/// The time for compaction to free what one purge has left in shared stripes, before the next. A shortage of metadata
/// space must also last this long, because it often has another cause.
const SETTLE_TIME: Duration = Duration::from_secs(60);
/// The same when writes are about to fail.
const URGENT_SETTLE_TIME: Duration = Duration::from_secs(3);
/// The files in one purge for metadata space.
const METADATA_PURGE_FILES: u64 = 10_000;
/// A pass ends when this many purges have failed, since the cause is then not in the entries.
const FAILURES_MAX: usize = 16;
/// The kinds of snapshots that go by themselves, in the order in which their entries are purged.
const ROTATING: [Holder; 2] = [Holder::Replication, Holder::Schedule];

/// Purges entries of recycle bins, after recalling them from clients.
pub struct BinSweeper {
    /// The first owner's frontend.
    pub files: Arc<Frontend>,
    /// The coherence layer above it.
    pub shared: Arc<Coherent>,
}

type WeakSweeper = (Weak<Frontend>, Weak<Coherent>);

/// Waits for the next poll. `None` once the server has been dropped.
async fn poll(weak: &WeakSweeper) -> Option<BinSweeper> {
    env::ticks::tick(POLL_INTERVAL).await;
    Some(BinSweeper { files: weak.0.upgrade()?, shared: weak.1.upgrade()? })
}

/// An age in milliseconds, rounded down to 8 significant bits, so that a table by age is bounded.
fn age_class(now: Time, deleted: Time) -> u64 {
    let millis = |it: Time| {
        env::steady::dated(it.seconds)
            .saturating_mul(1000)
            .saturating_add(i64::from(it.nanoseconds / 1_000_000))
    };
    let age = u64::try_from(millis(now).saturating_sub(millis(deleted))).unwrap_or(0);
    let dropped = (u64::BITS - age.leading_zeros()).saturating_sub(8);
    (age >> dropped) << dropped
}

async fn follow_expiry(weak: WeakSweeper) {
    let mut swept = BTreeMap::<FsId, Instant>::new();
    while let Some(this) = poll(&weak).await {
        let bins = this.files.recycle_bins();
        swept.retain(|fs, _| bins.apply_to(*fs));
        for fs in bins.filesystems() {
            let Ok(Some(keep_seconds)) = bins.keep_seconds(fs).await else { continue };
            let period = Duration::from_secs((keep_seconds / 10).min(EXPIRY_PERIOD_SECONDS_MAX));
            if swept.get(&fs).is_some_and(|last| last.elapsed() < period) {
                continue;
            }
            let result = this.expire(fs).await;
            this.files.maintenance().note_outcome("expiry of the recycle bin", Some(fs), result.err());
            if let Err(error) = result {
                tracing::warn!(%error, fs = fs.0, "cannot expire the recycle bin: its entries stay until the next pass");
            }
            swept.insert(fs, Instant::now());
        }
    }
}

async fn follow_space(weak: WeakSweeper) {
    let (mut purged, mut metadata_was_ample) = (None::<Instant>, Instant::now());
    let mut at_start = None;
    while let Some(this) = poll(&weak).await {
        let inherited = at_start.get_or_insert_with(|| ROTATING.map(|it| this.newest_snapshots(it)));
        let bins = this.files.recycle_bins();
        let shortage =
            if bins.filesystems().is_empty() { None } else { bins.shortage().await.ok().flatten() };
        if shortage != Some(Shortage::Metadata) {
            metadata_was_ample = Instant::now();
        }
        let Some(shortage) = shortage else { continue };
        let pause = match shortage {
            Shortage::Metadata if metadata_was_ample.elapsed() < SETTLE_TIME => continue,
            Shortage::Data { is_urgent: true, .. } => URGENT_SETTLE_TIME,
            _ => SETTLE_TIME,
        };
        if purged.is_some_and(|last| last.elapsed() < pause) {
            continue;
        }
        if matches!(shortage, Shortage::Data { .. })
            && logged(this.estimate_pinned(inherited).await).is_none()
        {
            purged = Some(Instant::now());
            continue;
        }
        let entries = this.make_space(shortage).await;
        if entries > 0 {
            tracing::warn!(entries, "space is low: the oldest entries of recycle bins were purged early");
        }
        purged = Some(Instant::now());
    }
}

async fn follow_quotas(weak: WeakSweeper) {
    while let Some(this) = poll(&weak).await {
        let quotas = this.files.quotas();
        for demand in quotas.take_demands() {
            if let Some(shortage) = quotas.shortage(&demand) {
                let entries = this.make_space(shortage).await;
                if entries == 0 {
                    continue;
                }
                tracing::info!(
                    entries,
                    "a quota is full: its oldest entries in the recycle bin were purged early"
                );
                // The space of a large file returns in the background.
                let begun = Instant::now();
                while quotas.shortage(&demand).is_some() && begun.elapsed() < URGENT_SETTLE_TIME {
                    sleep(POLL_INTERVAL / 20).await;
                }
            }
            demand.satisfy();
        }
    }
}

fn logged<T>(result: FsResult<T>) -> Option<T> {
    result.inspect_err(|error| tracing::warn!(%error, "a recycle bin cannot yield its space now")).ok()
}

/// The next entry of a walk, which passes over a directory that cannot be read.
async fn next_readable(walk: &mut BinWalk, failures: &mut Vec<FsError>) -> FsResult<Option<BinEntry>> {
    loop {
        match walk.next_entry().await {
            Err(FsError::Io) if failures.len() < FAILURES_MAX => failures.push(FsError::Io),
            next => return next,
        }
    }
}

impl BinSweeper {
    /// Starts the background work, which ends when the server is dropped.
    pub fn start(&self) {
        let weak = (Arc::downgrade(&self.files), Arc::downgrade(&self.shared));
        env::spawn(follow_expiry(weak.clone()));
        env::spawn(follow_quotas(weak.clone()));
        env::spawn(follow_space(weak));
    }

    /// Removes an entry for good. Returns `false` if it is gone, restored, changed, protected or not empty.
    ///
    /// # Errors
    /// The shards take no command now.
    #[env::boxed]
    pub async fn purge(&self, entry: &BinEntry) -> FsResult<bool> {
        recycle::purge(&self.shared, entry).await
    }

    /// [`Self::purge`] within a pass, which one entry does not end.
    async fn try_purge(&self, entry: &BinEntry, failures: &mut Vec<FsError>) -> FsResult<bool> {
        match self.purge(entry).await {
            Err(error) if failures.len() < FAILURES_MAX => {
                tracing::warn!(%error, file = %entry.attr.file, "cannot purge an entry of a recycle bin");
                failures.push(error);
                Ok(false)
            }
            purged => purged,
        }
    }

    async fn expire(&self, fs: FsId) -> FsResult<()> {
        let bins = self.files.recycle_bins();
        let (mut walk, mut failures) = (bins.walk(fs).await?, Vec::new());
        while let Some(entry) = next_readable(&mut walk, &mut failures).await? {
            // An administrator may correct the time during a long pass.
            let Some(keep_seconds) = bins.keep_seconds(fs).await? else { break };
            if entry.is_bin {
                // A directory's project changes without a request.
                recycle::refresh(&self.shared, entry.origin, false).await;
                self.try_purge(&entry, &mut failures).await?;
            } else if env::steady::dated(entry.deleted.seconds).saturating_add_unsigned(keep_seconds)
                < env::steady::earliest(bins.now().seconds)
            {
                self.try_purge(&entry, &mut failures).await?;
            }
        }
        // The owners drop a recycle bin that is off and empty, or whose filesystem is gone.
        bins.reload(fs);
        failures.pop().map_or(Ok(()), Err)
    }

    /// What the purge of an entry would free by its attributes; `None` if this shortage must not purge it.
    fn gain(&self, shortage: Shortage, entry: &BinEntry) -> Option<u64> {
        let attr = &entry.attr;
        let is_linked = attr.kind != FileKind::Directory && attr.links > 1;
        let frees = u64::from(!(is_linked || entry.is_bin || attr.flags.has(Flags::PROTECTING)));
        match shortage {
            Shortage::Data { .. } if attr.kind == FileKind::Directory => None,
            Shortage::Data { .. } => Some(frees * attr.used),
            Shortage::Metadata => Some(frees),
            Shortage::Quota { key, .. } if !self.files.quotas().is_charged(key, attr) => None,
            Shortage::Quota { of_files: true, .. } => Some(frees),
            Shortage::Quota { .. } => Some(frees * attr.used).filter(|bytes| *bytes > 0),
        }
    }

    /// [`Self::gain`] without what `snapshot`, clones, live reflinks and the object tier hold.
    async fn relief(
        &self,
        shortage: Shortage,
        entry: &BinEntry,
        snapshot: Option<FsId>,
        tally: &mut ReflinkTally,
    ) -> FsResult<Option<u64>> {
        let Some(gain) = self.gain(shortage, entry) else { return Ok(None) };
        let bins = self.files.recycle_bins();
        let found = match shortage {
            // A quota counts a file wherever its data are.
            Shortage::Quota { .. } => Ok(Some(gain)),
            Shortage::Metadata => {
                bins.frees_metadata(entry, snapshot).await.map(|frees| frees.then_some(gain))
            }
            Shortage::Data { .. } if entry.attr.links > 1 || entry.attr.flags.has(Flags::PROTECTING) => {
                Ok(None)
            }
            Shortage::Data { .. } => {
                bins.freed_bytes(entry, snapshot, tally).await.map(|bytes| (bytes > 0).then_some(bytes))
            }
        };
        match found {
            // An entry that is gone or damaged does not end the pass.
            Err(FsError::Stale | FsError::Io) => Ok(None),
            found => found,
        }
    }

    /// The directories from whose bins a client may be copying entries that this shortage would purge.
    async fn bins_with_readers(&self, shortage: Shortage, fs: FsId) -> FsResult<HashSet<FileId>> {
        let (bins, mut found) = (self.files.recycle_bins(), HashSet::new());
        let mut walk = bins.walk(fs).await?;
        while let Some(entry) = next_readable(&mut walk, &mut Vec::new()).await? {
            if !found.contains(&entry.origin)
                && self.gain(shortage, &entry).is_some()
                && bins.has_reader(&entry).await?
            {
                found.insert(entry.origin);
            }
        }
        Ok(found)
    }

    /// The newest snapshot of this kind, by filesystem with a recycle bin.
    fn newest_snapshots(&self, holder: Holder) -> BTreeMap<FsId, FsId> {
        let bins = self.files.recycle_bins();
        let newest = |fs: FsId| Some((fs, bins.newest_snapshot(fs, |it| it == holder)?));
        bins.filesystems().into_iter().filter_map(newest).collect()
    }

    /// What an earlier owner has purged is not stored. So all that only snapshots hold counts as purged, until the
    /// snapshots `inherited` from that owner are gone. Each is counted once.
    async fn estimate_pinned(&self, inherited: &mut [BTreeMap<FsId, FsId>; 2]) -> FsResult<()> {
        for (index, newest) in inherited.iter_mut().enumerate() {
            while let Some((&fs, &snapshot)) = newest.first_key_value() {
                let bytes = self.files.snapshots().preserved_bytes(fs).await?;
                if bytes > 0 && self.files.snapshots().list(fs).snapshots.iter().any(|it| it.id == snapshot) {
                    self.files.recycle_bins().note_pinned(fs, ROTATING[index], snapshot, bytes);
                }
                newest.remove(&fs);
            }
        }
        Ok(())
    }

    /// Purges entries that relieve a shortage, and returns their number.
    ///
    /// Entries that no snapshot has go first. Snapshots that are replaced regularly would hold the others until they
    /// expire, so these go next. Their space returns later, and counts as freed until then.
    async fn make_space(&self, shortage: Shortage) -> u64 {
        let bins = self.files.recycle_bins();
        let (mut entries, freed) = self.purge_oldest(shortage, bins.filesystems(), None).await;
        let Shortage::Data { bytes: wanted, is_urgent } = shortage else { return entries };
        let mut bytes = freed.into_values().fold(wanted, u64::saturating_sub);
        for holder in ROTATING {
            let newest = self.newest_snapshots(holder);
            bytes = newest.keys().map(|fs| bins.pinned_bytes(*fs, holder)).fold(bytes, u64::saturating_sub);
            if bytes == 0 {
                break;
            }
            let filesystems: Vec<FsId> = newest.keys().copied().collect();
            let (more, gains) =
                self.purge_oldest(Shortage::Data { bytes, is_urgent }, filesystems, Some(holder)).await;
            entries += more;
            for (fs, snapshot) in newest {
                if let Some(pinned @ 1..) = gains.get(&fs).copied() {
                    bins.note_pinned(fs, holder, snapshot, pinned);
                    bytes = bytes.saturating_sub(pinned);
                }
            }
        }
        entries
    }

    /// Purges the oldest entries that no snapshot beyond the kind `ignored` has, and returns their number and their
    /// gain by filesystem. One walk finds the age from which on there is enough.
    /// A filesystem that fails does not stop the others.
    async fn purge_oldest(
        &self,
        shortage: Shortage,
        mut filesystems: Vec<FsId>,
        ignored: Option<Holder>,
    ) -> (u64, BTreeMap<FsId, u64>) {
        let bins = self.files.recycle_bins();
        let now = bins.now();
        let (least, mut wanted) = match shortage {
            Shortage::Data { bytes, .. } => (0, bytes),
            Shortage::Metadata => (0, METADATA_PURGE_FILES),
            Shortage::Quota { key, needed, margin, .. } => {
                filesystems.retain(|fs| self.files.quotas().spans(key, *fs));
                (needed, needed.saturating_add(margin))
            }
        };
        let mut spared = HashSet::new();
        for fs in std::mem::take(&mut filesystems) {
            if let Some(found) = logged(self.bins_with_readers(shortage, fs).await) {
                spared.extend(found);
                filesystems.push(fs);
            }
        }
        let snapshot_of = |fs: FsId| bins.newest_snapshot(fs, |it| Some(it) > ignored);
        let mut tally = ReflinkTally::default();
        let mut by_age = BTreeMap::<u64, u64>::new();
        for fs in filesystems.clone() {
            let Some(mut walk) = logged(bins.walk(fs).await) else { continue };
            let snapshot = snapshot_of(fs);
            while let Some(Some(entry)) = logged(next_readable(&mut walk, &mut Vec::new()).await) {
                if spared.contains(&entry.origin) {
                    continue;
                }
                let Some(gain) = logged(self.relief(shortage, &entry, snapshot, &mut tally).await) else {
                    break;
                };
                let sum = by_age.entry(age_class(now, entry.deleted)).or_default();
                *sum = sum.saturating_add(gain.unwrap_or(0));
            }
        }
        if by_age.values().copied().fold(0, u64::saturating_add) < least {
            return (0, BTreeMap::new());
        }
        let (mut youngest, mut purged, mut gained) = (0, 0, BTreeMap::<FsId, u64>::new());
        for (age, sum) in by_age.into_iter().rev() {
            if sum >= wanted {
                youngest = age;
                break;
            }
            wanted -= sum;
        }
        for fs in filesystems {
            let mut failures = Vec::new();
            let Some(mut walk) = logged(bins.walk(fs).await) else { continue };
            let snapshot = snapshot_of(fs);
            while let Some(Some(entry)) = logged(next_readable(&mut walk, &mut Vec::new()).await) {
                let age = age_class(now, entry.deleted);
                let is_due = age > youngest || (age == youngest && wanted > 0);
                if !is_due || spared.contains(&entry.origin) {
                    continue;
                }
                let Some(gain) = logged(self.relief(shortage, &entry, snapshot, &mut tally).await) else {
                    break;
                };
                let Some(gain) = gain else { continue };
                let Some(is_purged) = logged(self.try_purge(&entry, &mut failures).await) else { break };
                purged += u64::from(is_purged && !entry.is_bin);
                let sum = gained.entry(fs).or_default();
                *sum = sum.saturating_add(gain * u64::from(is_purged));
                if is_purged && age == youngest {
                    wanted = wanted.saturating_sub(gain);
                }
            }
        }
        (purged, gained)
    }
}
