//! Moves cells to new drives and off draining ones, in the daemon's order of steps.

use crate::whole::site::Core;
use cluster::{CellMove, CellState, ClusterMap};
use data::{DataError, Dispatcher};
use drive::ChunkKey;
use types::DriveId;

/// Rows that switch in one change of the map. Few, so that crashes fall between batches.
const BATCH_ROWS: usize = 8;

impl Core {
    /// Changes the durable map, and gives it to the stripe store.
    fn edit_map(&self, edit: impl FnOnce(&mut ClusterMap)) -> ClusterMap {
        let mut map = self.map.lock();
        edit(&mut map);
        if map.epoch != self.store.epoch() {
            self.store.update(map.clone(), self.peers.clone()).unwrap();
        }
        map.clone()
    }

    async fn delete_strays(&self, drive: DriveId) -> Result<(), DataError> {
        let is_dead = |key: ChunkKey| {
            let files = self.files.clone();
            async move { files.live_group(key.chunk.stripe).await.is_ok_and(|live| live != Some(key.group)) }
        };
        self.store.delete_strays(drive, None, is_dead).await
    }

    /// Moves cells until the map is balanced, then deletes surplus copies. `copied` is called for each chunk.
    pub(crate) async fn rebalance(&self, copied: &(dyn Fn(u64) + Sync)) -> Result<(), DataError> {
        let map = self.edit_map(|_| ());
        let in_service = map.drives.iter().filter(|drive| drive.state.is_in_service());
        let drives: Vec<DriveId> = in_service.map(|drive| drive.id).collect();
        let is_whole =
            map.groups.iter().flat_map(|row| &row.cells).all(|cell| cell.state == CellState::Serving);
        if !is_whole || drives.iter().any(|drive| !self.peers.contains_key(drive)) {
            return Err(DataError::Unavailable("a drive is away or incomplete".into()));
        }
        self.store.outlive_former_maps().await;
        let dispatcher = Dispatcher::new(self.store.clone(), None, None);
        while let Some(plan) = self.store.map().plan_rebalance() {
            self.edit_map(|map| map.split(plan.parts));
            let rows: Vec<&[CellMove]> = plan.moves.chunk_by(|a, b| a.row == b.row).collect();
            for moves in rows.chunks(BATCH_ROWS).map(<[_]>::concat) {
                let copies = dispatcher.copy_cells(self.store.epoch(), &moves, copied).await?;
                copies.switch(async { self.edit_map(|map| assert!(map.apply_moves(&moves))) }).await?;
                self.delete_strays(moves[0].from).await?;
            }
        }
        for drive in drives {
            self.delete_strays(drive).await?;
        }
        Ok(())
    }
}
