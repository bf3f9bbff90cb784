//! A drive's end of the fabric.

use super::ChunkPeer;
use super::wire::{self, Ask, Tell};
use bytes::Bytes;
use fabric::{Access, Handler, Peer, Port, Registration};
use std::sync::Arc;
use types::DriveId;

/// Offers a drive of `cluster` to the nodes that connect to `port`, until the registration is dropped.
pub fn register_drive(port: &Port, id: DriveId, store: impl ChunkPeer, cluster: &[u8; 16]) -> Registration {
    let service = wire::service(cluster, id);
    port.register(&service, Access::Nodes, Arc::new(DriveService { store }), wire::limits())
}

pub(super) struct DriveService<P> {
    pub(super) store: P,
}

impl<P: ChunkPeer> Handler<Ask, Tell> for DriveService<P> {
    async fn handle(&self, _: &Peer, ask: Ask, payload: Bytes) -> (Tell, Bytes) {
        let outcome = match wire::join_request(ask, payload) {
            Ok(request) => self.store.call(request).await,
            Err(error) => Err(error),
        };
        wire::split_reply(outcome)
    }
}
