//! Directories that are split over shards are one directory to everybody. Some seeds of the random tests have them, too.

use crate::frontend::rig::{
    BOTH, NONE, Real, Rig, asking, attr, clear, directory, file, name, refused, root, unlink,
};
use namespace::Place;
use sim::weather::Weather;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::{Cookie, Cred, FileId, FsError, Mode, Name, RequestId, SetAttr, SetTime, Time};
use vfs::*;

fn rig(split_entries: u64, weather: &Weather) -> Rig {
    let mut rig = Rig::of_shards(16, 4096, weather);
    rig.options.split_entries = split_entries;
    rig
}

/// A directory with `old` in its base and `new` in a part.
async fn split(rig: &mut Rig) -> (Real, FileId, FileId) {
    let (real, top) = rig.start().await;
    let dir = directory(&real, top, "d").await;
    file(&real, dir, "old").await;
    assert_ne!(file(&real, dir, "new").await.ino.slot(), dir.ino.slot());
    (real, top, dir)
}

async fn make(real: &Real, ctx: &Ctx, dir: FileId, text: &str) -> FsResult<CreateReply> {
    let (name, kind, mode) = (name(text), NodeKind::File, Mode(0o644));
    real.mknod(ctx, Mknod { dir, name, kind, mode, set: SetAttr::default() }).await
}

/// Opens as `O_CREAT` does.
async fn open_or_make(real: &Real, dir: FileId, text: &str) -> OpenReply {
    let (target, access, deny) = (OpenTarget::Entry { dir, name: name(text) }, BOTH, NONE);
    let create = Some(Create { how: CreateHow::Unchecked, mode: Mode(0o644), set: SetAttr::default() });
    let request =
        Open { target, access, deny, create, truncate: false, reclaim: false, for_execution: false };
    real.open(&root(), request).await.unwrap()
}

async fn set(real: &Real, file: FileId, set: SetAttr) -> types::Attr {
    real.setattr(&root(), SetAttrOf { file, open: None, set, if_ctime: None }).await.unwrap().attr
}

fn rename((from_dir, from): (FileId, &str), (to_dir, to): (FileId, &str)) -> Rename {
    Rename { from_dir, from_name: name(from), to_dir, to_name: name(to), how: RenameHow::Replace }
}

async fn by_cookie(real: &Real, dir: FileId, limit: u32) -> Vec<Name> {
    let (mut names, mut after) = (Vec::new(), Cookie::START);
    loop {
        let page = real.readdir(&root(), ReadDir { dir, after, limit, attrs: true }).await.unwrap();
        assert!(page.entries.len() <= limit as usize);
        for entry in page.entries {
            assert!(std::mem::replace(&mut after, entry.cookie) < entry.cookie);
            names.push(entry.name);
        }
        if page.end {
            names.sort();
            return names;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn by_name(real: &Real, dir: FileId, limit: u32) -> Vec<Name> {
    let mut names: Vec<Name> = Vec::new();
    loop {
        let from = names.last().map(|last| last.as_bytes().to_vec().into()).unwrap_or_default();
        let page = real.list(&root(), List { dir, from, past: true, limit, value: None }).await.unwrap();
        assert!(page.entries.len() <= limit as usize);
        names.extend(page.entries.into_iter().map(|entry| entry.name));
        if page.end {
            return names;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn the_contract_holds_where_every_directory_is_split() {
    let mut rig = Rig::of_shards(16, 1 << 20, &Weather::default());
    (rig.options.split_entries, rig.clock) = (1, Arc::new(env::SystemClock::new()));
    let (real, top) = rig.start().await;
    suites::run_for_heads(&real, top).await;
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn files_spread_over_all_shards_and_are_listed_once_however_uneven_the_parts_are() {
    let mut rig = rig(100, &Weather::default());
    let (real, top) = rig.start().await;
    let dir = directory(&real, top, "d").await;
    let mut all = Vec::new();
    for number in 0..1500 {
        let text = format!("f{}", number * 7 % 1500);
        all.push((name::<Name>(&text), file(&real, dir, &text).await.ino.slot()));
    }
    let shards: BTreeSet<_> = all.iter().map(|(_, slot)| slot.0 / 4096).collect();
    assert!(shards.len() == 16 && all[..100].iter().all(|(_, slot)| *slot == dir.ino.slot()));
    all.sort();
    // Then the last part has most: a page has to end where its share does, before what others have brought.
    for first in [0, 15] {
        let stays = |slot| (first..16).any(|index| Place::Part(index).of(dir.ino).slot() == slot);
        for (name, _) in all.extract_if(.., |(name, slot)| !stays(*slot) && !name.as_bytes().ends_with(b"0"))
        {
            real.unlink(&root(), Unlink { dir, name }).await.unwrap();
        }
        let names: Vec<Name> = all.iter().map(|(name, _)| name.clone()).collect();
        assert_eq!(attr(&real, dir).await.unwrap().size, names.len() as u64);
        for limit in [1, 33, 200, 1000] {
            assert_eq!(by_cookie(&real, dir, limit).await, names);
            assert_eq!(by_name(&real, dir, limit).await, names);
        }
    }
    rig.audit().await;
    clear(&real, top).await;
    rig.must_be_empty().await;
}

#[tokio::test(start_paused = true)]
async fn while_many_change_it_it_is_split_listed_asked_and_given_another_mode() {
    for far in [false, true] {
        let near = rig(43, &Weather::delaying(1, 40));
        let mut rig = if far { near.far(1) } else { near };
        let (real, top) = rig.start().await;
        let dir = directory(&real, top, "d").await;
        let done = Arc::new(AtomicBool::new(false));
        let work = |task| {
            let (real, done) = (real.clone(), done.clone());
            tokio::spawn(async move {
                let mut changes = Vec::new();
                while !done.load(Ordering::Relaxed) {
                    let text = format!("goes {task} {}", changes.len() % 10);
                    changes.push(make(&real, &root(), dir, &text).await.unwrap().dir);
                    changes.push(unlink(&real, dir, &text).await.unwrap().dir);
                }
                changes
            })
        };
        let tasks: Vec<_> = (0..16).map(work).collect();
        let (mut stay, mut change) = (Vec::<Name>::new(), 0);
        for number in 10..70 {
            file(&real, dir, &format!("stays {number}")).await;
            stay.push(name(&format!("stays {number}")));
            assert!(std::mem::replace(&mut change, attr(&real, dir).await.unwrap().change) < change);
            if number % 10 < 9 {
                continue;
            }
            set(&real, dir, SetAttr { mode: Some(Mode(number)), ..SetAttr::default() }).await;
            for listed in [by_cookie(&real, dir, 7).await, by_name(&real, dir, 7).await] {
                assert!(listed.ends_with(&stay) && listed.is_sorted_by(|a, b| a < b), "{listed:?}");
            }
            let found = open_or_make(&real, dir, "stays 10").await.dir.unwrap();
            assert_eq!(found.before, found.after, "Linux would think that it has made the file");
            assert_eq!(by_cookie(&real, top, 7).await, [name("d")]);
        }
        done.store(true, Ordering::Relaxed);
        let mut changes = Vec::new();
        for task in tasks {
            changes.extend(task.await.unwrap());
        }
        assert!(changes.iter().any(|change| !change.atomic));
        changes.retain(|change| change.atomic);
        changes.sort();
        assert!(changes.is_sorted_by(|a, b| a.after <= b.before), "two say that each was alone");
        rig.audit().await;
    }
}

#[tokio::test(start_paused = true)]
async fn who_renames_in_it_all_the_time_keeps_nobody_waiting() {
    // Names that are exchanged stay where they are: in the base, or in parts.
    for (split_entries, far) in [(1, false), (1, true), (33, true)] {
        let near = rig(split_entries, &Weather::delaying(2, 40));
        let mut rig = if far { near.far(2) } else { near };
        let (real, top) = rig.start().await;
        let dir = directory(&real, top, "d").await;
        for number in (0..=32).rev().chain([33]) {
            file(&real, dir, &number.to_string()).await;
        }
        unlink(&real, dir, "32").await.unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        for task in 0..16 {
            let (real, names) = (real.clone(), [task, task + 16].map(|number| number.to_string()));
            let exchange = Rename { how: RenameHow::Exchange, ..rename((dir, &names[0]), (dir, &names[1])) };
            tasks.spawn(async move { while real.rename(&root(), exchange.clone()).await.is_ok() {} });
        }
        let others = async {
            for number in 0..3 {
                file(&real, dir, &format!("new {number}")).await;
                assert_eq!(attr(&real, dir).await.unwrap().size, 34 + number);
                real.lookup(&root(), Lookup { dir, name: name("33") }).await.unwrap();
                refused(real.rmdir(&root(), Rmdir { dir: top, name: name("d") }).await, FsError::NotEmpty);
                assert_eq!(by_cookie(&real, dir, 100).await, by_name(&real, dir, 100).await);
                set(&real, dir, SetAttr { mode: Some(Mode(0o700)), ..SetAttr::default() }).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), others).await.unwrap();
        assert!(tasks.try_join_next().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn it_says_of_itself_what_its_parts_have_and_they_follow_what_is_set() {
    let mut rig = rig(1, &Weather::default());
    let (real, top, dir) = split(&mut rig).await;
    let user = Ctx::new(Cred { uid: 7, gid: 7, ..Cred::root() });
    refused(make(&real, &user, dir, "mine").await, FsError::AccessDenied);
    set(&real, dir, SetAttr { uid: Some(7), gid: Some(9), mode: Some(Mode(0o2700)), ..SetAttr::default() })
        .await;
    assert_eq!(make(&real, &user, dir, "mine").await.unwrap().attr.gid, 9);
    for (seconds, text) in [(1, "new"), (1 << 40, "mine"), (1 << 40, "old")] {
        let time = Time { seconds, nanoseconds: 0 };
        let before = set(&real, dir, SetAttr { mtime: Some(SetTime::At(time)), ..SetAttr::default() }).await;
        assert_eq!((before.mtime, &before), (time, &attr(&real, dir).await.unwrap()));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let moved = real.rename(&root(), rename((dir, text), (dir, "last"))).await.unwrap();
        let after = attr(&real, dir).await.unwrap();
        assert!(after.mtime == after.ctime && after.ctime > before.ctime);
        let change = DirChange { before: before.change, after: after.change, atomic: true };
        for said in [moved.from_dir, moved.to_dir] {
            assert!(said == change || !said.atomic && said.before < said.after && said.after <= change.after);
        }
    }
    // Nothing is left in the base.
    refused(real.rmdir(&root(), Rmdir { dir: top, name: name("d") }).await, FsError::NotEmpty);
    directory(&real, top, "other").await;
    refused(real.rename(&root(), rename((top, "other"), (top, "d"))).await, FsError::NotEmpty);
    let before = attr(&real, dir).await.unwrap().change;
    let made = make(&real, &root(), dir, "alone").await.unwrap().dir;
    assert_eq!(made, DirChange { before, after: attr(&real, dir).await.unwrap().change, atomic: true });
    let below = directory(&real, dir, "below").await;
    let parent = real.lookup_parent(&root(), LookupParent { dir: below }).await.unwrap().attr;
    assert_eq!((parent.file, parent.links, parent.size), (dir, 3, 3));
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_finds_its_answer_when_the_name_has_left_the_base_and_when_the_directory_has_gone() {
    let mut rig = rig(1, &Weather::default());
    let (real, top, dir) = split(&mut rig).await;
    let on = |channel| asking(RequestId { client: 77, channel, sequence: 1, step: 0 });
    let remove = || Unlink { dir, name: name("old") };
    real.unlink(&on(0), remove()).await.unwrap();
    real.rename(&on(1), rename((dir, "new"), (top, "out"))).await.unwrap();
    assert_ne!(file(&real, dir, "old").await.ino.slot(), dir.ino.slot());
    let real = rig.start().await.0;
    for again in [false, true] {
        assert!(!real.unlink(&Ctx { again, ..on(0) }, remove()).await.unwrap().dir.atomic);
    }
    // The other file of that name is still there.
    unlink(&real, dir, "old").await.unwrap();
    real.rmdir(&root(), Rmdir { dir: top, name: name("d") }).await.unwrap();
    for again in [false, true] {
        real.rename(&Ctx { again, ..on(1) }, rename((dir, "new"), (top, "out"))).await.unwrap();
    }
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn names_that_are_equal_but_for_case_stay_together() {
    let mut rig = rig(1, &Weather::default());
    let (real, _, dir) = split(&mut rig).await;
    assert_eq!(file(&real, dir, "OLD").await.ino.slot(), dir.ino.slot());
    unlink(&real, dir, "old").await.unwrap();
    refused(make(&real, &root(), dir, "OLD").await, FsError::Exists);
    unlink(&real, dir, "OLD").await.unwrap();
    assert_ne!(file(&real, dir, "Old").await.ino.slot(), dir.ino.slot());
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn no_handle_leads_to_a_part() {
    let mut rig = rig(1, &Weather::default());
    let (real, _, dir) = split(&mut rig).await;
    for part in (0..16).map(|index| FileId { ino: Place::Part(index).of(dir.ino), ..dir }) {
        refused(attr(&real, part).await, FsError::Stale);
        refused(make(&real, &root(), part, "old").await, FsError::Stale);
        refused(unlink(&real, part, "new").await, FsError::Stale);
    }
}
