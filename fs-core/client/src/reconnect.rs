//! Keeps each link of a session connected, in a task of its own.
//!
//! The first link also follows the map of slots. When its owner greets with another, all owners are new: the task
//! replaces the other links, and each restores the files that it has now.

use crate::connection::{ConnectError, Connection, Greeting};
use crate::links::{Link, Scope};
use crate::owner::DialTurns;
use crate::recover::{self, Recovery};
use crate::session::{Backoff, Shared};
use crate::suspension::{self, FEW_OWNERS};
use env::SpawnIn;
use fabric::FabricError;
use rpc::relay::NodeKey;
use rpc::wire::Call;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::FsError;
use vfs::{BoxFuture, OwnerId};

/// Runs for as long as the client exists. `current` is the first link's connection, if it has one.
pub(crate) async fn keep_connected(shared: Arc<Shared>, current: Option<Connection>) {
    let Some(first) = shared.links.all().into_iter().next() else { return };
    let mut keeper = Keeper::new(shared, first, true);
    keeper.start_others();
    if let Some(current) = &current {
        (keeper.is_new, keeper.instance, keeper.restored) =
            (false, Some(current.instance), Some(current.instance));
    }
    keeper.run(current).await;
}

/// The task of one link.
struct Keeper {
    shared: Arc<Shared>,
    link: Arc<Link>,
    /// Whether the session has never worked with an owner of this link's files.
    is_new: bool,
    /// The owner that the link last worked with.
    instance: Option<u64>,
    /// The last owner that received all of the state, and must not receive it twice.
    restored: Option<u64>,
    /// Where the owner should be, while a new or a suspended link connects to one of many.
    expected: Option<NodeKey>,
    turns: DialTurns,
    /// At the first link: the tasks of the others.
    others: JoinSet<()>,
}

impl Keeper {
    fn new(shared: Arc<Shared>, link: Arc<Link>, is_new: bool) -> Keeper {
        Keeper {
            shared,
            link,
            is_new,
            instance: None,
            restored: None,
            expected: None,
            turns: DialTurns::default(),
            others: JoinSet::new(),
        }
    }

    fn start_others(&mut self) {
        let map = self.shared.links.map();
        for (link, (_, node)) in self.shared.links.all().into_iter().zip(map.owners()).skip(1) {
            let expected = (map.count() > FEW_OWNERS).then_some(NodeKey::Id(node));
            let keeper = Keeper {
                expected,
                turns: self.turns.clone(),
                ..Keeper::new(self.shared.clone(), link, self.is_new)
            };
            self.others.spawn_boxed(keeper.run(None));
        }
    }

    fn run(mut self, mut current: Option<Connection>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                if let Some(current) = current {
                    self.until_lost(current).await;
                }
                current = self.reconnect().await;
                if current.is_none() {
                    break;
                }
            }
            self.shared.known.clear();
            self.shared.links.end(FsError::AccessDenied);
        })
    }

    /// Returns when the link needs a new connection.
    async fn until_lost(&mut self, current: Connection) {
        let is_local = self.shared.is_local();
        let suspended = tokio::select! {
            biased;
            () = current.member.closed() => None,
            () = current.replaced(), if !is_local => None,
            suspended = suspension::run(&self.shared, &self.link, &current) => suspended,
        };
        let (node, is_lost) = (current.node(), suspended.is_none());
        drop(current);
        if let Some(suspended) = suspended
            && !suspended.ended(&self.link).await
        {
            self.expected = node;
        }
        self.shared.links.set(self.link.owner, None);
        if is_lost && !is_local {
            tracing::warn!(
                group = self.link.owner.0,
                "lost the connection to the daemon; requests wait until it is back"
            );
        }
    }

    /// Lets requests go to the owner again. Returns `None` if the mount's token has been revoked, or its node removed.
    async fn reconnect(&mut self) -> Option<Connection> {
        let (shared, owner) = (self.shared.clone(), self.link.owner);
        let recalling = async {
            if let Some(head) = &shared.head {
                head.delegations.recall_while_cut_off(&shared.links, owner).await;
            }
            std::future::pending::<Option<Connection>>().await
        };
        let greeted = tokio::select! {
            biased;
            greeted = self.connect_and_restore() => greeted?,
            never = recalling => never?,
        };
        let was_lost = self.expected.take().is_none();
        if was_lost && self.instance.is_some() {
            tracing::info!(group = owner.0, "the daemon is back");
        }
        // Callbacks sent while the mount was disconnected are lost.
        shared.known.clear();
        shared.direct.ask_again();
        shared.links.set(owner, Some(greeted.member.clone()));
        self.is_new = false;
        if self.instance.replace(greeted.instance) == Some(greeted.instance) && was_lost {
            // The mount may have been fenced, and other clients may have overwritten data that it would
            // replay after a restart.
            env::spawn(async move { shared.commit_older(Instant::now()).await });
        }
        Some(greeted)
    }

    async fn connect_and_restore(&mut self) -> Option<Connection> {
        let (mut pauses, mut has_warned) = (Backoff::new(), false);
        loop {
            match self.connect().await {
                Ok(greeted) => {
                    if !greeted.map.has_same_slots(&self.shared.links.map()) {
                        self.others.shutdown().await;
                        // Another link may have served requests before this one has ever recovered.
                        self.is_new &= self.shared.links.count() == 1;
                        self.shared.links.regroup(greeted.map.clone()).await;
                        self.start_others();
                    }
                    let deposed = async {
                        greeted.replaced().await;
                        greeted.member.close();
                        std::future::pending::<Result<(), FabricError>>().await
                    };
                    let restored = tokio::select! {
                        biased;
                        restored = self.restore(&greeted) => restored,
                        never = deposed => never,
                    };
                    match restored {
                        Ok(()) => return Some(greeted),
                        Err(error) => {
                            tracing::warn!(%error, "connection to the daemon failed during recovery")
                        }
                    }
                }
                Err(ConnectError::TokenRefused) => {
                    tracing::error!(
                        "the mount token has been revoked: all requests fail from now on; unmount"
                    );
                    return None;
                }
                // A daemon exits by itself, and its clients may go on at another node.
                Err(error @ ConnectError::NodeRemoved(_)) if self.shared.head.is_none() => {
                    tracing::error!("{error}: all requests fail from now on; unmount");
                    return None;
                }
                // The search has taken its time, and a new owner waits only briefly.
                Err(error @ ConnectError::NoOwner(_)) => {
                    tracing::warn!(%error, group = self.link.owner.0, "requests keep waiting");
                    continue;
                }
                // The session keeps its retained writes for a daemon that it can use.
                Err(error @ ConnectError::OldDaemon) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::error!(%error, "requests keep waiting");
                }
                Err(error) => tracing::debug!(%error, "daemon still unreachable"),
            }
            pauses.pause().await;
        }
    }

    async fn connect(&self) -> Result<Connection, ConnectError> {
        let (shared, owner, is_new) = (&*self.shared, self.link.owner, self.is_new);
        let client = shared.options.client();
        let hello = || match shared.head {
            Some(_) => Call::HeadHello { session: client, is_new, holding: shared.options.holding },
            None => {
                let (mounted, listens) = (*shared.mounted.lock(), shared.listens.load(Ordering::Acquire));
                Call::Hello { client, mounted, listens }
            }
        };
        let slots = (owner != OwnerId::FIRST).then(|| shared.links.map());
        let (expected, turns) = (self.expected, self.turns.clone());
        let caches_pages = shared.head.is_none() && shared.caches.get().is_some();
        Greeting { client, owner, slots, expected, turns, hello: &hello, caches_pages }
            .connect(&shared.address)
            .await
    }

    async fn restore(&mut self, greeted: &Connection) -> Result<(), FabricError> {
        let (shared, link, client) = (&*self.shared, &*self.link, &greeted.member);
        // Once this lock is held, every reply from the previous connection is recorded.
        let _alone = link.recovery.write().await;
        link.notifies_changes.store(greeted.notifies_changes, Ordering::Release);
        let recovery =
            Recovery { shared, link, client, scope: &Scope::of(shared, link.owner, client).await? };
        match &shared.head {
            Some(head) => head.restore(recovery, greeted, &mut self.restored).await,
            None => recover::mount(recovery, greeted, self.instance, &mut self.restored).await,
        }
    }
}
