//! The bytes of the document `topology` (docs/formats/cluster.md).

use super::{Adopted, Topology};
use crate::snapshot;
use bytes::Bytes;
use cluster::Table;

/// Begins a topology that uses anything of cluster version 2. Older releases read it as a format that they refuse.
const EXTENDED: u8 = 2;

impl Topology {
    /// The document's content, in format 1 if that can hold it.
    pub fn encode(&self) -> Bytes {
        let tables = self.layout.as_ref().map_or(&[][..], |layout| &layout.map.tables);
        if tables.is_empty() && self.adopted.is_none() {
            return snapshot::encode(self);
        }
        [&[EXTENDED][..], &snapshot::encode(&(self, tables, self.adopted))].concat().into()
    }

    /// The inverse of [`Topology::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Topology, String> {
        let Some(body) = bytes.strip_prefix(&[EXTENDED]) else { return snapshot::decode(bytes) };
        let (mut topology, tables, adopted): (Topology, Vec<Table>, Option<Adopted>) =
            snapshot::decode(body)?;
        if let Some(layout) = &mut topology.layout {
            layout.map.tables = tables;
        }
        Ok(Topology { adopted, ..topology })
    }
}
