//! S3 uploads through a kill of the owner, and through a pause of their own node.

use crate::cluster::main_job::{ask, s3_key};
use admin::S3KeyReport;
use harness::s3_request::{S3Answer, S3Request, answer, exchange, now};
use harness::{Cluster, ClusterOptions};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use tempfile::TempDir;

/// Bytes that differ with the seed and the offset.
fn content(seed: usize, length: usize) -> Vec<u8> {
    (0..length).map(|at| ((at + seed) % 251) as u8).collect()
}

fn put(target: &str, body: impl Into<Vec<u8>>) -> S3Request {
    S3Request::new("PUT", target).body(body)
}

fn texts(answer: &S3Answer, element: &str) -> Vec<String> {
    let (body, start) = (String::from_utf8_lossy(&answer.body), format!("<{element}>"));
    body.split(&start).skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()).collect()
}

#[track_caller]
fn success(answer: S3Answer) -> S3Answer {
    assert!(answer.status == 200 && answer.code().is_empty(), "{} {}", answer.status, answer.code());
    answer
}

/// Sends a request as SDKs do: again after `SlowDown`, and after no other error. Returns the number of tries too.
fn retried(address: SocketAddr, key: &S3KeyReport, request: &S3Request) -> (S3Answer, usize) {
    for tries in 1..5 {
        let answer = exchange(address, &request.clone().signed(address, key, &now())).unwrap();
        if answer.code() != "SlowDown" {
            return (success(answer), tries);
        }
    }
    panic!("the node still answers SlowDown");
}

/// A request that is sent up to its last byte.
struct Unfinished(TcpStream, u8);

impl Unfinished {
    fn send(address: SocketAddr, key: &S3KeyReport, request: S3Request) -> Unfinished {
        let mut bytes = request.signed(address, key, &now());
        let (mut stream, last) = (TcpStream::connect(address).unwrap(), bytes.pop().unwrap());
        stream.write_all(&bytes).unwrap();
        Unfinished(stream, last)
    }

    fn finish(mut self) -> S3Answer {
        self.0.write_all(&[self.1]).unwrap();
        answer(&mut self.0).unwrap()
    }
}

#[test]
fn uploads_go_on_through_a_kill_of_the_owner() {
    let scratch = TempDir::new().unwrap();
    let mut options = ClusterOptions::default();
    options.daemon.configuration =
        "s3.lifecycle_period = 1\ns3.lifecycle_day = 1\ns3.patience = 300\n".to_owned();
    let mut cluster = Cluster::start(scratch.path(), &options).unwrap();
    let key = &s3_key(&cluster);
    let owner = cluster.owner().unwrap();
    let survivors: Vec<usize> = cluster.running().into_iter().filter(|node| *node != owner).collect();
    let [first, second] = [0, 1].map(|at| cluster.node(survivors[at]).s3());
    let on_owner = |request| success(ask(&cluster, owner, key, request));
    on_owner(put("/plain", ""));
    on_owner(put("/versioned", ""));
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    on_owner(put("/versioned?versioning", enabled));

    // One part arrives on the owner. Another, and a plain upload, are under way on the survivors when it dies.
    let id = texts(&on_owner(S3Request::new("POST", "/versioned/parts?uploads")), "UploadId").remove(0);
    let parts = [content(1, 5 << 20), content(2, 5 << 20), content(3, 1000)];
    let part =
        |at: usize| put(&format!("/versioned/parts?partNumber={}&uploadId={id}", at + 1), parts[at].clone());
    let mut uploaded = vec![on_owner(part(0))];
    let whole = content(4, 5 << 20);
    let unfinished = [
        Unfinished::send(first, key, part(1)),
        Unfinished::send(second, key, put("/plain/whole", whole.clone())),
    ];

    // Both survivors write versions of one key from before the kill until after it.
    let (acknowledged, wanted) = (AtomicUsize::new(0), AtomicUsize::new(usize::MAX));
    let write_versions = |address, mut seed: usize| {
        let (mut versions, mut retries) = (Vec::new(), 0);
        while acknowledged.load(Ordering::SeqCst) < wanted.load(Ordering::SeqCst) {
            let body = content(seed, 20_000);
            let (answer, tries) = retried(address, key, &put("/versioned/key", body.clone()));
            versions.push((answer.header("x-amz-version-id").unwrap().to_owned(), body));
            (seed, retries) = (seed + 2, retries + tries - 1);
            acknowledged.fetch_add(1, Ordering::SeqCst);
        }
        (versions, retries)
    };
    let [(mut versions, retries), (more, more_retries)] = std::thread::scope(|scope| {
        let writers = [scope.spawn(|| write_versions(first, 0)), scope.spawn(|| write_versions(second, 1))];
        let started =
            cluster.wait_for("writes", || (acknowledged.load(Ordering::SeqCst) >= 10).then_some(()));
        let killed = cluster.kill(owner);
        wanted.store(acknowledged.load(Ordering::SeqCst) + 10, Ordering::SeqCst);
        started.and(killed).unwrap();
        writers.map(|writer| writer.join().unwrap())
    });
    versions.extend(more);

    let [second_part, _] = unfinished.map(|request| success(request.finish()));
    uploaded.extend([second_part, retried(second, key, &part(2)).0]);
    let entry = |(number, part): (usize, &S3Answer)| {
        format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", part.header("etag").unwrap())
    };
    let list: String = (1..).zip(&uploaded).map(entry).collect();
    let complete = S3Request::new("POST", &format!("/versioned/parts?uploadId={id}"));
    retried(
        second,
        key,
        &complete.body(format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>")),
    );

    let read = |target: &str| retried(first, key, &S3Request::new("GET", target)).0;
    assert!(read("/versioned/parts").body == parts.concat());
    assert!(read("/plain/whole").body == whole);
    for (id, body) in &versions {
        assert!(read(&format!("/versioned/key?versionId={id}")).body == *body, "version {id}");
    }
    // Only a write that the client itself has repeated may have taken effect twice.
    let listed = texts(&read("/versioned?prefix=key&versions"), "VersionId").len();
    assert!(
        listed <= versions.len() + retries + more_retries,
        "{listed} versions of {} writes",
        versions.len()
    );

    // The new owner applies lifecycle rules.
    let rule = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter></Filter>\
        <Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>";
    retried(second, key, &put("/plain?lifecycle", rule));
    cluster.wait_for("expiry", || texts(&read("/plain"), "Key").is_empty().then_some(())).unwrap();
}

#[test]
fn an_upload_whose_node_was_cut_off_gets_slow_down_and_leaves_nothing() {
    let scratch = TempDir::new().unwrap();
    let mut options = ClusterOptions::default();
    options.daemon.configuration = "s3.patience = 300\n".to_owned();
    let mut cluster = Cluster::start(scratch.path(), &options).unwrap();
    let key = &s3_key(&cluster);
    let owner = cluster.owner().unwrap();
    let node = owner % 3 + 1;
    let address = cluster.node(node).s3();
    retried(address, key, &put("/plain", ""));
    let files = |cluster: &Cluster| cluster.node(owner).files("default").unwrap().1;
    let before = files(&cluster);
    let request = put("/plain/key", content(0, 3 << 20));
    let unfinished = Unfinished::send(address, key, request.clone());
    cluster.wait_for("the staged file", || (files(&cluster) > before).then_some(())).unwrap();
    cluster.pause(node).unwrap();
    cluster.wait_for("the end of the node's session", || (files(&cluster) == before).then_some(())).unwrap();
    cluster.resume(node).unwrap();
    let refused = unfinished.finish();
    assert_eq!((refused.status, refused.code().as_str()), (503, "SlowDown"));
    assert_eq!(ask(&cluster, owner, key, S3Request::new("GET", "/plain/key")).code(), "NoSuchKey");
    retried(address, key, &request);
    assert!(
        success(ask(&cluster, owner, key, S3Request::new("GET", "/plain/key"))).body == content(0, 3 << 20)
    );
}
