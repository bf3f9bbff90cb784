//! The proofs that a node is a copy, on documents alone.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::*;
use bytes::Bytes;
use control::snapshot::encode;
use control::topology::{Applicant, Voter};

fn with(base: &Snapshot, name: &str, content: &Bytes, times: usize) -> Snapshot {
    let mut next = base.clone();
    for _ in 0..times {
        next.set(name, content.clone()).unwrap();
    }
    next
}

fn topology_with(nodes: u8) -> Bytes {
    let mut topology = Topology::new([1; 16], 4, None).unwrap();
    for node in 1..=nodes {
        let address = ([127, 0, 0, node], 7440).into();
        topology.admit(&Applicant { address, label: None, bays: 1, drive_bytes: 1 << 30 }).unwrap();
    }
    topology.encode()
}

fn decision() -> Recovery {
    let voter = Voter { id: 1, drive: types::DriveId(100) };
    Recovery { voter, term: 7, replacements: 9, lost_nodes: BTreeSet::new(), is_confirmed: false }
}

#[test]
fn a_copy_lacks_the_later_changes_also_after_it_has_overtaken_them() {
    let common = with(&Snapshot::default(), topology::DOCUMENT, &topology_with(2), 1);
    let common = with(&with(&common, "users", &encode(&1_u32), 1), EPOCH_DOCUMENT, &encode(&1_u32), 1);
    let copy =
        with(&with(&common, topology::DOCUMENT, &topology_with(2), 5), EPOCH_DOCUMENT, &encode(&2_u32), 5);
    assert!(!lacks(&copy, &common) && !lacks(&copy, &copy));
    let recovered = with(&copy, control::recovery::DOCUMENT, &encode(&decision()), 1);
    for (name, content) in [
        ("users", encode(&2_u32)),
        ("exports", encode(&1_u32)),
        (EPOCH_DOCUMENT, encode(&3_u32)),
        (topology::DOCUMENT, topology_with(3)),
    ] {
        let real = with(&common, name, &content, 1);
        assert!(lacks(&copy, &real), "{name}");
        assert!(!lacks(&real, &common) && !lacks(&recovered, &real), "{name}");
    }
}

/// A tenure without an `id` is one of a release that records none.
fn restarted(base: &Snapshot, id: Option<u64>) -> Snapshot {
    let mut next = base.clone();
    if let Some(id) = id {
        next.set(history::DOCUMENT, history::extended(base, id).unwrap()).unwrap();
    }
    let epoch = base.record::<u32>(EPOCH_DOCUMENT).unwrap().unwrap_or(0);
    with(&next, EPOCH_DOCUMENT, &encode(&(epoch + 1)), 1)
}

#[test]
fn a_copy_that_has_passed_every_counter_has_another_history() {
    let written = |base: &Snapshot| with(base, history::PROGRESS_DOCUMENT, &encode(&base.revision), 1);
    for first in [None, Some(1)] {
        let common = restarted(&Snapshot::default(), first);
        let copy = (10..15).fold(common.clone(), |copy, id| written(&restarted(&copy, Some(id))));
        assert!(!lacks(&copy, &common));
        assert!(lacks(&copy, &restarted(&common, Some(2))), "the original has restarted");
        assert!(lacks(&copy, &restarted(&common, None)), "with an older release");
        assert!(lacks(&copy, &written(&common)), "the original has only changed files");
    }
}

#[test]
fn unrecorded_and_forgotten_tenures_prove_nothing() {
    let count = history::TENURES_MAX as u64 - 3;
    let tenures: Vec<(u64, u64)> = (1..=count).map(|revision| (revision, u64::MAX)).collect();
    let base = Snapshot { revision: count, ..Snapshot::default() };
    let mut states = vec![with(&base, history::DOCUMENT, &encode(&(tenures, 0_u64)), 1)];
    for id in [Some(1), None, Some(2), Some(3), None, Some(4)] {
        let next = restarted(states.last().unwrap(), id);
        assert!(states.iter().all(|earlier| !lacks(&next, earlier)), "{id:?}");
        states.push(next);
    }
    let last = states.last().unwrap();
    let (kept, _) = last.record::<(Vec<(u64, u64)>, u64)>(history::DOCUMENT).unwrap().unwrap();
    assert_eq!(kept.len() + 1, history::TENURES_MAX);
    assert!(lacks(last, &restarted(&states[3], Some(9))), "a full history still shows a fork");
}

#[test]
fn tenures_from_before_a_recovery_prove_nothing() {
    let recovered = Snapshot { revision: control::recovery::REVISION_GAP + 5, ..Snapshot::default() };
    let merged = Snapshot { revision: recovered.revision, ..restarted(&Snapshot::default(), Some(1)) };
    let later = restarted(&merged, Some(2));
    assert!(!lacks(&later, &recovered));
    assert!(lacks(&restarted(&later, Some(3)), &restarted(&merged, Some(4))));
}

#[test]
fn the_history_is_frozen() {
    let first = restarted(&Snapshot::default(), Some(7));
    assert_eq!(history::extended(&first, 8).unwrap(), b"\x01\x01\x01\x07\x08"[..]);
}

#[test]
fn doubtful_documents_are_followed_only_if_their_sender_goes_on() {
    let (doubt, start) = (Doubt::default(), Instant::now());
    let offer = |seconds: u64| doubt.has_lasted(start + Duration::from_secs(seconds));
    assert!(!offer(0) && !offer(2), "a copy, which then stops");
    assert!(!offer(100) && !offer(120), "the time starts again");
    assert!(offer(130), "a majority that has lost changes");
}

#[test]
fn only_a_copy_without_other_voters_can_accept_its_loss() {
    let directory = tempfile::tempdir().unwrap();
    let (path, file) = (directory.path(), directory.path().join(FILE));
    assert!(!accept(path).unwrap());
    std::fs::write(&file, b"").unwrap();
    assert!(!accept(path).unwrap());
    assert!(refuse_start(path, 1).unwrap_err().to_string().contains("replace the node"));
    record_file::replace(&file, &decision()).unwrap();
    assert!(refuse_start(path, 1).unwrap_err().to_string().contains("plexusd accept-loss"));
    assert!(accept(path).unwrap());
    refuse_start(path, 1).unwrap();
    assert_eq!(record_file::read::<Recovery>(&path.join(recovery::FILE)).unwrap(), Some(decision()));
}

#[test]
fn a_notice_needs_the_newest_anchor_of_the_copy_and_a_later_change() {
    use control::node_keys::{DOCUMENT, NodeKeys};
    let documents = |nodes: u8, newest: u8| {
        let keys = NodeKeys::default();
        let seeds = (1..=newest).map(|generation| (u32::from(generation), [generation; 32])).collect();
        let mut documents = Snapshot::default();
        for (name, content) in [
            (topology::DOCUMENT, topology_with(nodes)),
            (crate::cluster_node::join::AUTHORITY_DOCUMENT, encode(&"a secret")),
            (DOCUMENT, encode(&keys)),
            (ANCHORS_DOCUMENT, encode(&TrustAnchors { seeds, ..TrustAnchors::initial(&keys) })),
        ] {
            documents.set(name, content).unwrap();
        }
        documents
    };
    let stops = |copy: &Snapshot, sender: Snapshot, generation: u8| {
        notice::Notice::new(&sender, generation.into()).unwrap().is_ahead_of(copy)
    };
    for newest in [0, 2] {
        let copy = documents(2, newest);
        assert!(stops(&copy, documents(3, newest), newest), "a join");
        assert!(stops(&copy, documents(2, newest + 1), newest), "a revocation");
        assert!(!stops(&copy, documents(2, newest), newest), "nothing new");
        let keys = NodeKeys { grant_secret: [8; 32], ..NodeKeys::default() };
        let revoking = with(&copy, DOCUMENT, &encode(&keys), 1);
        assert!(!stops(&revoking, documents(3, newest), newest), "the anchor is about to be replaced");
    }
    for older in [0, 1] {
        assert!(!stops(&documents(2, 2), documents(3, older), older), "a discarded drive");
    }
}
