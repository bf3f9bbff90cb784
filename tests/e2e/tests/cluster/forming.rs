//! `cluster create`, `cluster token` and `cluster join`, and what they refuse.

use crate::cluster::fixture::{Objects, options, refused};
use admin::{Health, JoinTokenReport, NodeReport, NodeState, S3KeyReport};
use control::node_directory::NodeDirectory;
use control::snapshot;
use control::tokens::{IssuedJoinTokens, JoinToken};
use harness::{Cluster, ClusterOptions};
use std::net::{TcpListener, TcpStream};
use std::time::SystemTime;
use tempfile::TempDir;

fn token(cluster: &Cluster, node: usize) -> String {
    cluster.plexus(node, &["cluster", "token"]).unwrap().trim().to_owned()
}

fn is_single(cluster: &Cluster, node: usize) -> bool {
    cluster.node(node).status().unwrap().cluster.is_none()
        && cluster.node_list(node).unwrap()[0].port.is_none()
}

fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64
}

#[test]
fn a_refused_create_leaves_a_single_node_with_its_files() {
    let scratch = TempDir::new().unwrap();
    let cluster = Cluster::unformed(scratch.path(), &ClusterOptions { nodes: 1, ..options("") }).unwrap();
    assert!(TcpStream::connect(cluster.cluster_address(1)).is_err(), "a single node has no cluster port");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    for (flags, reason) in [
        (&["--protection", "4+2"][..], "needs 6 failure domains, there are 3; what fits: "),
        (&["--nodes", "2"], "needs 3 failure domains, there are 2; what fits: "),
        (&["--nodes", "0"], "a cluster has 1 to"),
        (&["--protection", "2+3"], "is not offered"),
        (&["--protection", "raid"], "write D+P"),
        (&["--address", "host"], "write IP or IP:PORT"),
        (&["--address", "0.0.0.0"], "other nodes cannot connect"),
        (&["--address", &taken], "cannot open the cluster port"),
        (&["--domain", "a b"], "a domain label has"),
    ] {
        refused(&cluster, 1, &[&["cluster", "create"], flags].concat(), reason);
    }
    refused(&cluster, 1, &["cluster", "token"], "cluster create");
    let node = cluster.node(1);
    let mut objects = Objects::create(node.s3(), node.s3_key("main", &["--user", "0"]).unwrap());
    objects.write(node.s3());
    refused(&cluster, 1, &["cluster", "create", "--protection", "4+2"], "needs 6 failure domains");
    assert!(is_single(&cluster, 1));
    objects.verify(node.s3());
}

#[test]
fn a_cluster_serves_once_its_last_node_has_joined() {
    let scratch = TempDir::new().unwrap();
    let mut cluster = Cluster::unformed(scratch.path(), &options("")).unwrap();
    let key: S3KeyReport = cluster.node(1).s3_key("main", &["--user", "0"]).unwrap();
    let pid = cluster.node(1).pid();
    cluster.create().unwrap();
    refused(&cluster, 1, &["status"], "forming: 1 of 3 nodes");
    refused(&cluster, 1, &["cluster", "create"], "already node 1");
    assert!(TcpStream::connect(cluster.node(1).s3()).is_err(), "no protocol is served yet");

    let issued: JoinTokenReport = cluster.json(1, &["cluster", "token"]).unwrap();
    assert!((3000..=3601).contains(&(issued.expires - now())));
    let file = scratch.path().join("token");
    std::fs::write(&file, format!("{}\n", issued.token)).unwrap();
    let joined: NodeReport =
        cluster.json(2, &["cluster", "join", "--token-file", file.to_str().unwrap()]).unwrap();
    assert_eq!((joined.id, joined.port), (2, Some(cluster.cluster_address(2).port())));
    refused(&cluster, 2, &["status"], "forming: 2 of 3 nodes");
    refused(&cluster, 3, &["cluster", "join", &issued.token], "already been used");

    // Any member issues tokens and admits nodes.
    cluster.plexus(3, &["cluster", "join", &token(&cluster, 2)]).unwrap();
    for node in 1..=3 {
        cluster.wait_ready(node).unwrap();
    }
    cluster.wait_for_owners().unwrap();
    let owner = cluster.owner().unwrap() as u32;
    let shards = Vec::from_iter(cluster.node_list(1).unwrap().into_iter().map(|node| node.shards));
    assert!(shards.iter().all(|count| (4..=6).contains(count)), "{shards:?}");
    for node in 1..=3 {
        let status = cluster.wait_status(node, |status| status.health == Health::Healthy).unwrap();
        let whole = status.cluster.unwrap();
        assert_eq!((whole.nodes, whole.nodes_up, whole.owner, &*whole.protection), (3, 3, owner, "2+1"));
        assert_eq!((status.failures_left.data, status.failures_left.metadata), (1, 1));
        assert_eq!(status.s3, Some(cluster.node(node).s3().to_string()));
        let expected = (1..=3).map(|id| {
            let address = cluster.cluster_address(id as usize);
            let (address, port) = (address.ip().to_string(), Some(address.port()));
            NodeReport {
                id,
                address,
                port,
                state: NodeState::Up,
                domain: None,
                owner: id == owner,
                shards: shards[id as usize - 1],
                voter: true,
                maintenance_until: None,
            }
        });
        assert_eq!(cluster.node_list(node).unwrap(), expected.collect::<Vec<_>>());
    }
    assert_eq!(cluster.node(1).pid(), pid);
    // The first node's key is the cluster's now.
    let mut objects = Objects::create(cluster.node(3).s3(), key);
    objects.write(cluster.node(2).s3());
    objects.verify(cluster.node(1).s3());
}

/// Makes a token of a forming cluster two hours old, in the state of its stopped first node.
fn age(cluster: &Cluster, token: &str) {
    let (directory, mut state) = NodeDirectory::open(&cluster.node(1).data(), |_| Ok(())).unwrap();
    let mut tokens = IssuedJoinTokens::default();
    tokens.issue(&token.parse::<JoinToken>().unwrap().secret, now() - 7200).unwrap();
    let version = state.snapshot.documents["join-tokens"].version;
    state.snapshot.put("join-tokens", version, snapshot::encode(&tokens)).unwrap();
    directory.save(&mut state).unwrap();
}

#[test]
fn bad_tokens_and_unfit_nodes_are_refused() {
    let scratch = TempDir::new().unwrap();
    let domains = vec!["rack-a".to_owned()];
    let mut cluster = Cluster::unformed(scratch.path(), &ClusterOptions { domains, ..options("") }).unwrap();
    cluster.create().unwrap();
    let expired = token(&cluster, 1);
    cluster.stop(1).unwrap();
    refused(&cluster, 2, &["cluster", "join", &expired], "cannot reach the token's cluster");
    age(&cluster, &expired);
    cluster.respawn(1).unwrap();
    cluster.wait_for("node 1", || cluster.node_list(1).ok()).unwrap();

    let good = token(&cluster, 1);
    let parsed: JoinToken = good.parse().unwrap();
    let guessed = JoinToken { secret: [7; 32], ..parsed.clone() }.to_string();
    let of_another_cluster = JoinToken { fingerprint: [7; 32], ..parsed }.to_string();
    for (token, reason) in [
        (&*expired, "has expired"),
        ("", "not a join token"),
        (&good[..good.len() - 5], "incomplete or mistyped"),
        (&guessed, "does not know this join token"),
        (&of_another_cluster, "another cluster"),
    ] {
        refused(&cluster, 2, &["cluster", "join", token], reason);
    }
    refused(&cluster, 2, &["cluster", "join", &good, "--domain", "rack-a"], "needs 3 failure domains");
    cluster.plexus(2, &["filesystem", "create", "mine"]).unwrap();
    refused(&cluster, 2, &["cluster", "join", &good], "holds files or filesystems");
    assert!(is_single(&cluster, 2));
    cluster.plexus(3, &["cluster", "create"]).unwrap();
    refused(&cluster, 3, &["cluster", "join", &good], "already node 1 of a cluster");
    assert_eq!(cluster.node_list(1).unwrap().len(), 1);

    // No refusal has used up the token.
    cluster.plexus(2, &["filesystem", "delete", "mine", "--yes", "--wait"]).unwrap();
    cluster.plexus(2, &["cluster", "join", &good, "--domain", "rack-b"]).unwrap();
    let domains: Vec<_> = cluster.node_list(1).unwrap().into_iter().filter_map(|node| node.domain).collect();
    assert_eq!(domains, ["rack-a", "rack-b"]);

    // A node that fails while the cluster is forming gives up its place.
    cluster.kill(2).unwrap();
    cluster.wait_for("the removal", || cluster.plexus(1, &["node", "remove", "2"]).ok()).unwrap();
    refused(&cluster, 1, &["status"], "forming: 1 of 3 nodes");
}
