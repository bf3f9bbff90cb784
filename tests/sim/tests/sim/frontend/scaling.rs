//! Throughput against the number of nodes, in simulated time. Placement and routing are real; the costs are stated here.

use crate::frontend::rig::{Rig, commit, directory, file, read, write};
use bytes::Bytes;
use data::{ChunkPeer, PeerFuture, StripeStore, StripeStoreConfig};
use drive::{ChunkStore, DriveRequest, Incarnation, Writer};
use env::SeededRandom;
use env::sim::SimDisk;
use futures_util::future::join_all;
use parking_lot::Mutex;
use placement::{ClusterMap, DomainId, DriveInfo, DriveState};
use sim::weather::Weather;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::limits::BLOCK_BYTES;
use types::{DriveId, StripeId};

/// Of each group, with 2+1.
const VOTERS: usize = 3;
const CLIENTS_PER_NODE: u32 = 8;
/// Processor time of an owner for a request, and of every voter for applying a command.
const REQUEST: Duration = Duration::from_millis(4);
const APPLY: Duration = Duration::from_micros(200);
/// Time for a block on a drive (8 MiB/s), and on each direction of a node's network link (16 MiB/s).
const DRIVE_BLOCK: Duration = Duration::from_micros(488);
const LINK_BLOCK: Duration = Duration::from_micros(244);
const STRIPE_BYTES: u32 = 32 << 10;
const STEPS: u32 = 24;

/// Serves one piece of work at a time, in order of arrival.
#[derive(Default)]
struct Resource(Mutex<Option<Instant>>);

impl Resource {
    /// Returns when the work will be done.
    fn queue(&self, work: Duration) -> Instant {
        let mut free = self.0.lock();
        let start = free.map_or(Instant::now(), |at| at.max(Instant::now()));
        *free.insert(start + work)
    }
}

#[derive(Default)]
struct Node {
    processor: Resource,
    drive: Resource,
    sending: Resource,
    receiving: Resource,
}

fn nodes(count: u32) -> Vec<Arc<Node>> {
    (0..count).map(|_| Arc::default()).collect()
}

/// The drive of `server`, as `client` reaches it.
struct Path {
    client: Arc<Node>,
    server: Arc<Node>,
    store: Arc<ChunkStore>,
}

impl ChunkPeer for Path {
    fn call(&self, request: DriveRequest) -> PeerFuture {
        let (blocks, from, to) = match &request {
            DriveRequest::Write(chunk) => {
                ((chunk.data.len() / BLOCK_BYTES) as u32, &self.client, &self.server)
            }
            DriveRequest::Read { count, .. } => (u32::from(*count), &self.server, &self.client),
            _ => (0, &self.client, &self.server),
        };
        let mut done = self.server.drive.queue(DRIVE_BLOCK * blocks);
        if !Arc::ptr_eq(from, to) {
            done = done
                .max(from.sending.queue(LINK_BLOCK * blocks))
                .max(to.receiving.queue(LINK_BLOCK * blocks));
        }
        let store = self.store.clone();
        Box::pin(async move {
            tokio::time::sleep_until(done).await;
            store.call(request).await
        })
    }
}

/// Runs the clients together. Returns their steps a second.
async fn rate<F: Future>(clients: impl ExactSizeIterator<Item = F>) -> (f64, Vec<F::Output>) {
    let (start, steps) = (Instant::now(), clients.len() as f64 * f64::from(STEPS));
    let results = join_all(clients).await;
    (steps / start.elapsed().as_secs_f64(), results)
}

/// MiB/s of direct writes and reads with 2+1, from all nodes.
async fn bandwidth(count: u32) -> [f64; 2] {
    let (nodes, random) = (nodes(count), Arc::new(SeededRandom::new(1)));
    let info = |n| DriveInfo { id: DriveId(n), domain: DomainId(n), weight: 1, state: DriveState::Up };
    let map = ClusterMap::create([1; 16], "2+1".parse().unwrap(), (0..count).map(info).collect()).unwrap();
    let mut drives = Vec::new();
    for n in 0..count {
        let disk = SimDisk::new(n.into(), 32 << 20);
        ChunkStore::format(&disk.file(), DriveId(n), Incarnation([n as u8; 16]), &*random).await.unwrap();
        drives.push(Arc::new(ChunkStore::open(disk.file(), &*random).await.unwrap()));
    }
    let open = |client: &Arc<Node>| {
        let peer = |(server, store): (&Arc<Node>, &Arc<ChunkStore>)| {
            let path = Path { client: client.clone(), server: server.clone(), store: store.clone() };
            (store.drive(), Arc::new(path) as Arc<dyn ChunkPeer>)
        };
        let (peers, writer) = (nodes.iter().zip(&drives).map(peer).collect(), Writer { id: 1, epoch: 1 });
        StripeStore::open(StripeStoreConfig { map: map.clone(), peers, writer, random: random.clone() })
            .unwrap()
    };
    let stores: Vec<StripeStore> = nodes.iter().map(open).collect();
    let store_of = |client: u32| &stores[(client % count) as usize];
    let data = Bytes::from(vec![7; STRIPE_BYTES as usize]);
    let writer = async |client: u32| {
        let (store, mut places) = (store_of(client), Vec::new());
        for id in (1..=STEPS).map(|step| StripeId((client * STEPS + step).into())) {
            places.push(store.write(id, store.pick_group(id), data.clone()).await.unwrap());
        }
        places
    };
    let (writes, places) = rate((0..count * CLIENTS_PER_NODE).map(&writer)).await;
    let reader = async |client: u32| {
        for place in &places[client as usize] {
            assert_eq!(store_of(client + 1).read(place, 0..STRIPE_BYTES).await.unwrap(), data);
        }
    };
    let (reads, _) = rate((0..count * CLIENTS_PER_NODE).map(&reader)).await;
    [writes, reads].map(|stripes| stripes * f64::from(STRIPE_BYTES) / f64::from(1 << 20))
}

/// Creates and 4 KiB reads a second, with a directory for each client or one for all.
async fn requests(count: u32, is_shared: bool) -> [f64; 2] {
    let owners = nodes(count);
    // Shards are halved, so some owners have twice the slots of others.
    let mut rig = Rig::of_shards(count.next_power_of_two().max(16) as u16, 1 << 20, &Weather::default());
    rig.options.split_entries = 100;
    let tenure = rig.start_owners(owners.len() as u16).await;
    let (mut dirs, mut files) = (Vec::new(), Vec::new());
    for client in 0..(count * CLIENTS_PER_NODE) as usize {
        let is_new = client == 0 || !is_shared;
        dirs.push(if is_new {
            directory(&tenure.vfs, tenure.top, &format!("d{client}")).await
        } else {
            dirs[0]
        });
        files.push(file(&tenure.vfs, dirs[client], &format!("f{client}")).await);
        write(&tenure.vfs, files[client], 0, &[7; 4096]).await.unwrap();
        commit(&tenure.vfs, files[client]).await.unwrap();
    }
    let serve = |inode| tokio::time::sleep_until(owners[tenure.owner_of(inode)].processor.queue(REQUEST));
    let creator = async |client: usize| {
        for step in 0..STEPS {
            serve(dirs[client]).await;
            let created = file(&tenure.vfs, dirs[client], &format!("{client}-{step}")).await;
            for voter in owners.iter().cycle().skip(tenure.owner_of(created)).take(VOTERS) {
                voter.processor.queue(APPLY);
            }
        }
    };
    let reader = async |client: usize| {
        for _ in 0..STEPS {
            serve(files[client]).await;
            assert_eq!(read(&tenure.vfs, files[client], 0, 4096).await.len(), 4096);
        }
    };
    let creates = rate((0..dirs.len()).map(&creator)).await.0;
    [creates, rate((0..dirs.len()).map(&reader)).await.0]
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn throughput_grows_with_the_nodes() {
    let mut rows = Vec::new();
    for count in [3, 6, 12, 24, 96] {
        let ([writes, reads], [creates, small]) = (bandwidth(count).await, requests(count, false).await);
        let [shared, _] = requests(count, true).await;
        println!(
            "{count} nodes: write {writes:.0} and read {reads:.0} MiB/s; {small:.0} small reads, {creates:.0} creates, \
             and {shared:.0} creates in one directory a second"
        );
        rows.push([writes, reads, creates, small]);
    }
    assert!(rows[0].iter().zip(rows[3]).all(|(few, many)| many > 1.5 * few), "{rows:?}");
    assert!(rows[4][2] >= 0.85 * 32.0 * rows[0][2], "creates do not grow linearly: {rows:?}");
}
