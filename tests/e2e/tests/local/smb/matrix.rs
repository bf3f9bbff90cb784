//! The table "Between protocols" of docs/reference/protocols.md, on one node and across the nodes of a cluster.

use crate::local::smb::driver::{READ, READ_WRITE, Smb};
use crate::local::smb::fixture::Fixture;
use crate::local::smb::protocols::{Done, OverFuse, OverNfs, OverS3, OverSmb, Protocol, smb_path};
use harness::{Daemon, Mount};
use smb_wire::Status;
use smb_wire::flags::sharing;
use std::net::SocketAddr;
use std::time::Duration;
use tempfile::TempDir;

/// Lease states.
const NONE: u8 = 0;
const READ_HANDLE: u8 = 3;
const ALL: u8 = 7;

type Clients = [Box<dyn Protocol>; 4];

fn clients(smb: SocketAddr, nfs: &Daemon, mount: &Mount, s3: &Daemon) -> Clients {
    let export = ["export", "set", "/default", "--squash", "none"];
    assert!(nfs.plexus(&export).unwrap().status.success());
    let (smb, s3) = (OverSmb(Smb::connect(smb), 0), OverS3::new(s3));
    [Box::new(smb), Box::new(OverNfs::new(nfs)), Box::new(OverFuse::new(&mount.at)), Box::new(s3)]
}

fn each_pair(clients: &mut Clients, mut cell: impl FnMut(&mut dyn Protocol, &mut dyn Protocol, &str)) {
    for pair in (0..4).flat_map(|one| (0..4).map(move |other| [one, other])) {
        if let Ok([one, other]) = clients.get_disjoint_mut(pair) {
            let name = format!("{}-{}", one.name(), other.name());
            println!("{name}");
            cell(&mut **one, &mut **other, &name);
        }
    }
}

fn data_and_names(one: &mut dyn Protocol, other: &mut dyn Protocol, name: &str) {
    assert!(other.read(name).is_err());
    for data in ["first", "the second"] {
        one.write(name, data).unwrap();
        assert_eq!(other.read(name).as_deref(), Ok(data));
    }
    let moved = format!("{name}-moved");
    match one.rename(name, &moved).map(Result::unwrap) {
        Some(()) => assert_eq!(other.read(&moved).as_deref(), Ok("the second")),
        None => one.remove(name).unwrap(),
    }
    assert!(other.read(name).is_err());
}

fn open_files(holder: &mut dyn Protocol, other: &mut dyn Protocol, name: &str) {
    let (name, moved) = (format!("open-{name}"), format!("open-{name}-moved"));
    if !holder.hold(&name, "not yet closed") {
        return;
    }
    assert_eq!(other.read(&name).as_deref(), Ok("not yet closed"));
    let name = other.rename(&name, &moved).map(Result::unwrap).map_or(name, |()| moved);
    other.remove(&name).unwrap();
    assert!(other.read(&name).is_err());
    assert_eq!(holder.release(), "not yet closed");
}

/// Runs `work` while `holder` answers the one break that it causes with `answer`, and checks that it waits for that.
fn during_break<T: Send>(
    holder: &mut Smb,
    work: impl FnOnce() -> T + Send,
    answer: impl FnOnce(&mut Smb, &str, u8),
) -> T {
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        let (key, kept) = holder.next_break();
        std::thread::sleep(Duration::from_millis(300));
        assert!(!working.is_finished(), "it has not waited for the holder");
        answer(holder, &key, kept);
        working.join().unwrap()
    })
}

fn leases(holder: &mut Smb, other: &mut dyn Protocol) {
    let (name, is_smb) = (format!("leased-{}", other.name()), other.name() == "smb");
    println!("{name}");
    let (handle, caching) = holder.lease(&smb_path(&name), READ_WRITE, sharing::ALL);
    assert_eq!(caching, ALL);
    let flush = |holder: &mut Smb, key: &str, kept| {
        assert_eq!(kept, READ_HANDLE);
        holder.write(handle, 0, "cached").unwrap();
        assert_eq!(holder.acknowledge(key, ALL), Err(Status::REQUEST_NOT_ACCEPTED));
        holder.acknowledge(key, kept).unwrap();
    };
    assert_eq!(during_break(holder, || other.read(&name), flush).as_deref(), Ok("cached"));

    let give_up = |holder: &mut Smb, key: &str, kept| {
        assert_eq!(kept, NONE);
        holder.acknowledge(key, kept).unwrap();
    };
    if is_smb {
        other.write(&name, "theirs").unwrap();
        let (key, kept) = holder.next_break();
        give_up(holder, &key, kept);
    } else {
        during_break(holder, || other.write(&name, "theirs"), give_up).unwrap();
    }
    holder.close(handle).unwrap();

    // A handle that is only cached, and denies everything, gives way.
    let moved = format!("{name}-moved");
    type Work<'a> = &'a (dyn Fn(&mut dyn Protocol) -> Done + Sync);
    let works: [Work<'_>; 3] = [
        &|other| other.write(&name, "again"),
        &|other| other.rename(&name, &moved).unwrap_or_else(|| other.remove(&name)),
        &|other| other.remove(&name),
    ];
    for work in works {
        // A mount reports a close a moment after it has returned.
        let handle = (0..600).find_map(|_| {
            std::thread::sleep(Duration::from_millis(50));
            holder.open(&smb_path(&name), READ, 0).and_then(|alone| holder.close(alone)).ok()?;
            Some(holder.lease(&smb_path(&name), READ, 0))
        });
        let (handle, caching) = handle.unwrap();
        assert_eq!(caching, ALL);
        during_break(holder, || work(other), |holder, _, _| holder.close(handle).unwrap()).unwrap();
    }

    // Nothing is cached beside another protocol's writer, which may buffer.
    if other.hold(&name, "held") {
        let (handle, caching) = holder.lease(&smb_path(&name), READ, sharing::ALL);
        assert_eq!(caching, if is_smb { READ_HANDLE } else { NONE });
        assert_eq!(holder.read(handle, 0, 9).unwrap(), "held");
        holder.close(handle).unwrap();
        other.release();
    }
}

fn share_modes(holder: &mut Smb, other: &mut dyn Protocol) {
    let name = format!("denied-{}", other.name());
    println!("{name}");
    let handle = holder.open(&smb_path(&name), READ_WRITE, 0).unwrap();
    holder.write(handle, 0, "mine").unwrap();
    assert!(other.read(&name).is_err());
    assert!(other.write(&name, "theirs").is_err());
    assert!(other.rename(&name, "elsewhere").is_none_or(|renamed| renamed.is_err()));
    assert!(other.remove(&name).is_err());
    assert_eq!(holder.read(handle, 0, 9).unwrap(), "mine");
    holder.close(handle).unwrap();
    if other.hold(&name, "held") {
        assert_eq!(holder.open(&smb_path(&name), READ, sharing::READ), Err(Status::SHARING_VIOLATION));
        other.release();
    }
}

fn run(mut clients: Clients, holder: SocketAddr) {
    each_pair(&mut clients, data_and_names);
    each_pair(&mut clients, open_files);
    let mut holder = Smb::connect(holder);
    for other in &mut clients {
        leases(&mut holder, &mut **other);
        share_modes(&mut holder, &mut **other);
    }
}

#[test]
fn every_cell_holds_on_one_node() {
    let fixture = Fixture::start("");
    let mount = Mount::new(&fixture.daemon, &fixture.scratch.path().join("mount")).unwrap();
    let smb = format!("127.0.0.1:{}", fixture.port).parse().unwrap();
    run(clients(smb, &fixture.daemon, &mount, &fixture.daemon), smb);
}

#[test]
fn every_cell_holds_across_nodes() {
    let scratch = TempDir::new().unwrap();
    let cluster = crate::local::smb::cluster::start(&scratch);
    let owner = cluster.owner().unwrap();
    let (near, far) = (owner % 3 + 1, (owner + 1) % 3 + 1);
    let mount = cluster.mount(far, &scratch.path().join("mount")).unwrap();
    run(clients(cluster.smb(far), cluster.node(far), &mount, cluster.node(owner)), cluster.smb(near));
}

#[test]
fn a_lease_is_given_up_before_others_go_on_under_a_new_owner() {
    let scratch = TempDir::new().unwrap();
    let mut cluster = crate::local::smb::cluster::start(&scratch);
    let owner = cluster.owner().unwrap();
    let [mut holder, mut other] = [owner, owner + 1].map(|node| Smb::connect(cluster.smb(node % 3 + 1)));
    let (handle, caching) = holder.lease("file", READ_WRITE, sharing::ALL);
    assert_eq!(caching, ALL);
    cluster.kill(owner).unwrap();
    let read = || other.open("file", READ, sharing::ALL).and_then(|handle| other.read(handle, 0, 9));
    let flush = |holder: &mut Smb, key: &str, kept| {
        assert_eq!(kept, NONE);
        holder.write(handle, 0, "cached").unwrap();
        holder.acknowledge(key, kept).unwrap();
    };
    assert_eq!(during_break(&mut holder, read, flush).unwrap(), "cached");
}
