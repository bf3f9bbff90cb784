//! A replica follows a source whose tree has been repaired.

use super::Side;
use crate::frontend::rig::{directory, file, name};
use map::OrderedMap;
use namespace::keys;
use namespace::records::{EntryName, Record};
use namespace::repair::{Edit, Location, Pass, Patch, Step, plan};
use sim::checked::one_drive;
use std::collections::BTreeSet;
use types::{FsId, Time};

#[tokio::test(start_paused = true)]
async fn one_full_transfer_follows_the_repair_of_a_name() {
    let (source, copy) = Side::pair(1, 1 << 16).await;
    let dir = directory(source.vfs(), source.top, "dir").await;
    file(source.vfs(), dir, "orphan").await;
    source.replicate("one", &copy).await;

    let (shards, by_name) = (&source.site.rig.shards, keys::entry_name(dir, &name("orphan"), false));
    let value = shards.recovered().await.unwrap().get(&by_name).unwrap().unwrap();
    let lost = [keys::entry(dir, EntryName::decode(&value).unwrap().cookie), by_name];
    let edits = lost.into_iter().map(|key| Edit::Set { key: key.into(), value: None }).collect();
    let (what, patch) = (String::new(), Patch { edits, ..Patch::default() });
    let damage =
        Step { what, fs: dir.fs, file: None, is_lossy: false, excess: None, command_fs: FsId(0), patch };
    let mut session = source.tenure.files[0].maintenance().begin_repair(BTreeSet::new()).await;
    let mut pass = Pass { steps: vec![damage], ..Pass::default() };
    while session.apply(pass).await.unwrap() {
        let view = shards.recovered().await.unwrap();
        let suspects = fsck::suspects(&view, one_drive().unwrap()).unwrap();
        pass = plan(&view, &suspects, &|_| Location::Unknown, Time::default()).unwrap();
    }
    drop(session);
    source.fsck().await;

    assert_eq!(source.replicate("two", &copy).await.base, None);
    assert_eq!(copy.tree().await, source.tree().await);
    assert_eq!(source.replicate("three", &copy).await.base.as_deref(), Some("two"));
    copy.fsck().await;
}
