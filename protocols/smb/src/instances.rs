//! Application instances (MS-SMB2 3.3.5.9.13): a clustered application that has moved to another client closes the
//! opens that it has left behind.

use crate::call::Call;
use crate::durable;
use crate::open::Open;
use smb_wire::continuity::Wishes;
use smb_wire::{SmbResult, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::FileId;

type Version = Option<(u64, u64)>;

/// The opens that have an application instance id, by that id and their own.
#[derive(Default)]
pub(crate) struct Instances(BTreeMap<(u128, u64), (Arc<Open>, Version)>);

impl Instances {
    pub(crate) fn add(&mut self, open: &Arc<Open>, version: Version) {
        self.0.extend(key(open).map(|key| (key, (open.clone(), version))));
    }

    pub(crate) fn remove(&mut self, open: &Open) {
        if let Some(key) = key(open) {
            self.0.remove(&key);
        }
    }
}

fn key(open: &Open) -> Option<(u128, u64)> {
    let origin = open.continuity.origin()?;
    Some((origin.app_instance?, origin.id))
}

/// Closes the instance's opens of `file` on other clients. An open with a version yields only to a higher one.
pub(crate) async fn take_over(call: &Call<'_>, file: FileId, wishes: &Wishes) -> SmbResult<()> {
    let Some(instance) = wishes.app_instance else { return Ok(()) };
    let client = call.connection.client_guid();
    let is_former = |open: &Open| {
        open.file == file && open.continuity.origin().is_some_and(|origin| origin.client_guid != client)
    };
    let former: Vec<(Arc<Open>, Version)> = {
        let table = call.server.durables.table.lock();
        let opens = table.instances.0.range((instance, 0)..=(instance, u64::MAX));
        opens.map(|(_, entry)| entry).filter(|(open, _)| is_former(open)).cloned().collect()
    };
    if former.iter().any(|(_, version)| version.is_some() && wishes.app_version <= *version) {
        return Err(Status::FILE_FORCED_CLOSED);
    }
    for (open, _) in former {
        durable::close(call.server, &open).await;
    }
    Ok(())
}
