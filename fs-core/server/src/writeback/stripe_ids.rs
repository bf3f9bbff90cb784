//! Stripe identities granted to this frontend and not yet used.

use crate::writeback::in_flight::InFlightGuard;
use crate::{Frontend, Shards, Stripes, propose};
use namespace::{Action, Reply};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Mutex as AsyncMutex;
use types::{Cred, FileId, FsError, Slot, StripeId};

/// Identities asked for at a time.
const GRANT: u32 = 64;

#[derive(Default)]
pub(crate) struct StripeIds(Mutex<HashMap<Slot, Arc<AsyncMutex<Range<u64>>>>>);

impl<S: Shards, D: Stripes> Frontend<S, D> {
    /// An identity for a stripe of `file`, in the file's slot, which nobody takes for a leftover while it is held.
    pub(crate) async fn stripe_id(&self, file: FileId) -> Result<InFlightGuard, FsError> {
        let ids = self.0.stripe_ids.0.lock().entry(file.ino.slot()).or_default().clone();
        // Whoever finds none left asks for all who wait.
        let mut ids = ids.lock().await;
        if let Some(id) = ids.next() {
            return Ok(self.0.laying.lay(file.fs, StripeId(id)));
        }
        let action = Action::GrantStripes { near: file.ino, count: GRANT };
        match self.propose_as(Cred::root(), file.fs, action).await? {
            Reply::Granted { first, count } => {
                *ids = first.0 + 1..first.0 + u64::from(count);
                Ok(self.0.laying.lay(file.fs, first))
            }
            reply => Err(propose::unexpected(&reply)),
        }
    }
}
