//! Several NFS servers on one real frontend, which restart with it and without it.

mod lost_locks;

use crate::local::nfs::client::*;
use env::{SeededRandom, SystemClock};
use frontend::{Frontend, Options};
use nfs::NfsConfig;
use nfs_wire::*;
use sim::parts::{Life, MemoryShards, MemoryStripes};
use sim::weather::Weather;
use std::sync::Arc;
use std::time::{Duration, Instant};

type Owner = Frontend;

const FLOATING: u32 = 1 << 16;
const LONG: Duration = Duration::from_secs(600);
const DENY_WRITE: u32 = 2;

/// Storage in memory, and the owner that currently runs on it.
struct Cluster {
    shards: MemoryShards,
    stripes: MemoryStripes,
    life: Life,
    runs: u64,
    owner: Option<Arc<Owner>>,
}

impl Cluster {
    async fn new(grace: Duration) -> Cluster {
        let shards = MemoryShards::new(2, &Weather::default()).unwrap();
        let stripes = MemoryStripes::new(1 << 20);
        let mut cluster = Cluster { shards, stripes, life: Life::default(), runs: 0, owner: None };
        cluster.replace_owner(grace).await;
        cluster
    }

    async fn replace_owner(&mut self, grace: Duration) {
        std::mem::take(&mut self.life).end();
        self.runs += 1;
        let (clock, random) = (Arc::new(SystemClock::new()), SeededRandom::new(self.runs));
        let shards = self.shards.open(&self.life, self.runs as u32, clock.clone(), &random).await.unwrap();
        let (stripes, options) = (self.stripes.in_life(&self.life), Options { grace, ..Options::default() });
        let owner = Frontend::start(shards, stripes, options, clock, &random).await.unwrap();
        owner.make_filesystem("default", &random).await.unwrap();
        self.owner = Some(Arc::new(owner));
    }

    async fn serve(&mut self, server_id: impl Into<Option<u32>>) -> Running {
        self.runs += 1;
        let server_id = server_id.into();
        let config = NfsConfig {
            server_id,
            records_peers: server_id == Some(FLOATING),
            lease: LONG,
            ..config(self.runs)
        };
        start(self.owner.as_ref().unwrap(), config).await
    }
}

/// A client that has the file `f` open and its bytes 0 to 9 and 20 to 29 locked.
async fn holder(server: &Running) -> (Client, FileHandle) {
    let mut client = Client::new(server.address, "holder").await;
    // The lock owners get other numbers than they will after a restart.
    client.open("other", "o").await;
    let (file, open) = client.open("f", "o").await;
    for (owner, offset) in [("first", 0), ("second", 20)] {
        assert!(is_granted(client.on(&file, lock(open, owner, LockType::Write, offset, 10)).await));
    }
    (client, file)
}

async fn come_back(server: &Running) -> Client {
    let mut client = Client::connect(server.address).await;
    client.introduce("holder", 1).await;
    client
}

async fn reclaim_open(client: &mut Client, file: &FileHandle, deny: u32) -> Result<Stateid, Status> {
    let args =
        OpenArgs { how: OpenHow::NoCreate(()), claim: OpenClaim::Previous(0), ..open_args("", "o", 3, deny) };
    let Reply::Open(open) = client.on(file, Args::Open(args)).await? else { panic!() };
    Ok(open.stateid)
}

/// Reclaims the open of [`holder`] and its first lock.
async fn reclaim_first(client: &mut Client, file: &FileHandle) {
    let open = reclaim_open(client, file, 0).await.unwrap();
    let Args::Lock(args) = lock(open, "first", LockType::Write, 0, 10) else { panic!() };
    assert!(is_granted(client.on(file, Args::Lock(LockArgs { reclaim: true, ..args })).await));
}

async fn complete(client: &mut Client) {
    assert!(client.run(vec![Args::ReclaimComplete(ReclaimCompleteArgs { one_fs: false })]).await[0].is_ok());
}

fn is_granted(outcome: Outcome) -> bool {
    let Ok(Reply::Lock(outcome)) = outcome else { panic!("{outcome:?}") };
    matches!(outcome, LockOutcome::Granted(_))
}

/// Whether the client gets a lock on this byte of `f`.
async fn gets(client: &mut Client, offset: u64) -> bool {
    let (file, open) = client.open("f", "o").await;
    is_granted(client.on(&file, lock(open, "l", LockType::Write, offset, 1)).await)
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn servers_share_files_and_locks_but_not_clients() {
    let mut cluster = Cluster::new(LONG).await;
    let (one, two) = (cluster.serve(1).await, cluster.serve(2).await);
    let (mut first, file) = holder(&one).await;
    // The same machine mounts both servers, and has rebooted as far as the second knows.
    let mut second = Client::connect(two.address).await;
    second.introduce("holder", 2).await;
    complete(&mut second).await;
    assert_eq!(second.open("f", "o").await.0, file);
    assert!(!gets(&mut second, 0).await);

    let Ok(Reply::ExchangeId(at_one)) = first.exchange_id("holder", 1).await else { panic!() };
    let Ok(Reply::ExchangeId(at_two)) = second.exchange_id("holder", 2).await else { panic!() };
    assert_eq!(at_one.scope, at_two.scope);
    assert_ne!(at_one.server_owner.major_id, at_two.server_owner.major_id);
    assert_ne!(at_one.clientid, at_two.clientid);

    let three = cluster.serve(3).await;
    assert_eq!(reclaim_open(&mut come_back(&three).await, &file, 0).await, Err(Status::NoGrace));
    three.server.end_all_clients().await;
    assert!(!gets(&mut second, 0).await);
    one.server.end_all_clients().await;
    assert!(gets(&mut second, 0).await);
}

#[tokio::test]
async fn locks_are_held_without_a_gap_while_a_server_moves() {
    let mut cluster = Cluster::new(LONG).await;
    let (fixed, mut floating) = (cluster.serve(2).await, cluster.serve(FLOATING).await);
    let (mut client, file) = holder(&floating).await;
    let mut other = Client::new(fixed.address, "other").await;
    // The second move interrupts the reclaim.
    for _ in 0..2 {
        floating.stop().await;
        floating = cluster.serve(FLOATING).await;
        assert!(!gets(&mut other, 0).await && !gets(&mut other, 20).await);
        assert!(gets(&mut other, 10).await, "other clients are not in grace");
        client = come_back(&floating).await;
        reclaim_first(&mut client, &file).await;
        assert!(!gets(&mut other, 0).await && !gets(&mut other, 20).await);
    }
    complete(&mut client).await;
    assert!(!gets(&mut other, 0).await);
    assert!(gets(&mut other, 20).await, "what was not reclaimed is released");
}

#[tokio::test]
async fn share_reservations_and_unlinked_files_survive_a_move() {
    let mut cluster = Cluster::new(LONG).await;
    let (fixed, floating) = (cluster.serve(2).await, cluster.serve(FLOATING).await);
    let mut client = Client::new(floating.address, "holder").await;
    let (kept, open) = client.open("kept", "o").await;
    assert!(client.on(&kept, write(open, 0, b"data")).await.is_ok());
    let (dropped, _) = client.open("dropped", "o").await;
    let opening = |deny| vec![Args::Open(open_args("denied", "o", 3, deny)), Args::Getfh(())];
    let Ok(Reply::Getfh(denied)) = client.at(&[], opening(DENY_WRITE)).await else { panic!() };
    floating.stop().await;

    let floating = cluster.serve(FLOATING).await;
    let mut other = Client::new(fixed.address, "other").await;
    for name in ["kept", "dropped"] {
        assert!(other.at(&[], vec![remove(name)]).await.is_ok());
    }
    assert_eq!(other.at(&[], opening(0)).await, Err(Status::ShareDenied));
    assert!(other.on(&dropped, getattr(&[attr::SIZE])).await.is_ok());
    let mut client = come_back(&floating).await;
    reclaim_open(&mut client, &denied.object, DENY_WRITE).await.unwrap();
    let open = reclaim_open(&mut client, &kept, 0).await.unwrap();
    complete(&mut client).await;

    assert_eq!(other.at(&[], opening(0)).await, Err(Status::ShareDenied));
    let Ok(Reply::Read(read)) = client.on(&kept, read(open, 0, 10)).await else { panic!() };
    assert_eq!(&read.data[..], b"data");
    assert_eq!(other.on(&dropped, getattr(&[attr::SIZE])).await, Err(Status::Stale));
}

#[tokio::test]
async fn a_client_that_stays_away_loses_its_state_for_good() {
    let mut cluster = Cluster::new(Duration::from_millis(100)).await;
    let (fixed, floating) = (cluster.serve(2).await, cluster.serve(FLOATING).await);
    let (_, file) = holder(&floating).await;
    floating.stop().await;
    let floating = cluster.serve(FLOATING).await;
    let mut other = Client::new(fixed.address, "other").await;
    let deadline = Instant::now() + Duration::from_secs(60);
    while !gets(&mut other, 0).await {
        assert!(Instant::now() < deadline, "the lock is never released");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(reclaim_open(&mut come_back(&floating).await, &file, 0).await, Err(Status::NoGrace));

    floating.stop().await;
    let floating = cluster.serve(FLOATING).await;
    assert_eq!(reclaim_open(&mut come_back(&floating).await, &file, 0).await, Err(Status::NoGrace));
    floating.stop().await;
    cluster.replace_owner(LONG).await;
    let floating = cluster.serve(FLOATING).await;
    assert_eq!(reclaim_open(&mut come_back(&floating).await, &file, 0).await, Err(Status::NoGrace));
}

#[tokio::test]
async fn a_client_reclaims_nothing_until_it_has_freed_its_revoked_locks() {
    let exports =
        |paths: &[&str]| nfs::ExportTable::new(paths.iter().copied().map(export).collect()).unwrap();
    for (frees, moves) in [(false, false), (false, true), (true, false)] {
        let (mut cluster, id) = (Cluster::new(LONG).await, moves.then_some(FLOATING));
        let server = cluster.serve(id).await;
        let mut client = Client::new(server.address, "holder").await;
        let (file, open) = client.open("f", "o").await;
        let locked = client.on(&file, lock(open, "l", LockType::Write, 0, 10)).await;
        let Ok(Reply::Lock(LockOutcome::Granted(locked))) = locked else { panic!("{locked:?}") };
        let second = cluster.serve(2).await;
        let mut other = Client::new(second.address, "other").await;
        server.server.set_exports(exports(&["/another"]));
        until(async || gets(&mut other, 0).await).await;
        server.server.set_exports(exports(&["/default"]));
        if frees {
            assert!(
                client.run(vec![Args::FreeStateid(FreeStateidArgs { stateid: locked.stateid })]).await[0]
                    .is_ok()
            );
        }
        server.stop().await;
        if !moves {
            second.stop().await;
            cluster.replace_owner(LONG).await;
        }
        let server = cluster.serve(id).await;
        let reclaimed = reclaim_open(&mut come_back(&server).await, &file, 0).await;
        assert_eq!(reclaimed.err(), (!frees).then_some(Status::NoGrace));
    }
}

#[tokio::test]
async fn a_lock_that_an_owner_has_taken_is_revoked_and_never_reclaimed() {
    let mut cluster = Cluster::new(LONG).await;
    let session = Arc::new(lost_locks::LosesLocks::new(cluster.owner.clone().unwrap()));
    let server = start(&session, NfsConfig { lease: LONG, ..config(100) }).await;
    let mut client = Client::new(server.address, "holder").await;
    let (file, open) = client.open("f", "o").await;
    assert!(is_granted(client.on(&file, lock(open, "l", LockType::Write, 0, 10)).await));
    session.lose();
    until(async || vfs::Vfs::revoked_opens(&*session).is_empty()).await;
    assert_eq!(client.on(&file, write(open, 0, b"x")).await, Err(Status::AdminRevoked));
    server.stop().await;
    cluster.replace_owner(LONG).await;
    let server = cluster.serve(None).await;
    assert_eq!(reclaim_open(&mut come_back(&server).await, &file, 0).await, Err(Status::NoGrace));
}

#[tokio::test]
async fn a_rebooted_client_releases_what_was_set_aside() {
    let mut cluster = Cluster::new(LONG).await;
    let floating = cluster.serve(FLOATING).await;
    holder(&floating).await;
    floating.stop().await;
    let floating = cluster.serve(FLOATING).await;
    let mut rebooted = Client::connect(floating.address).await;
    rebooted.introduce("holder", 2).await;
    complete(&mut rebooted).await;
    assert!(gets(&mut rebooted, 0).await);
}

#[tokio::test]
async fn locks_survive_the_loss_of_server_and_owner_in_either_order() {
    for owner_first in [true, false] {
        let mut cluster = Cluster::new(LONG).await;
        let floating = cluster.serve(FLOATING).await;
        let (_, file) = holder(&floating).await;
        floating.stop().await;
        if owner_first {
            cluster.replace_owner(LONG).await;
        }
        // The client is in the middle of its reclaim when the next failure comes.
        let floating = cluster.serve(FLOATING).await;
        reclaim_first(&mut come_back(&floating).await, &file).await;
        floating.stop().await;
        if !owner_first {
            cluster.replace_owner(LONG).await;
        }

        let (fixed, floating) = (cluster.serve(2).await, cluster.serve(FLOATING).await);
        let mut other = Client::new(fixed.address, "other").await;
        let (_, open) = other.open("f", "o").await;
        assert_eq!(other.on(&file, lock(open, "l", LockType::Write, 20, 1)).await, Err(Status::Grace));
        let mut client = come_back(&floating).await;
        reclaim_first(&mut client, &file).await;
        complete(&mut client).await;
        assert!(!gets(&mut other, 0).await && gets(&mut other, 20).await);
    }
}

#[tokio::test]
async fn server_one_continues_with_the_clients_of_the_single_node() {
    let mut cluster = Cluster::new(LONG).await;
    let single = cluster.serve(None).await;
    let (_, file) = holder(&single).await;
    single.stop().await;
    cluster.replace_owner(LONG).await;
    reclaim_first(&mut come_back(&cluster.serve(1).await).await, &file).await;
}

#[tokio::test]
async fn the_write_verifier_changes_when_only_the_server_moves() {
    let mut cluster = Cluster::new(LONG).await;
    let floating = cluster.serve(FLOATING).await;
    let mut client = Client::new(floating.address, "holder").await;
    let (file, open) = client.open("f", "o").await;
    let Args::Write(args) = write(open, 0, b"data") else { panic!() };
    let unstable = Args::Write(WriteArgs { stable: StableHow::Unstable, ..args });
    let Ok(Reply::Write(written)) = client.on(&file, unstable).await else { panic!() };
    let commit = Args::Commit(CommitArgs { offset: 0, count: 0 });
    let Ok(Reply::Commit(before)) = client.on(&file, commit.clone()).await else { panic!() };
    assert_eq!(before.verifier, written.verifier);
    floating.stop().await;
    let floating = cluster.serve(FLOATING).await;
    let Ok(Reply::Commit(after)) = come_back(&floating).await.on(&file, commit).await else { panic!() };
    assert_ne!(after.verifier, written.verifier);
}

#[tokio::test]
async fn connections_to_the_address_of_another_server_are_closed() {
    let running = serve_empty().await;
    for is_foreign in [false, true] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = Client::connect(listener.local_addr().unwrap()).await;
        let (_trigger, shutdown) = serve::shutdown();
        tokio::select! {
            () = running.server.serve_except(listener.into(), shutdown, |ip| is_foreign && ip.is_loopback()) => panic!(),
            is_served = client.is_served() => assert_eq!(is_served, !is_foreign),
        }
    }
}

#[tokio::test]
async fn a_floating_server_knows_the_connections_of_clients_that_have_not_returned() {
    let mut cluster = Cluster::new(LONG).await;
    let floating = cluster.serve(FLOATING).await;
    let (client, _) = holder(&floating).await;
    assert!(client.reconnect(floating.address).await.at(&[], Vec::new()).await.is_ok());
    // The second connection is recorded in the background.
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut successor = cluster.serve(FLOATING).await;
    while successor.server.former_peers().len() != 2 {
        assert!(Instant::now() < deadline, "{:?}", successor.server.former_peers());
        successor = cluster.serve(FLOATING).await;
    }
    come_back(&successor).await;
    assert_eq!(successor.server.former_peers(), []);
}
