//! The labels that put nodes into failure domains: `RACK`, `ZONE/RACK` or `ZONE/`.

use super::{NodeRecord, Topology};
use cluster::{DomainId, Location};

impl NodeRecord {
    /// The name of its zone.
    pub fn zone(&self) -> Option<&str> {
        Some(self.label.as_deref()?.split_once('/')?.0)
    }

    /// The full name of its rack. Racks of different zones may have the same short name.
    fn rack(&self) -> Option<&str> {
        self.label.as_deref().filter(|label| !label.ends_with('/'))
    }
}

impl Topology {
    /// The failure domains of a node. Each has the id of the first node in it.
    pub fn location(&self, node: u32) -> Location {
        let first = |name: fn(&NodeRecord) -> Option<&str>| {
            let own = name(self.node(node)?)?;
            self.nodes.iter().find(|other| name(other) == Some(own)).map(|first| DomainId(first.id))
        };
        Location { zone: first(NodeRecord::zone), rack: first(NodeRecord::rack).unwrap_or(DomainId(node)) }
    }
}
