//! The commands in a shard's log: the machine's, transaction records, version raises and steps of a split.

use crate::transaction::Record;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Selects the decoder of a command's bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// The machine's.
    Machine,
    /// A transaction's.
    Record,
    /// Raises the cluster version.
    Version,
    /// A step of a split.
    Split,
}

/// One command of a log entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Command {
    pub(crate) kind: Kind,
    pub(crate) bytes: Bytes,
}

impl Command {
    /// A command for the state machine.
    #[must_use]
    pub fn of_machine(bytes: Bytes) -> Command {
        Command { kind: Kind::Machine, bytes }
    }

    /// A transaction record; `None` if it is too large.
    #[must_use]
    pub fn of_transaction(record: &Record) -> Option<Command> {
        Some(Command { kind: Kind::Record, bytes: record.encode()? })
    }

    /// Its length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }
}
