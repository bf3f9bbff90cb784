//! A kernel NFS client holds a lock through each of three floating addresses, and writes while nodes fail.

use crate::guest::floating::site::{Site, TAP, fixed_address, ip};
use harness::{Guest, RunningGuest};
use std::time::Duration;

const ADDRESSES: [&str; 3] = ["10.0.2.201", "10.0.2.202", "10.0.2.203"];

struct Client {
    guest: Option<RunningGuest>,
    steps: usize,
}

impl Client {
    fn start(site: &Site) -> Client {
        let export = ["export", "set", "/default", "--client", "10.0.2.0/24", "--squash", "none"];
        site.cluster.plexus(1, &export).unwrap();
        for address in ADDRESSES {
            site.cluster.plexus(1, &["address", "add", &format!("{address}/24")]).unwrap();
        }
        ip(&format!("tuntap add {TAP} mode tap"));
        ip(&format!("link set {TAP} up master switch"));
        let guest = Guest::uml().memory_mb(256).tap(TAP).limit(Duration::from_secs(280));
        let mut client =
            Client { guest: Some(guest.start(include_str!("client.sh"), &ADDRESSES).unwrap()), steps: 0 };
        client.check(site);
        client
    }

    fn send(&mut self, step: &str) {
        self.steps += 1;
        let job = self.guest.as_ref().unwrap().job().unwrap();
        std::fs::write(job.join("next"), step).unwrap();
        std::fs::rename(job.join("next"), job.join(format!("step-{}", self.steps))).unwrap();
    }

    /// Checks that all writers go on, and that another node finds their files locked.
    fn check(&mut self, site: &Site) {
        self.send(&format!("check {}\n", fixed_address(site.cluster.running()[0])));
        let guest = self.guest.as_mut().unwrap();
        let done = guest.job().unwrap().join(format!("done-{}", self.steps));
        let ended = site
            .cluster
            .wait_for("the guest", || (done.exists() || guest.has_ended().unwrap()).then_some(()));
        assert!(done.exists(), "step {}: {ended:?}\n{}", self.steps, guest.cut());
    }

    /// Checks that no write was lost, and that the locks can be released.
    fn finish(mut self, site: &Site) {
        self.send(&format!("finish {}\n", fixed_address(site.cluster.running()[0])));
        let done = self.guest.take().unwrap().wait().unwrap();
        println!("{}", done.output);
        assert_eq!(done.status, 0);
    }
}

fn is_even(nodes: &[usize]) -> bool {
    (1..=3).all(|node| nodes.contains(&node))
}

#[test]
#[ignore = "run by the long run slow"]
fn locks_survive_the_death_of_the_owner_and_of_another_node() {
    let Some(mut site) = Site::enter() else { return };
    let mut client = Client::start(&site);
    site.wait_served(is_even);
    let owner = site.cluster.owner().unwrap();
    site.cluster.kill(owner).unwrap();
    client.check(&site);

    // An address moves back while the client uses it.
    site.cluster.restart(owner).unwrap();
    site.wait_served(is_even);
    client.check(&site);

    // This machine vanishes: its kernel resets no connection.
    let other = site.cluster.owner().unwrap() % 3 + 1;
    ip(&format!("link set port{other} down"));
    site.cluster.kill(other).unwrap();
    client.check(&site);
    client.finish(&site);
}

#[test]
#[ignore = "run by the long run slow"]
fn a_holder_that_wakes_from_a_pause_disturbs_no_client() {
    let Some(mut site) = Site::enter() else { return };
    let mut client = Client::start(&site);
    site.wait_served(is_even);
    let paused = site.cluster.owner().unwrap() % 3 + 1;
    site.cluster.pause(paused).unwrap();
    site.wait_served(|nodes| !nodes.contains(&paused));
    client.check(&site);
    site.cluster.resume(paused).unwrap();
    client.check(&site);
    site.wait_served(is_even);
    client.check(&site);
    client.finish(&site);
}
