//! Limits on one inode's state. A request beyond them is refused, as with [`crate::Answer::Full`].

/// Ranges held on one inode, over all owners and both spaces.
pub const HELD_MAX: usize = 8192;
/// Locks held on one inode by handles, over all of them.
pub const HANDLE_LOCKS_MAX: usize = 4096;
/// Requests that wait on one inode.
pub const WAITERS_MAX: usize = 1024;
/// Opens of one inode that carry a share reservation.
pub const OPENS_MAX: usize = 65_536;
