//! The schedule of each source. A round connects, takes a snapshot unless one waits, and sends it.

use super::history::{self, REGULAR, SWITCH};
use super::tables::SourceRow;
use super::transport::Uplink;
use super::{Site, carried, internal};
use crate::archives::refused;
use admin::errors::{conflict, failed};
use admin::{ControlError, ReplicationSource};
use archive::message::Confirmed;
use archive::{ArchiveError, SendOptions};
use env::SpawnIn;
use frontend::SnapshotInfo;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout_at};
use types::{FsError, FsId};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between a failed round and the next.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// A newer snapshot discards the part of a blocked one that has arrived. So it waits this many times as long as that
/// part took, and at least one period.
const BLOCKED_WAIT_FACTOR: u32 = 10;

/// The state of the sources in this tenure.
#[derive(Default)]
pub(super) struct Rounds {
    all: Mutex<BTreeMap<FsId, Progress>>,
    wake: Notify,
}

#[derive(Default)]
struct Progress {
    task: Option<AbortHandle>,
    sent_bytes: Arc<AtomicU64>,
    /// Of the rounds since the last that succeeded.
    failures: u32,
    retry_at: Option<Instant>,
    error: Option<String>,
    settings_error: Option<String>,
    trouble: Trouble,
    /// Whether a round has taken a snapshot since the last one arrived.
    has_taken: bool,
    /// The last snapshot that was blocked.
    blocked: Option<String>,
    /// When a new snapshot replaces the blocked one.
    replace_at: Option<Instant>,
}

/// What needs an administrator. Unlike an error, it stays until a snapshot arrives.
#[derive(Clone, Default)]
pub(super) struct Trouble {
    pub(super) diverged: Option<String>,
    pub(super) blocked: Option<String>,
    pub(super) missing_files: Vec<String>,
}

impl Rounds {
    fn with<T>(&self, fs: FsId, use_it: impl FnOnce(&mut Progress) -> T) -> T {
        use_it(self.all.lock().entry(fs).or_default())
    }

    pub(super) fn trouble(&self, fs: FsId) -> Trouble {
        self.with(fs, |it| it.trouble.clone())
    }

    /// Starts a round that is due, without the pause after a failure.
    pub(super) fn hurry(&self, fs: FsId) {
        self.with(fs, |it| (it.failures, it.retry_at, it.error) = (0, None, None));
        self.wake.notify_one();
    }

    /// Ends a running round after its source has changed. The next one resumes the transfer.
    pub(super) fn restart(&self, fs: FsId) {
        self.with(fs, |it| it.task.iter().for_each(AbortHandle::abort));
        self.hurry(fs);
    }

    fn record(&self, row: &SourceRow, outcome: Result<(), ControlError>) {
        let Err(error) = outcome else { return self.hurry(row.fs()) };
        self.with(row.fs(), |it| {
            // One failure is not reported: a late request of an interrupted round can end the next one's transfer.
            if it.failures == 0 {
                tracing::warn!(%error, filesystem = %row.filesystem, "replication failed; will retry");
            } else {
                it.retry_at = Some(Instant::now() + Duration::from_secs(1 << (it.failures - 1).min(5)));
                it.error = Some(error.message);
            }
            it.failures = it.failures.saturating_add(1);
        });
    }
}

pub(super) fn report(site: &Site, row: &SourceRow) -> ReplicationSource {
    let pending = pending(site, row);
    let holds_up_switch = row.paused && site.is_read_only(row.fs()) && !pending.is_empty();
    site.rounds.with(row.fs(), |it| ReplicationSource {
        to: row.to.clone(),
        every_seconds: row.every_seconds,
        bandwidth: row.bandwidth,
        users: row.users,
        pending,
        sent_bytes: it.sent_bytes.load(Ordering::Relaxed),
        error: if holds_up_switch {
            Some("the replication is paused: resume it".to_owned())
        } else {
            it.error.clone()
        },
        settings_error: it.settings_error.clone(),
    })
}

pub(super) fn pending(site: &Site, row: &SourceRow) -> Vec<String> {
    history::pending(&site.snapshots(row.fs()), row.confirmed.as_deref(), site.is_read_only(row.fs()))
}

fn is_due(site: &Site, row: &SourceRow) -> bool {
    // After a switch is undone, the replica must soon learn that it no longer has the last word.
    let is_outdated = row.confirmed.as_deref().is_none_or(|name| history::is_named(name, SWITCH))
        || site.wall_time().abs_diff(row.since) >= row.every_seconds;
    // The space of entries that a full recycle bin has purged returns with the next snapshot.
    let pins_space = site
        .files
        .recycle_bins()
        .pinning_snapshot(row.fs(), frontend::Holder::Replication)
        .is_some_and(|id| {
            site.snapshots(row.fs()).iter().any(|it| it.id == id && row.confirmed.as_ref() == Some(&it.name))
        });
    !row.paused
        && (((is_outdated || pins_space) && !site.is_read_only(row.fs())) || !pending(site, row).is_empty())
}

/// Runs the rounds of all sources, at most one of each at a time.
pub(super) async fn run(site: Arc<Site>) {
    let mut tasks = JoinSet::new();
    loop {
        start_due(&site, &mut tasks);
        tokio::select! {
            _ = timeout_at(env::ticks::next(POLL_INTERVAL), site.rounds.wake.notified()) => {}
            Some(_) = tasks.join_next() => {}
        }
    }
}

fn start_due(site: &Arc<Site>, tasks: &mut JoinSet<()>) {
    // The rows are read under the lock, so that no round starts with a row from before a `restart` or a confirmation.
    let mut all = site.rounds.all.lock();
    for progress in all.values_mut() {
        progress.task = progress.task.take().filter(|task| !task.is_finished());
    }
    let rows = site.local.sources.rows();
    all.retain(|fs, it| it.task.is_some() || rows.iter().any(|row| row.fs() == *fs));
    for row in rows {
        let progress = all.entry(row.fs()).or_default();
        if progress.task.is_none()
            && progress.retry_at.is_none_or(|at| at <= Instant::now())
            && is_due(site, &row)
        {
            let site = site.clone();
            progress.task = Some(tasks.spawn_boxed(async move {
                let outcome = round(&site, &row).await;
                if outcome.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
                site.rounds.record(&row, outcome);
            }));
        }
    }
}

pub(super) async fn connect(site: &Site, row: &SourceRow) -> Result<Uplink, ControlError> {
    let is_encrypted = site.is_encrypted(row.fs()).await?;
    let sent_bytes = site.rounds.with(row.fs(), |it| it.sent_bytes.clone());
    Uplink::connect(row, is_encrypted, sent_bytes).await
}

/// Takes a regular snapshot, and returns its name. It runs to its end even if the caller does not.
pub(super) async fn take_snapshot(site: &Site, fs: FsId) -> Result<String, ControlError> {
    let (shared, name) = (site.shared.clone(), history::new_name(REGULAR, site.now()));
    let taking = env::spawn(async move { shared.create_snapshot(fs, &name, None).await });
    match taking.await.map_err(internal)? {
        Ok(snapshot) => Ok(snapshot.name),
        Err(FsError::QuotaExceeded) => {
            Err(conflict("the source has too many snapshots, or those of its tenant exceed its capacity"))
        }
        Err(error) => Err(failed("cannot take a snapshot", error)),
    }
}

/// Whether a snapshot waits. Once the confirmed snapshot is deleted, older ones seem to wait too.
fn has_new_snapshot(site: &Site, row: &SourceRow) -> bool {
    let (all, newest) = (site.snapshots(row.fs()), pending(site, row).pop());
    let find = |name: &String| all.iter().find(|it| it.name == *name);
    let Some(newest) = newest.as_ref().and_then(find) else { return false };
    let may_be_older =
        newest.created.seconds <= row.since && row.confirmed.as_ref().is_some_and(|it| find(it).is_none());
    // With a clock that is behind, a snapshot in every retry would pile up.
    !may_be_older || site.rounds.with(row.fs(), |it| it.has_taken)
}

/// Sends one snapshot, and records what the alerts need.
async fn send(
    site: &Site,
    row: &SourceRow,
    snapshot: &SnapshotInfo,
    link: &Arc<Uplink>,
) -> Result<(), ArchiveError> {
    let options = SendOptions {
        confirmed: row.confirmed.clone().map(|name| Confirmed { name, created: row.since }),
        // A switch promises that nothing is lost.
        skips_unreadable: !history::is_own(snapshot, SWITCH),
    };
    let begun = Instant::now();
    let outcome = site.engine.send(row.fs(), &snapshot.name, link.clone(), options).await;
    site.rounds.with(row.fs(), |it| match outcome {
        Ok(sent) => {
            it.trouble = Trouble { missing_files: sent.missing_files, ..Trouble::default() };
            (it.blocked, it.replace_at, it.has_taken) = (None, None, false);
            Ok(())
        }
        Err(ArchiveError::Blocked(why)) => {
            let why = format!("snapshot {} cannot be sent: {why}", snapshot.name);
            let wait = Duration::from_secs(row.every_seconds).max(begun.elapsed() * BLOCKED_WAIT_FACTOR);
            it.replace_at.get_or_insert(Instant::now() + wait);
            (it.trouble.blocked, it.trouble.diverged) = (Some(why.clone()), None);
            Err(ArchiveError::Blocked(why))
        }
        Err(error) => {
            // The snapshot may have arrived.
            it.blocked = None;
            if let ArchiveError::Diverged(why) = &error {
                it.trouble.diverged = Some(why.clone());
            }
            Err(error)
        }
    })
}

/// Deletes the snapshot that was blocked before `newest`, so that blocked snapshots do not pile up.
async fn drop_blocked(site: &Site, fs: FsId, newest: &str) {
    let older = site.rounds.with(fs, |it| it.blocked.replace(newest.to_owned()));
    if let Some(older) = older.filter(|name| name != newest && history::is_named(name, REGULAR))
        && let Err(error) = site.shared.delete_snapshot(fs, &older).await
    {
        tracing::debug!(%error, snapshot = %older, "a blocked snapshot stays until a newer one has arrived");
    }
}

async fn round(site: &Site, row: &SourceRow) -> Result<(), ControlError> {
    // Connecting comes first, so that no snapshots pile up during an outage.
    let (fs, link) = (row.fs(), Arc::new(connect(site, row).await?));
    let is_overdue = site.rounds.with(fs, |it| it.replace_at.take_if(|at| *at <= Instant::now()).is_some());
    if (is_overdue || !has_new_snapshot(site, row)) && !site.is_read_only(fs) {
        take_snapshot(site, fs).await?;
        site.rounds.with(fs, |it| it.has_taken = true);
    }
    let Some(newest) = pending(site, row).pop() else { return Err(conflict("the snapshot to send is gone")) };
    let settings_error = carried::send(site, row, &link).await;
    site.rounds.with(fs, |it| it.settings_error = settings_error);
    let unfinished = site.engine.unfinished(fs, &*link).await.map_err(refused)?;
    // The receiver can ask only for a snapshot that was taken for it.
    let all = site.snapshots(fs);
    let newest =
        all.iter().find(|it| it.name == newest).ok_or_else(|| conflict("the snapshot to send is gone"))?;
    let resumed = all.iter().find(|it| {
        it.id < newest.id && unfinished.as_ref() == Some(&it.name) && history::is_own(it, REGULAR)
    });
    let mut snapshot = resumed.unwrap_or(newest);
    let mut outcome = send(site, row, snapshot, &link).await;
    if resumed.is_some() && matches!(outcome, Err(ArchiveError::Blocked(_))) {
        site.rounds.with(fs, |it| it.replace_at = None);
        snapshot = newest;
        outcome = send(site, row, snapshot, &link).await;
    }
    if matches!(outcome, Err(ArchiveError::Blocked(_))) {
        drop_blocked(site, fs, &snapshot.name).await;
    }
    outcome.map_err(refused)?;
    let (name, since) = (snapshot.name.clone(), snapshot.created.seconds);
    let (token, renewed) = (row.token.clone(), link.renewed_token());
    let confirm = move |old: Option<SourceRow>| -> Result<Option<SourceRow>, ControlError> {
        Ok(match old {
            Some(old) if old.token == token => {
                Some(SourceRow { token: renewed.clone(), confirmed: Some(name.clone()), since, ..old })
            }
            other => other,
        })
    };
    site.local.change_source(fs, Box::new(confirm)).await
}
