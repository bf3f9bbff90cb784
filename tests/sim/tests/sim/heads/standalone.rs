//! The head session of a standalone node outlives tenures, and no restart waits for it.

use crate::frontend::rig::read;
use crate::heads::cluster::{Cluster, LOCAL_SESSION};
use crate::heads::delegations::Holder;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use tempfile::TempDir;
use types::FsError;
use vfs::WriteOffset::At;
use vfs::*;

async fn start() -> (Cluster, TempDir) {
    let (mut cluster, data) = (Cluster::start().await, TempDir::new().unwrap());
    cluster.standalone = Some(data.path().to_owned());
    cluster.running = Some(LOCAL_SESSION);
    cluster.fail_over().await;
    (cluster, data)
}

#[tokio::test]
async fn a_restart_waits_for_no_client_of_its_own_servers() {
    let (mut cluster, data) = start().await;
    let node = cluster.node(LOCAL_SESSION).await;
    open(&*node.vfs, 7, cluster.root, "smb", BOTH).await.unwrap().lock(&*node.vfs).await.unwrap();
    keep(&*node.vfs, 1).await;
    open(&*node.vfs, 1, cluster.root, "nfs", NONE).await.unwrap();
    assert!(!data.path().join("trusted").exists() && !data.path().join("mounts").exists());
    node.vfs.abandon();
    cluster.fail_over().await;
    assert_eq!(cluster.files().reclaiming(), [ClientId(1)]);
}

#[tokio::test]
async fn a_mount_that_was_given_up_cannot_replay_although_the_data_directory_lists_it() {
    let (mut cluster, data) = start().await;
    let mount = cluster.registered_mount(7).await;
    let (path, root) = (data.path().join("mounts"), cluster.root);
    eventually("the file lists the mount", async || path.exists()).await;
    let listing = std::fs::read(&path).unwrap();
    let created = open(&*mount.vfs, 7, root, "file", NONE).await.unwrap();
    created.write(&*mount.vfs, At(0), "old").await.unwrap();
    mount.vfs.settle(created.id, created.open).await.unwrap();
    mount.set(Link::Down);
    let node = cluster.node(LOCAL_SESSION).await;
    let file = open(&*node.vfs, 8, root, "file", NONE).await.unwrap();
    file.write(&*node.vfs, At(0), "new").await.unwrap();
    file.commit(&*node.vfs).await;
    node.vfs.abandon();
    // As if the directory had refused every write since.
    std::fs::write(&path, listing).unwrap();
    cluster.fail_over().await;
    mount.set(Link::Up);
    // This waits for the mount's recovery.
    mount.vfs.getattr(&of(7), GetAttr { file: file.id }).await.unwrap();
    assert_eq!(read(cluster.files(), file.id, 0, 3).await, "new");
}

#[tokio::test]
async fn state_passes_to_the_next_tenure_and_into_a_cluster() {
    let (mut cluster, _data) = start().await;
    let holder = Holder::start(cluster.node(LOCAL_SESSION).await, 90).await;
    let (vfs, root) = (&*holder.node.vfs, cluster.root);
    let delegated = holder.take(root).await;
    let file = open(vfs, 7, root, "smb", BOTH).await.unwrap();
    for (text, standalone) in [("one", cluster.standalone.clone()), ("two", None)] {
        let verifier = file.write(vfs, At(0), text).await.unwrap().verifier;
        cluster.standalone = standalone;
        cluster.hand_over(true).await;
        assert_eq!(file.commit(vfs).await, verifier);
        assert_eq!(file.read(vfs).await.unwrap(), text);
        assert_eq!(open(vfs, 8, root, "smb", NONE).await.err(), Some(FsError::ShareConflict));
    }
    holder.is_recalled_by(&holder.node, delegated).await;
    file.write(vfs, At(0), "three").await.unwrap();
    cluster.fail_over().await;
    assert_eq!(file.read(vfs).await.unwrap(), "three");
}

#[tokio::test]
async fn clients_learn_of_a_tenure_that_ended_with_dirty_data() {
    let (mut cluster, _data) = start().await;
    let node = cluster.node(LOCAL_SESSION).await;
    let (vfs, root) = (&*node.vfs, cluster.root);
    keep(vfs, 1).await;
    let nfs = open(vfs, 1, root, "nfs", NONE).await.unwrap();
    let smb = open(vfs, 7, root, "smb", NONE).await.unwrap();
    let verifier = nfs.write(vfs, At(0), "lost").await.unwrap().verifier;
    smb.write(vfs, At(0), "lost").await.unwrap();
    cluster.hand_over(false).await;
    assert_ne!(nfs.commit(vfs).await, verifier);
    assert_eq!(smb.read(vfs).await, Err(FsError::Io));
    nfs.write(vfs, At(0), "again").await.unwrap();
}
