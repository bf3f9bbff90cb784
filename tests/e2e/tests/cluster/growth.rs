//! Drives and nodes come and go, and the protection changes, under a verifying writer and with kills in between.

use crate::cluster::fixture::{options, refused};
use crate::cluster::writer::Writer;
use admin::{Drive, Drives, FsckReport, Health, Status, WorkKind};
use harness::{Cluster, ClusterOptions};
use std::ops::{Deref, DerefMut};
use std::time::Duration;
use tempfile::TempDir;

/// Daemons with a writer on the first. Every read goes to the drives.
struct Site {
    writer: Writer,
    cluster: Cluster,
    scratch: TempDir,
}

impl Site {
    fn start(daemons: usize, configuration: &str) -> Site {
        let scratch = TempDir::new().unwrap();
        let configuration = format!("drive_size = \"64M\"\nmemory.data = \"0\"\n{configuration}");
        let cluster =
            Cluster::unformed(scratch.path(), &ClusterOptions { nodes: daemons, ..options(&configuration) })
                .unwrap();
        let writer =
            Writer::start(cluster.node(1).s3(), cluster.node(1).s3_key("main", &["--user", "0"]).unwrap());
        Site { writer, cluster, scratch }
    }

    fn run(&self, arguments: &[&str]) {
        eprintln!("{arguments:?}: {}", self.plexus(1, arguments).unwrap().trim_end());
    }

    fn disk(&self, name: &str) -> String {
        self.scratch.path().join(name).to_str().unwrap().to_owned()
    }

    fn drives(&self) -> Vec<Drive> {
        self.json::<Drives>(1, &["drive", "list"]).unwrap().drives
    }

    fn crash(&mut self, node: usize) {
        self.writer.through_outage(|| self.cluster.restart(node).unwrap());
    }

    /// Kills and restarts the owner once such work is under way, or if it has ended unseen.
    fn crash_during(&mut self, kind: WorkKind) {
        let owner =
            self.node_list(1).unwrap().into_iter().find(|node| node.owner).map_or(1, |node| node.id as usize);
        let work = || self.node(1).status().ok().map(|status| status.layout.unwrap().work);
        let poll = || {
            let mut polls =
                (0..20).inspect(|_| std::thread::sleep(Duration::from_millis(5))).filter_map(|_| work());
            polls.find(|work| work.as_ref().is_none_or(|work| work.kind == kind && work.done > 0))
        };
        eprintln!("killing node {owner} during {:?}", self.wait_for("a move", poll).unwrap());
        self.crash(owner);
    }

    /// Waits until nothing moves and all is protected against `failures`, and runs `fsck`.
    fn settled(&self, failures: u8) -> Status {
        let is_settled = |status: &Status| {
            let left = status.failures_left;
            status.health == Health::Healthy
                && (left.data, left.metadata) == (failures, failures)
                && status.layout.as_ref().is_some_and(|layout| layout.work.is_none())
        };
        let status = self.wait_status(1, is_settled).unwrap();
        let bytes = status.layout.clone().unwrap().bytes_by_failures_left.unwrap();
        assert_eq!(bytes.iter().position(|bytes| *bytes > 0), Some(failures.into()));
        let fsck = self.node(1).plexus(&["fsck", "--json"]).unwrap();
        assert_eq!(serde_json::from_slice::<FsckReport>(&fsck.stdout).unwrap().damage, []);
        status
    }

    /// The usable space, once it exceeds `bytes`. The daemon polls it in the background.
    fn usable_above(&self, failures: u8, bytes: u64) -> u64 {
        self.settled(failures);
        let status = self.wait_status(1, |status| status.capacity.usable > Some(bytes)).unwrap();
        status.capacity.usable.unwrap()
    }

    fn join(&mut self, node: usize) {
        self.cluster.join(node).unwrap();
        self.cluster.wait_ready(node).unwrap();
    }

    fn finish(self) {
        let Site { writer, cluster, scratch } = self;
        writer.finish();
        drop((cluster, scratch));
    }
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

#[test]
fn a_single_node_adds_drives_drains_its_first_and_gains_parity() {
    let mut site = Site::start(1, "");
    let one = site.usable_above(0, 0);
    refused(&site, 1, &["drive", "remove", "0"], "needs 1 failure domains");
    refused(&site, 1, &["drive", "add", &site.disk("")], "needs an empty directory");
    refused(&site, 1, &["drive", "add", &site.disk("a"), "--size", "200T"], "no space for a drive");
    refused(&site, 1, &["protection", "set", "2+1"], "needs 3 failure domains");
    site.run(&["drive", "add", &site.disk("a"), "--size", "128M"]);
    site.crash_during(WorkKind::Rebalance);
    site.usable_above(0, one * 28 / 10);
    refused(&site, 1, &["drive", "add", &site.disk("a")], "is drive 1 already");

    // It has the only copy of the metadata.
    site.run(&["drive", "remove", "0"]);
    site.crash_during(WorkKind::Rebalance);
    site.settled(0);
    assert_eq!(site.drives().iter().map(|drive| drive.id).collect::<Vec<_>>(), [1]);
    let first = site.node(1).data().join("drive-0");
    site.wait_for("the first drive to be erased", || (!first.exists()).then_some(())).unwrap();

    site.run(&["drive", "add", &site.disk("b")]);
    site.run(&["drive", "add", &site.disk("c")]);
    site.run(&["protection", "set", "2+1"]);
    site.crash_during(WorkKind::Reencode);
    site.settled(1);
    refused(&site, 1, &["protection", "set", "1+1"], "2 data chunks");
    refused(&site, 1, &["protection", "set", "3+0"], "confirm with --yes");
    site.run(&["drive", "fail", "1"]);
    site.crash(1);
    let layout = |status: &Status| status.layout.clone().unwrap().bytes_by_failures_left;
    site.wait_status(1, |status| layout(status).is_some_and(|bytes| bytes[0] > 0)).unwrap();
    site.finish();
}

#[test]
#[ignore = "run by the long run slow"]
fn a_mirror_of_two_drives_works_on_either() {
    let mut site = Site::start(1, "");
    site.run(&["drive", "add", &site.disk("second")]);
    site.run(&["protection", "set", "1+1"]);
    site.settled(1);
    let (first, away) = (site.node(1).data().join("drive-0"), site.disk("away"));
    let Site { writer, cluster, .. } = &mut site;
    writer.through_outage(|| {
        cluster.kill(1).unwrap();
        std::fs::rename(&first, &away).unwrap();
        cluster.restart(1).unwrap();
    });
    assert_eq!(cluster.node(1).status().unwrap().health, Health::Degraded);
    std::thread::sleep(Duration::from_secs(2));
    writer.through_outage(|| {
        cluster.kill(1).unwrap();
        std::fs::rename(&away, &first).unwrap();
        cluster.restart(1).unwrap();
    });
    site.settled(1);
    site.run(&["drive", "fail", "1"]);
    std::thread::sleep(Duration::from_secs(2));
    site.run(&["drive", "replace", "1"]);
    site.settled(1);
    site.run(&["drive", "fail", "0"]);
    site.crash(1);
    site.finish();
}

#[test]
#[ignore = "run by the long run growth"]
fn a_node_with_data_grows_into_a_cluster_and_is_drained() {
    let mut site = Site::start(4, "");
    site.run(&["export", "set", "/kept", "--filesystem", "default"]);
    let Site { writer, cluster, .. } = &mut site;
    writer.through_outage(|| {
        cluster.plexus(1, &["cluster", "create", "--nodes", "3"]).unwrap();
        cluster.wait_ready(1).unwrap();
    });
    let waits = |status: &Status| {
        status.layout.clone().and_then(|it| it.work?.waiting).is_some_and(|why| why.contains("3 nodes"))
    };
    let status = site.wait_status(1, waits).unwrap();
    assert_eq!((status.health, status.failures_left.data), (Health::Degraded, 0));
    site.join(2);
    site.join(3);
    site.crash_during(WorkKind::Reencode);
    let three = site.usable_above(1, 0);
    assert!(site.plexus(3, &["export", "list"]).unwrap().contains("/kept"));
    refused(&site, 1, &["node", "drain", "2"], "needs 3 failure domains");

    site.join(4);
    site.wait_for("node 4 to get chunks", || {
        site.drives().iter().any(|it| it.id == 400 && it.used > 0).then_some(())
    })
    .unwrap();
    site.crash_during(WorkKind::Rebalance);
    site.usable_above(1, three * 125 / 100);
    site.plexus(2, &["drive", "add", &site.disk("extra")]).unwrap();
    site.run(&["node", "drain", "1"]);
    site.crash_during(WorkKind::Rebalance);
    site.settled(1);
    assert_eq!(site.drives().iter().map(|drive| drive.id).collect::<Vec<_>>(), [200, 201, 300, 400]);

    // Node 1 is only a protocol server now, and the others survive a failure.
    site.kill(3).unwrap();
    let Site { writer, cluster, scratch } = site;
    writer.finish();
    cluster.wait_status(2, |status| status.health == Health::Degraded).unwrap();
    cluster.plexus(2, &["node", "remove", "1"]).unwrap();
    drop((cluster, scratch));
}
