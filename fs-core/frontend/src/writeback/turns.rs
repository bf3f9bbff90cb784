//! Lets concurrent direct writes to a file share one exclusive hold of it.
//!
//! Their checks and their command must not be separated by an append, a change of mode or owner, or a write-back. If
//! each held the file by itself, a client's pipelined writes would commit one log entry at a time.

use super::WriteBack;
use crate::inode::active::Held;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{OnceCell, OwnedMutexGuard, OwnedRwLockWriteGuard};
use types::{FileId, FsError};

/// Holds a file without dirty data until the last of its writes drops it.
#[derive(Default)]
pub(crate) struct Turn(OnceCell<(OwnedRwLockWriteGuard<()>, OwnedMutexGuard<()>)>);

/// For each file, the turn that still waits for it. Only that one can be joined, so no other request starves.
#[derive(Default)]
pub(crate) struct WaitingTurns(Mutex<HashMap<FileId, Arc<Turn>>>);

impl WriteBack<'_> {
    /// Waits for a turn. The caller must not be cancelled.
    pub(crate) async fn direct_turn(self, active: &Held) -> Result<Arc<Turn>, FsError> {
        let waiting = &self.state.direct_turns.0;
        let turn = waiting.lock().entry(active.file).or_default().clone();
        let hold = || async {
            let guards =
                (active.gate.clone().write_owned().await, active.flushing.clone().lock_owned().await);
            waiting.lock().remove(&active.file);
            self.flush_held(active).await.map(|()| guards)
        };
        turn.0.get_or_try_init(hold).await?;
        Ok(turn)
    }
}
