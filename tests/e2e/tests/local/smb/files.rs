//! Streams, copies, links, notification, share options and published buckets: the cases of `files.py`, smbtorture's
//! suites, and a cluster that loses its owner.

use crate::local::smb::driver::{CREATE, OPEN, READ, READ_WRITE, Smb};
use crate::local::smb::fixture::{Fixture, PASSWORD, text};
use crate::local::smb::{cluster, torture};
use harness::{Mount, program, repository};
use serde_json::json;
use smb_wire::Status;
use smb_wire::flags::{option, sharing};
use std::process::Command;
use tempfile::TempDir;

/// Runs a case, and then checks the store.
fn run(case: &str) {
    let fixture = Fixture::start("");
    let mount = Mount::new(&fixture.daemon, &fixture.scratch.path().join("mount")).unwrap();
    let mut python = Command::new("python3");
    python.arg(repository().join("tests/system/smb/files.py")).args([case, &fixture.port, PASSWORD]);
    python.arg(&mount.at).arg(program("plexus").unwrap());
    python.env("PLEXUS_DATA", fixture.daemon.data()).env("PYTHONPATH", repository().join("target/python"));
    fixture.succeed(python.env("PLEXUS_S3", format!("http://{}", fixture.daemon.s3())));
    let checked = fixture.daemon.plexus(&["fsck"]).unwrap();
    assert!(checked.status.success(), "{}", text(&checked));
}

macro_rules! cases {
    ($($case:ident,)*) => {$(
        #[test]
        fn $case() {
            run(stringify!($case));
        }
    )*};
}

cases! {
    copies_and_extended_attributes_reach_fuse,
    links_are_the_same_as_for_fuse,
    a_link_discards_apples_attributes,
    streams_have_the_permissions_and_the_life_of_their_file,
    changes_of_all_protocols_are_notified,
    shares_admit_only_whom_they_name,
    macos_gets_its_extensions,
    any_directory_can_be_a_bucket,
}

#[test]
fn smbtorture_on_streams_controls_and_notification() {
    let fixture = Fixture::start("");
    let notify = ["tdis1", "close", "logoff", "double", "file", "overflow", "rmdir1", "rmdir4"];
    let controls = [
        "copy_chunk_multi",
        "copy_chunk_src_lock",
        "copy_chunk_bad_access",
        "copy_chunk_src_is_dest_overlap",
        "sparse_punch",
        "sparse_perms",
        "sparse_qar_multi",
        "dup_extents_simple",
    ];
    torture::check(fixture.samba("smbtorture"), "compound", &["interim1", "interim2"], || {
        fixture.daemon.log()
    });
    for (suite, tests) in [("streams", &[][..]), ("notify", &notify[..]), ("ioctl", &controls[..])] {
        torture::check(fixture.samba("smbtorture"), suite, tests, || fixture.daemon.log());
    }
}

#[test]
fn a_watch_and_a_stream_outlast_the_owner() {
    let scratch = TempDir::new().unwrap();
    let mut cluster = cluster::start(&scratch);
    let owner = cluster.owner().unwrap();
    let [mut ours, mut theirs] =
        [owner % 3 + 1, (owner + 1) % 3 + 1].map(|node| Smb::connect(cluster.smb(node)));
    let stream = theirs.create("file:stream", READ_WRITE, sharing::READ, CREATE, 0).unwrap();
    theirs.write(stream, 0, "before ").unwrap();
    assert_eq!(ours.create("file:STREAM", READ_WRITE, sharing::ALL, OPEN, 0), Err(Status::SHARING_VIOLATION));
    let dir = ours.create("dir", READ, sharing::ALL, CREATE, option::DIRECTORY).unwrap();
    let mut call = |function: &str| {
        ours.send(&json!([function, dir]));
        ours.receive()
    };
    call("watch").unwrap();
    theirs.open(r"dir\first", READ, sharing::ALL).unwrap();
    assert_eq!(call("changes"), Ok(json!(["first"])));

    cluster.kill(owner).unwrap();
    assert_eq!(call("changes"), Err(Status::NOTIFY_ENUM_DIR));
    theirs.open(r"dir\second", READ, sharing::ALL).unwrap();
    let after = call("changes");
    assert!(after == Ok(json!(["second"])) || after == Err(Status::NOTIFY_ENUM_DIR), "{after:?}");
    theirs.write(stream, 7, "and after").unwrap();
    theirs.close(stream).unwrap();
    let stream = ours.create("file:stream", READ, sharing::ALL, OPEN, 0).unwrap();
    assert_eq!(ours.read(stream, 0, 99).unwrap(), "before and after");
}
