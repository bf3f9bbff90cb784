//! The recycle bin: who reaches its entries, what they keep, and which of them a shortage purges.

use super::rig::{Real, Rig, attr, commit, file, name, root, truncate, write};
use env::SeededRandom;
use frontend::{BinSettings, TierJobKind, TierPolicy};
use objects::Store;
use server::{BinSweeper, Coherent};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::{AccessMask, Cred, FileId, Mode, SetAttr, StripeId};
use vfs::audit::{Origin, Protocol};
use vfs::{Access, CloneRange, Ctx, Lookup, Mkdir, Rename, RenameHow, Rmdir, SetAttrOf, Unlink, Vfs};

const TEAM: u32 = 50;

fn user(uid: u32, gid: u32) -> Ctx {
    let origin = Some(Origin { protocol: Protocol::Console, address: None, user: None });
    Ctx { origin, ..Ctx::new(Cred::user(uid, gid)) }
}

async fn chmod(real: &Real, file: FileId, mode: u16) {
    let set = SetAttr { mode: Some(Mode(mode)), gid: Some(TEAM), ..SetAttr::default() };
    real.setattr(&root(), SetAttrOf { file, open: None, set, if_ctime: None }).await.unwrap();
}

async fn mkdir(real: &Real, dir: FileId, text: &str, mode: u16) -> FileId {
    let request = Mkdir { dir, name: name(text), mode: Mode(mode), set: SetAttr::default() };
    let made = real.mkdir(&root(), request).await.unwrap().attr.file;
    chmod(real, made, mode).await;
    made
}

async fn delete(real: &Real, dir: FileId, text: &str) -> Option<FileId> {
    let deleted = file(real, dir, text).await;
    real.unlink(&user(1, TEAM), Unlink { dir, name: name(text) }).await.unwrap();
    Some(deleted)
}

async fn rename(real: &Real, ctx: &Ctx, from_dir: FileId, to_dir: FileId, text: &str) {
    let (from_name, to_name, how) = (name(text), name(text), RenameHow::NoReplace);
    real.rename(ctx, Rename { from_dir, from_name, to_dir, to_name, how }).await.unwrap();
}

async fn walk(real: &Real, ctx: &Ctx, mut dir: FileId, path: &str) -> Option<FileId> {
    for part in path.split('/') {
        dir = real.lookup(ctx, Lookup { dir, name: name(part) }).await.ok()?.attr.file;
    }
    Some(dir)
}

#[tokio::test(start_paused = true)]
async fn an_entry_needs_the_permissions_that_were_above_it() {
    let mut rig = Rig::new(4096);
    let (real, top) = rig.start().await;
    chmod(&real, top, 0o755).await;
    real.recycle_bins().set(top.fs, BinSettings { enabled: true, keep_seconds: 86_400 }).await.unwrap();
    let (member, stranger) = (user(2, TEAM), user(3, 3));
    for change in ["move", "chmod"] {
        // A lookup, an access check, a further deletion or the deletion of the directory may be the first to see it.
        for first in ["lookup", "access", "deletion", "rmdir"] {
            let open = mkdir(&real, top, &format!("{change}-{first}"), 0o777).await;
            let closed = mkdir(&real, open, "closed", 0o770).await;
            let project = mkdir(&real, closed, "project", 0o777).await;
            let sub = mkdir(&real, project, "sub", 0o777).await;
            let (upper, lower) = (delete(&real, project, "pw").await, delete(&real, sub, "pw").await);

            // While nothing has changed, members restore each other's deletions. A share may begin below `closed`.
            let mistake = delete(&real, sub, "mistake").await;
            let bin = walk(&real, &member, open, "closed/project/sub/.recycle-bin").await.unwrap();
            rename(&real, &member, bin, project, "mistake").await;
            assert_eq!(walk(&real, &member, project, "mistake").await, mistake);
            assert_eq!(walk(&real, &stranger, sub, ".recycle-bin/pw").await, lower);

            match change {
                "move" => rename(&real, &root(), closed, open, "project").await,
                _ => chmod(&real, closed, 0o777).await,
            }
            let mut place = "sub/.recycle-bin";
            match first {
                "access" => {
                    let mask = AccessMask::EXECUTE;
                    for (ctx, granted) in [(&stranger, AccessMask(0)), (&member, mask)] {
                        assert_eq!(
                            real.access(ctx, Access { file: bin, mask }).await.unwrap().granted,
                            granted
                        );
                    }
                }
                "deletion" => {
                    let later = delete(&real, sub, "later").await;
                    assert_eq!(walk(&real, &stranger, sub, ".recycle-bin/later").await, later);
                }
                "rmdir" => {
                    real.rmdir(&member, Rmdir { dir: project, name: name("sub") }).await.unwrap();
                    place = ".recycle-bin/sub";
                }
                _ => {}
            }
            for (place, secret) in [(place, lower), (".recycle-bin", upper)] {
                let (plain, sealed) = (format!("{place}/pw"), format!("{place}/~earlier/~earlier/pw"));
                assert_eq!(walk(&real, &stranger, project, &plain).await, None, "{change} {first}");
                assert_eq!(walk(&real, &stranger, project, &sealed).await, None, "{change} {first}");
                assert_eq!(walk(&real, &member, project, &sealed).await, secret, "{change} {first}");
            }
        }
    }
    rig.audit().await;
}

async fn fill(real: &Real, file: FileId, offset: u64) {
    write(real, file, offset, &vec![7; 1 << 17]).await.unwrap();
    commit(real, file).await.unwrap();
    sleep(Duration::from_secs(2)).await;
}

#[tokio::test(start_paused = true)]
async fn full_drives_purge_only_entries_that_free_space() {
    const TOTAL: usize = 8 << 20;
    let mut rig = Rig::new(8192);
    rig.fold_at_once();
    rig.stripes = rig.stripes.clone().of_size(TOTAL as u64).holding_back(8192);
    let (real, top) = rig.start().await;
    let (bins, member) = (real.recycle_bins(), user(0, 0));
    let cold = FileId::root(real.make_filesystem("cold", &SeededRandom::new(9)).await.unwrap());
    for dir in [top, cold] {
        bins.set(dir.fs, BinSettings { enabled: true, keep_seconds: 86_400 }).await.unwrap();
    }
    real.tier().object_stores().replace([("cold".to_owned(), Store::in_memory(Arc::default()))].into());
    let policy = TierPolicy { store: "cold".into(), age_seconds: None, full_percent: 80, capacity: 1 << 40 };
    real.tier().set_tier_policy(cold.fs, Some(policy)).await.unwrap();
    fill(&real, file(&real, cold, "tiered").await, 0).await;
    real.tier().start_tier_job(TierJobKind::Release, cold, String::new()).unwrap();
    while real.tier().tier_jobs().iter().any(|job| job.result.is_none()) {
        sleep(Duration::from_millis(50)).await;
    }
    real.unlink(&member, Unlink { dir: cold, name: name("tiered") }).await.unwrap();

    for text in ["shared", "truncated", "grown"] {
        fill(&real, file(&real, top, text).await, 0).await;
    }
    real.snapshots().create_snapshot(top.fs, "base", None, None).await.unwrap();
    let clone = FileId::root(real.snapshots().clone_filesystem(top.fs, "base", "clone").await.unwrap());
    real.snapshots().delete_snapshot(top.fs, "base").await.unwrap();
    for dir in [top, clone] {
        truncate(&real, walk(&real, &member, dir, "truncated").await.unwrap(), 1 << 16).await.unwrap();
        fill(&real, walk(&real, &member, dir, "grown").await.unwrap(), 1 << 17).await;
        fill(&real, file(&real, dir, "own").await, 0).await;
        for text in ["shared", "truncated", "grown", "own"] {
            real.unlink(&member, Unlink { dir, name: name(text) }).await.unwrap();
        }
    }

    for (original, copy) in [("live", "reflinked"), ("twin", "other twin")] {
        let (from, to) = (file(&real, top, original).await, file(&real, top, copy).await);
        fill(&real, from, 0).await;
        real.clone_range(&root(), CloneRange::whole(from, to)).await.unwrap();
    }
    // A file whose own piece has two references, and whose other data a live file holds.
    let (from, to) = (walk(&real, &member, top, "live").await.unwrap(), file(&real, top, "split").await);
    write(&real, to, 0, &[7; 8192]).await.unwrap();
    commit(&real, to).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    let middle = CloneRange { to_offset: 100, length: 100, ..CloneRange::whole(from, to) };
    real.clone_range(&root(), middle).await.unwrap();
    for text in ["reflinked", "twin", "other twin", "split"] {
        real.unlink(&member, Unlink { dir: top, name: name(text) }).await.unwrap();
    }

    // No purge ends this shortage.
    rig.stripes.plant(StripeId(u64::MAX), vec![0; TOTAL].into());
    let files = Arc::new(real.clone());
    let shared = Arc::new(Coherent::new(files.clone(), std::time::Instant::now()));
    let sweeper = BinSweeper { files, shared };
    sweeper.start();
    sleep(Duration::from_secs(30)).await;
    let shared = [("reflinked", true), ("shared", false), ("truncated", true)];
    for (dir, expected) in [(top, &shared[..]), (clone, &shared[1..]), (cold, &[("tiered", true)][..])] {
        let (mut entries, mut kept) = (bins.walk(dir.fs).await.unwrap(), Vec::new());
        while let Some(entry) = entries.next_entry().await.unwrap() {
            if !entry.is_bin {
                kept.push((entry.name.to_string(), bins.frees_metadata(&entry, None).await.unwrap()));
            }
        }
        kept.sort();
        let kept: Vec<_> = kept.iter().map(|(text, frees)| (text.as_str(), *frees)).collect();
        assert_eq!(kept, expected, "{dir}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_directory_has_its_modification_time() {
    let mut rig = Rig::new(4096);
    let (real, top) = rig.start().await;
    real.recycle_bins().set(top.fs, BinSettings { enabled: true, keep_seconds: 86_400 }).await.unwrap();
    let (dir, member) = (mkdir(&real, top, "old", 0o777).await, user(0, 0));
    let before = attr(&real, dir).await.unwrap().mtime;
    sleep(Duration::from_secs(2)).await;
    real.rmdir(&member, Rmdir { dir: top, name: name("old") }).await.unwrap();
    rename(&real, &member, walk(&real, &member, top, ".recycle-bin").await.unwrap(), top, "old").await;
    let restored = walk(&real, &member, top, "old").await.unwrap();
    assert_eq!(attr(&real, restored).await.unwrap().mtime, before);
}
