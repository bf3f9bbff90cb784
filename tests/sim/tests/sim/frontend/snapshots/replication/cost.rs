//! Replication and archives cost what has changed, in records read and in bytes.

use super::{Side, noise};
use crate::frontend::rig::{directory, file, name, read, root, truncate, write};
use ::archive::Archiver;
use env::{Random, SeededRandom};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use types::{ByteRange, FileId, FsId, ShardId};

fn reads(side: &Side) -> u64 {
    (0..16).map(|shard| side.site.rig.shards.member(ShardId(shard)).unwrap().reads()).sum()
}

/// Fills the directory "tree", and returns a file of 2 MiB in it.
async fn populate(side: &Side, directories: usize, files: usize) -> FileId {
    let (at, tree) = (side.vfs(), directory(side.vfs(), side.top, "tree").await);
    let mut dir = tree;
    for number in 0..directories {
        dir = directory(at, tree, &format!("d{number}")).await;
        for number in 0..files {
            file(at, dir, &format!("f{number}")).await;
        }
    }
    let large = file(at, dir, "large").await;
    for part in 0..2 {
        write(at, large, part << 20, &noise(1 << 20, part)).await.unwrap();
    }
    large
}

async fn one_block_and_a_rename(owners: u16, directories: usize, files: usize) {
    let (source, copy) = Side::pair(owners, 1 << 20).await;
    let (at, top, large) = (source.vfs(), source.top, populate(&source, directories, files).await);
    assert_eq!(source.replicate("one", &copy).await.inodes, (directories * (files + 1) + 3) as u64);
    write(at, large, 300 << 10, &noise(4096, 7)).await.unwrap();
    source.take("two").await;
    let before = (reads(&source), source.site.rig.stripes.read_bytes());
    let sent = source.send_through("two", &copy, Some).await.unwrap();
    let (records, bytes) = (reads(&source) - before.0, source.site.rig.stripes.read_bytes() - before.1);
    println!(
        "one block among {} files: {records} records and {bytes} bytes read, {sent:?}",
        directories * files
    );
    assert!(records < 1000 && bytes <= 4096 && sent.sent_bytes < 8192);
    assert!(read(copy.vfs(), large, 0, 1 << 20).await == read(at, large, 0, 1 << 20).await);

    let (from_name, to_name, how) = (name("tree"), name("moved"), vfs::RenameHow::NoReplace);
    at.rename(&root(), vfs::Rename { from_dir: top, from_name, to_dir: top, to_name, how }).await.unwrap();
    let sent = source.replicate("three", &copy).await;
    println!("a renamed tree: {sent:?}");
    assert!(sent.data_bytes == 0 && sent.inodes == 2 && sent.sent_bytes < 2048);
    copy.vfs().lookup(&root(), vfs::Lookup { dir: top, name: name("moved") }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn one_changed_block_is_all_that_is_sent_and_a_renamed_tree_sends_no_data() {
    one_block_and_a_rename(1, 4, 400).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn one_changed_block_among_100_000_files() {
    one_block_and_a_rename(1, 100, 1000).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn one_changed_block_with_several_owners() {
    one_block_and_a_rename(3, 100, 100).await;
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_transfer_resumes_where_it_was() {
    let (source, copy) = Side::pair(1, 8192).await;
    for number in 0..700 {
        file(source.vfs(), source.top, &format!("f{number}")).await;
    }
    source.take("one").await;
    let calls = AtomicU64::new(0);
    let cut = move |request: bytes::Bytes| (calls.fetch_add(1, Ordering::Relaxed) < 4).then_some(request);
    source.send_through("one", &copy, cut).await.unwrap_err();
    let wire = super::Wire(copy.replicator(), copy.top, Some::<bytes::Bytes>);
    assert_eq!(source.replicator().unfinished(source.top.fs, &wire).await, Ok(Some("one".to_owned())));
    assert_eq!(source.send_through("one", &copy, Some).await.unwrap().inodes, 701 - 512);
    copy.site.rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn an_upload_reads_only_what_has_changed_and_restores_as_a_whole_one() {
    let (random, (side, _)) = (SeededRandom::new(3), Side::pair(1, 1 << 20).await);
    let (at, fs, first) = (side.vfs(), side.top.fs, Arc::new(side.tenure.files[0].clone()));
    let large = populate(&side, 4, 400).await;
    let archiver = Archiver::start(&first, &side.tenure.shared[0], first.tier().object_stores().clone());
    let finish = async |fs: FsId| {
        while archiver
            .status(fs)
            .await
            .unwrap()
            .is_some_and(|it| !it.requested.is_empty() || it.restoring.is_some())
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let upload = async |fs: FsId, name: &str| {
        first.snapshots().create_snapshot(fs, name, None, None).await.unwrap();
        archiver.upload(fs, name).await.unwrap();
        finish(fs).await;
    };
    let (locator, key) = archiver.set(fs, Some("cold".to_owned()), None).await.unwrap();
    upload(fs, "one").await;
    write(at, large, 300 << 10, &noise(4096, 7)).await.unwrap();
    let before = (reads(&side), side.site.rig.stripes.read_bytes());
    upload(fs, "two").await;
    let (records, bytes) = (reads(&side) - before.0, side.site.rig.stripes.read_bytes() - before.1);
    println!("an upload of one block: {records} records and {bytes} bytes read");
    assert!(records < 1000 && bytes <= 1 << 20);
    let summary = archiver.find(&locator, &key, Some("two")).await.unwrap();
    assert_eq!((summary.files, summary.bytes), (1607, 2 << 20));

    // A sparse file changes on both sides of the end of a page of blocks.
    const FROM: u64 = (64 << 20) - (512 << 10);
    let fs = first.make_filesystem("sparse", &random).await.unwrap();
    let (locator, key) = archiver.set(fs, Some("cold".to_owned()), None).await.unwrap();
    let sparse = file(at, FileId::root(fs), "f").await;
    for round in 0..12 {
        let (offset, label) = (FROM + random.below(900 << 10), format!("r{round}"));
        let (range, how) = (ByteRange::new(offset, 300 << 10), vfs::AllocateHow::Zero);
        match round % 6 {
            3 => at.allocate(&root(), vfs::Allocate { file: sparse, open: None, range, how }).await.unwrap(),
            4 => drop(truncate(at, sparse, offset).await.unwrap()),
            _ => drop(write(at, sparse, offset, &noise(100_000, round)).await.unwrap()),
        }
        upload(fs, &label).await;
        let restored = first.make_filesystem(&label, &random).await.unwrap();
        let summary = archiver.find(&locator, &key, Some(label.as_str())).await.unwrap();
        archiver.restore(restored, &locator, &key, summary).await.unwrap();
        finish(restored).await;
        let found =
            at.lookup(&root(), vfs::Lookup { dir: FileId::root(restored), name: name("f") }).await.unwrap();
        assert!(
            read(at, found.attr.file, FROM, 1 << 20).await == read(at, sparse, FROM, 1 << 20).await,
            "{round}"
        );
    }
}
