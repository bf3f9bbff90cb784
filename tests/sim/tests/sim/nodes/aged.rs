//! Drives that have been filled and partly emptied three times in mixed sizes, and then lose a node.

use super::pick;
use super::site::{DRIVE_BYTES, LIMIT, Shape, Site, is_protected};
use super::workload::User;
use crate::replay::{self, note};
use control::owners::OwnerCount;
use control::topology::repair::Observed;
use control::topology::{Topology, TopologyError};
use env::{Random, SeededRandom};
use placement::{DriveSpace, DriveState, FILL_PERCENT, Scheme};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{DriveId, FsError};

const LARGE: u64 = 1 << 20;
/// Longer than two scans for garbage.
const GARBAGE_WAIT: Duration = Duration::from_secs(15);

/// What happens to the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Loss {
    /// It dies, and is replaced after `replace_after`.
    Replaced,
    Drained,
    /// It dies and is removed, although the others cannot hold its chunks.
    RemovedWhileFull,
}

pub(crate) fn run(seed: u64) {
    let random = SeededRandom::new(seed);
    let loss = [Loss::Replaced, Loss::Drained, Loss::RemovedWhileFull][(seed % 3) as usize];
    // `make test` runs only the first seeds, which stay small.
    let nodes = if seed < 3 || loss == Loss::RemovedWhileFull { 4 } else { pick(&random, &[4, 4, 5, 6]) };
    let shape =
        Shape { nodes, shards: 2, scheme: Scheme::new(2, 1).unwrap(), owners: OwnerCount::Limited(1) };
    let node = 1 + random.below(nodes.into()) as u32;
    note(format_args!("{shape:?}, node {node}: {loss:?}"));
    let settings = repair::Settings { rate: None, replace_after: Duration::from_secs(6) };
    let mut site = Site::new(shape, settings, &random);
    assert!(site.until(LIMIT, is_protected), "the cluster does not start");
    let address = site.address();
    let mut user = site.run(User::fill(address, random.next(), LARGE));
    for _ in 0..3 {
        user = fill(&mut site, user, &random);
        let half = stored(&site) / 2;
        user = thin_out(&mut site, user, half);
    }
    user = write_large_files(&mut site, user);

    let (drive, room) = (DriveId(100 * node), DriveSpace::empty(DRIVE_BYTES).room());
    // Three drives all end up with the same bytes. More drives differ by whole cells, which are large here.
    let fitting = u64::from(nodes - 1) * room / 100 * if nodes == 4 { 97 } else { 70 };
    if loss == Loss::RemovedWhileFull {
        user = remove_while_full(&mut site, user, node);
    }
    // Without the node, two of three chunks are left of the stripes that have not been rebuilt.
    let target = if loss == Loss::RemovedWhileFull { fitting / 3 * 2 } else { fitting };
    user = thin_out(&mut site, user, target);
    match loss {
        Loss::Replaced => site.cut_power(node),
        Loss::Drained => {
            let bytes = stored(&site);
            let drain = move |now: &mut Topology, observed: &Observed| now.drain(&[drive], bytes, observed);
            change(&mut site, drain, |now| !now.is(drive, DriveState::Up));
        }
        Loss::RemovedWhileFull => {}
    }
    let has_ended = |site: &Site| {
        site.topologies().all(|it| !it.layout.as_ref().unwrap().map.has_cells(drive)) && is_protected(site)
    };
    assert!(site.until(LIMIT, has_ended), "the data of node {node} do not move: {:?}", used(&site));
    site.run(user.check());
}

/// The bytes of chunks on each drive that answers the owner.
fn used(site: &Site) -> BTreeMap<DriveId, u64> {
    site.owner(0).map_or_else(BTreeMap::new, |(ownership, runtime)| {
        let _entered = runtime.enter();
        ownership.observe(&ownership.node().reports()).used
    })
}

fn stored(site: &Site) -> u64 {
    used(site).values().sum()
}

/// Writes files of mixed sizes until one is refused.
fn fill(site: &mut Site, mut user: User, random: &SeededRandom) -> User {
    loop {
        let bytes_max = pick(random, &[128 << 10, 256 << 10, LARGE]);
        let created;
        (user, created) = site.run(async move {
            let created = user.create_between(20 << 10, bytes_max).await;
            (user, created)
        });
        match created {
            Err(FsError::NoSpace) => return user,
            created => created.unwrap(),
        }
    }
}

/// Removes random files until the drives hold at most `bytes`.
fn thin_out(site: &mut Site, mut user: User, bytes: u64) -> User {
    // The nodes report with their heartbeats.
    site.wait(Duration::from_secs(2));
    while stored(site) > bytes {
        let excess = (stored(site) - bytes) / 3 * 2;
        user = site.run(user.remove(excess + 1));
        site.until(GARBAGE_WAIT, |site| stored(site) <= bytes);
    }
    user
}

/// Every large write must succeed until `df` shows the reserve.
fn write_large_files(site: &mut Site, mut user: User) -> User {
    loop {
        let is_full;
        (user, is_full) = site.run(async move {
            let space = user.space().await;
            let is_full = space.available <= space.total / 100 * (100 - FILL_PERCENT);
            if !is_full {
                user.create_between(LARGE, LARGE).await.unwrap_or_else(|error| panic!("{space:?}: {error}"));
            }
            (user, is_full)
        });
        if is_full {
            return user;
        }
    }
}

/// The rebuild must leave the reserve, and clients must be able to write.
fn remove_while_full(site: &mut Site, user: User, node: u32) -> User {
    site.wait(Duration::from_secs(2));
    let (before, room) = (used(site), DriveSpace::empty(DRIVE_BYTES).room());
    site.cut_power(node);
    let remove = move |now: &mut Topology, observed: &Observed| now.remove_node(node, observed);
    change(site, remove, |now| now.members().all(|member| member.id != node));
    site.wait(Duration::from_secs(20));
    for (drive, bytes) in used(site) {
        let limit = before[&drive].max(room) + LARGE / 8;
        assert!(bytes <= limit, "the rebuild has filled {drive:?} to {bytes} bytes; the limit is {limit}");
    }
    let mut user = site.run(user.check());
    site.run(async move {
        user.create_between(LARGE / 4, LARGE / 4).await.unwrap();
        user
    })
}

/// Has the owner try a change of the topology until all nodes see that it `is_done`.
fn change(
    site: &mut Site,
    edit: impl Fn(&mut Topology, &Observed) -> Result<(), TopologyError> + Copy + Send + Sync + 'static,
    is_done: impl Fn(&Topology) -> bool,
) {
    let deadline = replay::now() + LIMIT;
    while !site.topologies().all(|now| is_done(&now)) {
        assert!(replay::now() < deadline, "the change is refused");
        if let Some((ownership, runtime)) = site.owner(0).filter(|(it, _)| !is_done(&it.node().topology())) {
            runtime.spawn(async move {
                if let Err(error) = ownership.change(edit).await {
                    note(format_args!("the change is refused: {error}"));
                }
            });
        }
        site.wait(Duration::from_secs(2));
    }
}
