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

/// `PLEXUS_SEED` replaces the first seed, and `PLEXUS_SEEDS` their number.
pub(super) fn chosen_seeds(first: u64, count: u64) -> Range<u64> {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("PLEXUS_SEED").unwrap_or(first);
    first..first + number("PLEXUS_SEEDS").unwrap_or(count)
}
