//! A mount token reaches the snapshots of its own directory, and nothing else in them.

use crate::heads::cluster::Cluster;
use crate::heads::tokens::*;
use server::MountUser::Any;
use types::{FileId, FsError};
use vfs::*;

#[tokio::test]
async fn a_token_reaches_only_what_was_inside_at_the_time_of_the_snapshot() {
    let cluster = Cluster::start().await;
    let (top, files) = (cluster.root, cluster.files());
    let (team, moved) = (cluster.directory(top, "team").await, cluster.directory(top, "moved").await);
    cluster.file(team, "inside", (0, 0), 0o644).await;
    cluster.file(moved, "secret", (0, 0), 0o644).await;
    let one = files.snapshots().create_snapshot(top.fs, "one", None, None).await.unwrap().id;
    let (from_name, to_name, how) = (name("moved"), name("moved"), RenameHow::Replace);
    files.rename(&user(0), Rename { from_dir: top, from_name, to_dir: team, to_name, how }).await.unwrap();
    files.snapshots().create_snapshot(top.fs, "two", None, None).await.unwrap();

    let raw = cluster.raw(cluster.token(team, Any, false)).await;
    let walk = async |path: &str| {
        let mut at = raw.root;
        for part in path.split('/') {
            at = raw.lookup(at, part).await?.file;
        }
        FsResult::Ok(at)
    };
    let inside = walk(".snapshots/one/inside").await.unwrap();
    raw.open(user(0), opening(inside, READ_ONLY)).await.unwrap();
    assert_eq!(raw.open(user(0), opening(inside, READ_WRITE)).await.err(), Some(FsError::ReadOnly));
    assert_eq!(walk("moved/.snapshots/one/secret").await, Err(FsError::Stale));
    let dir = walk(".snapshots/one").await.unwrap();
    assert_eq!(raw.ask(user(0), LookupParent { dir }).await.err(), Some(FsError::Stale));
    // A number from the live filesystem or from one snapshot means nothing in another.
    for path in ["moved/secret", ".snapshots/two/moved/secret"] {
        let file = FileId { fs: one, ..walk(path).await.unwrap() };
        assert_eq!(raw.ask(user(0), GetAttr { file }).await.err(), Some(FsError::Stale));
    }
}
