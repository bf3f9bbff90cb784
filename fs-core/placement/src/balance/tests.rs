//! Properties of rebalancing, draining and changes of protection.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::{ClusterMap, DomainId, DriveInfo, DriveState, MapError, Scheme};
use proptest::prelude::*;
use types::{DriveId, GroupId, StripeId};

fn node(node: u32, drives: u32, weight: u32) -> impl Iterator<Item = DriveInfo> {
    let (domain, state) = (DomainId(node), DriveState::Up);
    (0..drives).map(move |bay| DriveInfo { id: DriveId(node * 100 + bay), domain, weight, state })
}

fn map(scheme: Scheme, nodes: u32, drives: u32) -> ClusterMap {
    ClusterMap::create([1; 16], scheme, (0..nodes).flat_map(|id| node(id, drives, 1000)).collect()).unwrap()
}

/// Carries out the plan a row at a time, and returns the part of all cells that moved.
fn rebalance(map: &mut ClusterMap) -> f64 {
    let Some(plan) = map.plan_rebalance() else { return 0.0 };
    map.split(plan.parts);
    let rows: Vec<_> = plan.moves.chunk_by(|a, b| a.row == b.row).collect();
    for batch in rows.chunks(rows.len().div_ceil(4)) {
        assert!(map.apply_moves(&batch.concat()));
    }
    assert_eq!(map.plan_rebalance(), None);
    plan.moves.len() as f64 / map.shares().values().sum::<u64>() as f64
}

/// The largest relative distance of a drive from its share.
fn imbalance(map: &ClusterMap) -> f64 {
    let (shares, up) = (map.shares(), || crate::map::up(&map.drives));
    let per_weight = shares.values().sum::<u64>() as f64 / up().map(|it| f64::from(it.weight)).sum::<f64>();
    let load = |drive: &DriveInfo| shares.get(&drive.id).copied().unwrap_or(0) as f64;
    up().map(|drive| (load(drive) / (per_weight * f64::from(drive.weight)) - 1.0).abs()).fold(0.0, f64::max)
}

fn schemes() -> impl Strategy<Value = Scheme> {
    prop::sample::select(vec!["1+0", "1+1", "2+1", "4+2"]).prop_map(|text| text.parse().unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn each_new_node_gets_its_share_and_little_more_moves(
        scheme in schemes(),
        spare in 0..3u32,
        drives in 1..4u32,
        weights in prop::collection::vec(500..=1000u32, 1..4),
    ) {
        let nodes = scheme.domains_needed() as u32 + spare;
        let mut map = map(scheme, nodes, drives);
        // The first plan may be off by a cell.
        rebalance(&mut map);
        for (id, weight) in (nodes..).zip(weights) {
            node(id, drives, weight).for_each(|drive| map.add_drive(drive).unwrap());
            let share = f64::from(drives * weight) / map.drives.iter().map(|it| f64::from(it.weight)).sum::<f64>();
            let moved = rebalance(&mut map);
            prop_assert!(moved <= 1.2 * share, "{moved} moved for a share of {share}");
            prop_assert!(imbalance(&map) <= 0.2, "{:?}", map.shares());
        }
    }

    #[test]
    fn a_drained_node_leaves_a_balanced_map(scheme in schemes(), spare in 1..4u32, drives in 1..4u32) {
        let nodes = scheme.domains_needed() as u32 + spare;
        let mut map = map(scheme, nodes, drives);
        rebalance(&mut map);
        let leaving: Vec<DriveId> = node(1, drives, 1).map(|drive| drive.id).collect();
        map.drain(&leaving, 0).unwrap();
        prop_assert_eq!(map.finish_drains(|_| false), []);
        let moved = rebalance(&mut map);
        prop_assert!(moved <= 1.2 / f64::from(nodes), "{moved}");
        prop_assert!(imbalance(&map) <= 0.2, "{:?}", map.shares());
        prop_assert_eq!(map.finish_drains(|_| true), []);
        prop_assert_eq!(map.finish_drains(|_| false), leaving);
        map.validate().unwrap();
    }

    #[test]
    fn splitting_and_new_tables_leave_every_stripe_on_its_drives(stripe: u64, group in 0..12u16) {
        let mut map = map(Scheme::new(2, 1).unwrap(), 4, 1);
        let row = |map: &ClusterMap| map.row(GroupId(group), StripeId(stripe)).unwrap().clone();
        map.split(2);
        map.add_drive(node(9, 1, 1000).next().unwrap()).unwrap();
        rebalance(&mut map);
        let before = row(&map);
        map.split(map.table().parts * 4);
        map.change_scheme(Scheme::new(3, 1).unwrap(), 0).unwrap();
        prop_assert_eq!(row(&map), before);
        prop_assert_eq!(map.group_of_row(map.row_index(GroupId(group), StripeId(stripe)).unwrap()), Some(GroupId(group)));
        let group = map.table().group_for(StripeId(stripe));
        let new = map.row(group, StripeId(stripe)).unwrap().clone();
        let former = map.former_tables().to_vec();
        map.drop_tables(&former);
        map.validate().unwrap();
        prop_assert_eq!((map.row(group, StripeId(stripe)), map.row(GroupId(0), StripeId(stripe))), (Some(&new), None));
    }
}

#[test]
fn the_row_of_a_stripe_is_frozen() {
    let mut map = map(Scheme::NONE, 1, 1);
    map.split(4096);
    let rows = [0, 1, 2, (1 << 48) | 7].map(|stripe| map.row_index(GroupId(0), StripeId(stripe)).unwrap());
    assert_eq!(rows, [1639, 814, 3763, 2511]);
}

#[test]
fn what_would_not_fit_is_refused() {
    let refusal = |result: Result<(), MapError>| result.unwrap_err().to_string();
    let (four, mib) = (|| map(Scheme::new(2, 1).unwrap(), 4, 1), 1 << 20);
    four().drain(&[DriveId(0)], 2578 * mib).unwrap();
    assert!(refusal(four().drain(&[DriveId(0)], 2579 * mib)).contains("would not fit"));
    assert!(refusal(four().drain(&[DriveId(0), DriveId(100)], 0)).contains("needs 3 failure domains"));
    assert!(refusal(four().change_scheme(Scheme::MIRROR, 0)).contains("2 data chunks"));
    assert!(refusal(four().change_scheme(Scheme::new(4, 2).unwrap(), 0)).contains("needs 6"));
    assert!(refusal(four().change_scheme(Scheme::new(3, 1).unwrap(), 3438 * mib)).contains("would not fit"));
}
