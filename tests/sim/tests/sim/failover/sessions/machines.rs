//! The programs of the simulated machines: a node's owner and head session, and a mount.

use super::history::Violation;
use super::streams::{Interface, Streams};
use super::workload::User;
use super::{MOUNT, World};
use crate::failover::VOTERS;
use crate::failover::owner::{Owner, start_owner};
use client::{Address, ClientOptions, VfsClient};
use control::authority::Authority;
use env::{Random, SeededRandom};
use fabric::{Access, Identity, Port};
use metadata::{ReplicaSet, Tenure};
use parking_lot::Mutex;
use server::{ClusterHandler, Coherent, MountRegistry, SaveMounts, ServeOptions};
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::sleep;

/// The grace period, and the lease of a mount that is gone.
const LEASE: Duration = Duration::from_secs(15);

/// A port needs one, though simulated connections show no certificate.
static IDENTITY: LazyLock<Identity> = LazyLock::new(|| {
    let now = 1_767_225_600;
    Identity::new(&Authority::create(&[1; 16], now).unwrap().issue(1, now).unwrap()).unwrap()
});

/// Runs a head session or, on the machine [`MOUNT`], a mount.
pub(crate) async fn run_session(machine: u64, world: Arc<Mutex<World>>, streams: Arc<Mutex<Streams>>) {
    let (session, seed) = {
        let mut world = world.lock();
        (world.history.begin_session(machine), world.seed)
    };
    let network: Arc<dyn fabric::supplied::Network> = Arc::new(Interface { machine, streams });
    let nodes = VOTERS.map(|node| fabric::Address::Supplied { node: node as u32, network: network.clone() });
    let (address, options) =
        (Address::Cluster(Arc::new(move || nodes.to_vec())), ClientOptions::new(session));
    let vfs = Arc::new(if machine == MOUNT {
        let mount = loop {
            if let Ok(mount) = VfsClient::connect(address.clone(), options.clone()).await {
                break mount;
            }
        };
        mount.listen(|_| async {});
        mount
    } else {
        VfsClient::for_heads(address, options)
    });
    let user = |number: u64| {
        let random = SeededRandom::new(seed << 20 | (session as u64) << 1 | number);
        User { vfs: vfs.clone(), machine, session, world: world.clone(), random }
    };
    tokio::spawn(user(0).keep_reading());
    user(1).keep_changing().await;
    // The session stays connected.
    std::future::pending().await
}

/// Serves each tenure of a node. Unlike in the daemon, the tasks of a tenure live on after its end.
pub(crate) async fn run_node(
    voter: u64,
    set: ReplicaSet,
    world: Arc<Mutex<World>>,
    streams: Arc<Mutex<Streams>>,
) {
    let port = Port::new(IDENTITY.clone(), Arc::new(|_| true));
    streams.lock().listeners.insert(voter, (Handle::current(), port.clone()));
    let mut deposed = None;
    while let Ok(tenure) = set.tenure(0).await {
        tokio::select! {
            biased;
            () = tenure.ended() => {}
            Err(error) = own(voter, (&tenure, deposed.take()), &port, &world) => {
                world.lock().history.note(format_args!("node {voter} cannot own: {error}"));
                tenure.end();
            }
        }
        deposed = Some(tenure);
    }
}

async fn own(
    voter: u64,
    (tenure, deposed): (&Tenure, Option<Tenure>),
    port: &Port,
    world: &Arc<Mutex<World>>,
) -> Result<(), String> {
    while !tenure.has_lease() {
        sleep(Duration::from_millis(10)).await;
    }
    // In place of the control shard and the drives: the new epoch fences the list of sessions and the stripes.
    let (epoch, seed, stripes, stored) = {
        let mut world = world.lock();
        std::mem::take(&mut world.stripe_access).end();
        world.epoch += 1;
        world.history.note(format_args!("node {voter} begins a tenure"));
        (world.epoch, world.seed, world.stripes.in_life(&world.stripe_access), world.sessions.clone())
    };
    let skew_seconds = SeededRandom::new(seed << 16 | u64::from(epoch)).below(600) as i64 - 300;
    let owner = start_owner(voter, tenure, stripes, (seed, epoch), skew_seconds, LEASE).await?;
    if let Some(shard) = deposed.and_then(|deposed| deposed.member(owner.shards.members().next()?.0))
        && shard.raise_cluster_version(shard.cluster_version()).await.is_ok()
    {
        world.lock().history.report(Violation::Unfenced, format!("a command of node {voter}'s last tenure"));
    }
    let registry =
        MountRegistry::of_group(&owner.files, stored.as_deref(), save(&owner, epoch, world)).unwrap();
    let observed = Arc::downgrade(world);
    let registry = registry.with_heartbeats(move |session| {
        observed.upgrade().is_some_and(|world| world.lock().history.answers_heartbeats(session.0, voter))
    });
    let vfs = Coherent::for_cluster(owner.files.clone(), registry).among_owners();
    let (options, leased) = (ServeOptions { instance: epoch.into(), client_lease: LEASE }, tenure.clone());
    let handler = ClusterHandler::new(vfs.clone(), options, Arc::new(move || leased.has_lease()));
    let _service = handler.serve(port, Access::Nodes, |handler| handler);
    let predecessor = world.lock().owner.as_ref().map_or(voter, |it| it.voter);
    if world.lock().epoch == epoch {
        world.lock().owner = Some(owner.clone());
    }
    tokio::join!(follow_sessions(&owner, epoch, predecessor, world), vfs.outlive());
    std::future::pending().await
}

/// Reports the list of sessions that an owner keeps in its shards. The first one was stored by `author`.
async fn follow_sessions(owner: &Owner, epoch: u32, mut author: u64, world: &Mutex<World>) {
    let mut known = String::new();
    while types::Feature::StoredSessions.is_in(owner.shards.cluster_version()) && world.lock().epoch == epoch
    {
        let list = MountRegistry::stored_text(&owner.files);
        if list != known {
            world.lock().history.stored(author, &list);
        }
        (known, author) = (list, owner.voter);
        sleep(Duration::from_millis(2)).await;
    }
}

fn save(owner: &Owner, epoch: u32, world: &Arc<Mutex<World>>) -> SaveMounts {
    let (voter, tenure, world) = (owner.voter, owner.tenure.clone(), world.clone());
    Arc::new(move |list| {
        let (tenure, world) = (tenure.clone(), world.clone());
        Box::pin(async move {
            sleep(Duration::from_millis(20)).await;
            let mut world = world.lock();
            if world.epoch != epoch || !tenure.has_lease() {
                return Err(io::Error::other("not the owner"));
            }
            world.history.stored(voter, &list);
            world.sessions = Some(list);
            Ok(())
        })
    })
}
