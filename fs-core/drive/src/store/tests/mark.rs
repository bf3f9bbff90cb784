//! The journal's synced mark.

use super::*;
use env::sim::DiskFate;
use std::time::Duration;
use tokio::time::sleep;

const WINDOW: Duration = Duration::from_millis(100);

async fn write(store: &ChunkStore, stripe: u64) {
    store.write(request(key(stripe), content(stripe, 0, 2))).await.unwrap();
}

/// The offset of the newest page in the journal's first half that has records.
fn last_batch(disk: &SimDisk, layout: &Superblock) -> u64 {
    let pages = (0..layout.journal_units).map(|page| (layout.journal_at(0) + page) * BLOCK_BYTES as u64);
    pages.rev().find(|at| disk.peek(at + 12, 2) != [0, 0]).unwrap()
}

/// Zeroes the journal's first half from `page` on, and expects all chunks below `count` after the next opening.
async fn survives_zeros(disk: &SimDisk, layout: &Superblock, page: u64, count: u64) {
    let disk = disk.image().after(DiskFate::Writes(0));
    let zeros = env::AlignedBuf::zeroed((layout.journal_units - page) as usize * BLOCK_BYTES);
    disk.file().write_synced((layout.journal_at(0) + page) * BLOCK_BYTES as u64, zeros).await.unwrap();
    let store = reopened(&disk).await;
    for stripe in 0..count {
        let read = store.read(key(stripe), 0, 2).await.map(|read| read.data);
        assert!(read == Ok(content(stripe, 0, 2)), "page {page}, stripe {stripe}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_destroyed_end_of_the_journal_loses_no_chunk() {
    for ending in ["close", "idle", "restart"] {
        let disk = SimDisk::new(1, DISK_BYTES);
        let store = formatted(&disk).await;
        for stripe in 0..4 {
            write(&store, stripe).await;
        }
        match ending {
            "close" => store.close().await,
            "idle" => sleep(WINDOW).await,
            _ => {
                disk.power_on();
                let _restarted = reopened(&disk).await;
                sleep(WINDOW).await;
            }
        }
        for page in 1..=4 {
            survives_zeros(&disk, &store.shared.layout, page, 4).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_mark_follows_a_drive_that_is_never_idle() {
    let disk = SimDisk::new(1, DISK_BYTES);
    let store = formatted(&disk).await;
    for stripe in 0..10 {
        sleep(WINDOW / 2).await;
        write(&store, stripe).await;
    }
    survives_zeros(&disk, &store.shared.layout, 8, 10).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_last_batch_loses_no_chunk() {
    for count in 1..=4 {
        let disk = SimDisk::new(count, DISK_BYTES);
        let store = formatted(&disk).await;
        for stripe in 0..count {
            write(&store, stripe).await;
        }
        sleep(WINDOW).await;
        disk.cut_power();
        disk.power_on();
        disk.flip_bit(last_batch(&disk, &store.shared.layout) + 70, 2);
        let store = reopened(&disk).await;
        for stripe in 0..count {
            assert_eq!(store.read(key(stripe), 0, 2).await.unwrap().data, content(stripe, 0, 2));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_drive_syncs_no_mark_and_an_idle_drive_writes_nothing() {
    let disk = SimDisk::new(1, DISK_BYTES);
    let store = formatted(&disk).await;
    let before = disk.operations();
    sleep(100 * WINDOW).await;
    assert_eq!(disk.operations(), before);
    for stripe in 0..5 {
        write(&store, stripe).await;
        sleep(WINDOW / 2).await;
    }
    // For each chunk: its data, a page and a sync. Every second batch takes a mark along.
    assert_eq!(disk.operations() - before, 17);
    sleep(100 * WINDOW).await;
    assert_eq!(disk.operations() - before, 19);
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_around_a_mark_is_not_taken_for_damage() {
    let disk = SimDisk::new(1, DISK_BYTES);
    let store = formatted(&disk).await;
    write(&store, 0).await;
    write(&store, 1).await;
    store.free(vec![key(1)], WRITER).await.unwrap();
    disk.keep_images();
    // Enough pages for the journal to change its half, with the marks of a busy and of an idle drive.
    for epoch in 1..50 {
        sleep(if epoch % 5 == 0 { WINDOW } else { WINDOW / 2 }).await;
        store.fence(Writer { id: 2, epoch }).await.unwrap();
    }
    store.close().await;
    for image in disk.take_images() {
        for fate in image.fates(8, 1) {
            let store = reopened(&image.after(fate)).await;
            // A rebuild of the index would bring the freed chunk back.
            let listed = store.list(ChunkKey::FIRST, 10).unwrap();
            assert_eq!(Vec::from_iter(listed.iter().map(|chunk| chunk.key)), [key(0)], "{fate:?}");
        }
    }
}
