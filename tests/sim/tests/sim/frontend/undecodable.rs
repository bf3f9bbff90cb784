//! A record that cannot be decoded costs only the requests that need it.

use crate::frontend::rig::{Real, Rig, commit, directory, file, name, read, refused, root, truncate, write};
use bytes::Bytes;
use env::SeededRandom;
use map::OrderedMap;
use namespace::records::{Extent, Record, Source};
use namespace::{clones, encoding, keys, quotas, snapshots, tier};
use std::time::Duration;
use tokio::time::sleep;
use types::{Cookie, FileId, FsError, FsId, RequestId, Slot, StripeId};
use vfs::*;

/// Each file has one stripe.
const BYTES: usize = 20_000;
/// Covers two scans for garbage.
const SETTLED: Duration = Duration::from_secs(10);

/// The files `victim`, `neighbour` and `doomed` in the directory `dir`.
struct Tree {
    rig: Rig,
    dir: FileId,
    victim: FileId,
    neighbour: FileId,
    doomed: FileId,
}

async fn fill(real: &Real, one: FileId, byte: u8) {
    write(real, one, 0, &[byte; BYTES]).await.unwrap();
    commit(real, one).await.unwrap();
}

async fn filled(real: &Real, dir: FileId, text: &str) -> FileId {
    let one = file(real, dir, text).await;
    fill(real, one, 1).await;
    one
}

async fn has(real: &Real, one: FileId, byte: u8) -> bool {
    read(real, one, 0, 1 << 20).await[..] == [byte; BYTES]
}

async fn entries(real: &Real, dir: FileId) -> Vec<DirEntry> {
    let request = ReadDir { dir, after: Cookie::START, limit: 100, attrs: true };
    real.readdir(&root(), request).await.unwrap().entries
}

/// Makes the key of a record to damage.
type Key = fn(&Tree, Cookie) -> Vec<u8>;

impl Tree {
    async fn new() -> (Tree, Real) {
        let mut rig = Rig::new(64 << 10);
        let (real, top) = rig.start().await;
        let dir = directory(&real, top, "dir").await;
        let victim = filled(&real, dir, "victim").await;
        let neighbour = filled(&real, dir, "neighbour").await;
        let doomed = filled(&real, dir, "doomed").await;
        sleep(Duration::from_secs(1)).await;
        (Tree { rig, dir, victim, neighbour, doomed }, real)
    }

    async fn key(&self, real: &Real, key: Key) -> Vec<u8> {
        let listed = entries(real, self.dir).await;
        key(self, listed.iter().find(|entry| entry.file == self.victim).unwrap().cookie)
    }

    fn stored(&self, key: &[u8]) -> Option<Bytes> {
        self.rig.shards.as_they_are().unwrap().get(key).unwrap()
    }

    fn stripe(&self, of: FileId) -> StripeId {
        let extent = Extent::decode(&self.stored(&keys::extent(of, 0)).unwrap()).unwrap();
        let Source::Piece { stripe, .. } = extent.source else { panic!("{of} has no stripe") };
        stripe
    }

    fn is_on_drives(&self, stripe: StripeId) -> bool {
        self.rig.stripes.ids().contains_key(&stripe)
    }

    fn overwrite(&self, key: &[u8], value: Bytes) {
        let shard = self.rig.shards.slots().shard(keys::parse_slot(key).unwrap());
        // A store has the keys of the namespace behind this byte.
        self.rig.shards.member(shard).unwrap().overwrite(&[&[1][..], key].concat(), value);
    }

    fn damage(&self, key: &[u8]) {
        self.overwrite(key, Bytes::new());
    }

    /// Damages a record and starts again. Then creates a file in `place`, scrubs `kept`, and frees `doomed`.
    async fn survives(&mut self, real: Real, key: &[u8], place: FileId, [kept, doomed]: [FileId; 2]) {
        let what = key.escape_ascii().to_string();
        let [of_victim, of_kept, of_doomed] = [self.victim, kept, doomed].map(|one| self.stripe(one));
        drop(real);
        self.damage(key);
        let (real, _) = self.rig.start().await;
        assert!(has(&real, self.neighbour, 1).await, "{what}");
        let listed = entries(&real, self.dir).await;
        assert!(listed.iter().any(|it| it.file == self.neighbour && it.attr.is_some()), "{what}");
        let new = filled(&real, place, "new").await;
        assert!(has(&real, new, 1).await, "{what}");

        self.rig.stripes.hurt(of_kept);
        real.maintenance().scrub().await.unwrap();
        assert_eq!(self.rig.stripes.hurt_count(), 0, "{what}");
        truncate(&real, doomed, 0).await.unwrap();
        sleep(SETTLED).await;
        assert!(real.maintenance().audit_usage().await.unwrap().drives.is_some(), "{what}");
        assert!(self.is_on_drives(of_victim) && !self.is_on_drives(of_doomed), "{what}");
    }
}

/// The records of the victim that requests read, and the file that the alert names.
const READ: [(Key, &str); 6] = [
    (|tree, _| keys::inode(tree.victim), "default/dir/victim"),
    (|tree, _| keys::extent(tree.victim, 0), "default/dir/victim"),
    (|tree, _| keys::stripe(tree.dir.fs, tree.stripe(tree.victim)), "default/dir/victim"),
    (|tree, _| keys::xattr(tree.victim, &name("user.x")), "default/dir/victim"),
    (|tree, cookie| keys::entry(tree.dir, cookie), "default/dir"),
    (|tree, _| keys::entry_name(tree.dir, &name("victim"), false), "default/dir"),
];

#[tokio::test(start_paused = true)]
async fn a_damaged_file_is_named_until_it_is_repaired() {
    for (key, path) in READ {
        let (tree, real) = Tree::new().await;
        let (key, dir, file) = (tree.key(&real, key).await, tree.dir, tree.victim);
        let (value, how) = (Bytes::from_static(b"v"), SetXattrHow::Either);
        real.setxattr(&root(), SetXattr { file, name: name("user.x"), value, how }).await.unwrap();
        let intact = tree.stored(&key).unwrap();
        tree.damage(&key);

        let data = real.read(&root(), Read { file, open: None, offset: 0, length: 100 }).await.map(drop);
        let value = real.getxattr(&root(), GetXattr { file, name: name("user.x") }).await.map(drop);
        if path.ends_with("victim") {
            refused(data.and(value), FsError::Io);
        }
        assert!(entries(&real, dir).await.iter().any(|it| it.file == tree.neighbour && it.attr.is_some()));
        let by_name = List { dir, from: Bytes::new(), past: false, limit: 100, value: None };
        let by_name = real.list(&root(), by_name).await.unwrap();
        assert!(by_name.entries.iter().any(|it| it.attr.file == tree.neighbour));
        assert_eq!(real.maintenance().inconsistent_files().await, [path]);

        tree.overwrite(&key, intact);
        assert!(real.maintenance().inconsistent_files().await.is_empty());
        assert!(has(&real, file, 1).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_record_of_a_file_spares_its_neighbours_and_frees_nothing() {
    let others: [Key; 8] = [
        |tree, _| keys::unfolded(tree.victim, 1 << 20),
        |tree, _| keys::reserved(tree.victim, 1 << 20),
        |tree, _| keys::piece(tree.dir.fs, tree.stripe(tree.victim), 0),
        |tree, _| keys::garbage(tree.dir.fs, StripeId(tree.stripe(tree.victim).0 + (1 << 30))),
        |tree, _| keys::system(tree.victim, &name("x")),
        |tree, _| keys::stream(tree.victim, &name("x")),
        |tree, _| keys::intent(tree.victim),
        |tree, _| snapshots::keys::copy(&keys::inode(tree.victim), 1),
    ];
    for key in READ.map(|(key, _)| key).into_iter().chain(others) {
        let (mut tree, real) = Tree::new().await;
        let (key, dir, files) = (tree.key(&real, key).await, tree.dir, [tree.neighbour, tree.doomed]);
        tree.survives(real, &key, dir, files).await;
    }
}

/// The keys of records that belong to no file: in the slot of `dir`, of the cluster, and of other filesystems.
fn shared_keys(dir: FileId, origin: FsId, number: u32, clone: FsId) -> Vec<Vec<u8>> {
    let (fs, slot) = (dir.fs, dir.ino.slot());
    let of_kind = |fs: FsId, kind: u8, body: &[u8]| {
        [&keys::all_of(fs, Slot(0), kind).0[..], body, &[0xff; keys::SUFFIX_BYTES][..]].concat()
    };
    vec![
        keys::counters(fs, slot),
        keys::counters(FsId(0), slot),
        keys::account(fs, slot),
        keys::scrub(slot),
        keys::replay(fs, slot, &RequestId { client: 7, channel: 0, sequence: 1, step: 0 }),
        keys::client(Slot(0), 7 << 64),
        keys::ended(Slot(0), 7 << 64),
        keys::filesystem(fs),
        keys::filesystem_name("default"),
        keys::removal(FsId(99)),
        snapshots::keys::snapshot(origin, number),
        snapshots::keys::schedule(origin, "hourly"),
        snapshots::keys::state(origin, Slot(0)),
        quotas::keys::state(origin, Slot(0)),
        encoding::settings_key(origin),
        of_kind(FsId(0), tier::records::POLICY, &origin.0.to_be_bytes()),
        clones::keys::lineage(clone, Slot(0)),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_damaged_shared_record_stops_no_start_and_no_work_elsewhere() {
    for index in 0.. {
        let (mut tree, real) = Tree::new().await;
        let (top, mut far, mut count) = (FileId::root(tree.dir.fs), tree.dir, 0);
        while far.ino.slot() == tree.dir.ino.slot() {
            count += 1;
            far = directory(&real, top, &format!("far{count}")).await;
        }
        let files = [filled(&real, far, "kept").await, filled(&real, far, "doomed").await];
        let origin = real.make_filesystem("origin", &SeededRandom::new(7)).await.unwrap();
        let snapshot = real.snapshots().create_snapshot(origin, "one", None, None).await.unwrap().id;
        let clone = real.snapshots().clone_filesystem(origin, "one", "clone").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let all = shared_keys(tree.dir, origin, snapshot.snapshot_number().unwrap(), clone);
        let Some(key) = all.get(index) else { break };
        tree.survives(real, key, far, files).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_proceeds_without_the_unwritten_data_of_a_damaged_file() {
    for (key, path) in &READ[..2] {
        let (tree, real) = Tree::new().await;
        let key = tree.key(&real, *key).await;
        for one in [tree.victim, tree.neighbour] {
            write(&real, one, 0, &[2; BYTES]).await.unwrap();
        }
        let intact = tree.stored(&key).unwrap();
        tree.damage(&key);
        let fs = real.snapshots().create_snapshot(tree.dir.fs, "one", None, None).await.unwrap().id;
        assert!(has(&real, FileId { fs, ..tree.neighbour }, 2).await);
        assert_eq!(real.maintenance().inconsistent_files().await, [*path]);

        tree.overwrite(&key, intact);
        commit(&real, tree.victim).await.unwrap();
        assert!(has(&real, tree.victim, 2).await && has(&real, FileId { fs, ..tree.victim }, 1).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_snapshot_is_freed_around_a_damaged_copy() {
    let (tree, real) = Tree::new().await;
    let [of_victim, of_neighbour] = [tree.victim, tree.neighbour].map(|one| tree.stripe(one));
    let snapshot = real.snapshots().create_snapshot(tree.dir.fs, "one", None, None).await.unwrap().id;
    fill(&real, tree.victim, 2).await;
    fill(&real, tree.neighbour, 2).await;
    tree.damage(&snapshots::keys::copy(&keys::extent(tree.victim, 0), snapshot.snapshot_number().unwrap()));
    real.snapshots().delete_snapshot(tree.dir.fs, "one").await.unwrap();
    sleep(3 * SETTLED).await;
    assert!(tree.is_on_drives(of_victim) && !tree.is_on_drives(of_neighbour));
    assert!(has(&real, tree.victim, 2).await);
}
