//! Drives that were given up as sources, and stripes that are damaged beyond repair.

use super::*;
use std::future::ready;

/// Gives up the drive of a stripe's first chunk, and returns it.
fn give_up(bench: &mut Bench, place: &StripePlace) -> DriveInfo {
    let info = bench.map.drives[bench.locate(place, 0).0];
    bench.map.fail_drive(info.id).unwrap();
    bench.map.replace_lost();
    info
}

fn connect_all_but(bench: &Bench, away: &[DriveId]) {
    let mut peers = peers(&bench.stores);
    peers.retain(|id, _| !away.contains(id));
    bench.stripes.update(bench.map.clone(), peers).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_returned_drive_is_a_source_and_keeps_a_chunk_until_its_stripe_is_complete() {
    let mut bench = Bench::new(1, 4, "2+1", 8 << 20).await;
    let place = bench.write(1, 100_000).await;
    let second = DriveId(bench.locate(&place, 1).0 as u32);
    let first = give_up(&mut bench, &place);
    connect_all_but(&bench, &[first.id, second]);
    assert!(matches!(bench.stripes.probe(&place).await, Err(DataError::Unavailable(_))));
    connect_all_but(&bench, &[second]);
    assert_eq!(bench.stripes.repair(&place).await.unwrap().repaired, [0]);
    bench.check(&place).await;

    bench.map.drives[first.id.0 as usize] = first;
    let row = bench.map.row_index(place.group, place.stripe).unwrap();
    assert!(bench.map.filled(row, 0, bench.map.groups[row].cells[0].epoch));
    for (away, stays) in [(&[second][..], true), (&[], false)] {
        connect_all_but(&bench, away);
        let swept = bench.stripes.delete_strays(first.id, Strays::Surplus, |_| ready(false)).await;
        let has_stayed = bench.stores[first.id.0 as usize].locate(place.key(0)).is_some();
        assert_eq!((swept.is_err(), has_stayed), (stays, stays));
    }
}

#[tokio::test(start_paused = true)]
async fn damage_beside_a_failed_drive_is_a_loss_and_no_outage() {
    let mut bench = Bench::new(2, 3, "2+1", 8 << 20).await;
    let place = bench.write(1, 100_000).await;
    let free = DriveRequest::Free { keys: vec![place.key(1)], writer: writer(1) };
    bench.stores[bench.locate(&place, 1).0].call(free).await.unwrap();
    let first = give_up(&mut bench, &place);
    connect_all_but(&bench, &[first.id]);
    assert!(matches!(bench.stripes.read(&place, 0..place.length).await, Err(DataError::Lost(_))));
    assert_eq!(bench.stripes.take_unreadable(), [place]);
}

#[tokio::test(start_paused = true)]
async fn a_move_back_to_a_returned_drive_keeps_its_chunk_of_a_lost_stripe() {
    let mut bench = Bench::new(3, 4, "2+1", 8 << 20).await;
    let place = bench.write(1, 100_000).await;
    let first = give_up(&mut bench, &place);
    bench.map.drives[first.id.0 as usize] = first;
    let row = bench.map.row_index(place.group, place.stripe).unwrap();
    let cell = bench.map.groups[row].cells[0];
    assert!(bench.map.filled(row, 0, cell.epoch));
    connect_all_but(&bench, &[]);
    let dispatcher = Dispatcher::new(bench.stripes.clone(), None, None);
    let moves = [placement::CellMove { row, cell: 0, from: cell.drive, to: first.id }];
    for is_lost in [true, false] {
        bench.stripes.set_lost(is_lost.then_some(place.stripe).into_iter().collect());
        drop(dispatcher.copy_cells(bench.map.epoch, &moves, &|_| ()).await.unwrap());
        assert_eq!(bench.stores[first.id.0 as usize].locate(place.key(0)).is_some(), is_lost);
    }
}
