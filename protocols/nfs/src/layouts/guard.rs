//! Keeps other clients from changing a file while one may repeat a write that it has sent through a layout.
//!
//! A repeated write has no identity, so it is applied again. That changes nothing if nobody else has written in
//! between. A segment for writing therefore needs a *write guard*: the client's own delegation of the file, or else a
//! read delegation that this server holds in its name.

use super::recall::recall;
use crate::clients::Client;
use crate::server::Shared;
use crate::state::layouts::BOTH;
use env::awake;
use nfs_wire::Status;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::RwLock;
use types::{Cred, Delegation, DelegationId, FileId};
use vfs::{Ctx, Delegate, NotDelegated};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A client repeats the writes that a program waits for as soon as it has returned the layout. It is taken to have
/// finished when it pauses for so long, or after so many of these periods.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
const PERIODS_MAX: usize = 5;

impl Shared {
    /// Fails if another client writes the file, or has just changed it.
    pub(crate) async fn take_guard(
        &self,
        client: &Client,
        file: FileId,
        reclaim: bool,
    ) -> Result<(), Status> {
        if client.state().table.guard_with_own_delegation(file) {
            return Ok(());
        }
        if !self.gets_recalls() {
            return Err(Status::LayoutUnavailable);
        }
        let ctx = Ctx { client: client.vfs, impatient: true, ..Ctx::new(Cred::root()) };
        let granting = client.state().grants.clone();
        match self.vfs.delegate(&ctx, Delegate { file, kind: Delegation::Read, reclaim }).await {
            Ok(id) => {
                client.state().table.add_guard(file, id);
                Ok(())
            }
            // A parallel request may be taking it.
            Err(NotDelegated::Held) if Arc::strong_count(&granting) > 2 => Err(Status::Delay),
            Err(_) => Err(Status::LayoutUnavailable),
        }
    }

    /// Takes over the guards from this server's previous run. The owner drops them when the client has finished
    /// reclaiming, which is before it repeats its writes.
    pub(crate) async fn reclaim_guards(&self, client: &Client) {
        let files = client.state().table.files_open_for_writing();
        for file in files {
            // Most files had none.
            let _ = self.take_guard(client, file, true).await;
        }
    }

    /// Recalls the layout of `file` in the background, and ends its guard once the client has repeated its writes.
    pub(crate) fn release_guard(self: &Arc<Self>, client: &Arc<Client>, file: FileId) {
        let table = &mut client.state().table;
        if let Some((id, in_flight)) = table.begin_guard_release(file) {
            table.retire_segments(file, &BOTH);
            env::spawn(release(Arc::clone(self), Arc::clone(client), file, id, in_flight));
        }
    }

    pub(crate) fn end_guard(&self, client: &Client, file: FileId, id: DelegationId) {
        let is_unused = client.state().table.remove_guard(file, id);
        if is_unused {
            self.vfs.give_back(id);
        }
    }
}

async fn release(
    shared: Arc<Shared>,
    client: Arc<Client>,
    file: FileId,
    id: DelegationId,
    in_flight: Arc<RwLock<()>>,
) {
    // Linux cancels its requests at a recall. After the fence, few of those can have taken effect. If this one fails,
    // the client's next write repeats it.
    let _ = shared.fence_segments(&client, file).await;
    env::spawn(recall(Arc::clone(&shared), Arc::clone(&client), vec![file]));
    let writes = || client.state().table.guarded_writes(file, id);
    let is_unsettled = || {
        let state = client.state();
        !state.reclaimed || state.table.has_layout(file)
    };
    let until = awake::now() + shared.config.lease;
    while writes().is_some() && is_unsettled() && awake::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    for _ in 0..PERIODS_MAX {
        let before = writes();
        drop(in_flight.write().await);
        tokio::time::sleep(QUIET_PERIOD).await;
        if writes() == before {
            break;
        }
    }
    let _drained = in_flight.write().await;
    shared.end_guard(&client, file, id);
}
