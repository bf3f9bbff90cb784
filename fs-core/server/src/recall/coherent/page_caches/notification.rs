//! Delivers one change to one mount, and decides how long the change waits for the mount.
//!
//! A mount that is given up shows old bytes until it catches up. So a fault of another node must not make the owner give
//! up: the owner waits for a mount that reconnects or is still refreshing, and does not count its own isolation.

use super::super::TERM;
use super::{PageCaches, Registration, State};
use crate::notify::Listeners;
use env::awake;
use futures_util::FutureExt;
use rpc::callback::Callback;
use std::pin::pin;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{ByteRange, FileId};
use vfs::ClientId;

/// How long a mount that is not silent may refresh. It waits for reads, which take over 3 s if a node has just failed.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Notification<'a> {
    pub(super) caches: &'a PageCaches,
    pub(super) listeners: &'a Listeners,
    pub(super) client: ClientId,
    pub(super) file: FileId,
    pub(super) range: ByteRange,
}

impl Notification<'_> {
    /// Returns when the mount has answered or is given up. A mount without a connection is awaited only while
    /// `may_return` is true.
    pub(super) async fn deliver(self, may_return: impl Fn() -> bool) {
        let (file, range, key) = (self.file, self.range, (self.file, self.client));
        let mut timeout = pin!(self.timeout());
        loop {
            if self.registration() == Some(Registration::Current) {
                let mut answer = pin!(self.listeners.ask(self.client, |question| {
                    self.caches.note_callback(key, question);
                    Callback::Changed { file, range, question }
                }));
                tokio::select! {
                    biased;
                    is_answered = &mut answer => if is_answered {
                        return;
                    },
                    () = &mut timeout => {
                        // Under this lock, an answer has either been delivered or will find the state.
                        let mut table = self.caches.0.lock();
                        if answer.now_or_never().is_none() {
                            table.states.insert(key, State::Overdue);
                        }
                        return;
                    }
                }
            }
            // A mount that is given up without a connection revalidates when it returns.
            if !may_return() || (&mut timeout).now_or_never().is_some() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn registration(&self) -> Option<Registration> {
        self.caches.0.lock().mounts.get(&self.client).copied()
    }

    async fn timeout(&self) {
        // Only the time with the lease counts. So a lease that lapses again and again does not remove the limit.
        let mut waited = Duration::ZERO;
        while waited < REFRESH_TIMEOUT {
            let (has_lease, begun) = (self.has_lease(), awake::now());
            if self.silent_for() >= TERM && !self.was_isolated_lately() {
                return;
            }
            sleep(POLL_INTERVAL).await;
            if has_lease {
                waited += elapsed(begun);
            }
        }
    }

    fn silent_for(&self) -> Duration {
        if !self.listeners.has(self.client) && !self.listeners.is_silent(self.client) {
            // The owner has refused the mount its callbacks.
            return Duration::MAX;
        }
        let silent_for = self.listeners.silent_for(self.client);
        match self.registration() {
            Some(Registration::Pending(since)) => silent_for.max(elapsed(since)),
            _ => silent_for,
        }
    }

    fn has_lease(&self) -> bool {
        let has_lease = self.caches.0.lock().has_lease.as_ref().and_then(Weak::upgrade);
        has_lease.is_none_or(|has_lease| has_lease())
    }

    /// Whether this owner has lacked its leader lease within [`TERM`]. Mounts may not have reached it since.
    fn was_isolated_lately(&self) -> bool {
        let isolated_at = *self.caches.0.lock().isolated_at.lock();
        isolated_at.is_some_and(|at| elapsed(at) < TERM)
    }
}

fn elapsed(since: Instant) -> Duration {
    awake::now().saturating_duration_since(since)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    const MOUNT: ClientId = ClientId(1);

    #[derive(Default)]
    struct Owner {
        caches: PageCaches,
        listeners: Listeners,
    }

    impl Owner {
        fn with_mount() -> Owner {
            let owner = Owner::default();
            owner.listeners.enter(MOUNT);
            owner.caches.add_mount(MOUNT);
            owner
        }

        /// Makes a change while `mount` runs, and returns the whole seconds for which the change has waited.
        async fn seconds_of_change(&self, mount: impl Future<Output = ()>) -> u64 {
            let (file, begun) = (FileId::root(types::FsId(1)), Instant::now());
            let (caches, listeners) = (&self.caches, &self.listeners);
            let notification = Notification { caches, listeners, client: MOUNT, file, range: ByteRange::ALL };
            tokio::select! {
                () = notification.deliver(|| caches.is_mount(MOUNT)) => begun.elapsed().as_secs(),
                () = mount.then(|()| sleep(Duration::from_secs(60))) => panic!("the change does not end"),
            }
        }

        /// Receives a notification, polls again, and answers after `seconds`.
        async fn refresh_in(&self, seconds: u64) {
            let callbacks = self.listeners.news(MOUNT).await;
            let [Callback::Changed { question, .. }] = callbacks[..] else { panic!("{callbacks:?}") };
            let _ = tokio::time::timeout(Duration::from_secs(seconds), self.listeners.news(MOUNT)).await;
            self.listeners.answered(question);
        }

        fn reconnect(&self) {
            self.caches.reconnected(MOUNT);
            self.listeners.remove(MOUNT);
            self.listeners.enter(MOUNT);
        }
    }

    async fn wait(seconds: u64) {
        sleep(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_mount_is_given_up_after_3_s() {
        assert_eq!(Owner::with_mount().seconds_of_change(async {}).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_mount_that_polls_has_10_s_to_refresh() {
        for (refresh, change) in [(4, 4), (20, 10)] {
            let owner = Owner::with_mount();
            assert_eq!(owner.seconds_of_change(owner.refresh_in(refresh)).await, change);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_mount_is_notified_again_on_its_next_connection() {
        let owner = Owner::with_mount();
        let mount = async {
            owner.listeners.news(MOUNT).await;
            owner.reconnect();
            wait(1).await;
            owner.caches.add_mount(MOUNT);
            owner.refresh_in(1).await;
        };
        assert_eq!(owner.seconds_of_change(mount).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_mount_that_does_not_register_again_delays_only_the_changes_of_3_s() {
        let owner = Owner::with_mount();
        owner.reconnect();
        let polls = async { panic!("the mount cannot decode {:?}", owner.listeners.news(MOUNT).await) };
        assert_eq!(owner.seconds_of_change(polls).await, 3);
        assert_eq!(owner.seconds_of_change(async {}).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_owners_isolation_does_not_count_against_a_mount() {
        let (owner, begun) = (Owner::with_mount(), Instant::now());
        let _lease = owner.caches.watch_lease(Arc::new(move || !(2..4).contains(&begun.elapsed().as_secs())));
        let mount = async {
            wait(5).await;
            owner.refresh_in(1).await;
        };
        assert_eq!(owner.seconds_of_change(mount).await, 6);
    }

    #[tokio::test(start_paused = true)]
    async fn an_isolation_just_before_the_change_does_not_count_against_a_mount() {
        let (owner, begun) = (Owner::with_mount(), Instant::now());
        let has_lease = owner.caches.watch_lease(Arc::new(move || begun.elapsed().as_secs() > 3));
        owner.reconnect();
        wait(3).await;
        assert!(!has_lease(), "the change waits for the lease");
        wait(1).await;
        let mount = async {
            wait(1).await;
            owner.caches.add_mount(MOUNT);
            owner.refresh_in(0).await;
        };
        assert_eq!(owner.seconds_of_change(mount).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_lapses_every_other_second_doubles_the_limit() {
        let (owner, begun) = (Owner::with_mount(), Instant::now());
        let _lease = owner.caches.watch_lease(Arc::new(move || begun.elapsed().as_secs() % 2 == 1));
        assert_eq!(owner.seconds_of_change(async {}).await, 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_mount_without_callbacks_delays_no_change() {
        let owner = Owner::default();
        owner.caches.add_mount(MOUNT);
        assert_eq!(owner.seconds_of_change(async {}).await, 0);
    }
}
