//! A cluster's main job: the same files through every protocol on every node, also through a fail-over.

mod protocols;
mod uploads;

use admin::S3KeyReport;
use harness::Cluster;
use harness::s3_request::{S3Answer, S3Request, exchange, now};

/// Creates an S3 key of the superuser on node 1, and waits until every node accepts it.
fn s3_key(cluster: &Cluster) -> S3KeyReport {
    let key = cluster.node(1).s3_key("main", &["--user", "0"]).unwrap();
    for node in cluster.running() {
        let accepted = || (ask(cluster, node, &key, S3Request::new("GET", "/")).status == 200).then_some(());
        cluster.wait_for("the S3 key", accepted).unwrap();
    }
    key
}

fn ask(cluster: &Cluster, node: usize, key: &S3KeyReport, request: S3Request) -> S3Answer {
    let address = cluster.node(node).s3();
    exchange(address, &request.signed(address, key, &now())).unwrap()
}
