//! The mark that follows the last batch of the journal.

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
async fn only_the_last_batch_gets_a_mark_and_an_idle_drive_writes_nothing() {
    let disk = SimDisk::new(1, DISK_BYTES);
    let store = formatted(&disk).await;
    let before = disk.operations();
    sleep(100 * WINDOW).await;
    assert_eq!(disk.operations(), before);
    for stripe in 0..5 {
        write(&store, stripe).await;
        sleep(WINDOW / 2).await;
    }
    // For each chunk: its data, a page and a sync.
    assert_eq!(disk.operations() - before, 15);
    sleep(100 * WINDOW).await;
    assert_eq!(disk.operations() - before, 17);
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_around_a_mark_is_not_taken_for_damage() {
    let disk = SimDisk::new(1, DISK_BYTES);
    let store = formatted(&disk).await;
    write(&store, 0).await;
    write(&store, 1).await;
    store.free(vec![key(1)], WRITER).await.unwrap();
    disk.keep_images();
    // Enough pages for the journal to change its half.
    for epoch in 1..30 {
        sleep(WINDOW).await;
        store.fence(Writer { id: 2, epoch }).await.unwrap();
    }
    for image in disk.take_images() {
        for fate in [DiskFate::Writes(0), DiskFate::Torn(image.operation)] {
            let store = reopened(&image.after(fate)).await;
            // A rebuild of the index would bring the freed chunk back.
            let listed = store.list(ChunkKey::FIRST, 10).unwrap();
            assert_eq!(Vec::from_iter(listed.iter().map(|chunk| chunk.key)), [key(0)], "{fate:?}");
        }
    }
}
