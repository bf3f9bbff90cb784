//! Closes the idle links of a session that has many owners, so that its messages do not grow with the cluster.
//!
//! The first link stands in for a *suspended* one: it shows that the session lives, and reports new owners. So all
//! links resume when it is lost. To resume is to reconnect, with the usual recovery.

use crate::connection::Connection;
use crate::links::{Link, Links, Member, Scope, To};
use crate::session::Shared;
use bytes::Bytes;
use futures_util::FutureExt;
use rpc::wire::{Answer, Call};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use types::FileId;
use vfs::OwnerId;

/// With up to so many owners, all links stay connected. More need [`types::Feature::GroupVoters`].
pub(crate) const FEW_OWNERS: usize = 8;
/// A link is suspended after one to two such periods without a request.
const IDLE_PERIOD: Duration = Duration::from_secs(20);
/// Requests wait while the owner is asked.
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(2);

/// The owners' epochs, by [`OwnerId`]. The channel closes with the first link's connection.
pub(crate) type Epochs = watch::Receiver<Vec<u32>>;

/// The suspension of one link.
pub(crate) struct Suspension {
    /// Of the owner that has agreed to it.
    epoch: u32,
    epochs: Epochs,
}

impl Suspension {
    /// Waits until the link must resume. Returns whether its owner is known to have a successor.
    pub(crate) async fn ended(self, link: &Link) -> bool {
        let (Suspension { epoch, mut epochs }, owner) = (self, usize::from(link.owner.0));
        let replaced = async move { epochs.wait_for(|now| now.get(owner) > Some(&epoch)).await.is_ok() };
        tokio::select! {
            biased;
            is_replaced = replaced => is_replaced,
            () = link.wanted.notified() => false,
        }
    }
}

/// Runs beside a link's connection, and returns when it has closed that: with `None` if the owner has not answered.
pub(crate) async fn run(shared: &Shared, link: &Link, connection: &Connection) -> Option<Suspension> {
    if shared.links.count() <= FEW_OWNERS {
        return std::future::pending().await;
    }
    loop {
        if link.owner == OwnerId::FIRST {
            follow_epochs(&shared.links, &connection.member).await;
        }
        sleep(IDLE_PERIOD).await;
        if link.owner == OwnerId::FIRST || link.wanted.notified().now_or_never().is_some() {
            continue;
        }
        // With this lock no request is in flight, and none adds state.
        let Ok(_alone) = link.recovery.try_write() else { continue };
        let Some(epochs) = shared.links.epochs().filter(|_| !has_state(shared, link.owner)) else { continue };
        match connection.member.call(Call::Suspend, Bytes::new(), Some(SUSPEND_TIMEOUT)).await {
            Ok((Answer::Suspended(None), _)) => {}
            Ok((Answer::Suspended(Some(epoch)), _)) => {
                shared.links.suspend(link.owner);
                return Some(Suspension { epoch, epochs });
            }
            _ => {
                // The owner may yet agree, so this connection must carry nothing more.
                connection.member.close();
                return None;
            }
        }
    }
}

/// Publishes the epochs that the first owner reports, until a call fails.
async fn follow_epochs(links: &Links, first: &Member) {
    let ((sender, epochs), mut sum) = (watch::channel(Vec::new()), 0);
    links.set_epochs(epochs);
    while let Ok((Answer::Epochs(now), _)) = first.call(Call::PollEpochs(sum), Bytes::new(), None).await {
        sum = now.iter().copied().map(u64::from).sum::<u64>();
        sender.send_replace(now);
    }
}

/// Whether the session may have anything that `owner` would call back, or that its successor must get.
fn has_state(shared: &Shared, owner: OwnerId) -> bool {
    let is_there = |file: FileId| shared.links.owner_of(To::File(file)).is_none_or(|at| at == owner);
    shared.opens.has_file(is_there)
        || shared.retained.files().into_iter().any(is_there)
        || shared.behind.known_files().into_iter().any(is_there)
        || shared.trees.roots().into_iter().any(is_there)
        || shared
            .head
            .as_ref()
            .is_some_and(|head| head.delegations.has_any(&Scope::Slots(shared.links.map(), owner)))
}
