//! A fault delays only the shard groups that it touches, and an idle node's traffic does not grow with the cluster.

use super::check::assert_clean;
use super::site::{CLIENT, LIMIT, Shape, Site, is_protected};
use super::workload::{head_client, start_heads};
use crate::heads::requests::{File, NONE, name, open};
use crate::replay::{self, note};
use bytes::Bytes;
use client::{ClientOptions, VfsClient};
use control::owners::OwnerCount;
use env::{Random, SeededRandom};
use placement::Scheme;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;
use types::{FileId, FsError};
use vfs::*;

/// The machine of a second session.
const OTHER_CLIENT: u32 = CLIENT + 1;
/// The time of a message while delays are measured. A fail-over has dozens in a row.
const FINE_STEP: Duration = Duration::from_millis(4);
const UNDISTURBED: Duration = Duration::from_secs(1);
/// A connection is closed after 3 s of silence.
const DRIVE_TIMEOUT: Duration = Duration::from_secs(3);
const FAIL_OVER: Duration = Duration::from_secs(5);
/// How long a new owner waits for a mount to reconnect.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest requests in one group.
#[derive(Debug)]
struct Delays {
    metadata: Duration,
    /// Of a client whose files are in stripes, which any node may have a part of.
    data: Duration,
}

async fn timed<T>(longest: &mut Duration, request: impl Future<Output = FsResult<T>>) -> T {
    let begun = replay::now();
    let reply = request.await.unwrap();
    *longest = (replay::now() - begun).max(*longest);
    reply
}

/// Creates, locks, writes, reads and removes a file, again and again. Returns the time of the longest request.
async fn work(vfs: Arc<VfsClient>, dir: FileId, bytes: usize, is_over: Arc<AtomicBool>) -> Duration {
    let (vfs, ctx, text, mut longest) = (&*vfs, &head_client(), bytes.to_string(), Duration::ZERO);
    let content = Bytes::from(vec![7; bytes]);
    while !is_over.load(Ordering::Relaxed) {
        let held = timed(&mut longest, open(vfs, ctx.client.0, dir, &text, NONE)).await;
        timed(&mut longest, held.lock(vfs)).await;
        let (file, open, data) = (held.id, Some(held.open), content.clone());
        let write = Write { file, open, offset: WriteOffset::At(0), data, durability: Durability::File };
        timed(&mut longest, vfs.write(ctx, write)).await;
        let read = Read { file, open, offset: 0, length: bytes as u32 };
        assert!(timed(&mut longest, vfs.read(ctx, read)).await.data == content);
        timed(&mut longest, vfs.lock(ctx, Lock { kind: LockKind::Unlock, ..held.locking() })).await;
        timed(&mut longest, held.close(vfs)).await;
        timed(&mut longest, vfs.unlink(ctx, Unlink { dir, name: name(&text) })).await;
        sleep(Duration::from_millis(400)).await;
    }
    longest
}

async fn lock(vfs: &dyn Vfs, client: u128, dir: FileId, text: &str) -> FsResult<File> {
    let file = open(vfs, client, dir, text, NONE).await?;
    file.lock(vfs).await.map(|()| file)
}

/// A cluster with a head session that holds a lock and an unstable write in every group.
struct Scene {
    site: Site,
    vfs: Arc<VfsClient>,
    dirs: Vec<FileId>,
    held: Vec<File>,
    random: SeededRandom,
}

impl Scene {
    fn start(nodes: u32, seed: u64) -> Scene {
        let random = SeededRandom::new(seed);
        let mut site = Site::of_owners(nodes, &random);
        let (vfs, dirs) = start_heads(&mut site);
        let hold = |&dir: &FileId| {
            let vfs = vfs.clone();
            site.run(async move {
                let file = lock(&*vfs, head_client().client.0, dir, "held").await.unwrap();
                file.write(&*vfs, WriteOffset::At(0), "kept").await.unwrap();
                file
            })
        };
        let held = dirs.iter().map(hold).collect();
        Scene { site, vfs, dirs, held, random }
    }

    /// An election would change them.
    fn epochs(&self) -> Vec<Option<u32>> {
        (0..self.dirs.len()).map(|group| Some(self.site.owner(group)?.0.epoch())).collect()
    }

    /// Causes a fault while clients work in every group. None of them may get an error, or lose a lock or a write.
    fn measure(&mut self, fault: impl FnOnce(&mut Site)) -> Vec<Delays> {
        let Scene { site, vfs, dirs, held, random } = self;
        let (step, is_over) =
            (std::mem::replace(&mut site.step, FINE_STEP), Arc::new(AtomicBool::new(false)));
        let start = |&dir: &FileId| {
            [10, 100_000].map(|it| site.client.spawn(work(vfs.clone(), dir, it, is_over.clone())))
        };
        let workers: Vec<_> = dirs.iter().map(start).collect();
        (0..150 + random.below(150)).for_each(|_| site.step());
        fault(site);
        site.wait(FAIL_OVER + UNDISTURBED);
        is_over.store(true, Ordering::Relaxed);
        let mut delays = Vec::new();
        for [metadata, data] in workers {
            delays.push(Delays { metadata: site.finish(metadata), data: site.finish(data) });
        }
        site.step = step;
        note(format_args!("{delays:?}"));
        for (&dir, &file) in dirs.iter().zip(held.iter()) {
            let vfs = vfs.clone();
            site.run(async move {
                assert_eq!(file.read(&*vfs).await.unwrap(), "kept");
                assert_eq!(
                    lock(&*vfs, file.client + 1, dir, "held").await.err(),
                    Some(FsError::LockConflict)
                );
            });
        }
        delays
    }
}

/// Kills one of eight owners together with its heads. Seeds 0 to 7 kill the daemon of each group, which closes its
/// connections. With the next eight, the machine falls silent.
pub(crate) fn kill_one_of_eight(seed: u64) {
    let (lost, is_silent) = (seed as usize % 8, seed / 8 % 2 == 1);
    let mut scene = Scene::start(8, seed);
    let (address, dirs) = (scene.site.address_from(OTHER_CLIENT), scene.dirs.clone());
    let dying_heads = scene.site.run(async move {
        let vfs = VfsClient::for_heads(address, ClientOptions::new(2));
        for dir in dirs {
            lock(&vfs, 2 << 16, dir, "dying").await.unwrap();
        }
        vfs
    });
    let (node, before) = (scene.site.node_of(lost).unwrap(), scene.epochs());
    let delays = scene.measure(|site| {
        site.cut_power(node);
        site.cut_off(OTHER_CLIENT);
        if is_silent {
            site.cut_off(node);
        }
    });
    for (group, (delays, epoch)) in delays.into_iter().zip(scene.epochs()).enumerate() {
        assert_eq!(epoch != before[group], group == lost, "whether group {group} has a new owner");
        let limits =
            if group == lost { (FAIL_OVER, FAIL_OVER) } else { (UNDISTURBED, UNDISTURBED + DRIVE_TIMEOUT) };
        assert!(delays.metadata <= limits.0 && delays.data <= limits.1, "group {group}: {delays:?}");
    }
    scene.site.run(async move { drop(dying_heads) });
    scene.site.network.cut.clear();
    scene.site.start(node);
    scene.site.wait_for_all_owners();
    assert_clean(&mut scene.site);
}

/// A session loses its link to one of four owners. It goes on through a relay, and notices nothing at the others.
pub(crate) fn cut_a_client_from_one_of_four(seed: u64) {
    let (mut scene, cut) = (Scene::start(4, seed), seed as usize % 4);
    let (node, client) = (u64::from(scene.site.node_of(cut).unwrap()), u64::from(CLIENT));
    let before = scene.epochs();
    let delays = scene.measure(|site| site.network.cut.extend([(node, client), (client, node)]));
    assert_eq!(scene.epochs(), before);
    for (group, delays) in delays.into_iter().enumerate() {
        let limit = if group == cut { 2 * FAIL_OVER } else { UNDISTURBED };
        assert!(delays.metadata.max(delays.data) <= limit, "group {group}: {delays:?}");
    }
}

/// The first owner loses its links to the two nodes that have no voter, which is more than parity covers. Even seeds
/// have three owners, and odd ones one.
pub(crate) fn cut_an_owner_from_drives(seed: u64) {
    let groups = if seed.is_multiple_of(2) { 3 } else { 1 };
    let (scheme, owners) = (Scheme::new(2, 1).unwrap(), OwnerCount::Limited(groups as _));
    let settings = repair::Settings { rate: None, replace_after: 10 * LIMIT };
    let mut site =
        Site::new(Shape { nodes: 5, shards: 3, scheme, owners }, settings, &SeededRandom::new(seed));
    let nodes = |site: &Site| Vec::from_iter((0..groups).filter_map(|group| site.node_of(group)));
    assert!(site.until(LIMIT, |site| is_protected(site) && nodes(site).len() == groups));
    let sick = site.node_of(0).unwrap();
    site.network
        .cut
        .extend([4, 5].into_iter().flat_map(|other| [(sick.into(), other), (other, sick.into())]));
    let is_owner = |site: &Site| nodes(site).contains(&sick);
    assert!(
        site.until(2 * FAIL_OVER, |site| !is_owner(site) && nodes(site).len() == groups),
        "it keeps its group"
    );
    assert!(!site.until(4 * FAIL_OVER, is_owner), "it gets a group back while it is cut");
    site.network.cut.clear();
    assert!(groups == 1 || site.until(LIMIT, is_owner), "it gets no group back");
}

/// A mount with a lock in group 1 dies, and group 2 gets a new owner. Only that one waits for it, and without a
/// grace period, which would last 15 s.
pub(crate) fn lose_a_mount(seed: u64) {
    let mut scene = Scene::start(3, seed);
    let (address, dir) = (scene.site.address_from(OTHER_CLIENT), scene.dirs[1]);
    let mount = scene.site.run(async move {
        let mount = VfsClient::connect(address, ClientOptions::new(7)).await.unwrap();
        mount.listen(|_| async {});
        lock(&mount, 7, dir, "of-mount").await.unwrap();
        mount
    });
    let delays = scene.measure(|site| {
        site.cut_off(OTHER_CLIENT);
        site.end_tenure(2);
    });
    let [first, used, unused] = [0, 1, 2].map(|group| delays[group].metadata);
    assert!(
        first <= UNDISTURBED && used <= UNDISTURBED && unused <= MOUNT_TIMEOUT + 3 * UNDISTURBED,
        "{delays:?}"
    );
    scene.site.run(async move { drop(mount) });
}

/// An overwrite needs a session's answer, but the owner has disconnected the session to wind down. It must not go on
/// without the session, which would then lose what it has buffered.
pub(crate) fn recall_while_winding_down(seed: u64) {
    let Scene { mut site, vfs, held, .. } = Scene::start(3, seed);
    let file = held[2];
    let disconnected = site.daemons[&site.node_of(2).unwrap()].disconnect_clients(2);
    let overwrite = site.owner(2).unwrap().1.spawn(async move {
        let (offset, data, durability) = (WriteOffset::At(0), Bytes::from("lost"), Durability::File);
        let write = Write { file: file.id, open: None, offset, data, durability };
        let files: Arc<dyn Vfs> = disconnected.await.unwrap();
        files.write(&Ctx::new(types::Cred::root()), write).await.err()
    });
    assert_eq!(site.finish(overwrite), Some(FsError::Delay));
    site.end_tenure(2);
    assert_eq!(site.run(async move { file.read(&*vfs).await }).unwrap(), "kept");
}

/// Begins the line with the result of [`count_idle_traffic`].
pub(crate) const IDLE_SEGMENTS: &str = "segments of an idle node: ";

/// Notes what the last of so many nodes sends in 20 s. Three of the others are owners.
pub(crate) fn count_idle_traffic(nodes: u64) {
    let (scheme, owners) = (Scheme::new(2, 1).unwrap(), OwnerCount::Limited(3));
    let shape = Shape { nodes: nodes as u32, shards: 3, scheme, owners };
    let mut site =
        Site::new(shape, repair::Settings { rate: None, replace_after: LIMIT }, &SeededRandom::new(1));
    assert!(site.until(LIMIT, is_protected), "the cluster does not start");
    site.wait(Duration::from_secs(20));
    site.streams.lock().sent.clear();
    site.wait(Duration::from_secs(20));
    let sent = site.streams.lock().sent[&nodes];
    note(format_args!("{IDLE_SEGMENTS}{sent}"));
}
