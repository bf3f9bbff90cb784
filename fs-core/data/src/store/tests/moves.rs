//! Cells move, and stripes are re-encoded, while others are written and freed.

use super::{Bench, content, peers};
use crate::{Dispatcher, Strays, StripeCursor, StripePlace};
use drive::Purpose;
use placement::{CellMove, ClusterMap, Scheme};
use std::future::ready;
use std::time::Duration;
use types::StripeId;

/// Four drives, of which the map uses three.
pub(super) async fn three_of_four(scheme: &str) -> Bench {
    let mut bench = Bench::new(7, 4, scheme, 32 << 20).await;
    let spare = bench.map.drives[3];
    bench.map = ClusterMap::create([1; 16], bench.map.scheme, bench.map.drives[..3].to_vec()).unwrap();
    bench.map.add_drive(spare).unwrap();
    adopt(&bench, &bench.map);
    bench
}

pub(super) fn adopt(bench: &Bench, map: &ClusterMap) {
    bench.stripes.update(map.clone(), peers(&bench.stores)).unwrap();
}

fn alone(bench: &Bench) -> Dispatcher {
    Dispatcher::new(bench.stripes.clone(), None, None)
}

async fn move_cells(bench: &Bench, moves: &[CellMove]) {
    let mut map = bench.stripes.map();
    let copies = alone(bench).copy_cells(map.epoch, moves, &|_| ()).await.unwrap();
    tokio::time::sleep(Duration::from_millis(20)).await;
    let commit = async {
        tokio::time::sleep(Duration::from_millis(5)).await;
        assert!(map.apply_moves(moves));
        adopt(bench, &map);
    };
    copies.switch(commit).await.unwrap();
}

/// Asserts that the drives have exactly the chunks of `places`, each in its cell.
pub(super) async fn holds_exactly(bench: &Bench, places: &[StripePlace]) {
    for drive in &bench.map.drives {
        let is_dead =
            |key: drive::ChunkKey| ready(places.iter().all(|place| place.stripe != key.chunk.stripe));
        bench.stripes.delete_strays(drive.id, Strays::Surplus, is_dead).await.unwrap();
    }
    let listed = bench.stripes.list_stripes(StripeCursor::START, 4096).await.unwrap();
    assert_eq!((listed.stripes.len(), listed.next), (places.len(), None));
    for stripe in listed.stripes {
        assert!(places.contains(&stripe.place));
        assert_eq!((stripe.present.count_ones() as usize, stripe.strays), (stripe.place.scheme.width(), 0));
        bench.check(&stripe.place).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cells_move_under_writes_and_frees_and_after_an_abandoned_attempt() {
    for scheme in ["1+0", "2+1"] {
        let bench = three_of_four(scheme).await;
        let mut places = Vec::new();
        for id in 1..=60 {
            places.push(bench.write(id, 3000 + id as usize * 300).await);
        }
        let mut map = bench.stripes.map();
        let plan = map.plan_rebalance().unwrap();
        map.split(plan.parts);
        adopt(&bench, &map);
        drop(alone(&bench).copy_cells(map.epoch, &plan.moves, &|_| ()).await.unwrap());
        for place in places.split_off(40) {
            bench.stripes.free(&place).await.unwrap();
        }
        let client = async {
            for id in 100..300 {
                places.push(bench.write(id, 9000).await);
                if id % 2 == 0 {
                    bench.stripes.free(&places.swap_remove(id as usize % 40)).await.unwrap();
                }
                tokio::time::sleep(Duration::from_micros(100)).await;
            }
        };
        tokio::join!(move_cells(&bench, &plan.moves), client);
        holds_exactly(&bench, &places).await;
        let moved = bench.stores[3].stat().chunks;
        assert!(moved > 10);
        assert_eq!(bench.stripes.counters().found, 0);

        // Under the map from before the move, the only copies look like strays.
        adopt(&bench, &ClusterMap { epoch: u64::MAX, ..map });
        bench.stripes.delete_strays(bench.map.drives[3].id, Strays::Surplus, |_| ready(false)).await.unwrap();
        assert_eq!(bench.stores[3].stat().chunks, moved);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reencoded_stripe_keeps_its_bytes_and_the_old_table_empties() {
    let bench = three_of_four("1+0").await;
    let old = bench.write(1, 1 << 20).await;
    let mut map = bench.stripes.map();
    let former = map.table();
    map.change_scheme(Scheme::new(3, 1).unwrap(), 0).unwrap();
    adopt(&bench, &map);
    let new = bench.stripes.reencode(Purpose::Ordinary, &old).await.unwrap();
    assert_eq!(bench.stripes.reencode(Purpose::Ordinary, &old).await, Ok(new), "a retry after a crash");
    assert!(bench.stripes.reencode(Purpose::Ordinary, &new).await.is_err());
    assert_eq!(new.scheme, map.scheme);
    assert_eq!(bench.stripes.has_chunks(former).await, Ok(true));
    bench.stripes.free(&old).await.unwrap();
    assert_eq!(bench.stripes.has_chunks(former).await, Ok(false));
    map.drop_tables(&[former]);
    adopt(&bench, &map);
    bench.stripes.free(&old).await.unwrap();
    holds_exactly(&bench, &[new]).await;
}

#[tokio::test(start_paused = true)]
async fn a_mirror_writes_one_copy_only_once_the_map_says_that_the_other_is_incomplete() {
    let bench = Bench::new(3, 2, "1+1", 32 << 20).await;
    let mut map = bench.map.clone();
    bench.stripes.update(map.clone(), peers(&bench.stores[..1])).unwrap();
    assert!(
        bench
            .stripes
            .write(StripeId(1), bench.stripes.pick_group(StripeId(1)), content(1, 5000))
            .await
            .is_err()
    );
    map.mark_incomplete(map.drives[1].id);
    bench.stripes.update(map.clone(), peers(&bench.stores[..1])).unwrap();
    let place = bench.write(2, 5000).await;
    bench.check(&place).await;
    adopt(&bench, &map);
    assert_eq!(bench.stripes.repair(&place).await.unwrap().repaired.len(), 1);
    holds_exactly(&bench, &[place]).await;
}
