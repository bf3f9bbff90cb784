//! The synced marks on real files: which shortened logs count as a loss, and which do not.

use super::crashes::{TINY, entry, folder};
use super::synced::{self, FILES};
use super::{DriveLog, LogBounds, LogError, LogOptions, LogWrite};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::ShardId;

/// Several files, of which none is freed.
const KEEPING: LogOptions = LogOptions { purge_bytes: 1 << 20, ..TINY };

async fn append(drive: &DriveLog, shard: u16, index: u64) {
    let write = LogWrite { entries: vec![entry(index, 1, 1500)], ..LogWrite::default() };
    drive.shard(ShardId(shard)).write_durably(write).await.unwrap();
}

/// Frees files, so that the engine copies the entries of the other shards.
async fn churn(drive: &DriveLog, indices: std::ops::Range<u64>) {
    for index in indices {
        let entries = vec![entry(index, 1, 1500)];
        let write = LogWrite { entries, purge_to: Some(index), ..LogWrite::default() };
        drive.shard(ShardId(9)).write_durably(write).await.unwrap();
    }
}

fn newest(dir: &Path, extension: &str) -> PathBuf {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|it| it == extension)).max().unwrap()
}

fn damage_last_record(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let at = bytes.len() - 6;
    bytes[at] ^= 0xff;
    fs::write(file, bytes).unwrap();
}

fn delete(file: &Path) {
    fs::remove_file(file).unwrap();
}

#[track_caller]
fn assert_lost(dir: &Path, file: &Path) {
    let before = fs::read(file).ok();
    for error in [DriveLog::open(dir, KEEPING).err(), DriveLog::verify(dir).err()] {
        let names_it = matches!(&error, Some(LogError::Lost(why)) if why.contains(file.to_str().unwrap()));
        assert!(names_it, "{file:?}: {error:?}");
    }
    assert!(fs::read(file).ok() == before, "{file:?} was changed");
}

#[tokio::test]
async fn a_lost_record_at_any_position_keeps_the_log_closed_until_it_is_accepted() {
    for count in 1..=8 {
        for lose in [damage_last_record as fn(&Path), delete] {
            let dir = folder();
            let drive = DriveLog::open(dir.path(), KEEPING).unwrap();
            for index in 0..count {
                append(&drive, 0, index).await;
            }
            drive.close().await;
            let file = newest(dir.path(), "raftlog");
            lose(&file);
            assert_lost(dir.path(), &file);
            DriveLog::accept_loss(dir.path()).unwrap();
            // The second opening finds no mark from before the loss.
            for _ in 0..2 {
                let drive = DriveLog::open(dir.path(), KEEPING).unwrap();
                let next = drive.shard(ShardId(0)).bounds().map_or(0, |bounds| bounds.last + 1);
                assert!(next < count);
                drive.close().await;
            }
        }
    }
}

#[tokio::test]
async fn a_salvaged_log_ends_before_the_damage_in_an_older_file() {
    let dir = folder();
    let drive = DriveLog::open(dir.path(), KEEPING).unwrap();
    for index in 0..20 {
        append(&drive, 0, index).await;
    }
    drive.close().await;
    let file = dir.path().join("0000000000000002.raftlog");
    assert!(newest(dir.path(), "raftlog") > file);
    damage_last_record(&file);
    assert!(matches!(DriveLog::verify(dir.path()), Err(LogError::Damaged(_))));
    DriveLog::salvage(dir.path()).unwrap();
    assert_eq!(newest(dir.path(), "raftlog"), file);
    let drive = DriveLog::open(dir.path(), KEEPING).unwrap();
    let bounds = drive.shard(ShardId(0)).bounds().unwrap();
    assert!(bounds.first == 0 && bounds.last < 19);
    drive.close().await;
}

#[tokio::test]
async fn the_loss_of_copied_records_is_found() {
    let dir = folder();
    let drive = DriveLog::open(dir.path(), TINY).unwrap();
    append(&drive, 0, 0).await;
    churn(&drive, 0..40).await;
    drive.close().await;
    let file = newest(dir.path(), "rewrite");
    delete(&file);
    assert_lost(dir.path(), &file);
}

#[tokio::test]
async fn an_open_log_stores_its_mark_and_then_writes_nothing() {
    let dir = folder();
    let drive = DriveLog::open(dir.path(), KEEPING).unwrap();
    append(&drive, 0, 0).await;
    let deadline = Instant::now() + Duration::from_secs(60);
    while synced::read(dir.path(), 0).is_none() {
        assert!(Instant::now() < deadline, "no mark was stored");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    fs::write(dir.path().join(FILES[0]), b"").unwrap();
    tokio::time::sleep(3 * crate::MARK_DELAY).await;
    drive.close().await;
    assert_eq!([0, 1].map(|queue| synced::read(dir.path(), queue)), [None, None]);
}

#[tokio::test]
async fn truncations_purges_torn_tails_and_old_marks_are_no_loss() {
    let dir = folder();
    let mut marks: Vec<[Vec<u8>; 2]> = vec![[b"torn".to_vec(), Vec::new()]];
    for round in 0..6_u64 {
        let drive = DriveLog::open(dir.path(), TINY).unwrap();
        for index in round..round + 3 {
            append(&drive, 0, index).await;
        }
        churn(&drive, 10 * round..10 * round + 10).await;
        let purge_to = round.checked_sub(1);
        let shorten = LogWrite { cut_from: Some(round + 1), purge_to, ..LogWrite::default() };
        drive.shard(ShardId(0)).write_durably(shorten).await.unwrap();
        drive.close().await;
        let file = newest(dir.path(), "raftlog");
        fs::write(&file, [fs::read(&file).unwrap(), b"a torn record".to_vec()].concat()).unwrap();
        marks.push(FILES.map(|name| fs::read(dir.path().join(name)).unwrap()));
        // A power loss leaves an earlier mark, and so does a run of a release that stores none.
        for old in &marks {
            for (name, bytes) in FILES.iter().zip(old) {
                fs::write(dir.path().join(name), bytes).unwrap();
            }
            let drive = DriveLog::open(dir.path(), TINY).unwrap();
            assert_eq!(drive.shard(ShardId(0)).bounds(), Some(LogBounds { first: round, last: round }));
            drive.close().await;
        }
    }
}
