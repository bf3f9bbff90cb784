//! Nodes that stop, fail, return and are replaced.

use crate::cluster::fixture::{Fixture, options, refused};
use admin::{DriveState, Health, NodeState};
use harness::ClusterOptions;
use harness::s3_request::{S3Request, now};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

#[test]
fn a_minority_serves_nothing_until_a_majority_is_back() {
    let mut fixture = Fixture::start("");
    let alone = fixture.owner().unwrap();
    let (second, third) = (alone % 3 + 1, (alone + 1) % 3 + 1);
    fixture.kill(second).unwrap();
    fixture.kill(third).unwrap();
    fixture
        .wait_for("no owner", || fixture.node_list(alone).unwrap().iter().all(|it| !it.owner).then_some(()))
        .unwrap();
    let host = fixture.node(alone).s3();
    let mut read = TcpStream::connect(host).unwrap();
    read.write_all(&S3Request::new("GET", "/bucket/0").signed(host, &fixture.objects.key, &now())).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| refused(&fixture, alone, &["status"], "1 of its 3 voters"));
        scope.spawn(|| refused(&fixture, alone, &["s3", "key", "create", "other"], "did not confirm"));
        refused(&fixture, alone, &["node", "remove", &second.to_string()], "no owner");
    });
    read.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    let mut status_line = [0; 12];
    assert!(read.read_exact(&mut status_line).is_err() || status_line.starts_with(b"HTTP/1.1 5"));

    fixture.restart(second).unwrap();
    let status = fixture.wait_status(alone, |status| status.health == Health::Degraded).unwrap();
    assert_eq!((status.cluster.unwrap().nodes_up, status.failures_left.data), (2, 0));
    fixture.verify(alone);
    fixture.write(second);
    fixture.restart(third).unwrap();
    fixture.healthy(third);
    // What was written without the third node survives the next failure.
    fixture.kill(second).unwrap();
    fixture.verify(third);
}

#[test]
#[ignore = "run by the long run slow"]
fn a_node_that_stays_away_is_rebuilt_on_a_spare_and_returns_as_one() {
    let mut fixture = Fixture::start("cluster.replace_after = 5");
    // Without the limit, the spare would vote from the start.
    fixture.plexus(1, &["cluster", "owners", "3"]).unwrap();
    let spare = fixture.add_daemon().unwrap();
    fixture.join(spare).unwrap();
    fixture.wait_ready(spare).unwrap();
    fixture.verify(spare);
    let lost = fixture.owner().unwrap();
    fixture.kill(lost).unwrap();
    let votes =
        || fixture.node_list(spare).unwrap().into_iter().find(|it| it.id as usize == spare && it.voter);
    fixture.wait_for("the spare to vote", votes).unwrap();
    let status = fixture.healthy(spare);
    assert_eq!(
        (status.cluster.unwrap().nodes_up, status.failures_left.data, status.failures_left.metadata),
        (3, 1, 1)
    );

    // A second failure loses nothing, and the first node takes that one's place.
    fixture.kill(lost % 3 + 1).unwrap();
    fixture.verify(spare);
    fixture.write(spare);
    fixture.restart(lost).unwrap();
    fixture.healthy(lost);
    fixture.kill(spare).unwrap();
    fixture.verify(lost);
}

#[test]
#[ignore = "run by the long run slow"]
fn a_removed_node_is_replaced_by_a_new_one_and_cannot_return() {
    let mut fixture = Fixture::start("");
    refused(&fixture, 1, &["node", "remove", "3"], "node 3 is up");
    refused(&fixture, 1, &["node", "remove", "9"], "there is no node 9");
    fixture.kill(3).unwrap();
    (1..=2).for_each(|asked| fixture.wait_state(asked, 3, NodeState::Down));
    fixture.wait_status(2, |status| status.health == Health::Degraded).unwrap();
    fixture.plexus(2, &["node", "remove", "3"]).unwrap();
    assert_eq!(fixture.node_list(1).unwrap().iter().map(|node| node.id).collect::<Vec<_>>(), [1, 2]);
    fixture.write(1);

    let error = fixture.restart(3).unwrap_err().to_string();
    assert!(error.contains("plexusd: node 3 was removed from its cluster"), "{error}");
    assert!(!error.contains("panicked"), "{error}");
    fixture.kill(3).unwrap();

    let new = fixture.add_daemon().unwrap();
    fixture.join(new).unwrap();
    fixture.wait_ready(new).unwrap();
    fixture.healthy(new);
    fixture.wait_drive(1, 400, DriveState::Serving);
    fixture.kill(1).unwrap();
    fixture.verify(new);
}

#[test]
#[ignore = "run by the long run slow"]
fn a_whole_failure_domain_may_fail() {
    let domains = ["a", "a", "b", "c"].map(str::to_owned).to_vec();
    let mut fixture = Fixture::of(&ClusterOptions { nodes: 4, domains, ..options("") });
    fixture.write(4);
    fixture.kill(1).unwrap();
    fixture.kill(2).unwrap();
    fixture.verify(3);
    fixture.write(4);
    fixture.wait_status(3, |status| status.health == Health::Degraded).unwrap();
}
