//! Keeps the pages and sizes that the kernels of mounts have cached current.
//!
//! A mapping never asks for attributes, so no expiring lease can cover pages. Instead, an open for reading subscribes
//! its mount to the file. After a change of the content or the size, the owner notifies the other subscribers, and
//! acknowledges the change when they have dropped the range. Notifying afterwards leaves no race: a page is either
//! dropped, or was read after the change.

mod notification;

use super::{Coherent, NOBODY};
use crate::sessions::cluster::HasLease;
use env::awake;
use futures_util::future::join_all;
use locking::Need;
use notification::Notification;
use parking_lot::Mutex;
use rpc::callback::Callback;
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use tokio::time::Instant;
use types::{ByteRange, FileId, FsError};
use vfs::{ClientId, Ctx, FsResult};

/// Beyond this many subscriptions with a state, all that are muted are notified again.
const STATES_MAX: usize = 1 << 16;
/// No callback that awaits its answer has this number.
const NOT_AWAITED: u64 = 0;

/// The subscriptions at one owner.
#[derive(Default)]
pub(crate) struct PageCaches(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The mounts that can decode [`Callback::Changed`].
    mounts: HashMap<ClientId, Registration>,
    states: HashMap<(FileId, ClientId), State>,
    /// Tells whether this owner has its leader lease.
    has_lease: Option<Weak<dyn Fn() -> bool + Send + Sync>>,
    /// When a call or a notification last found this owner without its leader lease.
    isolated_at: Arc<Mutex<Option<Instant>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Registration {
    Current,
    /// The mount has had a new connection since this time, and has yet to register on it.
    Pending(Instant),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The mount has not read the file since the callback with this number.
    Unread(u64),
    /// The mount caches nothing of the file. It is not notified until it reads or opens the file again.
    Muted,
    /// The mount has not answered in time. It is not notified until it does, and then drops all pages.
    Overdue,
}

impl PageCaches {
    pub(crate) fn add_mount(&self, client: ClientId) {
        self.0.lock().mounts.insert(client, Registration::Current);
    }

    /// Returns a `has_lease` that also records each lapse of the leader lease, for as long as the caller keeps it.
    pub(crate) fn watch_lease(&self, has_lease: HasLease) -> HasLease {
        let mut table = self.0.lock();
        let isolated_at = table.isolated_at.clone();
        let watched: HasLease = Arc::new(move || {
            let is_held = has_lease();
            if !is_held {
                *isolated_at.lock() = Some(awake::now());
            }
            is_held
        });
        table.has_lease = Some(Arc::downgrade(&watched));
        watched
    }

    /// Call when a mount reconnects. It then registers again, unless it has come through a relay of release 0.12, and
    /// revalidates its open files by itself.
    pub(crate) fn reconnected(&self, client: ClientId) {
        let mut table = self.0.lock();
        if let Some(registration) = table.mounts.get_mut(&client) {
            *registration = Registration::Pending(awake::now());
            table.states.retain(|(_, holder), _| *holder != client);
        }
    }

    /// Call when a mount ends.
    pub(crate) fn remove_mount(&self, client: ClientId) {
        let mut table = self.0.lock();
        if table.mounts.remove(&client).is_some() {
            table.states.retain(|(_, holder), _| *holder != client);
        }
    }

    fn is_mount(&self, client: ClientId) -> bool {
        self.0.lock().mounts.contains_key(&client)
    }

    /// Call before `client` reads or opens `file`.
    pub(super) fn note_read(&self, client: ClientId, file: FileId) {
        let (mut table, key) = (self.0.lock(), (file, client));
        if table.states.get(&key).is_some_and(|state| *state != State::Overdue) {
            table.states.remove(&key);
        }
    }

    fn note_callback(&self, key: (FileId, ClientId), question: u64) {
        let states = &mut self.0.lock().states;
        if states.len() >= STATES_MAX {
            states.retain(|_, state| *state == State::Overdue);
        }
        states.entry(key).or_insert(State::Unread(question));
    }
}

impl Table {
    /// Records an answer. Returns whether the mount has missed changes.
    fn note_answer(&mut self, key: (FileId, ClientId), question: u64, mutes: bool) -> bool {
        match self.states.get_mut(&key) {
            Some(State::Overdue) => return self.states.remove(&key).is_some(),
            Some(state) if mutes && matches!(*state, State::Unread(first) if first <= question) => {
                *state = State::Muted;
            }
            _ => {}
        }
        false
    }
}

/// The mounts other than `client` that have `file` open for reading.
pub(super) fn subscribers(this: &Coherent, client: ClientId, file: FileId) -> Vec<ClientId> {
    let mut readers = this.inner.readers_elsewhere(file, client);
    if !readers.is_empty() {
        let table = this.page_caches.0.lock();
        readers.retain(|reader| table.mounts.contains_key(reader));
        readers.sort_unstable();
        readers.dedup();
    }
    readers
}

/// For an open of `file`: a subscriber's kernel would not show the writes that another mount buffers.
pub(super) async fn end_write_behind(this: &Coherent, ctx: &Ctx, file: FileId) -> FsResult<()> {
    if this.delegating.is_buffered(ctx.client, file) && this.page_caches.is_mount(ctx.client) {
        Box::pin(this.delegating.clear(ctx, &[(file, Need::Lock)])).await?;
    }
    Ok(())
}

/// Call after the client of `ctx` has changed `range` of `file`. See [`Callback::Changed`] for the range.
///
/// Also call for a repeated reply: the first attempt may have been cancelled before it had notified.
pub(super) async fn changed(this: &Coherent, ctx: &Ctx, file: FileId, range: ByteRange) {
    // A mount that answered would wait for the end of the recovery, after which it revalidates in any case.
    if ctx.restores {
        return;
    }
    if let Some(owner) = this.holds.foreign(file) {
        return Box::pin(super::owners::changed_at(this, owner, ctx, file, range)).await;
    }
    let mut callbacks = Vec::new();
    for client in subscribers(this, ctx.client, file) {
        let state = this.page_caches.0.lock().states.get(&(file, client)).copied();
        if !matches!(state, Some(State::Muted | State::Overdue)) {
            callbacks.push(notify(this, client, file, range));
        }
    }
    if !callbacks.is_empty() {
        join_all(callbacks).await;
    }
}

/// Call with the outcome of a change that runs in several commands. One that fails may have had part of its effect.
pub(super) async fn unless_failed<T>(
    this: &Coherent,
    ctx: &Ctx,
    file: FileId,
    outcome: FsResult<T>,
) -> FsResult<T> {
    if matches!(outcome, Err(FsError::NoSpace | FsError::QuotaExceeded | FsError::Io | FsError::Uncertain)) {
        Box::pin(changed(this, ctx, file, ByteRange::ALL)).await;
    }
    outcome
}

async fn notify(this: &Coherent, client: ClientId, file: FileId, range: ByteRange) {
    // When the owner shuts down, the mounts revalidate at its successor.
    let may_return =
        || !this.closed.load(Ordering::Acquire) && subscribers(this, NOBODY, file).contains(&client);
    Notification { caches: &this.page_caches, listeners: &this.listeners, client, file, range }
        .deliver(may_return)
        .await;
}

/// Handles the answer to a [`Callback::Changed`].
pub(crate) fn refreshed(this: &Coherent, client: ClientId, file: FileId, question: u64, mutes: bool) {
    let mut table = this.page_caches.0.lock();
    if table.note_answer((file, client), question, mutes) {
        // If the connection has ended, the mount revalidates on the next one.
        let all = Callback::Changed { file, range: ByteRange::ALL, question: NOT_AWAITED };
        let _ = this.listeners.notify(client, all);
    }
    this.listeners.answered(question);
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::FsId;

    const KEY: (FileId, ClientId) = (FileId::root(FsId(1)), ClientId(1));

    fn state(caches: &PageCaches) -> Option<State> {
        caches.0.lock().states.get(&KEY).copied()
    }

    #[test]
    fn a_mount_is_muted_only_if_it_has_not_read_since_the_callback() {
        let caches = PageCaches::default();
        caches.note_callback(KEY, 5);
        caches.note_read(KEY.1, KEY.0);
        caches.note_callback(KEY, 6);
        assert!(!caches.0.lock().note_answer(KEY, 5, true));
        assert_eq!(state(&caches), Some(State::Unread(6)));
        assert!(!caches.0.lock().note_answer(KEY, 6, true));
        assert_eq!(state(&caches), Some(State::Muted));
        caches.note_read(KEY.1, KEY.0);
        assert_eq!(state(&caches), None);
    }

    #[test]
    fn an_overdue_mount_learns_that_it_has_missed_changes() {
        let caches = PageCaches::default();
        caches.0.lock().states.insert(KEY, State::Overdue);
        caches.note_read(KEY.1, KEY.0);
        for question in 0..=STATES_MAX as u64 {
            caches.note_callback((KEY.0, ClientId(u128::from(question) + 2)), question);
        }
        assert!(caches.0.lock().states.len() < STATES_MAX);
        assert!(caches.0.lock().note_answer(KEY, 1, true));
        assert_eq!(state(&caches), None);
    }
}
