//! The machines of a simulation and their network, advanced together in small steps.

use super::daemon::{Daemon, catch_up, runtime};
use super::machine::Machine;
use crate::failover::network::Network;
use crate::failover::sessions::streams::{Interface, Streams};
use crate::replay::{self, START_SECONDS, note};
use control::authority::Authority;
use control::node_directory::{NodeDirectory, NodeState};
use control::owners::{COUNT_DOCUMENT, OwnerCount};
use control::snapshot::{self, Snapshot};
use control::topology::{self, Applicant, Topology};
use env::Random;
use frontend::Frontend;
use futures_util::FutureExt;
use node::cluster_node::Ownership;
use node::cluster_node::join::AUTHORITY_DOCUMENT;
use parking_lot::Mutex;
use placement::{Scheme, SlotTable};
use server::Coherent;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use vfs::FsResult;

const STEP: Duration = Duration::from_millis(20);
/// The longest that the cluster may take for anything, once the nodes are back.
pub(crate) const LIMIT: Duration = Duration::from_secs(180);
pub(crate) const DRIVE_BYTES: u64 = 16 << 20;
/// The number of the client's machine.
pub(crate) const CLIENT: u32 = 1000;

/// What a cluster is made of. Each node has one drive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) nodes: u32,
    pub(crate) shards: u16,
    pub(crate) scheme: Scheme,
    pub(crate) owners: OwnerCount,
}

/// What differs from even shards, small drives and a failure domain for each node.
#[derive(Default)]
pub(crate) struct Founding {
    pub(crate) slots: Option<SlotTable>,
    /// The label of each node.
    pub(crate) domains: Option<fn(u32) -> String>,
    pub(crate) drive_bytes: Option<u64>,
}

pub(crate) type Command = Box<dyn FnOnce(Arc<Frontend>, Arc<Coherent>) + Send>;

/// The administration commands that wait for a first owner.
#[derive(Clone, Default)]
pub(crate) struct Administrator(Arc<Mutex<Vec<Command>>>);

impl Administrator {
    /// Runs `command` at the first owner. If the owner's tenure ends first, the result is `Io`.
    pub(crate) async fn run<T: Send + 'static, F: Future<Output = FsResult<T>> + Send + 'static>(
        &self,
        command: impl FnOnce(Arc<Frontend>, Arc<Coherent>) -> F + Send + 'static,
    ) -> FsResult<T> {
        let (reply, replied) = tokio::sync::oneshot::channel();
        self.0.lock().push(Box::new(move |files, shared| {
            tokio::spawn(command(files, shared).map(|result| drop(reply.send(result))));
        }));
        replied.await.unwrap_or(Err(types::FsError::Io))
    }
}

pub(crate) struct Site {
    /// The time that a message takes.
    pub(crate) step: Duration,
    /// The nodes whose processes are stopped.
    pub(crate) paused: BTreeSet<u32>,
    pub(crate) machines: BTreeMap<u32, Arc<Machine>>,
    pub(crate) daemons: BTreeMap<u32, Daemon>,
    pub(crate) client: Runtime,
    pub(crate) network: Network,
    pub(crate) streams: Arc<Mutex<Streams>>,
    pub(crate) administrator: Administrator,
    settings: repair::Settings,
}

impl Site {
    /// A cluster that has just formed, with all its nodes starting.
    pub(crate) fn new(shape: Shape, settings: repair::Settings, random: &dyn Random) -> Site {
        Site::found(shape, Founding::default(), settings, random)
    }

    pub(crate) fn found(
        shape: Shape,
        founding: Founding,
        settings: repair::Settings,
        random: &dyn Random,
    ) -> Site {
        let (machines, daemons, streams, paused, administrator) = Default::default();
        let network = Network { seed: random.next(), ..Network::default() };
        let mut site = Site {
            step: STEP,
            paused,
            machines,
            daemons,
            client: runtime(),
            network,
            streams,
            administrator,
            settings,
        };
        for state in first_states(shape, founding) {
            let machine = Machine::new(state.node, random.next(), site.streams.clone());
            NodeDirectory::enrol(&machine.path, &state).unwrap();
            site.machines.insert(state.node, Arc::new(machine));
            site.start(state.node);
        }
        site
    }

    /// A cluster with 2+1 and a shard for each node, once every node owns one. It gives up no node.
    pub(crate) fn of_owners(nodes: u32, random: &dyn Random) -> Site {
        let (scheme, owners) = (Scheme::new(2, 1).unwrap(), OwnerCount::All);
        let shape = Shape { nodes, shards: nodes as u16, scheme, owners };
        note(format_args!("{shape:?}"));
        let mut site = Site::new(shape, repair::Settings { rate: None, replace_after: 10 * LIMIT }, random);
        site.wait_for_all_owners();
        site
    }

    /// How the client reaches the cluster.
    pub(crate) fn address(&self) -> client::Address {
        self.address_from(CLIENT)
    }

    /// How a client on another machine does.
    pub(crate) fn address_from(&self, machine: u32) -> client::Address {
        let network = Arc::new(Interface { machine: machine.into(), streams: self.streams.clone() });
        let address = |&node| fabric::Address::Supplied { node, network: network.clone() };
        let nodes: Vec<_> = self.machines.keys().map(address).collect();
        client::Address::Cluster(Arc::new(move || nodes.clone()))
    }

    pub(crate) fn start(&mut self, node: u32) {
        self.daemons
            .entry(node)
            .or_insert_with(|| Daemon::start(self.machines[&node].clone(), self.settings));
    }

    pub(crate) fn cut_power(&mut self, node: u32) {
        if let Some(daemon) = self.daemons.remove(&node) {
            note(format_args!("node {node} loses power"));
            self.machines[&node].cut_power();
            drop(daemon);
        }
    }

    /// Drops all packets between a machine and the nodes or the client.
    pub(crate) fn cut_off(&mut self, machine: u32) {
        note(format_args!("machine {machine} is cut off"));
        for other in self.machines.keys().copied().chain([CLIENT]).filter(|other| *other != machine) {
            self.network.cut.extend([(machine.into(), other.into()), (other.into(), machine.into())]);
        }
    }

    /// The group's owner with the highest epoch, and its runtime.
    pub(crate) fn owner(&self, group: usize) -> Option<(Arc<Ownership>, &Runtime)> {
        self.daemons.values().filter_map(|daemon| daemon.ownership(group)).max_by_key(|(it, _)| it.epoch())
    }

    /// The node of a group's owner.
    pub(crate) fn node_of(&self, group: usize) -> Option<u32> {
        self.owner(group).map(|(ownership, _)| ownership.node().id())
    }

    /// Ends the tenure of a group's owner, which writes nothing back.
    pub(crate) fn end_tenure(&self, group: usize) {
        note(format_args!("the tenure of group {group} ends"));
        let (ownership, runtime) = self.owner(group).unwrap();
        let _entered = runtime.enter();
        ownership.tenure().end();
    }

    /// Waits until each node owns one group, and the protection is complete.
    #[track_caller]
    pub(crate) fn wait_for_all_owners(&mut self) {
        let nodes =
            |site: &Site| BTreeSet::from_iter((0..site.machines.len()).filter_map(|it| site.node_of(it)));
        let is_whole = |site: &Site| nodes(site).len() == site.machines.len() && is_protected(site);
        assert!(self.until(LIMIT, is_whole), "the owners are {:?}", nodes(self));
    }

    pub(crate) fn wait(&mut self, duration: Duration) {
        self.until(duration, |_| false);
    }

    /// Lets time pass, and returns the number of segments that each machine has sent meanwhile.
    pub(crate) fn segments_within(&mut self, duration: Duration) -> BTreeMap<u64, u64> {
        self.streams.lock().sent.clear();
        self.wait(duration);
        self.streams.lock().sent.clone()
    }

    /// The topology as each running node knows it.
    pub(crate) fn topologies(&self) -> impl Iterator<Item = Arc<Topology>> {
        self.daemons.values().filter_map(|daemon| Some(daemon.node()?.topology()))
    }

    /// Lets time pass until `is_done`, for at most `limit`. Returns whether it is.
    pub(crate) fn until(&mut self, limit: Duration, is_done: impl Fn(&Site) -> bool) -> bool {
        let end = replay::now() + limit;
        while !is_done(self) {
            if replay::now() >= end {
                return false;
            }
            (0..5).for_each(|_| self.step());
        }
        true
    }

    /// Lets time pass until a task of the client has ended.
    #[track_caller]
    pub(crate) fn finish<T>(&mut self, task: JoinHandle<T>) -> T {
        assert!(self.until(LIMIT, |_| task.is_finished()), "the client is stuck");
        task.now_or_never().unwrap().unwrap()
    }

    /// Runs `work` on the client's machine.
    #[track_caller]
    pub(crate) fn run<T: Send + 'static>(&mut self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.finish(self.client.spawn(work))
    }

    pub(crate) fn step(&mut self) {
        replay::advance(self.step);
        self.network.now = replay::now();
        self.daemons
            .iter_mut()
            .filter(|(node, _)| !self.paused.contains(*node))
            .for_each(|(_, it)| it.step());
        if !self.administrator.0.lock().is_empty()
            && let Some(node) = self.node_of(0)
        {
            self.administrator.0.lock().drain(..).for_each(|it| self.daemons[&node].administer(it));
        }
        catch_up(&self.client);
        self.streams.lock().step(&self.network);
    }
}

/// Whether the first owner would report that any P nodes may fail.
pub(crate) fn is_protected(site: &Site) -> bool {
    site.owner(0).is_some_and(|(ownership, runtime)| {
        let _entered = runtime.enter();
        let (observed, topology) =
            (ownership.observe(&ownership.node().reports()), ownership.node().topology());
        let layout = topology.layout.as_ref().unwrap();
        observed.worst_damage(&layout.map) == 0
            && layout.retiring.is_empty()
            && topology.groups.iter().flat_map(|it| &it.groups).all(|group| !group.is_moving)
            && topology.voters_to_spare(&observed) >= Some(layout.map.scheme.parity())
    })
}

/// Signatures are not seeded, and differ in length. The longest of many has the same length in every run, and so have the
/// messages that carry it.
fn authority(cluster: [u8; 16]) -> Authority {
    let candidates = (0..100).map(|_| Authority::create(&cluster, START_SECONDS).unwrap());
    candidates.max_by_key(|authority| snapshot::encode(authority).len()).unwrap()
}

fn first_states(shape: Shape, founding: Founding) -> Vec<NodeState> {
    let cluster = [1; 16];
    let mut topology = Topology::new(cluster, shape.nodes as u16, Some(shape.scheme)).unwrap();
    for node in 1..=shape.nodes {
        let address = ([127, 0, 0, node as u8], 7440).into();
        let label = founding.domains.map(|label_of| label_of(node));
        let applicant =
            Applicant { address, label, bays: 1, drive_bytes: founding.drive_bytes.unwrap_or(DRIVE_BYTES) };
        topology.admit_for(&applicant, shape.owners.limit()).unwrap();
    }
    topology.layout.as_mut().unwrap().slots =
        founding.slots.unwrap_or_else(|| SlotTable::even(shape.shards).unwrap());
    let (authority, mut snapshot) = (authority(cluster), Snapshot::default());
    for (name, content) in [
        (topology::DOCUMENT, topology.encode()),
        (AUTHORITY_DOCUMENT, snapshot::encode(&authority)),
        (snapshot::VERSION_DOCUMENT, snapshot::encode(&types::NEWEST_VERSION)),
    ] {
        snapshot.put(name, 0, content).unwrap();
    }
    // The default needs no document.
    if shape.owners != OwnerCount::All {
        snapshot.put(COUNT_DOCUMENT, 0, snapshot::encode(&shape.owners)).unwrap();
    }
    let state = |node| NodeState {
        sequence: 0,
        cluster,
        node,
        credentials: authority.issue(node, START_SECONDS).unwrap(),
        former_cluster: [0; 16],
        formatted: BTreeMap::new(),
        voter: None,
        snapshot: snapshot.clone(),
    };
    (1..=shape.nodes).map(state).collect()
}
