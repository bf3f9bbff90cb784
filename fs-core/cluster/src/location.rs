//! Failure domains in levels: a node is in a rack, and a rack may be in a zone.

use crate::DomainId;

/// The failure domains of a node. The ids are only for comparisons within one topology.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Location {
    /// `None` if the node's label names no zone.
    pub zone: Option<DomainId>,
    /// It holds at most one chunk of a stripe. A node whose label names no rack is a rack of its own.
    pub rack: DomainId,
}
