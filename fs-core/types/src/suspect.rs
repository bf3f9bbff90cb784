//! What the checker passes to the repair. Neither sees the other's code.

use std::collections::BTreeMap;

/// Why the checker suspects a key of the metadata store, from the mildest reason to the gravest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Flaw {
    /// The record, or its absence, contradicts other records.
    Contradicted,
    /// No such record may be stored under this key.
    Invalid,
    /// The value does not decode.
    Undecodable,
}

/// The suspect keys, each with its gravest flaw.
pub type Suspects = BTreeMap<Vec<u8>, Flaw>;
