//! The Linux client with `vers=3` and `vers=4.0`, in a guest on a tap device, so that the server can call it.

use crate::local::old_nfs::site::{Site, VERSION3, enter, shell};
use harness::{Cluster, ClusterOptions, DaemonOptions, Guest, Mount, Network, repository};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use std::fs::File;
use std::time::Duration;

/// The guest's network. This end has the address that the guest knows as `$HOST`.
fn switch() {
    shell(
        "ip link add switch up address 02:00:00:00:00:02 type bridge; ip address add 10.0.2.2/24 dev switch
         ip tuntap add guest mode tap; ip link set guest up master switch",
    );
}

/// Runs a part of kernel.sh, and does what it asks for.
fn run_guest(part: &str, mut serve: impl FnMut(&str)) {
    let guest = Guest::uml()
        .tap("guest")
        .host(&repository().join("tests/harness/src"))
        .limit(Duration::from_secs(900));
    let mut guest = guest.start(include_str!("kernel.sh"), &[part]).unwrap();
    let (job, mut step) = (guest.job().unwrap().to_owned(), 1);
    for _ in 0..9000 {
        if guest.has_ended().unwrap() {
            break;
        }
        if let Ok(request) = std::fs::read_to_string(job.join(format!("ask-{step}"))) {
            serve(request.trim());
            File::create(job.join(format!("done-{step}"))).unwrap();
            step += 1;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    let done = guest.wait().unwrap();
    println!("{}", done.output);
    assert_eq!(done.status, 0);
}

fn single_node() -> Site {
    switch();
    let site = Site::start(&format!("{VERSION3}nfs.lease = 24\nsmb.listen = \"0.0.0.0:445\""));
    site.plexus("export set /default --client 10.0.2.0/24 --squash none");
    site
}

fn try_lock(file: &File, kind: i32) -> bool {
    let whole = libc::flock { l_type: kind as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    fcntl(file, FcntlArg::F_OFD_SETLK(&whole)).is_ok()
}

#[test]
fn locks_exclude_other_protocols_and_survive_a_restart() {
    if !enter() {
        return;
    }
    let mut site = single_node();
    site.create_user();
    let mount = Mount::new(&site.daemon, &site.directory.path().join("fuse")).unwrap();
    let file = File::create(mount.at.join("file")).unwrap();
    run_guest("locks", |request| match request {
        "fuse-lock" => assert!(try_lock(&file, libc::F_WRLCK)),
        "fuse-unlock" => assert!(try_lock(&file, libc::F_UNLCK)),
        "fuse-is-refused" => assert!(!try_lock(&file, libc::F_WRLCK)),
        "restart" => site.daemon.revive().unwrap(),
        other => panic!("{other}"),
    });
}

#[test]
#[ignore = "run by the long run old-nfs"]
fn everyday_programs_work() {
    if enter() {
        let site = single_node();
        run_guest("everyday", |request| panic!("{request}"));
        site.plexus("fsck");
    }
}

#[test]
#[ignore = "run by the long run old-nfs"]
fn locks_move_with_a_floating_address() {
    if !enter() {
        return;
    }
    switch();
    let networks = (1..=3).map(|node| {
        shell(&format!(
            "ip netns add node{node}; ip link add port{node} up master switch type veth peer name eth0 netns node{node}
             ip -n node{node} address add 10.0.2.10{node}/24 dev eth0
             ip -n node{node} link set eth0 up; ip -n node{node} link set lo up"
        ));
        Network { namespace: Some(format!("/run/netns/node{node}").into()), address: [10, 0, 2, 100 + node].into() }
    });
    let daemon =
        DaemonOptions { configuration: format!("{VERSION3}nfs.lease = 45"), ..DaemonOptions::default() };
    let options = ClusterOptions { daemon, networks: networks.collect(), ..ClusterOptions::default() };
    let directory = tempfile::TempDir::new().unwrap();
    let mut cluster = Cluster::start(directory.path(), &options).unwrap();
    cluster.plexus(1, &["export", "set", "/default", "--client", "10.0.2.0/24", "--squash", "none"]).unwrap();
    cluster.plexus(1, &["address", "add", "10.0.2.201/24"]).unwrap();
    let holds =
        |node: &usize| shell(&format!("ip -n node{node} address show dev eth0")).contains("10.0.2.201");
    let holder = cluster.wait_for("the address", || (1..=3).find(holds)).unwrap();
    run_guest(&format!("floating 10.0.2.201 10.0.2.10{}", holder % 3 + 1), |_| {
        shell(&format!("ip link set port{holder} down"));
        cluster.kill(holder).unwrap();
    });
}
