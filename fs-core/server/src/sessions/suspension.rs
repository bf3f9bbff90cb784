//! Sessions that have closed an idle connection by agreement.
//!
//! A *suspended* session is a disconnected one whose expiry has not begun. That begins when the first owner has no
//! connection from it either. The session stays registered, so a successor waits for it.

use super::heads::Heads;
use super::serve::Service;
use crate::recall::coherent::open_leases;
use frontend::{OwnerCall, Owners, Topic};
use parking_lot::Mutex;
use rpc::wire::Answer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use types::FsError;
use vfs::{ClientId, OwnerId};

/// How often an owner with suspended sessions asks the first owner about them.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

struct Suspension {
    /// The connection that it has closed.
    connection: u64,
    /// Dropped at its end.
    lasts: watch::Sender<()>,
}

/// The suspended mounts and head sessions of one owner.
#[derive(Default)]
pub(super) struct Suspensions(Mutex<BTreeMap<ClientId, Suspension>>);

impl Suspensions {
    pub(super) fn has(&self, session: ClientId) -> bool {
        self.0.lock().contains_key(&session)
    }

    /// The session has connected again.
    pub(super) fn end(&self, session: ClientId) {
        self.0.lock().remove(&session);
    }

    /// Waits for as long as the suspension lasts that has closed `connection`, if there is one.
    pub(super) fn ended(&self, session: ClientId, connection: u64) -> impl Future<Output = ()> + use<> {
        let lasts = self
            .0
            .lock()
            .get(&session)
            .filter(|it| it.connection == connection)
            .map(|it| it.lasts.subscribe());
        async move {
            if let Some(mut lasts) = lasts {
                // Nothing is ever sent.
                let _ = lasts.changed().await;
            }
        }
    }

    fn connections(&self) -> BTreeMap<ClientId, u64> {
        self.0.lock().iter().map(|(session, it)| (*session, it.connection)).collect()
    }
}

/// Suspends a session, whose only connection this must stay during the call. Returns this owner's epoch.
pub(super) fn begin(service: &Service, session: ClientId, connection: u64) -> Option<u32> {
    let (vfs, owners) = (&*service.vfs, service.vfs.owners());
    // A mount does not know which open leases it still has, and their recall needs an answer.
    if owners.is_first() || open_leases::has_any(vfs, session) {
        return None;
    }
    let epoch = owners.epochs().borrow().get(usize::from(owners.own().0)).copied()?;
    vfs.subscribers().retains_nothing(session);
    service.suspensions.0.lock().insert(session, Suspension { connection, lasts: watch::Sender::new(()) });
    Some(epoch)
}

/// Answers [`rpc::wire::Call::PollEpochs`].
pub(super) async fn next_epochs(owners: &Owners, sum: u64) -> Answer {
    let mut epochs = owners.epochs();
    let changed = epochs.wait_for(|now| now.iter().copied().map(u64::from).sum::<u64>() != sum).await;
    Answer::Epochs(changed.map(|now| now.to_vec()).unwrap_or_default())
}

/// Asks the first owner which of these sessions are not connected to it. Needs [`types::Feature::GroupVoters`].
#[derive(Serialize, Deserialize)]
struct FindAbsent(Vec<ClientId>);

impl OwnerCall for FindAbsent {
    const TOPIC: Topic = Topic::Sessions;
    type Reply = Vec<ClientId>;
}

/// Starts an owner's part in ending the suspensions of sessions that are gone.
pub(super) fn start(mounts: &Arc<Service>, heads: &Arc<Heads>) {
    let (owners, mounts, heads) = (mounts.vfs.owners(), Arc::downgrade(mounts), Arc::downgrade(heads));
    if !owners.is_first() {
        env::spawn(end_absent(mounts));
        return;
    }
    owners.handle(move |FindAbsent(mut sessions): FindAbsent| {
        let absent = mounts.upgrade().zip(heads.upgrade()).map(|(mounts, heads)| {
            sessions.retain(|session| !mounts.is_connected(*session) && !heads.is_connected(*session));
            sessions
        });
        std::future::ready(absent.ok_or(FsError::Delay))
    });
}

async fn end_absent(service: Weak<Service>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(service) = service.upgrade() else { return };
        let asked = service.suspensions.connections();
        if asked.is_empty() {
            continue;
        }
        let call = FindAbsent(asked.keys().copied().collect());
        let Ok(absent) = service.vfs.owners().call(OwnerId::FIRST, call).await else { continue };
        let mut all = service.suspensions.0.lock();
        for session in absent {
            // The reply says nothing about a later suspension.
            if all.get(&session).map(|it| &it.connection) == asked.get(&session) {
                all.remove(&session);
            }
        }
    }
}
