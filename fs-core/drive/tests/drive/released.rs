//! The count of unencrypted stores belongs to the process, so no other test here may open a metadata store.

use drive::map::{DriveMap, MapOptions, unencrypted_stores};
use types::ShardId;

#[test]
fn a_released_store_does_not_count_as_unencrypted() {
    let dir = tempfile::tempdir().unwrap();
    let drive = DriveMap::open(dir.path(), &MapOptions::default()).unwrap();
    let stale = drive.create(ShardId(0), 1).unwrap();
    assert_eq!(unencrypted_stores(), 1);
    drive.release();
    assert_eq!(unencrypted_stores(), 0);
    drop((stale, drive));
    assert_eq!(unencrypted_stores(), 0);
}
