//! A drive that fails once, while its power stays on: the log makes nothing worse of that.

use super::sim::{Fate, SimFiles};
use super::tests::{SMALL, record};
use super::{DriveLog, LogBounds, LogError, LogOptions, LogWrite};
use std::sync::Arc;
use types::ShardId;

const ALL: Option<LogBounds> = Some(LogBounds { first: 1, last: 20 });

/// Writes [`ALL`] to the log of shard 1, one by one.
async fn fill(drive: &DriveLog, bytes: usize) {
    for index in 1..=20 {
        let write = LogWrite { entries: vec![record(index, 1, bytes)], ..LogWrite::default() };
        drive.shard(ShardId(1)).write_durably(write).await.unwrap();
    }
}

#[tokio::test]
async fn what_cannot_be_read_is_not_taken_for_a_torn_tail() {
    let (dir, written) = (tempfile::tempdir().unwrap(), SimFiles::default());
    let options = LogOptions { file_bytes: 1 << 20, ..SMALL };
    let drive = DriveLog::open_on(dir.path(), options, Arc::new(written.clone())).unwrap();
    fill(&drive, 10_000).await;
    for read in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let files = Arc::new(written.after_crash(dir.path(), Fate::Lost).unwrap());
        files.fail_read(read);
        let open = || DriveLog::open_on(dir.path(), options, files.clone());
        let first = open();
        let was_the_last = first.is_ok();
        assert_eq!(first.or_else(|_| open()).unwrap().shard(ShardId(1)).bounds(), ALL, "read {read}");
        if was_the_last {
            return assert!(read > 5, "{read}");
        }
    }
}

#[tokio::test]
async fn nothing_is_removed_whose_copy_could_not_be_synced() {
    let (dir, files) = (tempfile::tempdir().unwrap(), SimFiles::default());
    let drive = DriveLog::open_on(dir.path(), SMALL, Arc::new(files.clone())).unwrap();
    fill(&drive, 100).await;
    files.fail_syncs_of(".rewrite");
    for index in 0.. {
        let entries = vec![record(index, 1, 10_000)];
        let write = LogWrite { entries, purge_to: Some(index), ..LogWrite::default() };
        if drive.shard(ShardId(9)).write_durably(write).await.is_err() {
            break;
        }
        assert!(index < 1000, "what is idle was never copied");
    }
    drive.close().await;
    let dir = tempfile::tempdir().unwrap();
    let files = files.after_crash(dir.path(), Fate::Kept).unwrap();
    let drive = DriveLog::open_on(dir.path(), SMALL, Arc::new(files)).unwrap();
    assert_eq!(drive.shard(ShardId(1)).bounds(), ALL);
}

#[tokio::test]
async fn damage_before_the_last_record_is_refused_and_left_in_place() {
    let (dir, written) = (tempfile::tempdir().unwrap(), SimFiles::default());
    let options = LogOptions { file_bytes: 1 << 20, ..SMALL };
    let drive = DriveLog::open_on(dir.path(), options, Arc::new(written.clone())).unwrap();
    fill(&drive, 20).await;
    drive.close().await;
    // The file header and every part of the first records.
    for byte in 0..250 {
        let dir = super::crashes::folder();
        let files = written.after_crash(dir.path(), Fate::Kept).unwrap();
        let (name, sizes) = ("0000000000000001.raftlog", files.list());
        files.flip(name, byte);
        let error = DriveLog::open_on(dir.path(), options, Arc::new(files.clone())).err();
        assert!(matches!(&error, Some(LogError::Damaged(at)) if at.contains(name)), "byte {byte}: {error:?}");
        assert_eq!(files.list(), sizes, "byte {byte}");
    }
}

#[tokio::test]
async fn a_file_whose_header_was_torn_is_used_and_verified_like_any_other() {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions { purge_bytes: 1 << 20, ..SMALL };
    let first = dir.path().join("0000000000000001.raftlog");
    DriveLog::open(dir.path(), options).unwrap().close().await;
    std::fs::write(&first, b"").unwrap();
    let drive = DriveLog::open(dir.path(), options).unwrap();
    fill(&drive, 10_000).await;
    drive.close().await;
    assert!(dir.path().join("0000000000000002.raftlog").exists());

    let drive = DriveLog::open(dir.path(), options).unwrap();
    assert_eq!(drive.shard(ShardId(1)).bounds(), ALL);
    drive.close().await;

    let mut bytes = std::fs::read(&first).unwrap();
    bytes[1000] ^= 1;
    std::fs::write(&first, bytes).unwrap();
    let error = DriveLog::open(dir.path(), options).err();
    assert!(matches!(&error, Some(LogError::Damaged(at)) if at.contains("bad record")), "{error:?}");
}
