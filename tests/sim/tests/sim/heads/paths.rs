//! A head session's cached paths follow every change, also one that it is not notified of.

use crate::heads::owners::start;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use std::time::Duration;
use types::{Cred, FileId, FsError, Mode, Name, SetAttr};
use vfs::*;

async fn resolve(vfs: &dyn Vfs, gid: u32, dir: FileId, path: &[Name]) -> FsResult<Option<FileId>> {
    let ctx = Ctx { cred: Cred { uid: 5, gid, groups: [].into() }, ..of(1) };
    let reply = vfs.lookup_path(&ctx, LookupPath { dir, names: path.to_vec() }).await?;
    Ok(reply.end.unwrap().found.map(|found| found.attr.file))
}

async fn restrict(vfs: &dyn Vfs, file: FileId, gid: u32) {
    let set = SetAttr { mode: Some(Mode(0o750)), gid: Some(gid), ..SetAttr::default() };
    vfs.setattr(&of(1), SetAttrOf { file, open: None, set, if_ctime: None }).await.unwrap();
}

#[tokio::test]
async fn a_cached_step_serves_only_its_user_and_ends_before_a_change() {
    for is_cut_off in [false, true] {
        let (cluster, dirs) = start().await;
        let (node, other) = (cluster.node(100).await, cluster.node(200).await);
        let (one, two, root) = (&*node.vfs, &*other.vfs, cluster.root);
        let first = cluster.files().owners().map().of_file(root).0;
        let dir = dirs[(usize::from(first) + 1) % 3];
        let listing = ReadDir { dir: root, after: types::Cookie::START, limit: 200, attrs: false };
        let entries = one.readdir(&of(1), listing).await.unwrap().entries;
        let path = [entries.into_iter().find(|entry| entry.file == dir).unwrap().name, name("FILE")];
        let file = open(two, 2, dir, "file", NONE).await.unwrap().id;
        restrict(two, root, 7).await;
        assert_eq!(resolve(one, 7, root, &[]).await, Err(FsError::Invalid));
        assert_eq!(resolve(one, 7, root, &path).await, Ok(Some(file)));
        assert_eq!(resolve(one, 8, root, &path).await, Err(FsError::AccessDenied));
        if is_cut_off {
            node.set_to(cluster.node_of(first.into()), Link::Down);
            restrict(two, root, 8).await;
            let waiting = tokio::time::timeout(Duration::from_millis(200), resolve(one, 7, root, &path));
            assert!(waiting.await.is_err(), "only the owner of the root can answer");
            node.set(Link::Up);
        } else {
            restrict(one, root, 8).await;
        }
        assert_eq!(resolve(one, 7, root, &path).await, Err(FsError::AccessDenied));
        assert_eq!(resolve(one, 8, root, &path).await, Ok(Some(file)));
    }
}
