//! Attributes that are set to what they are, of a file of which data wait: only the time of the last change moves, and nobody waits for the disk.

use crate::frontend::rig::{Real, Rig, attr, commit, file, root, truncate, write};
use namespace::queries::inode::inode;
use types::{Attr, FileId, Mode, SetAttr};
use vfs::*;

async fn own(real: &Real, file: FileId, mode: Option<u16>) -> Attr {
    // As tar gives a file to who has made it, and then its mode.
    let set = SetAttr { uid: Some(0), gid: Some(0), mode: mode.map(Mode), ..SetAttr::default() };
    real.setattr(&root(), SetAttrOf { file, open: None, set, if_ctime: None }).await.unwrap().attr
}

/// The time of the last change, as a crash would leave it.
async fn kept(rig: &Rig, file: FileId) -> types::Time {
    inode(&rig.shards.recovered().await.unwrap(), file).unwrap().ctime
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_is_given_again_is_seen_at_once_and_kept_with_the_data() {
    let mut rig = Rig::new(64 << 10);
    let (real, top) = rig.start().await;
    let one = file(&real, top, "one").await;
    let made = own(&real, one, None).await;
    assert_eq!(kept(&rig, one).await, made.ctime, "there is nothing that it could be written with");
    write(&real, one, 0, &[1; 20_000]).await.unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(5)).await;

    let touched = own(&real, one, None).await;
    assert!(touched.ctime > made.ctime && touched.change > made.change);
    assert_eq!(attr(&real, one).await.unwrap(), touched);
    assert_eq!(kept(&rig, one).await, made.ctime, "it is written later");
    commit(&real, one).await.unwrap();
    assert_eq!(kept(&rig, one).await, touched.ctime);
    assert_eq!(attr(&real, one).await.unwrap().change, touched.change, "it has changed once");
    let (real, _) = rig.start().await;
    let after = attr(&real, one).await.unwrap();
    assert_eq!((after.ctime, after.change, after.size), (touched.ctime, touched.change, 20_000));

    write(&real, one, 0, &[2; 20_000]).await.unwrap();
    own(&real, one, None).await;
    let changed = own(&real, one, Some(0o600)).await;
    assert_eq!(kept(&rig, one).await, changed.ctime, "what changes something is durable at once");
    assert_eq!(attr(&real, one).await.unwrap(), changed);
}

#[tokio::test(start_paused = true)]
async fn who_cuts_data_that_wait_moves_the_file_beyond_what_was_seen_beside_them() {
    let mut rig = Rig::new(64 << 10);
    let (real, top) = rig.start().await;
    let one = file(&real, top, "one").await;
    write(&real, one, 0, &[1; 20_000]).await.unwrap();
    let cut = truncate(&real, one, 0).await.unwrap();
    // Whoever looked between the map's change and the cut has seen the former end beside the map's change attribute.
    let map = inode(&rig.shards.recovered().await.unwrap(), one).unwrap();
    assert!(cut.change > map.change && cut.size == 0);
}
