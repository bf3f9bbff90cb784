//! Identifiers of clients, lock owners, waits and opens, and the families and modes of locks.

use serde::{Deserialize, Serialize};

/// An end client. Its locks and opens are released when it ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Client(pub u128);

impl Client {
    /// The client under which the opens and locks that this one had before its head restarted are held
    /// ([`crate::Locks::set_aside`]). They conflict with those of all clients but this one.
    #[must_use]
    pub const fn previous(self) -> Client {
        Client(self.0 ^ (1 << 127))
    }
}

/// One of a client's lock owners: a process, an open file description, an NFSv4 lock owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Owner {
    /// The client it belongs to.
    pub client: Client,
    /// Which of the client's owners.
    pub owner: u64,
}

/// Two families of locks. They are independent between mounts, as on Linux. NFS and SMB have only byte ranges, so
/// their locks of the whole file conflict with both families.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Space {
    /// Byte ranges: fcntl(2), NFSv4.
    Range,
    /// flock(2): always the whole file, whatever range is given.
    Flock,
}

/// How a range is held.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum LockMode {
    /// A read lock.
    Shared,
    /// A write lock.
    Exclusive,
}

impl LockMode {
    /// Whether two owners may not hold these on the same byte.
    #[must_use]
    pub const fn conflicts(self, other: LockMode) -> bool {
        matches!((self, other), (LockMode::Exclusive, _) | (_, LockMode::Exclusive))
    }
}

/// Names one waiting request; chosen by the caller, unique over all inodes of a [`crate::Waits`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct WaitId(pub u64);

/// Names one open of the inode; chosen by the caller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct OpenKey(pub u64);
