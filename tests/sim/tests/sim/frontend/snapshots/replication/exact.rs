//! The diff misses nothing: copies and restored archives equal their snapshots in bytes, holes and attributes.

use super::faults::side;
use super::{Archive, Side, noise};
use crate::frontend::rig::{commit, directory, file, read, root, truncate, write};
use crate::frontend::seeds::run_seeds;
use crate::replay::chosen_seeds;
use env::{Random, SeededRandom};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;
use types::{Attr, ByteRange, Cookie, FileId, FileKind, FsError};
use vfs::{AllocateHow, SeekWhat, Vfs};

/// The start of a file, and ends of an archive's blocks and of its pages of blocks.
const BORDERS: [u64; 6] = [0, 0, 256 << 10, 512 << 10, 64 << 20, 128 << 20];

/// The offset, length and digest of each run of data.
async fn runs(at: &dyn Vfs, file: FileId) -> Vec<(u64, u64, u128)> {
    let digest = |data: &[u8]| u128::from_le_bytes(namespace::digest(&[0; 16], [data]));
    // A restore may keep the beginning in the inode, where holes become zeros.
    let (ctx, mut offset) = (&root(), types::limits::INLINE_FILE_BYTES_MAX as u64);
    let mut runs = vec![(0, offset, digest(&read(at, file, 0, offset as u32).await))];
    loop {
        offset = match at.seek(ctx, vfs::Seek { file, offset, what: SeekWhat::Data }).await {
            Err(FsError::NothingThere) => return runs,
            found => found.unwrap().offset,
        };
        let end = at.seek(ctx, vfs::Seek { file, offset, what: SeekWhat::Hole }).await.unwrap().offset;
        let length = (end - offset).min(1 << 20);
        let data = read(at, file, offset, length as u32).await;
        runs.push((offset, length, digest(&data)));
        offset += length;
    }
}

/// All that both a copy and an archive keep, by path.
async fn describe(at: &dyn Vfs, top: FileId) -> BTreeMap<String, String> {
    let (ctx, mut all, mut left) = (&root(), BTreeMap::new(), vec![(String::new(), top)]);
    while let Some((path, file)) = left.pop() {
        let vfs::GetSystemReply { attr, values, retention, .. } =
            at.getsystem(ctx, vfs::GetSystem { file }).await.unwrap();
        let Attr { kind, mode, links, uid, gid, size, mtime, btime, flags, acl, .. } = attr;
        let mut facts = vec![format!("{:?}", (kind, mode, links, uid, gid, size, mtime, btime, flags, acl))];
        facts.push(format!("{values:?} {retention:?}"));
        for name in at.listxattr(ctx, vfs::ListXattr { file }).await.unwrap().names {
            let found = at.getxattr(ctx, vfs::GetXattr { file, name: name.clone() }).await;
            facts.push(format!("{name:?} {:?}", found.map(|it| it.value)));
        }
        if kind == FileKind::File {
            facts.push(format!("{:?}", runs(at, file).await));
        } else if kind == FileKind::Symlink {
            facts.push(format!("{:?}", at.readlink(ctx, vfs::ReadLink { file }).await.unwrap().target));
        }
        let (mut after, mut end) = (Cookie::START, kind != FileKind::Directory);
        while !end {
            let page =
                at.readdir(ctx, vfs::ReadDir { dir: file, after, limit: 100, attrs: false }).await.unwrap();
            end = page.end;
            for entry in page.entries {
                after = entry.cookie;
                left.push((format!("{path}/{}", entry.name), entry.file));
            }
        }
        all.insert(path, facts.join(" "));
    }
    all
}

/// Sends and uploads a snapshot, and compares the copy and a restore with it.
pub(super) async fn check(archive: &Archive<'_>, copy: &Side, name: &str) {
    let source = archive.side;
    let expected = describe(source.vfs(), source.root_of(name)).await;
    let restored = archive.restore(archive.upload(name).await).await;
    source.send_through(name, copy, Some).await.unwrap();
    for (what, at, top) in [("copy", copy.vfs(), copy.top), ("restore", source.vfs(), restored)] {
        let found = describe(at, top).await;
        for path in expected.keys().chain(found.keys()) {
            assert_eq!(found.get(path), expected.get(path), "{path} in the {what} of {name}");
        }
    }
}

async fn change_near_a_border(at: &dyn Vfs, [file, other]: [FileId; 2], random: &SeededRandom) {
    let offset = (BORDERS[random.below(6) as usize] + random.below(6000)).saturating_sub(4000);
    let length = 1 + random.below([100, 3000, 20_000][random.below(3) as usize]);
    match random.below(16) {
        0..3 => drop(truncate(at, file, offset).await.unwrap()),
        3..6 => {
            let (how, length) =
                [(AllocateHow::Punch, length), (AllocateHow::Punch, 1 << 20), (AllocateHow::Zero, length)]
                    [random.below(3) as usize];
            let range = ByteRange::new(offset, length);
            at.allocate(&root(), vfs::Allocate { file, open: None, range, how }).await.unwrap();
        }
        6 => at.clone_range(&root(), vfs::CloneRange::whole(other, file)).await.unwrap(),
        _ => {
            write(at, file, offset, &noise(length as usize, random.next())).await.unwrap();
            commit(at, file).await.unwrap();
        }
    }
}

async fn sparse_files(archive: &Archive<'_>, copy: &Side, random: &SeededRandom) {
    let (source, at) = (archive.side, archive.side.vfs());
    let (first, fs) = (&source.tenure.shared[0], source.top.fs);
    let mut files =
        [file(at, source.top, "a").await, file(at, directory(at, source.top, "d").await, "b").await];
    for round in 0..6 {
        if round > 1 && random.below(5) == 0 {
            first.restore_snapshot(fs, &format!("s{}", random.below(round)), true).await.unwrap();
        }
        for step in 0..=random.below(12) {
            files.swap(0, random.below(2) as usize);
            change_near_a_border(at, files, random).await;
            if step == 6 {
                let _ = first.delete_snapshot(fs, "between").await;
                source.take("between").await;
            }
        }
        let name = format!("s{round}");
        source.take(&name).await;
        check(archive, copy, &name).await;
    }
}

/// The snapshots fall within the operations of the model test, which has every kind of file and change.
async fn busy_tree(archive: &Archive<'_>, copy: &Side, seed: u64) {
    let (source, model, is_done) = (archive.side, ::model::Model::of_today(), Cell::new(false));
    let load = async {
        suites::compare((&model, model.root()), (&source.tenure.vfs, source.top), seed, 400).await;
        is_done.set(true);
    };
    let snapshots = async {
        let mut names = Vec::new();
        while !is_done.get() {
            sleep(Duration::from_millis(50 << names.len())).await;
            let name = format!("s{}", names.len());
            source.take(&name).await;
            names.push(name);
        }
        names
    };
    for name in tokio::join!(Box::pin(load), snapshots).1 {
        check(archive, copy, &name).await;
    }
}

async fn run(seed: u64) {
    let random = &SeededRandom::new(seed);
    let (source, copy) = (side(random).await, side(random).await);
    copy.replicator().make_copy(copy.top.fs, None).await.unwrap();
    let archive = Archive::of(&source).await;
    match seed % 3 {
        0 => Box::pin(busy_tree(&archive, &copy, seed)).await,
        _ => Box::pin(sparse_files(&archive, &copy, random)).await,
    }
    copy.fsck().await;
}

#[test]
fn copies_and_incremental_archives_equal_their_snapshots() {
    run_seeds(0..3, run);
}

#[test]
#[ignore = "run by the long run feature-seeds"]
fn increments_of_many_seeds() {
    run_seeds(chosen_seeds(0..300), run);
}
