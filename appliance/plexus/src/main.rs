//! The program `plexus`. The package `plexusd` builds this file too, with its feature `cli`.

#![forbid(unsafe_code)]

use allocator as _;

fn main() -> std::process::ExitCode {
    env::ticks::align();
    plexus::main()
}
