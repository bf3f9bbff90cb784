//! What clients may reclaim after a restart: their records, the grace period, and the expiry of cached replies.
//!
//! Each owner does all of this by itself, for the files of its shard group.

pub(crate) mod clients;
pub(crate) mod delegations;
mod entitlements;
pub(crate) mod grace;
pub(crate) mod records;
pub(crate) mod reply_expiry;
pub(crate) mod sessions;
mod store;

use crate::metadata_read::read;
use crate::parts::Shards;
use crate::{Options, View};
use clients::Clients;
use delegations::DelegationList;
use entitlements::Entitlements;
use parking_lot::Mutex;
use reply_expiry::ReplyExpiry;
use sessions::SessionList;
use std::sync::Arc;
use store::Inheritance;
use types::FsError;

crate::core::service! {
    /// Clients' records, the grace period, and the expiry of cached replies.
    pub(crate) Reclaim(ReclaimState)
}

pub(crate) struct ReclaimState {
    pub(crate) clients: Arc<Clients>,
    pub(crate) reply_expiry: Arc<ReplyExpiry>,
    delegations: DelegationList,
    entitlements: Entitlements,
    sessions: Mutex<Option<SessionList>>,
}

impl ReclaimState {
    /// Reads the records that the previous run left.
    pub(crate) async fn load(
        shards: &dyn Shards,
        view: &View,
        options: &Options,
    ) -> Result<(ReclaimState, Inheritance), FsError> {
        let slot = store::own_slot(&options.owners);
        let ended = read(view, |map| namespace::queries::client::ended(map, slot)).await?;
        let (records, entitlements, inheritance) = store::load(shards, view, &options.owners).await?;
        let state = ReclaimState {
            clients: Arc::new(Clients::recall(&records, &options.returning)),
            reply_expiry: Arc::new(ReplyExpiry::recall(ended)),
            delegations: DelegationList::load(&records)?,
            entitlements,
            sessions: Mutex::new(sessions::load(&records)?),
        };
        Ok((state, inheritance))
    }
}
