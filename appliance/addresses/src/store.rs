//! This node's copy of the table of floating addresses, which is a document of the cluster.

use crate::table::{AddressTable, DOCUMENT};
use admin::{ControlError, ErrorKind};
use control::documents::{DocumentError, Documents};
use control::snapshot;
use parking_lot::Mutex;
use rpc::wire::Holding;
use std::net::IpAddr;
use std::sync::Arc;

/// This node's access to the table of floating addresses.
pub struct AddressStore {
    node: Arc<dyn Documents>,
    /// The version that was decoded last, because the owner consults the table for every request.
    decoded: Mutex<(u64, Result<Arc<AddressTable>, String>)>,
}

pub(crate) fn failed(why: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::Failed, why.to_string())
}

impl AddressStore {
    /// For the documents of `node`.
    pub fn new(node: Arc<dyn Documents>) -> AddressStore {
        AddressStore { node, decoded: Mutex::new((0, Ok(Arc::default()))) }
    }

    /// This node's copy of the table, and its version.
    pub(crate) fn read(&self) -> Result<(u64, Arc<AddressTable>), ControlError> {
        let mut decoded = self.decoded.lock();
        if let Some(document) = self.node.get(DOCUMENT).filter(|document| document.version != decoded.0) {
            *decoded = (document.version, snapshot::decode(&document.content).map(Arc::new));
            if let Err(error) = &decoded.1 {
                tracing::error!(%error, "cannot read the floating addresses: this node serves none");
            }
        }
        Ok((decoded.0, decoded.1.clone().map_err(failed)?))
    }

    /// This node's copy of the table; empty if it cannot be read.
    pub fn table(&self) -> Arc<AddressTable> {
        self.read().map(|(_, table)| table).unwrap_or_default()
    }

    /// Applies `change`, again if another node changed the table meanwhile.
    pub async fn update<R>(&self, change: impl Fn(&mut AddressTable) -> R) -> Result<R, ControlError> {
        loop {
            let (version, old) = self.read()?;
            let mut new = AddressTable::clone(&old);
            let result = change(&mut new);
            if new == *old {
                return Ok(result);
            }
            match self.node.put(DOCUMENT, version, snapshot::encode(&new)).await {
                Ok(()) => return Ok(result),
                Err(DocumentError::Conflict) => {}
                Err(error) => return Err(failed(error)),
            }
        }
    }

    /// Whether no later generation of the address has begun. Only the owner's answer is certain.
    pub fn is_current(&self, holding: Holding) -> bool {
        self.table().entry(holding.server_id).is_some_and(|entry| entry.generation == holding.generation)
    }

    /// Whether `ip` is a floating address.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.table().find(ip).is_some()
    }

    /// Whether `ip` is a floating address that has been assigned to a node.
    pub fn is_floating(&self, ip: IpAddr) -> bool {
        self.table().find(ip).is_some_and(|entry| entry.generation > 0)
    }
}
