//! NFS delegations through head sessions: recalls, fail-overs, lost connections and moves.

use crate::heads::cluster::Node;
use crate::heads::owners::start;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use client::ClientOptions;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use types::{Delegation, DelegationId, FileId, FsError, Mode, SetAttr};
use vfs::HolderQuestion::{GiveBack, IsUnchanged, Lost};
use vfs::WriteOffset::At;
use vfs::*;

/// An NFS server whose only client, number 1, has no unsent writes.
pub(crate) struct Holder {
    pub(crate) node: Node,
    asked: Arc<Mutex<Vec<(DelegationId, HolderQuestion)>>>,
}

impl Holder {
    fn subscribe(node: Node, recall_timeout: Duration) -> Holder {
        let asked = Arc::new(Mutex::new(Vec::new()));
        let log = asked.clone();
        let handler: CallbackHandler = Box::new(move |callback| {
            if let HeadCallback::Delegation(question) = callback {
                log.lock().push((question.id, question.what));
            }
            Box::pin(async { true })
        });
        node.vfs.subscribe(Subscription::Delegations { recall_timeout }, handler);
        Holder { node, asked }
    }

    pub(crate) async fn start(node: Node, lease_seconds: u64) -> Holder {
        keep(&*node.vfs, 1).await;
        Holder::subscribe(node, Duration::from_secs(lease_seconds))
    }

    /// Creates a file, and takes a write delegation of it.
    pub(crate) async fn take(&self, dir: FileId) -> (File, DelegationId) {
        let file = open(&*self.node.vfs, 1, dir, "delegated", NONE).await.unwrap();
        let request = Delegate { file: file.id, kind: Delegation::Write, reclaim: false };
        (file, self.node.vfs.delegate(&of(1), request).await.unwrap())
    }

    /// Checks that a change through `other` waits for the recall and the return of the delegation.
    pub(crate) async fn is_recalled_by(&self, other: &Node, (file, id): (File, DelegationId)) {
        eventually("the recall", async || {
            assert_eq!(change(other, file.id).await, Err(FsError::Delay));
            self.was_asked(id, GiveBack)
        })
        .await;
        self.node.vfs.give_back(id);
        eventually("the change", async || change(other, file.id).await.is_ok()).await;
    }

    fn was_asked(&self, id: DelegationId, what: HolderQuestion) -> bool {
        self.asked.lock().contains(&(id, what))
    }
}

/// Tries to change a file as another client.
async fn change(node: &Node, file: FileId) -> FsResult<()> {
    let set = SetAttr { mode: Some(Mode(0o600)), ..SetAttr::default() };
    let request = SetAttrOf { file, open: None, set, if_ctime: None };
    node.vfs.setattr(&Ctx { impatient: true, ..of(2) }, request).await.map(drop)
}

#[tokio::test]
async fn delegations_outlast_their_holders_writes_and_a_change_of_owners() {
    let (mut cluster, dirs) = start().await;
    cluster.running = Some(100);
    let (holder, other) = (Holder::start(cluster.node(100).await, 90).await, cluster.node(200).await);
    let mut held = Vec::new();
    for dir in dirs {
        let (file, id) = holder.take(dir).await;
        file.write(&*holder.node.vfs, At(0), "own").await.unwrap();
        held.push((file, id));
    }
    assert!(holder.asked.lock().is_empty());
    cluster.owners = 2;
    cluster.fail_over().await;
    let (file, id) = held[0];
    assert_eq!(other.vfs.getattr(&of(2), GetAttr { file: file.id }).await.unwrap().attr.size, 3);
    assert!(holder.was_asked(id, IsUnchanged));
    for one in held {
        holder.is_recalled_by(&other, one).await;
    }
}

#[tokio::test]
async fn a_new_owner_protects_only_the_delegated_files_of_an_absent_head() {
    let (mut cluster, dirs) = start().await;
    let (holder, other) = (Holder::start(cluster.node(100).await, 900).await, cluster.node(200).await);
    let (file, id) = holder.take(dirs[2]).await;
    let plain = open(&*holder.node.vfs, 1, dirs[2], "plain", NONE).await.unwrap();
    holder.node.set(Link::Down);
    cluster.fail_over().await;
    eventually("a change of another file", async || change(&other, plain.id).await.is_ok()).await;
    assert_eq!(change(&other, file.id).await, Err(FsError::Delay));
    other.vfs.getattr(&Ctx { impatient: true, ..of(2) }, GetAttr { file: file.id }).await.unwrap();
    holder.node.set(Link::Up);
    holder.is_recalled_by(&other, (file, id)).await;
}

/// A create that waited out the recall would keep one of the head's permits, and could run long after the head has died.
#[tokio::test]
async fn a_resent_create_waits_only_briefly_for_a_recall() {
    let (cluster, dirs) = start().await;
    let holder = Holder::start(cluster.node(100).await, 900).await;
    let options = ClientOptions { patience: Duration::from_secs(1), ..ClientOptions::new(200) };
    let other = cluster.session(options).await;
    let (_, id) = holder.take(dirs[0]).await;
    open(&*other.vfs, 2, dirs[0], "plain", NONE).await.unwrap();
    other.set(Link::OneWay);
    let (vfs, nfs) = (other.vfs.clone(), Ctx { impatient: true, ..of(2) });
    let creating = tokio::spawn(async move { vfs.open(&nfs, opening(dirs[0], "delegated", NONE)).await });
    eventually("the recall", async || holder.was_asked(id, GiveBack)).await;
    other.set(Link::Down);
    tokio::time::sleep(Duration::from_millis(300)).await;
    other.set(Link::Up);
    eventually("the head's retry timeout", async || creating.is_finished()).await;
    assert_eq!(creating.await.unwrap().err(), Some(FsError::Uncertain));
}

#[tokio::test]
async fn a_head_that_is_cut_off_recalls_and_then_loses_its_delegations() {
    let (mut cluster, dirs) = start().await;
    cluster.client_lease = Duration::from_secs(1);
    cluster.fail_over().await;
    let (holder, other) = (Holder::start(cluster.node(100).await, 3).await, cluster.node(200).await);
    let (file, id) = holder.take(dirs[1]).await;
    holder.node.set(Link::Down);
    eventually("the head's own recall", async || holder.was_asked(id, GiveBack)).await;
    eventually("the end of the lease", async || change(&other, file.id).await.is_ok()).await;
    holder.node.set(Link::Up);
    eventually("the revocation", async || holder.was_asked(id, Lost)).await;
}

#[tokio::test]
async fn a_client_reclaims_delegations_where_its_address_has_moved() {
    let (cluster, dirs) = start().await;
    let (former, other) = (Holder::start(cluster.holder(100).await, 90).await, cluster.node(200).await);
    let (kept, dropped) = (former.take(dirs[1]).await.0, former.take(dirs[2]).await.0);
    let holder = Holder::subscribe(cluster.holder(300).await, Duration::from_secs(90));
    let vfs = &*holder.node.vfs;
    vfs.adopt_clients(&of(0), AdoptClients { clients: vec![ClientId(1)] }).await.unwrap();
    assert_eq!(change(&other, dropped.id).await, Err(FsError::Delay));
    let reclaim = Delegate { file: kept.id, kind: Delegation::Write, reclaim: true };
    let id = vfs.delegate(&of(1), reclaim).await.unwrap();
    reclaimed(vfs, 1).await;
    assert_eq!(change(&other, dropped.id).await, Ok(()));
    holder.is_recalled_by(&other, (kept, id)).await;
}
