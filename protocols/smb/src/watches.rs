//! The server's watches on directories, and the task that fetches their events from the core.
//!
//! The core keeps the watches in memory only. When it has lost them, or a reply that may have held events, the server
//! adds them all again and tells each client to list its directory.

use crate::names;
use crate::server::Server;
use parking_lot::Mutex;
use smb_wire::chain::Chain;
use smb_wire::{SmbResult, Status};
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};
use types::{Cred, FileId, FsError};
use vfs::{EntryChange, FsResult, UseWatcher, WatchChange, WatchEvent, WatchOp};

/// Per server.
const WATCHES_MAX: usize = 16_384;
/// The changes that one watch keeps between two requests.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// How often the watches are offered to a core that does not take them, and how often an idle task wakes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// What an open watches. The first request on the open decides.
pub(crate) struct Subject {
    pub(crate) dir: FileId,
    pub(crate) recursive: bool,
    pub(crate) filter: u32,
    pub(crate) cred: Cred,
    /// The share's veto patterns.
    pub(crate) veto: Vec<String>,
    /// The size of the request's buffer. With 0 the client only ever hears that something has changed.
    pub(crate) buffer_bytes: usize,
}

pub(crate) struct Watch {
    id: u64,
    pub(crate) subject: Subject,
    /// The core has had this watch, so it may have missed events if it is added again.
    was_added: AtomicBool,
    pub(crate) state: Mutex<Pending>,
    pub(crate) changed: Notify,
    ended: Arc<Notify>,
}

/// What a watch has to report, and to which requests.
#[derive(Default)]
pub(crate) struct Pending {
    changes: Chain,
    /// The last entry of `changes`, which is not repeated.
    last: Option<(u32, String)>,
    overflowed: bool,
    is_deleted: bool,
    /// The waiting requests, oldest first.
    pub(crate) requests: VecDeque<u64>,
}

impl Pending {
    /// The status and output of a reply, if there is anything to report.
    pub(crate) fn take(&mut self, output_max: usize) -> Option<SmbResult<(Status, Chain)>> {
        if !self.overflowed && self.last.is_none() {
            // A pending delete can be cancelled, so the next request waits again.
            return std::mem::take(&mut self.is_deleted).then_some(Err(Status::DELETE_PENDING));
        }
        let (changes, overflowed) = (std::mem::take(&mut self.changes), std::mem::take(&mut self.overflowed));
        self.last = None;
        Some(Ok(if overflowed || changes.bytes().len() > output_max {
            (Status::NOTIFY_ENUM_DIR, Chain::default())
        } else {
            (Status::SUCCESS, changes)
        }))
    }
}

impl Watch {
    /// Records changes in one step, so that both halves of a rename are in one reply.
    fn record<'a>(&self, changes: impl IntoIterator<Item = &'a WatchChange>) {
        let mut state = self.state.lock();
        for change in changes {
            match change {
                WatchChange::Deleted => state.is_deleted = true,
                WatchChange::Overflow => state.overflowed = true,
                WatchChange::Entry { action, path } => {
                    if path.iter().any(|name| crate::wildcard::is_vetoed(&self.subject.veto, name)) {
                        continue;
                    }
                    let path: Vec<String> = path.iter().map(names::spelled).collect();
                    let entry = (action_code(*action), path.join("\\"));
                    if state.last.as_ref() != Some(&entry) {
                        let bytes_max = self.subject.buffer_bytes.min(BUFFER_BYTES_MAX);
                        let fits = state.changes.push_change(entry.0, &entry.1, bytes_max);
                        (state.overflowed, state.last) = (state.overflowed || !fits, Some(entry));
                    }
                }
            }
        }
        self.changed.notify_waiters();
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.ended.notify_one();
    }
}

/// FILE_ACTION_* (MS-FSCC 2.7.1).
fn action_code(action: EntryChange) -> u32 {
    match action {
        EntryChange::Added => 1,
        EntryChange::Removed => 2,
        EntryChange::Modified => 3,
        EntryChange::RenamedFrom => 4,
        EntryChange::RenamedTo => 5,
    }
}

pub(crate) struct Watches {
    table: Mutex<HashMap<u64, Weak<Watch>>>,
    /// The watcher in the core that has all watches of `table`.
    watcher: watch::Sender<Option<u128>>,
    /// Held while `watcher` or its watches are changed.
    changing: AsyncMutex<()>,
    ended: Arc<Notify>,
}

impl Default for Watches {
    fn default() -> Watches {
        let watcher = watch::Sender::new(None);
        Watches { table: Mutex::default(), watcher, changing: AsyncMutex::default(), ended: Arc::default() }
    }
}

impl Server {
    /// A watch that records nothing until [`Server::start_watch`], and ends when it is dropped.
    pub(crate) fn new_watch(&self, subject: Subject) -> Arc<Watch> {
        let (id, ended) = (self.next_id(), self.watches.ended.clone());
        Arc::new(Watch {
            id,
            subject,
            was_added: false.into(),
            state: Mutex::default(),
            changed: Notify::new(),
            ended,
        })
    }

    /// Once this has succeeded, the watch misses no change without reporting an overflow.
    pub(crate) async fn start_watch(&self, watch: &Arc<Watch>) -> SmbResult<()> {
        if watch.was_added.load(Ordering::Acquire) {
            return Ok(());
        }
        let _changing = self.watches.changing.lock().await;
        if watch.was_added.load(Ordering::Acquire) {
            return Ok(());
        }
        {
            let mut table = self.watches.table.lock();
            if table.len() >= WATCHES_MAX {
                return Err(Status::INSUFFICIENT_RESOURCES);
            }
            table.insert(watch.id, Arc::downgrade(watch));
        }
        let current = *self.watches.watcher.borrow();
        if let Some(watcher) = current
            && self.add_watch(watcher, watch).await.is_err()
        {
            self.watches.watcher.send_replace(None);
        }
        self.ensure_watcher().await.map(drop).map_err(|_| Status::RETRY)
    }

    /// Delivers events and removes ended watches, for as long as the server runs.
    pub(crate) async fn serve_watches(&self) {
        tokio::join!(self.poll_watcher(), self.remove_ended_watches());
    }

    async fn use_watcher(&self, cred: Cred, watcher: u128, op: WatchOp) -> FsResult<Vec<WatchEvent>> {
        self.vfs.use_watcher(&self.ctx(cred), UseWatcher { watcher, op }).await
    }

    async fn add_watch(&self, watcher: u128, watch: &Watch) -> FsResult<()> {
        let Subject { dir, recursive, filter, ref cred, .. } = watch.subject;
        match self
            .use_watcher(cred.clone(), watcher, WatchOp::Add { id: watch.id, dir, recursive, filter })
            .await
        {
            Ok(_) => {}
            Err(FsError::Stale) => watch.record([&WatchChange::Deleted]),
            Err(error) => return Err(error),
        }
        if watch.was_added.swap(true, Ordering::AcqRel) {
            watch.record([&WatchChange::Overflow]);
        }
        Ok(())
    }

    /// The current watcher, or a new one with all watches. Needs `changing`.
    async fn ensure_watcher(&self) -> FsResult<u128> {
        let current = *self.watches.watcher.borrow();
        if let Some(watcher) = current {
            return Ok(watcher);
        }
        let watcher = (u128::from(self.random.next()) << 64) | u128::from(self.random.next());
        self.use_watcher(Cred::root(), watcher, WatchOp::Start).await?;
        let all: Vec<Arc<Watch>> = self.watches.table.lock().values().filter_map(Weak::upgrade).collect();
        for watch in all {
            self.add_watch(watcher, &watch).await?;
        }
        self.watches.watcher.send_replace(Some(watcher));
        Ok(watcher)
    }

    async fn poll_watcher(&self) {
        let mut current = self.watches.watcher.subscribe();
        let mut failed = None;
        loop {
            let (watcher, is_idle) = {
                let _changing = self.watches.changing.lock().await;
                self.watches
                    .watcher
                    .send_if_modified(|watcher| *watcher == failed && watcher.take().is_some());
                let is_idle = self.watches.table.lock().is_empty();
                let known = *current.borrow();
                (if is_idle { known } else { self.ensure_watcher().await.ok() }, is_idle)
            };
            let replaced = async { drop(current.wait_for(|now| *now != watcher).await) };
            let Some(watcher) = watcher else {
                let pause = if is_idle { IDLE_INTERVAL } else { RETRY_INTERVAL };
                // Either way the state is examined again.
                let _ = tokio::time::timeout(pause, replaced).await;
                continue;
            };
            tokio::select! {
                () = replaced => {}
                error = self.deliver_events(watcher) => {
                    tracing::debug!(%error, "the core has lost the SMB server's watches");
                    failed = Some(watcher);
                    tokio::time::sleep(RETRY_INTERVAL / 10).await;
                }
            }
        }
    }

    async fn deliver_events(&self, watcher: u128) -> FsError {
        loop {
            let events = match self.use_watcher(Cred::root(), watcher, WatchOp::Poll).await {
                Ok(events) => events,
                Err(error) => return error,
            };
            for events in events.chunk_by(|a, b| a.id == b.id) {
                let watch = self.watches.table.lock().get(&events[0].id).and_then(Weak::upgrade);
                if let Some(watch) = watch {
                    watch.record(events.iter().map(|event| &event.change));
                }
            }
        }
    }

    async fn remove_ended_watches(&self) {
        loop {
            self.watches.ended.notified().await;
            let _changing = self.watches.changing.lock().await;
            let ended: Vec<u64> = self
                .watches
                .table
                .lock()
                .extract_if(|_, watch| watch.strong_count() == 0)
                .map(|(id, _)| id)
                .collect();
            let current = *self.watches.watcher.borrow();
            let Some(watcher) = current else { continue };
            for id in ended {
                if self.use_watcher(Cred::root(), watcher, WatchOp::Remove { id }).await.is_err() {
                    self.watches.watcher.send_replace(None);
                    break;
                }
            }
        }
    }
}
