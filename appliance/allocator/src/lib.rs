//! The allocator of `plexusd` and `plexus`, which choose it with `use allocator as _`.
//!
//! The entry points of an allocator are compiled in the crate that declares it. This crate is optimised in every
//! profile, unlike the programs' own crates.

#![forbid(unsafe_code)]

/// Reuses large buffers. The system's allocator returns each to the kernel, which halves the speed of reads.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
