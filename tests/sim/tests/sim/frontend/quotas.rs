//! Quotas: every verdict and usage against the model, concurrent work with crashes, grace times and tenants.

mod owners;

use crate::frontend::rig::{
    Real, Rig, attr, commit, directory, file, name, refused, root, truncate, unlink, write,
};
use crate::frontend::seeds::run_seeds;
use crate::replay::chosen_seeds;
use env::{Random, SeededRandom};
use frontend::{QuotaInfo, QuotaLimit, QuotaLimits, QuotaTarget, TENANT_QUOTAS};
use model::Model;
use model::quotas::{Limits, Scope, Usage};
use sim::weather::{Mishap, Weather};
use std::time::Duration;
use tokio::time::sleep;
use types::{ByteRange, FileId, FileKind, FsError, FsId, InodeId, Mode, SetAttr};
use vfs::*;

const BLOCK: u64 = 4096;

type Path = Vec<String>;

/// A change by paths, which means the same in the model and in the real file system.
#[derive(Clone, Debug)]
enum Change {
    Create(Path, bool),
    Write(Path, u64, u64),
    Space(Path, ByteRange, AllocateHow),
    Truncate(Path, u64),
    Chown(Path, u32, u32),
    Link(Path, Path),
    Rename(Path, Path, RenameHow),
    Remove(Path, bool),
}

async fn find(vfs: &dyn Vfs, mut at: FileId, path: &[String]) -> FsResult<FileId> {
    for part in path {
        at = vfs.lookup(&root(), Lookup { dir: at, name: name(part) }).await?.attr.file;
    }
    Ok(at)
}

async fn place(vfs: &dyn Vfs, top: FileId, path: &[String]) -> FsResult<(FileId, types::Name)> {
    let (last, above) = path.split_last().ok_or(FsError::Invalid)?;
    Ok((find(vfs, top, above).await?, name(last)))
}

impl Change {
    fn random(tree: &Usage, random: &SeededRandom) -> Change {
        let any = |kind| {
            let all: Vec<_> = tree.paths.iter().filter(|it| it.2 == kind).collect();
            all.get(random.below(all.len().max(1) as u64) as usize).map(|it| it.0.clone()).unwrap_or_default()
        };
        let new = |letter| [any(FileKind::Directory), vec![format!("{letter}{}", random.below(4))]].concat();
        let (file, dir, blocks) =
            (any(FileKind::File), any(FileKind::Directory), |most| BLOCK * random.below(most));
        match random.below(20) {
            0 | 1 => Change::Create(new('d'), true),
            2..5 => Change::Create(new('f'), false),
            5..10 => Change::Write(file, blocks(8), BLOCK + blocks(4)),
            10 => Change::Space(file, ByteRange::new(blocks(8), BLOCK + blocks(2)), AllocateHow::Punch),
            11 => Change::Truncate(file, blocks(12)),
            12 => Change::Chown(
                [file, dir][random.below(2) as usize].clone(),
                random.below(3) as u32,
                random.below(3) as u32,
            ),
            13 => Change::Link(file, new('f')),
            14 | 15 => Change::Rename(file, new('f'), RenameHow::Replace),
            16 | 17 => Change::Rename(dir, new('d'), RenameHow::NoReplace),
            18 => Change::Remove(file, false),
            _ => Change::Remove(dir, true),
        }
    }

    async fn apply(&self, vfs: &dyn Vfs, top: FileId) -> FsResult<()> {
        let (ctx, mode, set) = (&root(), Mode(0o755), SetAttr::default());
        match self {
            Change::Create(path, is_directory) => {
                let (dir, name) = place(vfs, top, path).await?;
                if *is_directory {
                    vfs.mkdir(ctx, Mkdir { dir, name, mode, set }).await.map(drop)
                } else {
                    vfs.mknod(ctx, Mknod { dir, name, kind: NodeKind::File, mode, set }).await.map(drop)
                }
            }
            Change::Write(path, offset, length) => {
                write(vfs, find(vfs, top, path).await?, *offset, &vec![1; *length as usize]).await.map(drop)
            }
            Change::Space(path, range, how) => {
                let file = find(vfs, top, path).await?;
                vfs.allocate(ctx, Allocate { file, open: None, range: *range, how: *how }).await
            }
            Change::Truncate(path, size) => truncate(vfs, find(vfs, top, path).await?, *size).await.map(drop),
            Change::Chown(path, uid, gid) => {
                let (file, set) =
                    (find(vfs, top, path).await?, SetAttr { uid: Some(*uid), gid: Some(*gid), ..set });
                vfs.setattr(ctx, SetAttrOf { file, open: None, set, if_ctime: None }).await.map(drop)
            }
            Change::Link(from, to) => {
                let (file, (dir, name)) = (find(vfs, top, from).await?, place(vfs, top, to).await?);
                vfs.link(ctx, Link { file, dir, name }).await.map(drop)
            }
            Change::Rename(from, to, how) => {
                let ((from_dir, from_name), (to_dir, to_name)) =
                    (place(vfs, top, from).await?, place(vfs, top, to).await?);
                vfs.rename(ctx, Rename { from_dir, from_name, to_dir, to_name, how: *how }).await.map(drop)
            }
            Change::Remove(path, is_directory) => {
                let (dir, name) = place(vfs, top, path).await?;
                if *is_directory {
                    vfs.rmdir(ctx, Rmdir { dir, name }).await.map(drop)
                } else {
                    vfs.unlink(ctx, Unlink { dir, name }).await.map(drop)
                }
            }
        }
    }
}

pub(crate) fn hard(bytes: u64, files: u64) -> QuotaLimits {
    let limit = |hard| QuotaLimit { hard: Some(hard), soft: None };
    QuotaLimits { bytes: limit(bytes), files: limit(files), grace_seconds: 0 }
}

/// The quotas, once nothing is left to count or to relabel.
pub(crate) async fn settled(real: &Real, fs: FsId) -> Vec<QuotaInfo> {
    for _ in 0..10_000 {
        match real.quotas().list(fs, None).await {
            Ok(list) if !list.counting => return list.quotas,
            _ => sleep(Duration::from_millis(20)).await,
        }
    }
    panic!("the count does not end");
}

/// A quota's scope in a tree, which may have other inode numbers.
fn scope(quota: &QuotaInfo, tree: &Usage) -> Scope {
    match quota.target {
        QuotaTarget::User(uid) => Scope::User(uid),
        QuotaTarget::Group(gid) => Scope::Group(gid),
        _ => Scope::Directory(
            tree.paths.iter().find(|it| it.0.join("/").as_bytes() == quota.name).unwrap().1.ino,
        ),
    }
}

async fn compare(real: &Real, fs: FsId, tree: &Usage) {
    real.write_back().flush_all().await.unwrap();
    for quota in settled(real, fs).await {
        assert_eq!(quota.used.both(), tree.get(scope(&quota, tree)), "{quota:?}");
    }
}

async fn replayed(log: &[Change]) -> Model {
    let model = Model::new();
    for change in log {
        change.apply(&model, model.root()).await.unwrap();
    }
    model
}

/// Sets or removes a quota, with limits near the usage.
async fn change_quota(real: &Real, top: FileId, tree: &Usage, limits: &Limits, random: &SeededRandom) {
    let dirs: Vec<_> = tree.paths.iter().filter(|it| it.2 == FileKind::Directory).collect();
    let ((path, dir, _), id) = (dirs[random.below(dirs.len() as u64) as usize], random.below(3) as u32);
    let (scope, target) = match random.below(5) {
        0 => (Scope::User(id), QuotaTarget::User(id)),
        1 => (Scope::Group(id), QuotaTarget::Group(id)),
        _ if path.is_empty() => (Scope::Directory(InodeId::ROOT), QuotaTarget::Filesystem),
        _ => (Scope::Directory(dir.ino), QuotaTarget::Directory(find(real, top, path).await.unwrap().ino)),
    };
    let [bytes, files] = tree.get(scope);
    if limits.contains_key(&scope) {
        real.quotas().remove_quota(top.fs, target).await.unwrap();
    } else if !tree.has_links_across(&limits.clone().into_iter().chain([(scope, [0; 2])]).collect()) {
        let limits = hard((bytes + BLOCK * random.below(16)).saturating_sub(BLOCK), files + random.below(6));
        real.quotas().set_quota(top.fs, target, limits).await.unwrap();
    }
}

/// Returns how many changes quotas refused.
async fn against_the_model(seed: u64) -> usize {
    let (random, weather) = (SeededRandom::new(seed), Weather::delaying(seed, 30));
    let mut rig = Rig::of_seed(seed, 8192, &weather);
    rig.options.grace = Duration::from_millis(50);
    let (mut real, mut top) = rig.start().await;
    let (mut model, mut log, mut snapshots, mut refusals) = (Model::new(), Vec::new(), Vec::new(), 0);
    for step in 0..300 {
        let tree = Usage::of(&model, model.root()).await.unwrap();
        let quotas = settled(&real, top.fs).await;
        let limit = |quota: &QuotaInfo| (scope(quota, &tree), quota.limits.both().map(|it| it.hard.unwrap()));
        let limits: Limits = quotas.iter().map(limit).collect();
        if tree.has_links_across(&limits) {
            // A restore has brought them back.
            for quota in quotas.iter().filter(|quota| matches!(quota.target, QuotaTarget::Directory(_))) {
                real.quotas().remove_quota(top.fs, quota.target).await.unwrap();
            }
            continue;
        }
        match if step < 60 { 99 } else { random.below(100) } {
            0..8 => change_quota(&real, top, &tree, &limits, &random).await,
            8..20 => compare(&real, top.fs, &tree).await,
            20 | 21 => {
                real.write_back().flush_all().await.unwrap();
                (real, _) = rig.start().await;
            }
            22 | 23 => {
                real.snapshots().create_snapshot(top.fs, &format!("s{step}"), None, None).await.unwrap();
                snapshots.push((format!("s{step}"), log.clone()));
            }
            choice @ (24 | 25) if !snapshots.is_empty() => {
                let (name, then) = snapshots[random.below(snapshots.len() as u64) as usize].clone();
                if choice == 25 && !top.fs.is_clone() {
                    top.fs = real.snapshots().clone_filesystem(top.fs, &name, "clone").await.unwrap();
                    snapshots.clear();
                } else {
                    real.snapshots().restore_snapshot(top.fs, &name, false).await.unwrap();
                }
                (model, log) = (replayed(&then).await, then);
            }
            _ => {
                let change = Change::random(&tree, &random);
                let done = change.apply(&real, top).await;
                if change.apply(&model, model.root()).await.is_err() {
                    assert!(done.is_err(), "step {step}: {change:?}");
                    continue;
                }
                let mut refusal = tree.refusal(&Usage::of(&model, model.root()).await.unwrap(), &limits);
                let replaces =
                    matches!(&change, Change::Rename(_, to, _) if tree.paths.iter().any(|it| it.0 == *to));
                if replaces || matches!(change, Change::Remove(..)) {
                    // The space of a file may return in the background, too late for the file that replaces it.
                    refusal =
                        refusal.or(done.err().filter(|error| replaces && *error == FsError::QuotaExceeded));
                    sleep(Duration::from_millis(200)).await;
                }
                assert_eq!(done.err(), refusal, "step {step}: {change:?} under {quotas:?}");
                match refusal {
                    Some(_) => (model, refusals) = (replayed(&log).await, refusals + 1),
                    None => log.push(change),
                }
            }
        }
    }
    real.write_back().flush_all().await.unwrap();
    rig.audit().await;
    refusals
}

/// Writers run while quotas are set on their tree, commands and replies are lost, and the server crashes.
async fn under_faults(seed: u64) {
    let (random, weather) = (SeededRandom::new(seed), Weather::delaying(seed, 30));
    let mut rig = Rig::of_seed(seed, 8192, &weather);
    rig.options.grace = Duration::from_millis(50);
    let (mut real, top) = rig.start().await;
    for round in 0..5 {
        let tree = Usage::of(&real, top).await.unwrap();
        let mut workers = tokio::task::JoinSet::new();
        for _ in 0..4 {
            let changes = (0..25).map(|_| match Change::random(&tree, &random) {
                Change::Link(file, _) => Change::Space(file, ByteRange::new(100, 9000), AllocateHow::Reserve),
                change => change,
            });
            let (real, changes) = (real.clone(), changes.collect::<Vec<_>>());
            workers.spawn(async move {
                for change in changes {
                    let _ = change.apply(&real, top).await;
                }
            });
        }
        [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 10));
        for (_, dir, _) in
            tree.paths.iter().skip(1).filter(|it| it.2 == FileKind::Directory && random.below(3) == 0)
        {
            let _ =
                real.quotas().set_quota(top.fs, QuotaTarget::Directory(dir.ino), hard(40 * BLOCK, 12)).await;
            let _ =
                real.quotas().set_quota(top.fs, QuotaTarget::User(round % 3), hard(200 * BLOCK, 100)).await;
        }
        let crashes = random.below(2) == 0;
        if crashes {
            sleep(Duration::from_micros(random.below(30_000))).await;
            workers.abort_all();
        }
        while workers.join_next().await.is_some() {}
        [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 0));
        if crashes {
            (real, _) = rig.start().await;
        }
        sleep(Duration::from_secs(20)).await;
        real.write_back().flush_all().await.unwrap();
        compare(&real, top.fs, &Usage::of(&real, top).await.unwrap()).await;
        rig.audit().await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_verdict_and_usage_equals_the_model() {
    let mut refusals = 0;
    for seed in 4..8 {
        println!("seed {seed}");
        refusals += against_the_model(seed).await;
    }
    assert!(refusals > 10, "{refusals}");
}

#[tokio::test(start_paused = true)]
async fn usage_equals_a_walk_after_faults_and_crashes() {
    for seed in 5..7 {
        println!("seed {seed}");
        under_faults(seed).await;
    }
}

#[test]
#[ignore = "run by the long run feature-seeds"]
fn quotas_of_many_seeds() {
    run_seeds(chosen_seeds(8..1008), async |seed| {
        against_the_model(seed).await;
        under_faults(seed).await;
    });
}

#[tokio::test(start_paused = true)]
async fn concurrent_writers_fill_a_quota_exactly() {
    let mut rig = Rig::in_weather(8192, &Weather::delaying(1, 50));
    let (real, top) = rig.start().await;
    real.quotas().set_quota(top.fs, QuotaTarget::Filesystem, hard(101 * BLOCK, 100)).await.unwrap();
    settled(&real, top.fs).await;
    let mut writers = tokio::task::JoinSet::new();
    for n in 0..8 {
        let (file, real) =
            (file(&real, directory(&real, top, &format!("d{n}")).await, "f").await, real.clone());
        writers.spawn(async move {
            let mut at = 0;
            while write(&real, file, at, &[1; BLOCK as usize]).await.is_ok() {
                at += BLOCK;
            }
            refused(write(&real, file, at, b"x").await, FsError::QuotaExceeded);
            commit(&real, file).await.unwrap();
            at
        });
    }
    assert_eq!(writers.join_all().await.iter().sum::<u64>(), 101 * BLOCK);
    assert_eq!(settled(&real, top.fs).await[0].used.bytes, 101 * BLOCK);
}

#[tokio::test(start_paused = true)]
async fn a_grace_time_runs_on_over_a_restart() {
    let mut rig = Rig::new(8192);
    let (real, top) = rig.start().await;
    let bytes = QuotaLimit { hard: None, soft: Some(2 * BLOCK) };
    let limits = QuotaLimits { bytes, grace_seconds: 100, ..QuotaLimits::default() };
    let big = file(&real, top, "big").await;
    real.quotas().set_quota(top.fs, QuotaTarget::User(0), limits).await.unwrap();
    write(&real, big, 0, &[1; 3 * BLOCK as usize]).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    let (real, _) = rig.start().await;
    write(&real, big, 3 * BLOCK, b"in time").await.unwrap();
    sleep(Duration::from_secs(60)).await;
    refused(write(&real, big, 4 * BLOCK, b"too late").await, FsError::QuotaExceeded);
    write(&real, big, 0, b"no growth").await.unwrap();
    truncate(&real, big, BLOCK).await.unwrap();
    write(&real, big, BLOCK, &[1; 3 * BLOCK as usize]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_tenants_quota_covers_its_present_and_future_filesystems() {
    let (mut rig, random) = (Rig::new(8192), SeededRandom::new(1));
    let (real, top) = rig.start().await;
    let make = async |real: &Real, name| {
        let top = FileId::root(real.make_filesystem(name, &random).await.unwrap());
        (top, file(real, top, "f").await)
    };
    let ((one, first), other) = (make(&real, "acme:one").await, file(&real, top, "f").await);
    write(&real, first, 0, &[1; 2 * BLOCK as usize]).await.unwrap();
    commit(&real, first).await.unwrap();
    real.quotas().set_tenant_quota("acme", hard(3 * BLOCK, 100)).await.unwrap();
    let (two, second) = make(&real, "acme:two").await;
    let (real, _) = rig.start().await;
    assert_eq!(settled(&real, TENANT_QUOTAS).await[0].used.both(), [2 * BLOCK, 4]);
    refused(write(&real, second, 0, &[1; 2 * BLOCK as usize]).await, FsError::QuotaExceeded);
    write(&real, other, 0, &[1; 9 * BLOCK as usize]).await.unwrap();
    let space = real.statfs(&root(), StatFs { fs: two.fs, at: None }).await.unwrap();
    assert_eq!((space.total, space.free), (3 * BLOCK, BLOCK));
    real.removals().remove_filesystem(one.fs, false, false).await.unwrap();
    sleep(Duration::from_secs(15)).await;
    write(&real, second, 0, &[1; 3 * BLOCK as usize]).await.unwrap();
    assert_eq!(attr(&real, second).await.unwrap().size, 3 * BLOCK);
    unlink(&real, two, "f").await.unwrap();
    assert_eq!(settled(&real, TENANT_QUOTAS).await[0].used.both(), [0, 1]);
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn fsck_finds_a_wrong_usage() {
    use map::{MemoryMap, OrderedMap, OrderedMapMut};
    use namespace::quotas::{keys, records::Owner};
    let mut rig = Rig::of_shards(1, 8192, &Weather::default());
    let (real, top) = rig.start().await;
    real.quotas().set_quota(top.fs, QuotaTarget::Filesystem, hard(BLOCK, 9)).await.unwrap();
    settled(&real, top.fs).await;
    let mut copy = MemoryMap::default();
    let keep = &mut |key: &[u8], value: &[u8]| {
        copy.put(key, value.to_vec().into());
        true
    };
    rig.shards.recovered().await.unwrap().scan(&[], &[0xff; 64], keep).unwrap();
    copy.delete(&keys::usage(top.fs, types::Slot(0), Owner::Group(0)));
    let damage = sim::checked::checked(&copy, &rig.stripes.ids()).unwrap().damage;
    assert_eq!(damage.iter().map(|it| it.kind).collect::<Vec<_>>(), [fsck::Kind::Account]);
}
