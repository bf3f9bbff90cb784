//! Runs a simulation with many seeds.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs each seed in a runtime of its own, which ends the tasks of its dead owners, and names all that fail.
pub(super) fn run_seeds(seeds: Range<u64>, run: impl AsyncFn(u64)) {
    let fails = |seed: &u64| {
        println!("seed {seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        catch_unwind(AssertUnwindSafe(|| runtime.unwrap().block_on(Box::pin(run(*seed))))).is_err()
    };
    let failed: Vec<u64> = seeds.filter(fails).collect();
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}
