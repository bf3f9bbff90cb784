//! A change of access on one head holds on the other at once, and grants go no further than on AWS.

use crate::local::s3_heads::fixture::{FAST, Heads, SLOW, delete, elements, get, put, race, version};
use types::{Cred, Name};
use vfs::{Ctx, Rename, RenameHow, Vfs};

#[test]
fn policies_and_deletions_hold_on_the_other_head_at_once() {
    let heads = Heads::new();
    heads.must(FAST, put("/plain/key", "x"));
    for (effect, status) in [("Allow", 200), ("Deny", 403), ("Allow", 200)] {
        let policy = format!(
            r#"{{"Statement":{{"Effect":"{effect}","Principal":{{"AWS":"bob"}},"Action":"s3:*","Resource":"*"}}}}"#
        );
        heads.must(FAST, put("/plain?policy", policy));
        assert_eq!(heads.ask_as("bob", SLOW, get("/plain/key")).status, status);
    }
    heads.must(FAST, delete("/plain/key"));
    heads.must(FAST, delete("/plain"));
    assert_eq!(heads.ask_as("bob", SLOW, put("/plain/key", "x")).code(), "NoSuchBucket");
    heads.must(FAST, put("/plain", ""));
    assert_eq!(heads.ask_as("bob", SLOW, put("/plain/key", "x")).status, 403);
}

#[test]
fn both_heads_find_the_same_buckets_after_their_directory_was_renamed() {
    let heads = Heads::new();
    let rename = Rename {
        from_dir: heads.root,
        from_name: Name::new("buckets").unwrap(),
        to_dir: heads.root,
        to_name: Name::new("old").unwrap(),
        how: RenameHow::Replace,
    };
    heads.runtime.block_on(heads.owner.rename(&Ctx::new(Cred::root()), rename)).unwrap();
    heads.must(FAST, put("/fresh", ""));
    assert_eq!(elements(&heads.must(SLOW, get("/")), "Name"), ["fresh"]);
}

#[test]
fn the_loser_of_a_race_for_a_bucket_leaves_no_grant_in_it() {
    let heads = Heads::new();
    for round in 0..20 {
        let bucket = format!("/race-{round}");
        let statuses = race(2, |head| match head {
            FAST => heads.ask(head, put(&bucket, "")).status,
            _ => heads.ask_as("bob", head, put(&bucket, "").header("x-amz-acl", "public-read-write")).status,
        });
        assert_eq!(statuses.iter().filter(|status| **status == 200).count(), 1, "{statuses:?}");
        let expected = if statuses[FAST] == 200 { 403 } else { 200 };
        assert_eq!(heads.ask_as("bob", SLOW, get(&bucket)).status, expected);
    }
}

#[test]
fn write_in_a_bucket_acl_does_not_allow_removing_versions() {
    let heads = Heads::new();
    heads.must(FAST, put("/versioned?acl", "").header("x-amz-acl", "public-read-write"));
    let target =
        format!("/versioned/key?versionId={}", version(&heads.must(FAST, put("/versioned/key", "x"))));
    assert_eq!(heads.ask_as("bob", SLOW, delete(&target)).status, 403);
    assert_eq!(heads.ask_as("bob", SLOW, delete("/versioned/key")).status, 204);
    assert_eq!(heads.must(SLOW, get(&target)).body, b"x");
    heads.must(SLOW, delete(&target));
}

#[test]
fn write_in_an_object_acl_does_not_allow_changing_its_lock() {
    let heads = Heads::new();
    heads.must(FAST, put("/locked", "").header("x-amz-bucket-object-lock-enabled", "true"));
    heads.must(FAST, put("/locked/key", "x").header("x-amz-acl", "public-read-write"));
    let hold =
        |status| put("/locked/key?legal-hold", format!("<LegalHold><Status>{status}</Status></LegalHold>"));
    heads.must(FAST, hold("ON"));
    assert_eq!(heads.ask_as("bob", SLOW, hold("OFF")).status, 403);
    let retention = "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>2126-01-01T00:00:00Z</RetainUntilDate></Retention>";
    assert_eq!(heads.ask_as("bob", SLOW, put("/locked/key?retention", retention)).status, 403);
    heads.must(SLOW, hold("OFF"));
}
