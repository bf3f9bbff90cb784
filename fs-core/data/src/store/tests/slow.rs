//! Drives that are slow or hang, in simulated time.

use super::Bench;
use crate::StripePlace;
use env::{Random, SeededRandom};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{DriveId, StripeId};

const USUAL: Duration = Duration::from_millis(5);
const SLOW: Duration = Duration::from_millis(205);

async fn seven_drives() -> Bench {
    let bench = Bench::new(2, 7, "4+2", 16 << 20).await;
    bench.disks.iter().for_each(|disk| disk.set_faults(|faults| faults.delay = USUAL));
    bench
}

async fn write(bench: &Bench, ids: std::ops::Range<u64>) -> Vec<StripePlace> {
    let mut places = Vec::new();
    for id in ids {
        let group = bench.stripes.pick_group(StripeId(id));
        places.push(bench.stripes.write(StripeId(id), group, super::content(id, 32 << 10)).await.unwrap());
    }
    places
}

fn count_on(bench: &Bench, places: &[StripePlace], drive: u32) -> usize {
    let has =
        |place: &&StripePlace| place.cells(&bench.map).unwrap().iter().any(|cell| cell.drive.0 == drive);
    places.iter().filter(has).count()
}

/// Of 1,000 random reads of `length`.
async fn p99(bench: &Bench, places: &[StripePlace], length: u32) -> Duration {
    let (random, mut times) = (SeededRandom::new(3), Vec::new());
    for _ in 0..1000 {
        let place = &places[random.below(places.len() as u64) as usize];
        let (at, start) = (random.below((place.length / length).into()) as u32 * length, Instant::now());
        bench.stripes.read(place, at..at + length).await.unwrap();
        times.push(start.elapsed());
    }
    times.sort();
    times[989]
}

#[tokio::test(start_paused = true)]
async fn with_one_drive_200_ms_slow_read_p99_is_within_twice_the_usual() {
    for length in [4 << 10, 32 << 10] {
        let bench = seven_drives().await;
        let places = write(&bench, 1..50).await;
        let usual = p99(&bench, &places, length).await;
        bench.disks[2].set_faults(|faults| faults.delay = SLOW);
        let slow = p99(&bench, &places, length).await;
        println!("reads of {length} bytes: p99 {usual:?}, and {slow:?} with a slow drive");
        assert!(slow <= 2 * usual, "{slow:?} {usual:?}");
        bench.disks[2].set_faults(|faults| faults.delay = USUAL);
        sleep(Duration::from_secs(40)).await;
        let before = bench.stripes.counters().reconstructed;
        p99(&bench, &places, length).await;
        assert!(bench.stripes.counters().reconstructed - before < 20, "the drive is read again");
    }
}

#[tokio::test(start_paused = true)]
async fn writers_go_around_a_slow_drive_until_it_recovers() {
    let bench = seven_drives().await;
    bench.disks[2].set_faults(|faults| faults.delay = SLOW);
    let places = write(&bench, 1..101).await;
    assert!(count_on(&bench, &places, 2) <= 5);
    assert!(places.iter().all(|place| place.scheme == bench.map.scheme));
    bench.disks[2].set_faults(|faults| faults.delay = USUAL);
    sleep(Duration::from_secs(11)).await;
    assert!(count_on(&bench, &write(&bench, 101..201).await, 2) > 60);
}

#[tokio::test(start_paused = true)]
async fn a_hung_drive_costs_writers_one_deadline_and_a_busy_machine_blames_none() {
    let bench = seven_drives().await;
    bench.disks[2].set_faults(|faults| faults.delay = Duration::from_secs(100));
    write(&bench, 1..10).await;
    sleep(Duration::from_secs(20)).await;
    assert_eq!((bench.stripes.hung_drives(), bench.stripes.is_overloaded()), ([DriveId(2)].into(), false));
    assert!(!bench.stripes.answers_reads(DriveId(2)).await && bench.stripes.answers_reads(DriveId(3)).await);
    let start = Instant::now();
    write(&bench, 10..20).await;
    assert!(start.elapsed() < Duration::from_secs(5));
    bench.disks.iter().for_each(|disk| disk.set_faults(|faults| faults.delay = Duration::from_millis(1500)));
    sleep(Duration::from_secs(200)).await;
    write(&bench, 20..25).await;
    assert_eq!((bench.stripes.hung_drives().len(), bench.stripes.is_overloaded()), (0, true));
}

#[tokio::test(start_paused = true)]
async fn the_places_of_chunks_that_land_late_are_reported_once() {
    let bench = seven_drives().await;
    bench.disks[2].set_faults(|faults| faults.delay = Duration::from_secs(100));
    let written = write(&bench, 1..10).await;
    bench.disks[2].set_faults(|faults| faults.delay = USUAL);
    sleep(Duration::from_secs(500)).await;
    let listing = bench.stripes.list_stripes(crate::StripeCursor::START, 100).await.unwrap();
    let late: Vec<StripePlace> =
        listing.stripes.iter().map(|it| it.place).filter(|place| !written.contains(place)).collect();
    assert!(!late.is_empty());
    assert_eq!(bench.stripes.take_abandoned(), late);
    assert!(bench.stripes.take_abandoned().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_place_of_a_cancelled_write_is_reported() {
    let bench = Bench::new(2, 6, "4+2", 16 << 20).await;
    bench.disks[2].set_faults(|faults| faults.delay = SLOW);
    assert!(tokio::time::timeout(SLOW / 2, write(&bench, 1..2)).await.is_err());
    let listing = bench.stripes.list_stripes(crate::StripeCursor::START, 100).await.unwrap();
    assert_eq!(bench.stripes.take_abandoned(), [listing.stripes[0].place]);
}

#[tokio::test(start_paused = true)]
async fn a_retried_write_leaves_no_chunk_in_its_widening_group() {
    let bench = std::sync::Arc::new(Bench::new(2, 6, "4+2", 16 << 20).await);
    bench.disks[2].set_faults(|faults| faults.delay = Duration::from_secs(100));
    let mut writes = tokio::task::JoinSet::new();
    for id in 1..40 {
        let bench = bench.clone();
        writes.spawn(async move { write(&bench, id..id + 1).await });
    }
    let written = writes.join_all().await.concat();
    let abandoned = bench.stripes.take_abandoned();
    assert!(abandoned.len() >= written.len());
    for left in abandoned {
        let place = written.iter().find(|place| place.stripe == left.stripe).unwrap();
        assert_ne!(bench.stripes.widening_group(place).unwrap(), left.group);
    }
}
