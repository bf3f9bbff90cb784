//! How often a reader waits for the drives, in simulated time, and how much is read for it.

use crate::frontend::rig::{Real, Rig, commit, file, read, write};
use std::time::Duration;
use tokio::time::Instant;
use types::FileId;

const MIB: usize = 1 << 20;
const READ_TIME: Duration = Duration::from_millis(10);

/// A file of so many MiB in stripes, and its content.
async fn stored(stripe_bytes: usize, mib: usize) -> (Rig, Real, FileId, Vec<u8>) {
    let mut rig = Rig::new(stripe_bytes);
    rig.options.read_cache_bytes = 64 << 20;
    let (real, top) = rig.start().await;
    let (file, mut content) =
        (file(&real, top, "file").await, Vec::from_iter(0..251).repeat(mib * MIB / 250));
    content.truncate(mib * MIB);
    for (index, part) in content.chunks(MIB).enumerate() {
        write(&real, file, (index * MIB) as u64, part).await.unwrap();
    }
    commit(&real, file).await.unwrap();
    rig.stripes.set_read_time(READ_TIME);
    (rig, real, file, content)
}

#[tokio::test(start_paused = true)]
async fn the_extents_of_a_read_are_fetched_in_parallel() {
    let (_rig, real, file, content) = stored(MIB / 64, 1).await;
    let begun = Instant::now();
    assert!(read(&real, file, 0, MIB as u32).await == content);
    assert!(begun.elapsed() < 3 * READ_TIME, "64 extents took {:?}", begun.elapsed());
}
