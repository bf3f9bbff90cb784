//! This process's share of the machine: the source of all default memory budgets.
//!
//! A program calls [`adopt`] when it starts. Without that call every budget has its full size and nothing here
//! waits, so tests and simulations do not depend on their host. Thread counts come from
//! [`crate::threads::parallelism`], which follows the CPU quota.

mod admission;
mod background;
mod limits;

pub use admission::{Admission, Ticket};
pub use background::yield_to_applications;

use std::path::Path;
use std::sync::OnceLock;

/// With this much memory, every budget has its full size.
const FULL_BYTES: u64 = 4 << 30;
/// Budgets do not shrink further with less memory than this, so that the largest request fits into each.
const SMALLEST_BYTES: u64 = 512 << 20;
/// Assumed if the kernel reports nothing.
const UNKNOWN_BYTES: u64 = 2 << 30;

static MEMORY_BYTES: OnceLock<u64> = OnceLock::new();

/// Reads the limits of the machine and of this process's control groups. Later calls do nothing.
pub fn adopt() {
    MEMORY_BYTES.get_or_init(|| limits::memory_bytes(Path::new("/")).unwrap_or(UNKNOWN_BYTES));
}

/// The memory that this process may use.
#[must_use]
pub fn memory_bytes() -> u64 {
    MEMORY_BYTES.get().copied().unwrap_or(FULL_BYTES)
}

/// The budget of a table with an entry for each stored chunk. Unlike the others, it grows with any amount of memory.
#[must_use]
pub fn index_bytes() -> usize {
    (memory_bytes().max(SMALLEST_BYTES) / 16) as usize
}

/// Scales a budget, in bytes or in buffers, from its `full` size to this process's memory. It is rounded up.
#[must_use]
pub fn budget(full: usize) -> usize {
    scale(full, memory_bytes())
}

fn scale(full: usize, memory_bytes: u64) -> usize {
    let memory_bytes = u128::from(memory_bytes.clamp(SMALLEST_BYTES, FULL_BYTES));
    (full as u128 * memory_bytes).div_ceil(u128::from(FULL_BYTES)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budgets_follow_the_memory_between_an_eighth_and_their_full_size() {
        let memory = [0, 512 << 20, 1 << 30, 4 << 30, u64::MAX];
        assert_eq!(memory.map(|bytes| scale(64 << 20, bytes) >> 20), [8, 8, 16, 64, 64]);
        assert_eq!(scale(4, 0), 1);
        assert_eq!(budget(usize::MAX), usize::MAX, "tests do not depend on the host");
    }
}
