//! The schedule of each source. A round connects, takes a snapshot unless one waits, and sends it.

use super::history::{self, REGULAR, SWITCH};
use super::tables::SourceRow;
use super::transport::{Request, Uplink};
use super::{Site, carried, internal};
use crate::archives::refused;
use admin::errors::{conflict, failed};
use admin::{ControlError, ReplicationSource};
use env::SpawnIn;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use types::{FsError, FsId};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between a failed round and the next.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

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
}

impl Rounds {
    fn with<T>(&self, fs: FsId, use_it: impl FnOnce(&mut Progress) -> T) -> T {
        use_it(self.all.lock().entry(fs).or_default())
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
    site.rounds.with(row.fs(), |it| ReplicationSource {
        to: row.to.clone(),
        every_seconds: row.every_seconds,
        bandwidth: row.bandwidth,
        users: row.users,
        pending,
        sent_bytes: it.sent_bytes.load(Ordering::Relaxed),
        error: it.error.clone(),
        settings_error: it.settings_error.clone(),
    })
}

pub(super) fn pending(site: &Site, row: &SourceRow) -> Vec<String> {
    history::pending(&site.snapshots(row.fs()), row.confirmed.as_deref(), site.is_read_only(row.fs()))
}

fn is_due(site: &Site, row: &SourceRow) -> bool {
    // After a switch is undone, the replica must soon learn that it no longer has the last word.
    let is_outdated = row.confirmed.as_deref().is_none_or(|name| history::is_named(name, SWITCH))
        || site.now().abs_diff(row.since) >= row.every_seconds;
    !row.paused && ((is_outdated && !site.is_read_only(row.fs())) || !pending(site, row).is_empty())
}

/// Runs the rounds of all sources, at most one of each at a time.
pub(super) async fn run(site: Arc<Site>) {
    let mut tasks = JoinSet::new();
    loop {
        start_due(&site, &mut tasks);
        tokio::select! {
            _ = timeout(POLL_INTERVAL, site.rounds.wake.notified()) => {}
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

async fn round(site: &Site, row: &SourceRow) -> Result<(), ControlError> {
    // Connecting comes first, so that no snapshots pile up during an outage.
    let (fs, link) = (row.fs(), Arc::new(connect(site, row).await?));
    if pending(site, row).is_empty() && !site.is_read_only(fs) {
        take_snapshot(site, fs).await?;
    }
    let Some(newest) = pending(site, row).pop() else { return Err(conflict("the snapshot to send is gone")) };
    let settings_error = match carried::collect(site, row).await {
        Ok(settings) => link.request(Request::Settings, settings).await.err(),
        Err(error) => Some(error.message),
    };
    site.rounds.with(fs, |it| it.settings_error = settings_error);
    let unfinished = site.engine.unfinished(fs, &*link).await.map_err(refused)?;
    // The receiver can ask only for a snapshot that was taken for it.
    let found = site.snapshots(fs).into_iter().find(|it| {
        it.name == newest || (unfinished.as_ref() == Some(&it.name) && history::is_own(it, REGULAR))
    });
    let (name, since) = found
        .map(|it| (it.name, it.created.seconds))
        .ok_or_else(|| conflict("the snapshot to send is gone"))?;
    site.engine.send(fs, &name, link).await.map_err(refused)?;
    let token = row.token.clone();
    let confirm = move |old: Option<SourceRow>| -> Result<Option<SourceRow>, ControlError> {
        Ok(match old {
            Some(old) if old.token == token => {
                Some(SourceRow { confirmed: Some(name.clone()), since, ..old })
            }
            other => other,
        })
    };
    site.local.change_source(fs, Box::new(confirm)).await
}
