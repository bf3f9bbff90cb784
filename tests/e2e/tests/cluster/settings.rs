//! Exports, S3 keys, users and shares are the same on all nodes, as their clients see them.

use crate::cluster::fixture::{Fixture, refused};
use crate::local::nfs::client::{Client, lookup};
use admin::{S3KeyReport, S3Keys};
use harness::s3_request::{S3Request, exchange, now};
use harness::{isolate, program};
use nfs_wire::Args;
use std::fs::{self, File};
use std::process::Command;

const PASSWORD: &str = "correct-horse";

fn accepts_key(fixture: &Fixture, node: usize, key: &S3KeyReport) -> bool {
    let host = fixture.node(node).s3();
    let answer = exchange(host, &S3Request::new("GET", "/").signed(host, key, &now())).unwrap();
    assert!(answer.status == 200 || answer.code() == "InvalidAccessKeyId", "{}", answer.code());
    answer.status == 200
}

fn exports(fixture: &Fixture, node: usize, name: &str) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut client = Client::connect(fixture.node(node).nfs()).await;
        client.introduce(format!("client of {node}"), 1).await;
        client.run(vec![Args::Putrootfh(()), lookup(name)]).await.pop().unwrap().is_ok()
    })
}

fn create_user(fixture: &Fixture, node: usize) {
    let password = fixture.scratch.path().join("password");
    fs::write(&password, PASSWORD).unwrap();
    let output = Command::new(program("plexus").unwrap())
        .args(["user", "create", "ann", "--uid", "1000", "--gid", "1000", "--password-stdin"])
        .env("PLEXUS_DATA", fixture.node(node).data())
        .stdin(File::open(password).unwrap())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// What smbclient prints when it lists a share.
fn smb_list(fixture: &Fixture, node: usize, share: &str) -> String {
    let home = fixture.scratch.path();
    let directories = ["lock directory", "state directory", "cache directory", "private dir"];
    let lines = directories.map(|key| format!("{key} = {}\n", home.display())).concat();
    fs::write(home.join("smb.conf"), format!("[global]\n{lines}")).unwrap();
    let address = fixture.smb(node);
    let output = isolate(&mut Command::new("smbclient"), home)
        .current_dir(home)
        .args(["--configfile=smb.conf", "--use-kerberos=off", "-c", "ls", "-U", &format!("ann%{PASSWORD}")])
        .args([&format!("//{}/{share}", address.ip()), "-p", &address.port().to_string()])
        .output()
        .unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn a_change_on_one_node_is_in_force_on_all_when_the_command_returns() {
    let fixture = Fixture::start("");
    fixture.plexus(2, &["filesystem", "create", "projects"]).unwrap();
    let key = fixture.node(1).s3_key("second", &[]).unwrap();
    fixture.plexus(2, &["export", "set", "/projects", "--filesystem", "projects"]).unwrap();
    fixture.plexus(3, &["share", "set", "projects", "--filesystem", "projects"]).unwrap();
    create_user(&fixture, 1);
    for node in 1..=3 {
        assert!(accepts_key(&fixture, node, &key) && exports(&fixture, node, "projects"), "node {node}");
        let listing = smb_list(&fixture, node, "projects");
        assert!(listing.contains("blocks available"), "node {node}: {listing}");
    }
    refused(&fixture, 1, &["filesystem", "delete", "projects", "--yes"], "is exported as /projects");

    fixture.plexus(3, &["s3", "key", "delete", &key.access_key]).unwrap();
    assert!(!(1..=3).any(|node| accepts_key(&fixture, node, &key)));
    fixture.plexus(1, &["export", "remove", "/projects"]).unwrap();
    assert!(!(1..=3).any(|node| exports(&fixture, node, "projects")));
    fixture.plexus(2, &["share", "remove", "projects"]).unwrap();
    assert!((1..=3).all(|node| smb_list(&fixture, node, "projects").contains("NT_STATUS_BAD_NETWORK_NAME")));
    fixture.plexus(3, &["user", "delete", "ann"]).unwrap();
    assert!((1..=3).all(|node| smb_list(&fixture, node, "default").contains("NT_STATUS_LOGON_FAILURE")));
    fixture.plexus(3, &["filesystem", "delete", "projects", "--yes"]).unwrap();
}

#[test]
fn concurrent_changes_are_all_kept_and_a_returning_node_serves_no_deleted_key() {
    let mut fixture = Fixture::start("");
    let keys: Vec<S3KeyReport> = std::thread::scope(|scope| {
        let create = |number: usize| {
            let node = fixture.node(number % 3 + 1);
            scope.spawn(move || node.s3_key(&format!("account-{number}"), &[]).unwrap())
        };
        (0..9).map(create).collect::<Vec<_>>().into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(fixture.json::<S3Keys>(2, &["s3", "key", "list"]).unwrap().keys.len(), 1 + keys.len());

    let owner = fixture.owner().unwrap();
    let survivor = owner % 3 + 1;
    fixture.kill(owner).unwrap();
    fixture.plexus(survivor, &["s3", "key", "delete", &keys[0].access_key]).unwrap();
    fixture.restart(owner).unwrap();
    assert!(!accepts_key(&fixture, owner, &keys[0]));
    assert!(keys[1..].iter().all(|key| accepts_key(&fixture, owner, key)));
}
