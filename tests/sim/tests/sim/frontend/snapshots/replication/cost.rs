//! Replication and archives cost what has changed, in records read and in bytes.

use super::{Archive, Side, noise};
use crate::frontend::rig::{directory, file, name, read, root, write};
use std::sync::atomic::{AtomicU64, Ordering};
use types::{FileId, ShardId};

fn reads(side: &Side) -> u64 {
    (0..16).map(|shard| side.site.rig.shards.member(ShardId(shard)).unwrap().reads()).sum()
}

/// Fills top-level directories, which take the most slots. Returns a file of 2 MiB in the directory "tree".
async fn populate(side: &Side, directories: usize, files: usize) -> FileId {
    let (at, tree) = (side.vfs(), directory(side.vfs(), side.top, "tree").await);
    for number in 0..directories {
        let dir = directory(at, side.top, &format!("d{number}")).await;
        for number in 0..files {
            file(at, dir, &format!("f{number}")).await;
        }
    }
    let large = file(at, directory(at, tree, "below").await, "large").await;
    for part in 0..2 {
        write(at, large, part << 20, &noise(1 << 20, part)).await.unwrap();
    }
    large
}

async fn one_block_and_a_rename(owners: u16, directories: usize, files: usize) {
    let (source, copy) = Side::pair(owners, 1 << 20).await;
    let (at, top, large) = (source.vfs(), source.top, populate(&source, directories, files).await);
    assert_eq!(source.replicate("one", &copy).await.inodes, (directories * (files + 1) + 4) as u64);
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
    one_block_and_a_rename(1, 4, 300).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn one_changed_block_among_100_000_files() {
    one_block_and_a_rename(1, 1000, 100).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn one_changed_block_with_several_owners() {
    one_block_and_a_rename(3, 1000, 0).await;
}

#[tokio::test(start_paused = true)]
async fn large_directories_of_other_owners_pass_the_check_for_rings() {
    let (source, copy) = Side::pair(3, 1 << 20).await;
    populate(&source, 4, 130).await;
    assert_eq!(source.replicate("one", &copy).await.inodes, 4 * 131 + 4);
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_transfer_resumes_where_it_was() {
    let (source, copy) = Side::pair(1, 8192).await;
    for number in 0..700 {
        file(source.vfs(), source.top, &format!("f{number}")).await;
    }
    source.take("one").await;
    let calls = AtomicU64::new(0);
    // The offer, the question for missing ranges and three pages arrive.
    let cut = move |request: bytes::Bytes| (calls.fetch_add(1, Ordering::Relaxed) < 5).then_some(request);
    source.send_through("one", &copy, cut).await.unwrap_err();
    let wire = super::Wire(copy.replicator(), copy.top, Some::<bytes::Bytes>);
    assert_eq!(source.replicator().unfinished(source.top.fs, &wire).await, Ok(Some("one".to_owned())));
    assert_eq!(source.send_through("one", &copy, Some).await.unwrap().inodes, 701 - 512);
    copy.site.rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn an_upload_reads_only_what_has_changed() {
    let (side, _) = Side::pair(1, 1 << 20).await;
    let (large, archive) = (populate(&side, 4, 300).await, Archive::of(&side).await);
    side.take("one").await;
    archive.upload("one").await;
    write(side.vfs(), large, 300 << 10, &noise(4096, 7)).await.unwrap();
    side.take("two").await;
    let before = (reads(&side), side.site.rig.stripes.read_bytes());
    let summary = archive.upload("two").await;
    let (records, bytes) = (reads(&side) - before.0, side.site.rig.stripes.read_bytes() - before.1);
    println!("an upload of one block: {records} records and {bytes} bytes read, {summary:?}");
    assert!(records < 1000 && bytes <= 1 << 20);
    assert_eq!((summary.files, summary.bytes), (1208, 2 << 20));
}
