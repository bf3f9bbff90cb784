//! Carries out a plan of moves, a few cells at a time.

use super::{Failure, Worker};
use crate::{WorkKind, does_not_answer, in_service, targets};
use placement::{CellMove, ClusterMap, Rebalance};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// Rows whose cells switch to their new drives in one change of the map: two for each node, and at least so many.
const BATCH_ROWS_MIN: usize = 8;

impl Worker {
    /// Ends early, without an error, if anything else changes the map.
    pub(super) async fn rebalance(&self, map: &ClusterMap, plan: &Rebalance) -> Result<(), Failure> {
        let store = self.keeper.store();
        if map.tables.is_empty() || map.table().parts != plan.parts {
            return self.keeper.edit(&|now| now.split(plan.parts)).await;
        }
        let cells = map.shares().values().sum::<u64>().max(1);
        let cell_bytes = self.files.stripe_totals().await?.stored / cells;
        let drives = self.list_drives(map, &self.keeper.serving()).await;
        if let Some(drive) = in_service(map).find(|drive| !drives.contains_key(drive)) {
            return Err(does_not_answer(drive).into());
        }
        let fitting = targets::fit_moves(map, &plan.moves, drives);
        if fitting.is_empty() && !plan.moves.is_empty() {
            self.progress.begin(WorkKind::Rebalance, plan.moves.len() as u64 * cell_bytes);
            return Err(data::DataError::NoSpace.into());
        }
        let rows: Vec<&[CellMove]> = fitting.chunk_by(|a, b| a.row == b.row).collect();
        let batch_rows = BATCH_ROWS_MIN.max(2 * self.dispatcher.nodes());
        let batches: Vec<Vec<CellMove>> = rows.chunks(batch_rows).map(<[_]>::concat).collect();
        let mut left = plan.moves.len() as u64;
        for (epoch, moves) in (map.epoch..).zip(batches) {
            self.progress.begin(WorkKind::Rebalance, left * cell_bytes);
            let copied = |bytes| {
                self.progress.moved.fetch_add(bytes, Ordering::Relaxed);
                self.progress.advance(bytes);
            };
            store.set_lost(self.keeper.lost_stripes());
            let copies = self.dispatcher.copy_cells(epoch, &moves, &copied).await?;
            {
                let _paused = self.progress.pause_moves().await;
                let apply = |now: &mut ClusterMap| _ = now.epoch == epoch && now.apply_moves(&moves);
                copies.switch(self.keeper.edit(&apply)).await??;
            }
            let sources: BTreeSet<_> =
                moves.iter().filter_map(|step| Some((step.from, map.group_of_row(step.row)?))).collect();
            for (drive, group) in sources {
                self.delete_strays_of(drive, data::Strays::Moved(group)).await?;
            }
            let now = store.map();
            debug_assert!(now.epoch >= epoch, "the store went back to an older map");
            if now.epoch == epoch {
                return Err("the planned moves do not fit the cluster map".into());
            }
            if now.epoch != epoch + 1
                || moves.iter().any(|step| now.groups[step.row].cells[step.cell].drive != step.to)
            {
                break;
            }
            left -= moves.len() as u64;
        }
        Ok(())
    }
}
