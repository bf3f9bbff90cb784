//! Recalls layouts (RFC 8881 section 20.3), and finds those whose data server has failed, restarted or moved.
//!
//! A recall makes Linux cancel its requests to that server, which it would otherwise repeat for as
//! long as the connection lasts.

use super::DataServer;
use crate::backchannel::CallError;
use crate::clients::Client;
use crate::server::Shared;
use env::awake;
use nfs_wire::layout::{CbLayoutrecallArgs, FLEX_FILES, IOMODE_ANY, Recalled, RecalledFile};
use nfs_wire::{CbArgs, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use types::FileId;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Shared {
    pub(crate) async fn recall_layouts_forever(self: &Arc<Self>) {
        loop {
            env::ticks::tick(POLL_INTERVAL).await;
            if self.layout_key().is_ok() {
                start_recalls(self);
            }
        }
    }
}

fn start_recalls(shared: &Arc<Shared>) {
    let mut current = BTreeMap::<SocketAddr, BTreeSet<DataServer>>::new();
    for client in shared.clients.confirmed() {
        let files = client.state().table.retire_stale_layouts(|segment| {
            let list = || BTreeSet::from_iter(shared.data_servers(segment.called));
            !current.entry(segment.called).or_insert_with(list).contains(&segment.server)
        });
        if !files.is_empty() {
            env::spawn(recall(Arc::clone(shared), client, files));
        }
    }
}

/// Repeats each recall until the client accepts it, for up to a lease.
pub(super) async fn recall(shared: Arc<Shared>, client: Arc<Client>, files: Vec<FileId>) {
    let until = awake::now() + shared.config.lease;
    let mut pending: Vec<(FileId, RecalledFile)> = Vec::new();
    for file in files {
        pending.extend(begin(&client, file));
    }
    while !pending.is_empty() && awake::now() < until {
        for (file, recalled) in std::mem::take(&mut pending) {
            match call(&shared, &client, recalled.clone()).await {
                Err(CallError::Down | CallError::Refused(Status::Delay)) => pending.push((file, recalled)),
                // The reply to a later LAYOUTGET has overtaken it.
                Err(CallError::Refused(Status::OldStateId)) => pending.extend(begin(&client, file)),
                Err(CallError::Refused(Status::NoMatchingLayout)) => {
                    client.state().table.remove_empty_layout(file);
                }
                _ => {}
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn begin(client: &Client, file: FileId) -> Option<(FileId, RecalledFile)> {
    let (stateid, handle) = client.state().table.recall_layout(file)?;
    Some((file, RecalledFile { object: handle.into(), offset: 0, length: u64::MAX, stateid }))
}

async fn call(shared: &Shared, client: &Client, file: RecalledFile) -> Result<(), CallError> {
    let session = shared.clients.back_channel(client).ok_or(CallError::Down)?;
    let args = CbLayoutrecallArgs {
        kind: FLEX_FILES,
        iomode: IOMODE_ANY,
        changed: true,
        recalled: Recalled::File(file),
    };
    session.back.call(CbArgs::Layoutrecall(args)).await.map(drop)
}
