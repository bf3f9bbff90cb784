//! The records of clones (`docs/formats/clones.md`).

use crate::records::Record;
use serde::{Deserialize, Serialize};
use types::FsId;

/// A snapshot that a clone falls back on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The snapshot's filesystem.
    pub fs: FsId,
    /// The snapshot.
    pub number: u32,
}

/// The snapshot that a clone was made from, followed by the bases of that snapshot's filesystem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Nearest first.
    pub bases: Vec<Base>,
}

/// Hides an inherited key, unless the clone has a value of its own for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Whiteout;

/// Keeps a snapshot for a clone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin;

/// A number of inodes, and the bytes that they use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Inodes.
    pub inodes: u64,
    /// The sum of their `used`.
    pub used: u64,
}

impl Usage {
    /// Both together.
    #[must_use]
    pub fn plus(self, other: Usage) -> Usage {
        Usage { inodes: self.inodes.saturating_add(other.inodes), used: self.used.saturating_add(other.used) }
    }

    /// What is left without `other`; nothing falls below zero.
    #[must_use]
    pub fn minus(self, other: Usage) -> Usage {
        Usage { inodes: self.inodes.saturating_sub(other.inodes), used: self.used.saturating_sub(other.used) }
    }
}

impl Record for Lineage {}
impl Record for Whiteout {}
impl Record for Pin {}
impl Record for Usage {}
