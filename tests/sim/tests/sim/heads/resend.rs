//! A write, punch or reflink whose reply is lost in a fail-over takes effect once.

use crate::frontend::rig::{commit, read, write};
use crate::heads::cluster::Cluster;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use types::{ByteRange, FileId};
use vfs::WriteOffset::At;
use vfs::*;

/// Changes of the first four bytes of `file`, with what each leaves there.
fn changes(from: FileId, file: FileId) -> [(Request, &'static str); 4] {
    let write =
        Write { file, open: None, offset: At(0), data: "wwww".into(), durability: Durability::Unstable };
    let punch = Allocate { file, open: None, range: ByteRange::new(0, 4), how: AllocateHow::Punch };
    let clone = |length| CloneRange {
        from,
        from_open: None,
        from_offset: 0,
        to: file,
        to_open: None,
        to_offset: 0,
        length,
    };
    [(write.into(), "wwww"), (punch.into(), "\0\0\0\0"), (clone(4).into(), "ssss"), (clone(0).into(), "ssss")]
}

async fn lose_replies(mut cluster: Cluster, is_mount: bool) {
    let node = if is_mount { cluster.registered_mount(7).await } else { cluster.node(100).await };
    for way in 0..4 {
        let source = open(&*node.vfs, 7, cluster.root, &format!("source-{way}"), NONE).await.unwrap();
        // A mount would buffer the writes through the open that has created the file.
        let created = open(&*node.vfs, 7, cluster.root, &format!("file-{way}"), NONE).await.unwrap();
        created.close(&*node.vfs).await.unwrap();
        let file = open(&*node.vfs, 7, cluster.root, &format!("file-{way}"), NONE).await.unwrap();
        source.write(&*node.vfs, At(0), "ssss").await.unwrap();
        source.commit(&*node.vfs).await;
        // The replay of this write must not undo the change. A head's punch or reflink would wait for a callback.
        file.write(&*node.vfs, At(0), "oo").await.unwrap();
        if !is_mount && way > 0 {
            file.commit(&*node.vfs).await;
        }
        let files = cluster.all_files().iter().find(|files| files.owners().owns(file.id)).unwrap().clone();
        write(&*files, file.id, 2, b"oo").await.unwrap();

        let ((request, content), vfs) = (changes(source.id, file.id)[way].clone(), node.vfs.clone());
        node.set(Link::OneWay);
        let changing = tokio::spawn(async move { request.run(&*vfs, &of(7)).await });
        eventually("the change is visible", async || read(&*files, file.id, 0, 4).await == content).await;
        for (changed, offset, data) in [(file.id, 2, b"YY"), (source.id, 0, b"ZZ")] {
            write(&*files, changed, offset, data).await.unwrap();
            commit(&*files, changed).await.unwrap();
        }
        node.set(Link::Down);
        cluster.fail_over().await;
        node.set(Link::Up);
        changing.await.unwrap().unwrap();
        assert_eq!(file.read(&*node.vfs).await.unwrap(), format!("{}YY", &content[..2]), "change {way}");
    }
}

#[tokio::test]
async fn a_head_does_not_repeat_a_change_over_later_data() {
    tokio::join!(
        lose_replies(Cluster::start().await, false),
        lose_replies(Cluster::of_three_owners().await, false)
    );
}

#[tokio::test]
async fn a_mount_does_not_repeat_a_change_over_later_data() {
    tokio::join!(
        lose_replies(Cluster::start().await, true),
        lose_replies(Cluster::of_three_owners().await, true)
    );
}

#[tokio::test]
async fn a_replay_keeps_the_modification_time() {
    let mut cluster = Cluster::start().await;
    let mount = cluster.registered_mount(7).await;
    for is_durable in [true, false] {
        let file = open(&*mount.vfs, 7, cluster.root, &is_durable.to_string(), NONE).await.unwrap();
        let attr = async |vfs: &dyn Vfs| vfs.getattr(&of(7), GetAttr { file: file.id }).await.unwrap().attr;
        file.write(&*mount.vfs, At(0), "aaaa").await.unwrap();
        file.write(&*mount.vfs, At(1), "bb").await.unwrap();
        mount.vfs.settle(file.id, file.open).await.unwrap();
        let before = if is_durable {
            commit(cluster.files(), file.id).await.unwrap();
            attr(cluster.files()).await
        } else {
            attr(&*mount.vfs).await
        };
        cluster.fail_over().await;
        assert_eq!(file.read(&*mount.vfs).await.unwrap(), "abba");
        let after = attr(cluster.files()).await;
        assert_eq!((after.mtime, after.ctime == before.ctime), (before.mtime, is_durable));
    }
}
