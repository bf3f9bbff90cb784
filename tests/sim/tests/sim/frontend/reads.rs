//! How often a reader waits for the drives, in simulated time, and how much is read for it.

use crate::frontend::rig::{Real, Rig, commit, file, read, refused, root, truncate, write};
use std::time::Duration;
use tokio::time::Instant;
use types::{FileId, FsError};
use vfs::{Read, Vfs};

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

#[tokio::test(start_paused = true)]
async fn a_sequential_reader_seldom_waits_and_nothing_is_read_twice() {
    for length in [MIB, MIB / 8, 300_000] {
        let (rig, real, file, content) = stored(2 * MIB, 64).await;
        let mut begun = None;
        for (index, expected) in content.chunks(length).enumerate() {
            if index * length >= 32 * MIB {
                begun.get_or_insert_with(Instant::now);
            }
            assert!(read(&real, file, (index * length) as u64, length as u32).await == expected);
        }
        let waits = begun.unwrap().elapsed().div_duration_f64(READ_TIME);
        println!("reads of {length} bytes: {waits} waits in the second 32 MiB");
        assert!(waits <= 6.0);
        assert!(rig.stripes.read_bytes() <= 65 << 20, "{}", rig.stripes.read_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_read_ahead_for_a_reader_that_skips_jumps_or_is_slow() {
    for (stride, pause) in [(2, 0), (27, 0), (63, 0), (1, 1)] {
        let (rig, real, file, _) = stored(2 * MIB, 64).await;
        for index in 0..24 {
            read(&real, file, (index * stride % 64) << 20, MIB as u32).await;
            tokio::time::sleep(Duration::from_secs(pause)).await;
        }
        tokio::time::sleep(2 * READ_TIME).await;
        assert_eq!(rig.stripes.read_bytes(), 24 << 20, "stride {stride}");
    }
}

#[tokio::test(start_paused = true)]
async fn read_ahead_hides_no_change_and_no_error_and_copies_nothing() {
    let (rig, real, file, content) = stored(MIB, 32).await;
    let at = |mib: u64| read(&real, file, mib << 20, MIB as u32);
    // These stripes return slices of what they store. Half a window is not cached.
    let on_drive = read(&real, file, 20 << 20, MIB as u32 / 2).await;
    for mib in 0..20 {
        at(mib).await;
    }
    tokio::time::sleep(2 * READ_TIME).await;
    assert!(rig.stripes.read_bytes() >= 24 << 20);
    rig.stripes.ids().into_keys().for_each(|stripe| rig.stripes.keep_away(stripe));
    write(&real, file, 21 << 20, &vec![1; MIB]).await.unwrap();
    commit(&real, file).await.unwrap();
    write(&real, file, 22 << 20, b"dirty").await.unwrap();
    assert_eq!(at(20).await.as_ptr(), on_drive.as_ptr());
    assert!(at(21).await == vec![1; MIB]);
    assert!(at(22).await == [&b"dirty"[..], &content[22 * MIB + 5..23 * MIB]].concat());
    let request = Read { file, open: None, offset: 24 << 20, length: MIB as u32 };
    refused(real.read(&root(), request).await, FsError::Io);
    rig.stripes.all_are_back();
    assert!(at(24).await == content[24 * MIB..25 * MIB]);
    truncate(&real, file, (23 << 20) + 7).await.unwrap();
    assert_eq!(at(23).await.len(), 7);
}
