//! A cluster with a few objects, and checks that it still has them.

use admin::{Drive, DriveState, Drives, FsckReport, Health, NodeState, S3KeyReport, Status};
use harness::s3_request::{S3Answer, S3Request, exchange, now};
use harness::{Cluster, ClusterOptions, DaemonOptions};
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use tempfile::TempDir;

/// One object inside the metadata, and two in stripes.
const SIZES: [usize; 3] = [100, 1_500_000, 3_000_001];

pub(crate) struct Fixture {
    cluster: Cluster,
    pub(crate) objects: Objects,
    pub(crate) scratch: TempDir,
}

impl Fixture {
    /// A cluster of three nodes with these configuration lines.
    pub(crate) fn start(configuration: &str) -> Fixture {
        Fixture::of(&options(configuration))
    }

    pub(crate) fn of(options: &ClusterOptions) -> Fixture {
        let scratch = TempDir::new().unwrap();
        let cluster = Cluster::start(scratch.path(), options).unwrap_or_else(|error| panic!("{error}"));
        let mut objects =
            Objects::create(cluster.node(1).s3(), cluster.node(1).s3_key("main", &["--user", "0"]).unwrap());
        objects.write(cluster.node(2).s3());
        Fixture { cluster, objects, scratch }
    }

    /// Writes further objects through a node.
    pub(crate) fn write(&mut self, node: usize) {
        self.objects.write(self.cluster.node(node).s3());
    }

    /// Reads all objects through a node.
    pub(crate) fn verify(&self, node: usize) {
        self.objects.verify(self.node(node).s3());
    }

    /// Waits until everything has its full protection, and checks it.
    pub(crate) fn healthy(&self, node: usize) -> Status {
        let status = self.wait_status(node, |status| status.health == Health::Healthy).unwrap();
        assert_eq!(self.json::<FsckReport>(node, &["fsck"]).unwrap().damage, []);
        self.verify(node);
        status
    }

    /// Waits until `asked` sees `node` in `state`.
    pub(crate) fn wait_state(&self, asked: usize, node: usize, state: NodeState) {
        let is_so =
            || self.node_list(asked).ok()?.into_iter().find(|it| it.id as usize == node && it.state == state);
        self.wait_for(&format!("node {node} to be {state:?}"), is_so).unwrap();
    }

    /// Waits until `asked` lists a drive in `state`.
    pub(crate) fn wait_drive(&self, asked: usize, id: u32, state: DriveState) -> Drive {
        let drives = || self.json::<Drives>(asked, &["drive", "list"]).ok();
        let is_so = || drives()?.drives.into_iter().find(|drive| drive.id == id && drive.state == state);
        self.wait_for(&format!("drive {id} to be {state:?}"), is_so).unwrap()
    }
}

impl Deref for Fixture {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Fixture {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

pub(crate) fn options(configuration: &str) -> ClusterOptions {
    let daemon = DaemonOptions { configuration: configuration.to_owned(), ..DaemonOptions::default() };
    ClusterOptions { daemon, ..ClusterOptions::default() }
}

/// Asserts that a command fails with status 1 and one line that contains `reason`.
#[track_caller]
pub(crate) fn refused(cluster: &Cluster, node: usize, arguments: &[&str], reason: &str) {
    let output = cluster.node(node).plexus(arguments).unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), error.lines().count()), (Some(1), 1), "{arguments:?}: {error}");
    assert!(error.contains(reason), "{arguments:?}: {error}");
}

/// The objects that were written to one bucket.
pub(crate) struct Objects {
    pub(crate) key: S3KeyReport,
    count: usize,
}

impl Objects {
    pub(crate) fn create(host: SocketAddr, key: S3KeyReport) -> Objects {
        let objects = Objects { key, count: 0 };
        objects.succeed(host, S3Request::new("PUT", "/bucket"));
        objects
    }

    pub(crate) fn write(&mut self, host: SocketAddr) {
        for _ in SIZES {
            self.succeed(
                host,
                S3Request::new("PUT", &format!("/bucket/{}", self.count)).body(content(self.count)),
            );
            self.count += 1;
        }
    }

    pub(crate) fn verify(&self, host: SocketAddr) {
        for number in 0..self.count {
            let answer = self.succeed(host, S3Request::new("GET", &format!("/bucket/{number}")));
            assert!(answer.body == content(number), "object {number} differs at {host}");
        }
    }

    fn succeed(&self, host: SocketAddr, request: S3Request) -> S3Answer {
        let answer = exchange(host, &request.signed(host, &self.key, &now())).unwrap();
        assert_eq!(answer.status, 200, "{host}: {}", answer.code());
        answer
    }
}

fn content(number: usize) -> Vec<u8> {
    (0..SIZES[number % SIZES.len()]).map(|at| (at % 251 + at / 4096 + number) as u8).collect()
}
