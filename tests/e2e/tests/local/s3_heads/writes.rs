//! Racing, conditional, versioned, multipart and cancelled writes.

use crate::local::s3_heads::fixture::{FAST, Heads, SLOW, delete, elements, get, put, race, until, version};
use harness::s3_request::{S3Request, answer};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use types::{ByteRange, Cred};
use vfs::{ClientId, Ctx, Lock, LockKind, LockOwner, LockSpace, Vfs};

#[test]
fn racing_versioned_writes_keep_every_acknowledged_version() {
    let heads = Heads::new();
    let written = race(4, |client| {
        let mut kept = Vec::new();
        for round in 0..15 {
            let (head, body) = (client % 2, format!("{client} {round}"));
            let id = version(&heads.must(head, put("/versioned/d/key", body.clone())));
            match round % 3 {
                0 => kept.push((version(&heads.must(head, delete("/versioned/d/key"))), None)),
                1 => {
                    heads.must(head, delete(&format!("/versioned/d/key?versionId={id}")));
                    continue;
                }
                _ => {}
            }
            kept.push((id, Some(body)));
        }
        kept
    });
    let mut written = written.concat();
    written.sort();
    let mut listed = elements(&heads.must(FAST, get("/versioned?versions")), "VersionId");
    listed.sort();
    assert_eq!(listed, written.iter().map(|(id, _)| id.clone()).collect::<Vec<_>>());
    // Removing the newest version uncovers the next, in the order of their ids.
    for (id, body) in written {
        let current = heads.ask(SLOW, get("/versioned/d/key"));
        assert_eq!(version(&current), id);
        assert_eq!((current.status == 200).then_some(current.body), body.map(String::into_bytes));
        heads.must(FAST, delete(&format!("/versioned/d/key?versionId={id}")));
    }
    heads.must(SLOW, delete("/versioned"));
}

#[test]
fn a_version_from_a_slow_clock_is_newer_than_the_marker_before_it() {
    let heads = Heads::new();
    heads.must(FAST, put("/versioned/key", "first"));
    heads.must(FAST, delete("/versioned/key"));
    heads.must(SLOW, put("/versioned/key", "second"));
    let third = version(&heads.must(SLOW, put("/versioned/key", "third")));
    heads.must(SLOW, delete(&format!("/versioned/key?versionId={third}")));
    assert_eq!(heads.must(FAST, get("/versioned/key")).body, b"second");
}

#[test]
fn of_racing_conditional_writes_exactly_one_succeeds() {
    let heads = Heads::new();
    for key in ["/plain/d/key", "/versioned/d/key"] {
        for round in 0..15 {
            let create = |client: usize| {
                heads.ask(client % 2, put(key, format!("{round} {client}")).header("if-none-match", "*"))
            };
            let mut created = race(4, create);
            created.sort_by_key(|answer| answer.status);
            assert_eq!(created.iter().map(|answer| answer.status).collect::<Vec<_>>(), [200, 412, 412, 412]);
            let etag = created[0].header("etag").unwrap();
            let change = |head| {
                let request = if head == round % 2 { put(key, "changed") } else { delete(key) };
                heads.ask(head, request.header("if-match", etag)).status
            };
            let mut changed = race(2, change);
            changed.sort_unstable();
            let left = heads.ask(FAST, get(key)).status;
            assert!(
                matches!((&changed[..], left), ([200, 412], 200) | ([204, 404], 404)),
                "{changed:?} {left}"
            );
            heads.must(SLOW, delete(key));
        }
    }
}

#[test]
fn an_upload_with_parts_on_both_heads_is_completed_once() {
    let heads = Heads::new();
    let id = &elements(&heads.must(FAST, S3Request::new("POST", "/versioned/key?uploads")), "UploadId")[0];
    let (parts, mut list) = ([vec![1; 5 << 20], vec![2; 100]], String::new());
    for (head, part) in parts.iter().enumerate() {
        let number = head + 1;
        let target = format!("/versioned/key?partNumber={number}&uploadId={id}");
        let etag = heads.must(head, put(&target, part.clone())).header("etag").unwrap().to_owned();
        list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    }
    let complete = S3Request::new("POST", &format!("/versioned/key?uploadId={id}"))
        .header("if-none-match", "*")
        .body(format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>"));
    let ids = race(6, |client| version(&heads.must(client % 2, complete.clone())));
    let listed = elements(&heads.must(SLOW, get("/versioned?versions")), "VersionId");
    assert!(ids.iter().all(|id| listed == [id.clone()]), "{ids:?} {listed:?}");
    assert!(heads.must(SLOW, get("/versioned/key")).body == parts.concat());
}

#[test]
fn a_request_that_is_cancelled_while_it_waits_leaves_no_lock() {
    let heads = Heads::new();
    heads.must(FAST, put("/versioned/key", "first"));
    let ctx = Ctx::new(Cred::root());
    let system = heads.runtime.block_on(heads.owner.system(&ctx, vfs::System { fs: heads.root.fs })).unwrap();
    let file = heads.lookup(heads.lookup(system.dir, "s3"), "locks");
    let lock_all = |kind| {
        let (owner, range) =
            (LockOwner { client: ClientId(9), owner: 0 }, ByteRange { offset: 0, end: u64::MAX });
        let space = LockSpace::Range;
        let request = Lock { file, open: None, owner, space, range, kind, wait: false, reclaim: false };
        heads.runtime.block_on(heads.owner.lock(&ctx, request)).is_ok()
    };
    until("finished requests release their locks", || lock_all(LockKind::Exclusive));
    let mut waiting = TcpStream::connect(heads.addresses[FAST]).unwrap();
    waiting.write_all(&heads.signed("ann", FAST, put("/versioned/key", "cancelled"))).unwrap();
    waiting.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    waiting.read(&mut [0]).unwrap_err();
    drop(waiting);
    // A bucket without versions needs no lock at the owner.
    heads.must(SLOW, put("/plain/key", "x"));
    heads.must(SLOW, delete("/plain/key"));
    assert!(lock_all(LockKind::Unlock));
    heads.must(SLOW, put("/versioned/key", "second"));
    heads.must(FAST, put("/versioned/key", "third"));
    until("no lock is left", || lock_all(LockKind::Exclusive));
}

#[test]
fn a_disconnect_during_the_removal_of_a_version_does_not_hide_the_previous_one() {
    let heads = Heads::new();
    for round in 0..30 {
        let key = format!("/versioned/{round}/key");
        heads.must(FAST, put(&key, "old"));
        let id = version(&heads.must(FAST, put(&key, "new")));
        let mut stream = TcpStream::connect(heads.addresses[SLOW]).unwrap();
        stream.write_all(&heads.signed("ann", SLOW, delete(&format!("{key}?versionId={id}")))).unwrap();
        while heads.ask(FAST, get(&key)).body == b"new" {}
        drop(stream);
        until("the previous version is current", || heads.ask(FAST, get(&key)).body == b"old");
    }
}

#[test]
fn an_upload_from_before_versioning_does_not_destroy_a_version() {
    let heads = Heads::new();
    let request = heads.signed("ann", FAST, put("/plain/key", "late").header("expect", "100-continue"));
    let (header, body) = request.split_at(request.len() - 4);
    let mut upload = TcpStream::connect(heads.addresses[FAST]).unwrap();
    upload.write_all(header).unwrap();
    // The head asks for the body after it has read the bucket.
    upload.read_exact(&mut [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();
    heads.enable_versioning("plain");
    let id = version(&heads.must(SLOW, put("/plain/key", "kept")));
    upload.write_all(body).unwrap();
    let late = answer(&mut upload).unwrap();
    assert_eq!(heads.must(SLOW, get(&format!("/plain/key?versionId={id}"))).body, b"kept");
    assert_eq!((late.status, late.code().as_str()), (503, "SlowDown"));
}
