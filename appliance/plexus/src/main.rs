//! The program `plexus`. The package `plexusd` builds this file too, with its feature `cli`.

#![forbid(unsafe_code)]

/// Reuses large buffers. The system's allocator returns each to the kernel, which halves the speed of reads.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    plexus::main()
}
