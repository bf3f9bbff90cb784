//! Frozen bytes of archives, and the rules for their numbers and their order.

use crate::claim::{History, successor};
use crate::damage::{Damage, Verdict};
use crate::format::{
    Attribute, AttributeKind, Blob, Block, Entry, List, Node, Page, Rank, Run, Stamp, Summary, Table, decode,
    decode_summary, encode,
};
use crate::record::{Archive, Place, Record, Restore, Retention, VerifySchedule};
use crate::repository::{Repository, decompress, stated_length};
use crate::{ArchiveError, Catalog};
use objects::{Store, Stores};
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{Ace, Acl, FileKind, Guard, Mode, Time, Who};

fn frozen<T: Serialize + DeserializeOwned + PartialEq>(value: &T, expected: &[&str]) {
    let bytes = encode(value).unwrap();
    assert_eq!(hex::encode(&bytes), expected.concat());
    assert!(decode::<T>(&bytes).unwrap() == *value);
}

const ONES: &str = "01010101010101010101010101010101";
const BLOB: Blob = Blob { pack: (1, 2), offset: 3, length: 4 };

fn summary(upload: u64) -> Summary {
    Summary {
        upload,
        name: "a".into(),
        created: 2,
        files: 3,
        bytes: 4,
        uploaded_bytes: 5,
        is_encrypted: true,
    }
}

fn archive(snapshots: Vec<(Summary, bool)>) -> Archive {
    let (place, retention) =
        (Place { store: "s".into(), key: [1; 32] }, Retention { schedule: "d".into(), keep: 2 });
    let (last_upload, last_scheduled, requested) = (3, 4, vec![5]);
    Archive {
        place,
        retention: Some(retention),
        last_upload,
        last_scheduled,
        requested,
        snapshots,
        needs_pruning: false,
        damage: Damage::default(),
        verify_schedule: None,
    }
}

#[test]
fn objects_are_frozen() {
    frozen(&summary(1), &["01", "0101610403040501"]);
    let page = Page { key: 7, digest: [1; 16], blob: BLOB, packs: vec![(1, 2)] };
    frozen(
        &Table { system: Some(9), pages: vec![page] },
        &["01", "0109", "0107", ONES, "01020304", "010102"],
    );
    frozen::<Vec<Run>>(&vec![(2, "ab".into())], &["01", "0102026162"]);
    let time = |seconds| Time { seconds, nanoseconds: 1 };
    let entries = vec![Ace { allow: true, flags: 2, mask: 3, who: Who::Group(4) }];
    let acl = Acl { entries, masked: true, default_mode: Some(Mode(5)), control: 6, ..Acl::default() };
    let stamp = Stamp {
        ino: 1,
        kind: FileKind::Symlink,
        mode: 3,
        links: 4,
        uid: 5,
        gid: 6,
        device: (7, 8),
        size: 9,
        used: 10,
        atime: time(1),
        mtime: time(2),
        btime: time(3),
        flags: 11,
        acl: Some(acl),
        change: 12,
        content: (13, [1; 16]),
    };
    let attribute = Attribute { kind: AttributeKind::Outdated, name: "a".into(), value: "b".into() };
    let node = Node {
        stamp,
        retention: types::Retention { until: 1, compliance: true, hold: false },
        guard: Guard { until: 2, itself: true },
        target: "t".into(),
        attributes: List { pages: Vec::new(), rest: vec![attribute] },
        streams: vec![Entry { name: "s".into(), ino: 2 }],
        entries: List::default(),
        blocks: List { pages: Vec::new(), rest: vec![Block { index: 5, digest: [1; 16], blob: BLOB }] },
    };
    let stamp =
        ["0102030405060708090a", "020104010601", "0b", "01010102030404010105060000", "0c0d", ONES].concat();
    let rest =
        ["020100", "0401", "0174", "00010201610162", "01017302", "0000", "000105", ONES, "01020304"].concat();
    frozen(&node, &["01", &stamp, &rest]);
}

#[test]
fn the_record_is_frozen() {
    let archive = archive(vec![(summary(1), true)]);
    let restore = Some(Restore { place: archive.place.clone(), summary: summary(1) });
    let (place, summary) = (&["0173", ONES, ONES].concat(), "0101610403040501");
    let expected =
        ["01", "01", place, "01016402", "0304", "0105", "01", summary, "01", "00", "01", place, summary];
    frozen(&Record { archive: Some(archive), restore }, &expected);
}

#[test]
fn a_sealed_blob_opens_only_in_its_place() {
    let (stores, place) = (Stores::default(), archive(Vec::new()).place);
    stores.replace([("s".to_owned(), Store::in_memory(Default::default()))].into());
    let repository = Repository::open(&stores, &place).unwrap();
    let packed = lz4_flex::block::compress_prepend_size(&encode(&summary(1)).unwrap());
    let sealed = crypto::Cipher::new(&place.key().unwrap(), "archive").seal(b"packs/a@7", &packed);
    let open = |place| repository.unseal(place, &sealed).and_then(|plain| decode::<Summary>(&plain));
    assert_eq!(open(("packs/a", 7)), Ok(summary(1)));
    for elsewhere in [("packs/a", 8), ("packs/b", 7)] {
        assert!(matches!(open(elsewhere), Err(ArchiveError::Damaged(_))));
    }
}

#[test]
fn a_short_blob_cannot_claim_much_memory() {
    assert_eq!(stated_length(&[0, 0, 0, 0x40, 0]), None);
    for length in [0, 1, 300, 16 << 20] {
        let zeros = vec![0; length];
        assert!(decompress(&lz4_flex::block::compress_prepend_size(&zeros)) == Some(zeros), "{length}");
    }
}

#[test]
fn only_the_oldest_snapshots_of_the_schedule_expire() {
    let mut archive = archive((1..6).map(|upload| (summary(upload), upload != 2)).collect());
    archive.expire();
    assert_eq!(archive.snapshots.iter().map(|(it, _)| it.upload).collect::<Vec<_>>(), [2, 4, 5]);
    assert!(archive.needs_pruning);
}

#[test]
fn a_rank_follows_the_summary_and_may_be_absent() {
    let ranked = (summary(1), Rank { number: 6, highest: 7 });
    frozen(&ranked, &["01", "0101610403040501", "0607"]);
    let plain = encode(&ranked).unwrap();
    assert_eq!(decode_summary(&plain), Ok((summary(1), Some(ranked.1))));
    assert_eq!(decode(&plain), Ok(summary(1)), "as earlier releases read it");
    assert_eq!(decode_summary(&encode(&summary(1)).unwrap()), Ok((summary(1), None)));
}

#[test]
fn claims_are_frozen() {
    assert_eq!(successor(7, [0xab, 0xcd, 0xef]), Ok(0x1a_bcde_f000));
    assert_eq!(successor(0x1a_bcde_f003, [0, 0, 1]), Ok(0x20_0000_1000));
    assert!(successor(u64::MAX, [0; 3]).is_err());
}

#[test]
fn a_history_has_only_the_numbers_that_its_record_can_have_made() {
    let next = |number, random| successor(number, [random; 3]).unwrap();
    let first = next(3, 5);
    let second = next(first, 5);
    // An owner with an earlier release has uploaded once since the second claim.
    let history = History::new(second + 1, &[3, second].into());
    for own in [1, 3, first, second, second + 1] {
        assert!(history.contains(own), "{own:x}");
    }
    for foreign in [4, next(first, 4), next(first, 6), second + 2, next(second, 0)] {
        assert!(!history.contains(foreign), "{foreign:x}");
    }
    let unclaimed = History::new(4, &[3].into());
    assert!(unclaimed.contains(4) && !unclaimed.contains(5) && !unclaimed.contains(first));
}

#[test]
fn the_newest_snapshot_is_found_without_a_clock_or_not_at_all() {
    let rank = |number, highest| Some(Rank { number, highest });
    // The uploads 2 and 4, each with its time and its rank.
    let newest = |both: [(i64, Option<Rank>); 2], damaged: Option<u64>| {
        let entry = |(upload, (created, rank))| (Summary { created, ..summary(upload) }, rank);
        let catalog = Catalog {
            readable: [2, 4].into_iter().zip(both).map(entry).collect(),
            unreadable: damaged
                .map(|upload| (upload, ArchiveError::Damaged(String::new())))
                .into_iter()
                .collect(),
        };
        catalog.newest().ok().flatten().map(|it| it.upload)
    };
    assert_eq!(newest([(9, rank(1, 1)), (1, rank(2, 2))], None), Some(4), "the clock went back");
    assert_eq!(newest([(1, rank(2, 2)), (1, rank(1, 2))], None), Some(2), "an older one was uploaded later");
    assert_eq!(newest([(1, rank(1, 1)), (2, rank(3, 3))], Some(3)), Some(4));
    assert_eq!(newest([(1, rank(1, 1)), (2, rank(2, 3))], Some(3)), None);
    assert_eq!(newest([(1, rank(1, 1)), (2, rank(2, 2))], Some(5)), None);
    for (first, second) in [(None, None), (None, rank(2, 2)), (rank(1, 1), None)] {
        assert_eq!(newest([(1, first), (2, second)], None), Some(4));
        assert_eq!(newest([(2, first), (1, second)], None), None);
    }
}

#[test]
fn the_verify_schedule_follows_the_damage_and_is_frozen() {
    let verify_schedule = Some(VerifySchedule { days: 7, last: Some(3) });
    let record = Record { archive: Some(Archive { verify_schedule, ..archive(Vec::new()) }), restore: None };
    let bytes = [encode(&record).unwrap(), vec![0, 0, 0, 7, 1, 6]].concat();
    assert_eq!(record.to_bytes().unwrap(), bytes);
    assert!(Record::from_bytes(&bytes).unwrap() == record);
}

#[test]
fn damage_follows_the_record_and_is_frozen() {
    let mut archive = archive((1..=3).map(|upload| (summary(upload), false)).collect());
    let record = |archive: &Archive| Record { archive: Some(archive.clone()), restore: None };
    let plain = encode(&record(&archive)).unwrap();
    archive.note(9, Verdict::Damaged(&[]));
    assert_eq!(record(&archive).to_bytes().unwrap(), plain);
    assert!(Record::from_bytes(&plain).unwrap() == record(&archive));
    archive.note(2, Verdict::Damaged(&[1]));
    let bytes = [plain, vec![2, 1, 2, 1, 3]].concat();
    assert_eq!(record(&archive).to_bytes().unwrap(), bytes);
    assert!(Record::from_bytes(&bytes).unwrap() == record(&archive));
    archive.snapshots.remove(1);
    assert!(archive.damage_message("home").unwrap().contains("damaged: a may share"));
    archive.note(3, Verdict::Intact);
    assert_eq!(archive.damage, Damage { distrusted: 2, ..Damage::default() });
}
