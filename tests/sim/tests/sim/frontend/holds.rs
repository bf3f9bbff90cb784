//! Operations whose inode belongs to another owner than its name.

use crate::frontend::owners::{Tenure, owner_count};
use crate::frontend::rig::{
    BOTH, NONE, Rig, attr, close, directory, file, name, read, refused, root, unlink, write,
};
use env::{Random, SeededRandom};
use parking_lot::Mutex;
use sim::weather::Weather;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use types::{Cookie, Cred, Delegation, FileId, FsError, Mode, SetAttr};
use vfs::*;

pub(crate) async fn rename(
    tenure: &Tenure,
    from: (FileId, &str),
    to: (FileId, &str),
) -> FsResult<RenameReply> {
    let (from_name, to_name, how) = (name(from.1), name(to.1), RenameHow::Replace);
    tenure.vfs.rename(&root(), Rename { from_dir: from.0, from_name, to_dir: to.0, to_name, how }).await
}

/// A file of the owner of `home`, at the name "file" in `dir`.
pub(crate) async fn foreign_file(tenure: &Tenure, [home, dir]: [FileId; 2]) -> FileId {
    let made = file(&tenure.vfs, home, "made").await;
    rename(tenure, (home, "made"), (dir, "file")).await.unwrap();
    assert_ne!(tenure.owner_of(made), tenure.owner_of(dir));
    made
}

pub(crate) fn opening(target: OpenTarget) -> Open {
    let (create, truncate, reclaim, for_execution) = (None, false, false, false);
    Open { target, access: BOTH, deny: NONE, create, truncate, reclaim, for_execution }
}

pub(crate) async fn start(seed: u64, weather: &Weather) -> (Rig, Tenure, [FileId; 2]) {
    let mut rig = Rig::for_owners(0, 4096, weather);
    rig.options.dirty_age = Duration::from_secs(600);
    let tenure = rig.start_owners(owner_count(seed)).await;
    let dirs = tenure.apart().await;
    (rig, tenure, dirs)
}

/// A message to another owner's shard takes simulated time, and nothing else does.
#[tokio::test(start_paused = true)]
async fn operations_within_a_directory_involve_no_other_owner() {
    let (_rig, tenure, [above, _]) = start(0, &Weather::default()).await;
    let mut dir = above;
    for n in 0.. {
        dir = directory(&tenure.vfs, above, &format!("d{n}")).await;
        if tenure.owner_of(dir) != 0 {
            break;
        }
    }
    let vfs = &*tenure.shared[tenure.owner_of(dir)];
    let work = async || {
        let create = Some(Create { how: CreateHow::Guarded, mode: Mode(0o644), set: SetAttr::default() });
        let request = Open { create, ..opening(OpenTarget::Entry { dir, name: name("new") }) };
        let OpenReply { open, attr: types::Attr { file, .. }, .. } =
            vfs.open(&root(), request).await.unwrap();
        write(vfs, file, 0, &[1; 20_000]).await.unwrap();
        crate::frontend::rig::commit(vfs, file).await.unwrap();
        assert_eq!(read(vfs, file, 0, 30_000).await.len(), 20_000);
        close(vfs, open).await;
        let below = directory(vfs, dir, "below").await;
        let (from_name, to_name, how) = (name("new"), name("moved"), RenameHow::Replace);
        vfs.rename(&root(), Rename { from_dir: dir, from_name, to_dir: below, to_name, how }).await.unwrap();
        vfs.lookup(&root(), Lookup { dir: below, name: name("moved") }).await.unwrap();
        vfs.readdir(&root(), ReadDir { dir, after: Cookie::START, limit: 10, attrs: true }).await.unwrap();
        unlink(vfs, below, "moved").await.unwrap();
        vfs.rmdir(&root(), Rmdir { dir, name: name("below") }).await.unwrap();
    };
    // The first round loads what is cached about the filesystem.
    work().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = (tokio::time::Instant::now(), tenure.file_calls());
    work().await;
    assert_eq!((tokio::time::Instant::now(), tenure.file_calls()), before);
}

#[tokio::test(start_paused = true)]
async fn dirty_data_of_a_foreign_file_show_behind_its_name() {
    let (_rig, tenure, dirs @ [_, dir]) = start(0, &Weather::default()).await;
    // As administration does it, through the first owner.
    let vfs = &server::Routed::new(tenure.shared[0].clone());
    let one = foreign_file(&tenure, dirs).await;
    write(vfs, one, 0, b"dirty").await.unwrap();
    let expected = attr(vfs, one).await.unwrap();
    assert_eq!(vfs.lookup(&root(), Lookup { dir, name: name("file") }).await.unwrap().attr, expected);
    let listed = vfs.readdir(&root(), ReadDir { dir, after: Cookie::START, limit: 10, attrs: true }).await;
    assert_eq!(listed.unwrap().entries[0].attr, Some(expected));

    let copy = file(vfs, dir, "copy").await;
    let (from_open, to_open) = (None, None);
    let clone =
        CloneRange { from: one, from_open, from_offset: 0, to: copy, to_open, to_offset: 0, length: 0 };
    vfs.clone_range(&root(), clone).await.unwrap();
    assert_eq!(read(vfs, copy, 0, 100).await, b"dirty"[..]);

    let truncating = Open { truncate: true, ..opening(OpenTarget::Entry { dir, name: name("file") }) };
    let opened = vfs.open(&root(), truncating).await.unwrap();
    assert_eq!(usize::from(vfs::owner_of_id(opened.open.0).0), tenure.owner_of(one));
    assert_eq!(read(vfs, one, 0, 100).await, b""[..]);
}

#[tokio::test(start_paused = true)]
async fn the_creator_of_a_read_only_file_in_a_split_directory_may_write_it() {
    let mut rig = Rig::for_owners(2, 4096, &Weather::default());
    let tenure = rig.start_owners(3).await;
    let mkdir = Mkdir { dir: tenure.top, name: name("split"), mode: Mode(0o777), set: SetAttr::default() };
    let dir = tenure.vfs.mkdir(&root(), mkdir).await.unwrap().attr.file;
    let (user, mut foreign) = (Ctx::new(Cred { uid: 1000, gid: 1000, ..Cred::root() }), 0);
    for n in 0..12 {
        let create = Some(Create { how: CreateHow::Guarded, mode: Mode(0o444), set: SetAttr::default() });
        let request = Open { create, ..opening(OpenTarget::Entry { dir, name: name(&format!("f{n}")) }) };
        let OpenReply { open, attr, created, .. } = tenure.vfs.open(&user, request).await.unwrap();
        assert!(created);
        foreign += usize::from(tenure.owner_of(attr.file) != tenure.owner_of(dir));
        let (offset, durability) = (WriteOffset::At(0), Durability::File);
        let request = Write { file: attr.file, open: Some(open), offset, data: "x".into(), durability };
        tenure.vfs.write(&user, request).await.unwrap();
    }
    assert!(foreign > 0);
}

#[tokio::test(start_paused = true)]
async fn handles_bind_the_owners_of_their_directories() {
    let (_rig, tenure, dirs @ [home, dir]) = start(0, &Weather::default()).await;
    let (vfs, one) = (&tenure.vfs, foreign_file(&tenure, dirs).await);
    let head = Ctx { client: ClientId::LOCAL_SMB, ..root() };
    let open_handle = async |id, file, entry: EntryPath| {
        let mode = HandleMode {
            access: Rights { read: true, delete: true, write: false },
            deny: Rights { delete: true, ..Rights::NONE },
        };
        let target = HandleTarget::Existing { file, entry: Some(entry), for_execution: false };
        let request = OpenHandle {
            handle: Handle { id, mode, delete_on_close: None },
            target,
            cache: CacheRequest::default(),
        };
        vfs.open_handle(&head, request).await.unwrap().open
    };
    let entry =
        |dir, text, above| EntryPath { dir, name: name(text), ancestors: above, prefix: String::new() };
    let open = open_handle(1, one, entry(dir, "file", vec![tenure.top])).await;
    refused(unlink(vfs, dir, "file").await, FsError::ShareConflict);
    refused(rename(&tenure, (dir, "file"), (home, "other")).await, FsError::ShareConflict);

    // The handle is at a third owner when its directory is renamed.
    let below = directory(vfs, dir, "below").await;
    let mut to = entry(below, "moved", vec![tenure.top, dir]);
    let from = Some((dir, name("file")));
    let moving = NameHandle { file: one, open, from, to: to.clone(), replace: false, despite_opens: false };
    vfs.name_handle(&head, moving).await.unwrap();
    assert_eq!(vfs.lookup(&root(), Lookup { dir: below, name: name("moved") }).await.unwrap().attr.file, one);
    let open = open_handle(2, below, entry(dir, "below", vec![tenure.top])).await;
    to = entry(dir, "renamed", vec![tenure.top]);
    let from = Some((dir, name("below")));
    let moving = NameHandle { file: below, open, from, to, replace: false, despite_opens: false };
    refused(vfs.name_handle(&head, moving).await, FsError::AccessDenied);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_sees_the_changes_of_all_owners_in_order() {
    let (_rig, tenure, [one, two]) = start(0, &Weather::delaying(1, 40)).await;
    let watch = async |op| tenure.vfs.use_watcher(&root(), UseWatcher { watcher: 7, op }).await.unwrap();
    watch(WatchOp::Start).await;
    watch(WatchOp::Add { id: 1, dir: tenure.top, recursive: true, filter: change_filter::FILE_NAME }).await;
    for (dir, text) in [(one, "a"), (two, "b"), (tenure.top, "c"), (one, "d")] {
        file(&tenure.vfs, dir, text).await;
    }
    unlink(&tenure.vfs, two, "b").await.unwrap();
    let seen = |event: WatchEvent| match event.change {
        WatchChange::Entry { action, path } => (action, path.len(), path[path.len() - 1].clone()),
        other => panic!("{other:?}"),
    };
    let (added, removed) = (EntryChange::Added, EntryChange::Removed);
    let expected = [(added, 2, "a"), (added, 2, "b"), (added, 1, "c"), (added, 2, "d"), (removed, 2, "b")];
    let events: Vec<_> = watch(WatchOp::Poll).await.into_iter().map(seen).collect();
    assert_eq!(events, expected.map(|(action, depth, text)| (action, depth, name(text))));
}

/// Removes the name of the foreign file, in one of three ways.
async fn displace(tenure: &Tenure, [_, dir]: [FileId; 2], seed: u64) {
    match seed / 2 % 3 {
        0 => unlink(&tenure.vfs, dir, "file").await.map(drop).unwrap(),
        1 => rename(tenure, (dir, "other"), (dir, "file")).await.map(drop).unwrap(),
        _ => rename(tenure, (tenure.top, "other"), (dir, "file")).await.map(drop).unwrap(),
    }
}

async fn start_race(seed: u64) -> (Rig, Tenure, [FileId; 2], FileId) {
    let (rig, tenure, dirs) = start(seed, &Weather::delaying(seed, 60)).await;
    let one = foreign_file(&tenure, dirs).await;
    file(&tenure.vfs, dirs[1], "other").await;
    file(&tenure.vfs, tenure.top, "other").await;
    (rig, tenure, dirs, one)
}

async fn pause(seed: u64) {
    tokio::time::sleep(Duration::from_micros(SeededRandom::new(seed).next() % 20_000)).await;
}

/// An open that succeeds keeps its file, its data and its lock, and the last close deletes the file.
async fn open_races_with_removal(seed: u64) {
    let (rig, tenure, dirs, one) = start_race(seed).await;
    let vfs = &tenure.vfs;
    write(vfs, one, 0, b"kept").await.unwrap();
    let (client, owner) = (ClientId(0), 1);
    let lock = |owner, open| Lock {
        file: one,
        open: Some(open),
        owner: LockOwner { client, owner },
        space: LockSpace::Range,
        range: types::ByteRange::new(0, 1),
        kind: LockKind::Exclusive,
        wait: false,
        reclaim: false,
    };
    let opener = async {
        pause(seed).await;
        let open = vfs.open(&root(), opening(OpenTarget::File(one))).await?.open;
        vfs.lock(&root(), lock(owner, open)).await.unwrap();
        Ok(open)
    };
    let (opened, ()): (FsResult<OpenId>, ()) = tokio::join!(opener, displace(&tenure, dirs, seed));
    match opened {
        Ok(open) => {
            assert_eq!(read(vfs, one, 0, 100).await, b"kept"[..], "seed {seed}");
            refused(vfs.lock(&root(), lock(owner + 1, open)).await, FsError::LockConflict);
            close(vfs, open).await;
        }
        Err(error) => assert_eq!(error, FsError::Stale, "seed {seed}"),
    }
    refused(attr(vfs, one).await, FsError::Stale);
    rig.audit().await;
}

/// Whether a client that got a delegation while the name still led to the file was recalled before the name went.
async fn delegation_is_recalled(seed: u64, has_bug: bool) -> bool {
    let (_rig, tenure, dirs, one) = start_race(seed).await;
    tenure.files.iter().filter(|_| has_bug).for_each(frontend::sim::end_holds_early);
    let shared = tenure.shared[tenure.owner_of(one)].clone();
    let (held, weak) = (Arc::new(Mutex::new(None)), Arc::downgrade(&shared));
    let recalled = held.clone();
    let subscription = Subscription::Delegations { recall_timeout: Duration::from_secs(60) };
    shared.subscribe(
        subscription,
        Box::new(move |callback| {
            let HeadCallback::Delegation(asked) = callback else { panic!("{callback:?}") };
            *recalled.lock() = Some(false);
            weak.upgrade().unwrap().give_back(asked.id);
            Box::pin(async { true })
        }),
    );
    let holder = async {
        pause(seed).await;
        let ctx = Ctx { client: ClientId(5), ..root() };
        if shared.delegate(&ctx, Delegate { file: one, kind: Delegation::Read, reclaim: false }).await.is_ok()
            && attr(&*shared, one).await.is_ok_and(|attr| attr.links == 1)
        {
            held.lock().get_or_insert(true);
        }
    };
    tokio::join!(holder, displace(&tenure, dirs, seed));
    *held.lock() != Some(true)
}

/// A removal whose caller gives up, or whose tenure ends, leaves no hold and no orphan.
async fn removal_is_cut_short(seed: u64) {
    let (mut rig, mut tenure, dirs, one) = start_race(seed).await;
    write(&tenure.vfs, one, 0, &[1; 9000]).await.unwrap();
    crate::frontend::rig::commit(&tenure.vfs, one).await.unwrap();
    tokio::select! {
        biased;
        () = displace(&tenure, dirs, seed) => {}
        () = pause(seed) => {}
    }
    if seed / 6 % 2 == 1 {
        tenure = rig.start_owners(owner_count(seed + 1)).await;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let clearing =
        tokio::time::timeout(Duration::from_secs(20), crate::frontend::rig::clear(&tenure.vfs, tenure.top));
    assert!(clearing.await.is_ok(), "seed {seed}: a hold is left");
    rig.must_be_empty().await;
}

#[tokio::test(start_paused = true)]
async fn a_foreign_removal_that_is_cut_short_leaves_nothing() {
    for seed in [0, 4, 6, 10] {
        removal_is_cut_short(seed).await;
    }
}

pub(crate) async fn races(seeds: Range<u64>) {
    for seed in seeds {
        println!("seed {seed}");
        removal_is_cut_short(seed).await;
        open_races_with_removal(seed).await;
        assert!(delegation_is_recalled(seed, false).await, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn opens_locks_and_delegations_race_with_a_foreign_removal() {
    for seed in 0..18 {
        open_races_with_removal(seed).await;
        assert!(delegation_is_recalled(seed, false).await, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hold_that_ends_before_its_command_is_found() {
    for seed in 0..200 {
        if !delegation_is_recalled(seed, true).await {
            return;
        }
    }
    panic!("no seed finds the bug");
}
