//! Files that are delegated to a client.

use serde::{Deserialize, Serialize};

/// What a client may do with a file without asking, until it is told otherwise.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Delegation {
    /// Trust the names in a directory, and its attributes: nobody changes them before the client is told, not even the client, which may
    /// have mounted twice.
    Directory,
    /// Trust what it has read: nobody changes the file before the client is told.
    Read,
    /// Keep what it writes, too: nobody looks at the file before the client is told.
    Write,
    /// Send what it writes a little later: before anybody else looks at the file, which leaves the client what it has, or changes it.
    Behind,
}

impl Delegation {
    /// Whether its holder may know more of the file than anybody else, and so has nobody beside it.
    #[must_use]
    pub fn is_alone(self) -> bool {
        self >= Delegation::Write
    }
}

/// A delegation, by its number: never given again in a life of the daemon.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct DelegationId(pub u64);
