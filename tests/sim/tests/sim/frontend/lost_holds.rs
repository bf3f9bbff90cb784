//! An owner is replaced at each message of an operation between two, and the other notices only afterwards.

use crate::frontend::holds::{foreign_file, opening, start};
use crate::frontend::rig::{asking, attr, clear, close, file, name, read, refused, root, unlink, write};
use server::Routed;
use sim::weather::Weather;
use std::time::Duration;
use tokio::time::sleep;
use types::{FileId, FsError, Mode, RequestId, Retention, SetAttr};
use vfs::*;

const CLIENT: u128 = 7;
const CONTENT: &[u8] = &[5; 9000];
const PAUSE: Duration = Duration::from_millis(100);

/// All but `Link` take the name "file" from a foreign inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Change {
    Unlink,
    Rename,
    Put,
    Link,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Side {
    Holder,
    Coordinator,
}

fn request(sequence: u64) -> Ctx {
    asking(RequestId { client: CLIENT, channel: 0, sequence, step: 0 })
}

async fn send(vfs: Routed, ctx: Ctx, change: Change, (dir, file): (FileId, FileId)) -> FsResult<()> {
    match change {
        Change::Unlink => vfs.unlink(&ctx, Unlink { dir, name: name("file") }).await.map(drop),
        Change::Link => vfs.link(&ctx, Link { file, dir, name: name("link") }).await.map(drop),
        Change::Rename => {
            let (from_name, to_name, how) = (name("other"), name("file"), RenameHow::Replace);
            vfs.rename(&ctx, Rename { from_dir: dir, from_name, to_dir: dir, to_name, how }).await.map(drop)
        }
        Change::Put => {
            let source = PutSource::Content { data: CONTENT.into(), mode: Mode(0o644) };
            let (values, retention) = (Vec::new(), Retention::default());
            let put =
                Put { dir, name: name("file"), source, values, only: PutIf::Any, keep: None, retention };
            vfs.put(&ctx, put).await.map(drop)
        }
    }
}

fn is_open_ended<T>(result: &FsResult<T>) -> bool {
    matches!(result, Err(FsError::Delay | FsError::Uncertain | FsError::Grace))
}

/// Resends a request as a client does.
pub(crate) async fn until_answered<T>(send: impl AsyncFn() -> FsResult<T>) -> FsResult<T> {
    for _ in 0..600 {
        let result = send().await;
        if !is_open_ended(&result) {
            return result;
        }
        sleep(PAUSE).await;
    }
    panic!("the request is deferred for a minute");
}

/// Opens an SMB handle that denies the removal of "file". Returns it if the inode still had that name.
async fn deny_removal(vfs: Routed, top: FileId, (dir, file): (FileId, FileId)) -> Option<OpenId> {
    let (access, deny) = (Rights { read: true, ..Rights::NONE }, Rights { delete: true, ..Rights::NONE });
    let handle = Handle { id: 1, mode: HandleMode { access, deny }, delete_on_close: None };
    let entry = Some(EntryPath { dir, name: name("file"), ancestors: vec![top], prefix: String::new() });
    let target = HandleTarget::Existing { file, entry, for_execution: false };
    let opened =
        vfs.open_handle(&head(), OpenHandle { handle, target, cache: CacheRequest::default() }).await.ok()?;
    if opened.attr.links > 0 {
        return Some(opened.open);
    }
    vfs.close(&head(), Close { open: opened.open }).await.unwrap();
    None
}

fn head() -> Ctx {
    Ctx { client: ClientId::LOCAL_SMB, ..root() }
}

/// Returns whether the share mode was obeyed, or `None` if the change has no more than `passed` messages.
async fn lose_owner(change: Change, side: Side, passed: u64, has_bug: bool) -> Option<bool> {
    println!("{change:?}: the {side:?} is lost after {passed} messages");
    let (mut rig, mut tenure, dirs @ [home, dir]) = start(0, &Weather::default()).await;
    let (one, other) = (foreign_file(&tenure, dirs).await, file(&tenure.vfs, dir, "other").await);
    tenure.files.iter().filter(|_| has_bug).for_each(frontend::sim::prepare_without_hold);
    sleep(PAUSE).await;
    tenure.network.hold_message_after(passed);
    let first_attempt = tokio::spawn(send(tenure.vfs.clone(), request(1), change, (dir, one)));
    while !tenure.network.holds_a_message() {
        if first_attempt.is_finished() {
            first_attempt.await.unwrap().unwrap();
            return None;
        }
        sleep(PAUSE).await;
    }

    let victim = tenure.owner_of(if side == Side::Holder { home } else { dir });
    let connections = tenure.kill_owner(victim);
    rig.restart_owner(&mut tenure, victim).await;
    tenure.files.iter().filter(|_| has_bug).for_each(frontend::sim::prepare_without_hold);
    let vfs = &tenure.vfs;
    let contender = tokio::spawn(deny_removal(vfs.clone(), tenure.top, (dir, one)));
    for _ in (0..100).take_while(|_| !contender.is_finished()) {
        sleep(PAUSE).await;
    }
    tenure.network.release_message();
    sleep(PAUSE).await;
    drop(connections);

    let mut result =
        if side == Side::Holder { first_attempt.await.unwrap() } else { Err(FsError::Uncertain) };
    if is_open_ended(&result) {
        result = until_answered(async || send(vfs.clone(), request(1), change, (dir, one)).await).await;
    }
    if let Some(open) = contender.await.unwrap() {
        if attr(vfs, one).await.unwrap().links == 0 {
            return Some(false);
        }
        vfs.close(&head(), Close { open }).await.unwrap();
        if change != Change::Link {
            refused(result, FsError::ShareConflict);
            result = until_answered(async || send(vfs.clone(), request(2), change, (dir, one)).await).await;
        }
    }
    result.unwrap();
    let found = vfs.lookup(&root(), Lookup { dir, name: name("file") }).await;
    let found = found.map(|it| (it.attr.file, it.attr.links));
    match change {
        Change::Unlink => refused(found, FsError::NotFound),
        Change::Rename => assert_eq!(found, Ok((other, 1))),
        Change::Link => assert_eq!(found, Ok((one, 2))),
        Change::Put => assert_eq!(read(vfs, found.unwrap().0, 0, 1 << 20).await, CONTENT),
    }
    clear(vfs, tenure.top).await;
    for client in [ClientId(CLIENT), ClientId::LOCAL_SMB] {
        vfs.end_client(&root(), EndClient { client }).await.unwrap();
    }
    rig.must_be_empty().await;
    Some(true)
}

async fn share_modes_hold(change: Change, side: Side, has_bug: bool) -> bool {
    let mut passed = 0;
    loop {
        // A hold that is never released would otherwise let simulated time run for ever.
        let case = Box::pin(lose_owner(change, side, passed, has_bug));
        match tokio::time::timeout(Duration::from_secs(300), case).await.unwrap() {
            Some(true) => passed += 1,
            Some(false) => return false,
            None => break,
        }
    }
    assert!(passed >= 4, "{change:?} takes no hold");
    true
}

#[tokio::test(start_paused = true)]
async fn an_unlink_survives_the_loss_of_its_holder_at_every_message() {
    assert!(share_modes_hold(Change::Unlink, Side::Holder, false).await);
}

#[tokio::test(start_paused = true)]
async fn a_prepare_without_its_hold_is_found() {
    assert!(!share_modes_hold(Change::Unlink, Side::Holder, true).await);
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn each_change_survives_the_loss_of_either_side_at_every_message() {
    for change in [Change::Unlink, Change::Rename, Change::Put, Change::Link] {
        for side in [Side::Holder, Side::Coordinator] {
            assert!(share_modes_hold(change, side, false).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_resent_create_whose_file_has_been_deleted_leaves_the_name_alone() {
    let kinds = [CreateHow::Unchecked, CreateHow::Guarded, CreateHow::Exclusive([1; 8])];
    for (how, is_name_reused) in kinds.into_iter().flat_map(|how| [(how, false), (how, true)]) {
        let (mut rig, mut tenure, [_, dir]) = start(0, &Weather::default()).await;
        let ctx = Ctx { request: Some(RequestId { client: 0, channel: 0, sequence: 1, step: 0 }), ..root() };
        let create = || Open {
            create: Some(Create { how, mode: Mode(0o640), set: SetAttr::default() }),
            truncate: how == CreateHow::Unchecked,
            ..opening(OpenTarget::Entry { dir, name: name("file") })
        };
        let first = tenure.vfs.open(&ctx, create()).await.unwrap();
        // The NFS head delegates a new file only while these times are equal.
        assert_eq!(first.attr.ctime, first.attr.btime);
        let owner = tenure.owner_of(dir);
        rig.restart_owner(&mut tenure, owner).await;
        let vfs = &tenure.vfs;
        vfs.reclaimed(&root(), Reclaimed { client: root().client }).await.unwrap();
        until_answered(async || unlink(vfs, dir, "file").await).await.unwrap();
        until_deleted(vfs, first.attr.file).await;
        let other = if is_name_reused { Some(file(vfs, dir, "file").await) } else { None };

        let second = until_answered(async || vfs.open(&ctx, create()).await).await.unwrap();
        let named = vfs.lookup(&root(), Lookup { dir, name: name("file") }).await;
        assert_eq!(named.map(|found| found.attr.file), other.ok_or(FsError::NotFound), "{how:?}");
        assert_eq!((second.created, second.dir), (true, first.dir), "{how:?}");
        assert_eq!((second.attr.links, second.attr.mode), (0, Mode(0o640)), "{how:?}");
        write(vfs, second.attr.file, 0, CONTENT).await.unwrap();
        assert_eq!(read(vfs, second.attr.file, 0, 10_000).await, CONTENT);
        close(vfs, second.open).await;
        until_deleted(vfs, second.attr.file).await;
    }
}

async fn until_deleted(vfs: &dyn Vfs, file: FileId) {
    let deleted = async || attr(vfs, file).await.and(Err::<(), _>(FsError::Delay));
    refused(until_answered(deleted).await, FsError::Stale);
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_open_that_is_resent_to_a_successor_opens_the_file_once() {
    let (mut rig, mut tenure, dirs @ [_, dir]) = start(0, &Weather::default()).await;
    let (one, coordinator) = (foreign_file(&tenure, dirs).await, tenure.owner_of(dir));
    let ctx = Ctx { request: Some(RequestId { client: 0, channel: 0, sequence: 1, step: 0 }), ..root() };
    let by_name = || opening(OpenTarget::Entry { dir, name: name("file") });
    let first = tenure.vfs.open(&ctx, by_name()).await.unwrap().open;
    rig.restart_owner(&mut tenure, coordinator).await;
    assert_eq!(tenure.vfs.open(&ctx, by_name()).await.unwrap().open, first);
    close(&tenure.vfs, first).await;
    unlink(&tenure.vfs, dir, "file").await.unwrap();
    refused(attr(&tenure.vfs, one).await, FsError::Stale);
}
