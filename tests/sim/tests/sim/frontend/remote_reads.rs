//! Counts the round trips to other owners' shards before the reply to a request.

use crate::frontend::rig::{BOTH, NONE, Rig, asking, attr, directory, file, name, root, unlink};
use server::PostOpAttrs;
use sim::weather::Weather;
use std::time::Duration;
use types::{FsError, Mode, RequestId, SetAttr};
use vfs::{
    Create, CreateHow, Find, FindReply, Link, Mknod, NodeKind, Open, OpenTarget, Operation, Rename,
    RenameHow, Rmdir, Vfs,
};

#[tokio::test(start_paused = true)]
async fn changes_of_names_read_little_from_other_owners() {
    let mut rig = Rig::for_owners(0, 4096, &Weather::default());
    let tenure = rig.start_owners(3).await;
    let (places, mut counts) = (tenure.file_of_each().await, Vec::new());
    // Within one owner; to a second; from there to a third; over that file; and within a directory of another owner.
    for (from, old, to, new) in
        [(0, "f", 0, "g"), (0, "g", 1, "g"), (1, "g", 2, "g"), (1, "f", 2, "g"), (2, "g", 2, "h")]
    {
        tokio::time::sleep(Duration::from_millis(1100)).await;
        let (from_dir, to_dir, before) = (places[from].0, places[to].0, rig.shards.far_calls());
        let request =
            Rename { from_dir, from_name: name(old), to_dir, to_name: name(new), how: RenameHow::Replace };
        tenure.vfs.rename(&root(), request).await.unwrap();
        counts.push(rig.shards.far_calls() - before);
    }
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let before = rig.shards.far_calls();
    unlink(&tenure.vfs, places[2].0, "h").await.unwrap();
    counts.push(rig.shards.far_calls() - before);
    println!("{counts:?}");
    assert!(counts.iter().zip([0, 5, 7, 11, 1, 4]).all(|(count, most)| *count <= most), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn links_and_rmdirs_fetch_independent_keys_together() {
    let mut rig = Rig::for_owners(0, 4096, &Weather::default());
    let tenure = rig.start_owners(3).await;
    let [from, to] = tenure.apart().await;
    let request = Link { file: file(&tenure.vfs, from, "f").await, dir: to, name: name("g") };
    let ctx = asking(RequestId { client: 7, channel: 0, sequence: 1, step: 0 });
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let before = rig.shards.far_calls();
    tenure.vfs.link(&ctx, request).await.unwrap();
    let link = rig.shards.far_calls() - before;

    // The owners take the root's subdirectories in turn, so one of these is at another owner.
    let first = directory(&tenure.vfs, tenure.top, "first").await;
    directory(&tenure.vfs, tenure.top, "second").await;
    let remote = if tenure.owner_of(first) == tenure.owner_of(tenure.top) { "second" } else { "first" };
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let before = rig.shards.far_calls();
    tenure.vfs.rmdir(&root(), Rmdir { dir: tenure.top, name: name(remote) }).await.unwrap();
    let rmdir = rig.shards.far_calls() - before;
    println!("{link} {rmdir}");
    assert!(link <= 4 && rmdir <= 3, "{link} {rmdir}");
}

#[tokio::test(start_paused = true)]
async fn the_attributes_of_a_split_directory_take_two_reads_of_each_shard() {
    let mut rig = Rig::for_owners(0, 4096, &Weather::default());
    rig.options.split_entries = 40;
    let tenure = rig.start_owners(3).await;
    let dir = tenure.file_of_each().await[0].0;
    for number in 0..50 {
        file(&tenure.vfs, dir, &format!("f{number}")).await;
    }
    let before = rig.shards.far_calls();
    attr(&tenure.vfs, dir).await.unwrap();
    let count = rig.shards.far_calls() - before;
    println!("{count}");
    assert!((1..=22).contains(&count), "{count}");
}

#[tokio::test(start_paused = true)]
async fn a_lookup_reads_a_remote_part_once() {
    let mut rig = Rig::for_owners(0, 4096, &Weather::default());
    rig.options.split_entries = 4;
    let tenure = rig.start_owners(3).await;
    let (vfs, dir) = (&tenure.vfs, tenure.file_of_each().await[0].0);
    for number in 0..8 {
        file(vfs, dir, &format!("f{number}")).await;
    }
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let before = rig.shards.far_calls();
    for number in 0..64 {
        let found = vfs.find(&root(), Find { dir, name: name(&format!("g{number}")) }).await.unwrap();
        assert!(matches!(found, FindReply::Missing { .. }));
    }
    let (calls, mut remote) = (rig.shards.far_calls() - before, 0);
    for number in 0..64 {
        let created = file(vfs, dir, &format!("g{number}")).await;
        remote += usize::from(tenure.owner_of(created) != tenure.owner_of(dir));
    }
    // The count includes the calls that release views.
    assert!((remote..2 * remote).contains(&calls), "{calls} calls for {remote} names");
}

#[tokio::test(start_paused = true)]
async fn a_create_in_a_large_directory_reads_nothing_from_other_owners() {
    let mut rig = Rig::for_owners(0, 4096, &Weather::default());
    rig.options.split_entries = 1024;
    let tenure = rig.start_owners(3).await;
    let (vfs, dir) = (&tenure.vfs, tenure.file_of_each().await[0].0);
    for number in 0..1024 {
        file(vfs, dir, &format!("f{number}")).await;
    }
    let create = async |channel: u32| {
        let ctx = asking(RequestId { client: 7, channel, sequence: 1, step: 0 });
        let (name, kind, mode) = (name(&format!("g{channel}")), NodeKind::File, Mode(0o644));
        vfs.mknod(&ctx, Mknod { dir, name, kind, mode, set: SetAttr::default() }).await.unwrap().attr.file
    };
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let (before, mut files) = (rig.shards.far_calls(), Vec::new());
    for channel in 0..48 {
        files.push(create(channel).await);
    }
    let calls = rig.shards.far_calls() - before;
    let remote = files.iter().filter(|created| tenure.owner_of(**created) != tenure.owner_of(dir)).count();
    assert!(calls < remote, "{calls} calls for {remote} files");
    for (channel, created) in (0..48).zip(files) {
        assert_eq!(create(channel).await, created, "a resent create gets its first reply");
    }

    // Returns the reply, the reads of remote shards, and the other calls between owners.
    let open = async |channel: u32, number: u32| {
        let ctx = asking(RequestId { client: 8, channel, sequence: 1, step: 0 });
        let target = OpenTarget::Entry { dir, name: name(&format!("h{number}")) };
        let create = Some(Create { how: CreateHow::Guarded, mode: Mode(0o644), set: SetAttr::default() });
        let (truncate, reclaim, for_execution) = (false, false, false);
        let request = Open { target, access: BOTH, deny: NONE, create, truncate, reclaim, for_execution };
        tokio::time::sleep(Duration::from_millis(1)).await;
        let (reads, calls) = (rig.shards.far_calls(), tenure.file_calls());
        let attrs = PostOpAttrs::prepare(&tenure.shared[0], &request.effects()).unwrap();
        let reply = vfs.open(&ctx, request).await?;
        let after = attrs.read(&ctx).await.unwrap().0;
        let (reads, calls) = (rig.shards.far_calls() - reads, tenure.file_calls() - calls);
        assert_eq!(after, attr(vfs, dir).await.unwrap(), "{number}");
        Ok::<_, FsError>((reply, reads, calls))
    };
    let mut costs = Vec::new();
    for number in 0..32 {
        let (first, reads, calls) = open(number, number).await.unwrap();
        let (resent, _, resent_calls) = open(number, number).await.unwrap();
        assert!(resent.created && resent.attr.file == first.attr.file);
        if tenure.owner_of(first.attr.file) != tenure.owner_of(dir) {
            assert_eq!((calls, resent.open), (1, first.open), "the command with the open");
            assert!(resent_calls > 3, "a resent create recalls its file");
            costs.push(reads);
        }
    }
    // A client's first opens and the expiry of the cached parts do read.
    assert!(2 * costs.iter().filter(|reads| **reads == 0).count() > costs.len(), "{costs:?}");
    assert_eq!(open(32, 0).await.err(), Some(FsError::Exists));
}

#[tokio::test(start_paused = true)]
async fn the_reply_to_a_change_in_a_split_directory_reads_only_the_changed_parts() {
    let mut rig = Rig::for_owners(0, 4096, &Weather::default());
    rig.options.split_entries = 4;
    let tenure = rig.start_owners(3).await;
    let (vfs, dir, mut counts) = (&tenure.vfs, tenure.file_of_each().await[0].0, Vec::new());
    for number in 0..20 {
        file(vfs, dir, &format!("f{number}")).await;
    }
    for number in 0..20 {
        let (from_name, to_name) = (name(&format!("f{number}")), name(&format!("g{number}")));
        let request = Rename { from_dir: dir, from_name, to_dir: dir, to_name, how: RenameHow::Replace };
        // Another client's change comes before the request, or between it and the read.
        if number == 5 {
            file(vfs, dir, "earlier").await;
        }
        let attrs = PostOpAttrs::prepare(&tenure.shared[0], &request.effects()).unwrap();
        vfs.rename(&root(), request).await.unwrap();
        if number == 10 {
            file(vfs, dir, "later").await;
        }
        // A transaction releases its locks after its reply.
        let expected = attr(vfs, dir).await.unwrap();
        let before = rig.shards.far_calls();
        assert_eq!(attrs.read(&root()).await.unwrap().0, expected, "{number}");
        counts.push(rig.shards.far_calls() - before);
    }
    // Ten parts are at other owners.
    assert!([0, 5, 10].into_iter().all(|number| counts[number] >= 10), "{counts:?}");
    assert!(counts.iter().filter(|count| **count <= 2).count() >= 10, "{counts:?}");
}
