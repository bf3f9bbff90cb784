//! Fails the test program if a frontend is about to free a stripe that a file refers to.
//!
//! The frontend's assertion ends only its own task, which may run on any thread and outlive its test.

use std::cell::Cell;
use std::io::Write;
use std::sync::Once;

thread_local! {
    static IS_CHECKED_BY_TEST: Cell<bool> = const { Cell::new(false) };
}

/// Leaves the wrong frees of this thread to [`frontend::sim::take_wrong_free`], so that a test can plant one.
pub fn check_in_test() {
    IS_CHECKED_BY_TEST.set(true);
}

pub(crate) fn watch() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            previous(panic);
            if !IS_CHECKED_BY_TEST.get() && frontend::sim::take_wrong_free() {
                // The test runner would not show what it has captured of `eprintln!`.
                let _ = writeln!(std::io::stderr(), "thread {:?} {panic}", std::thread::current().name());
                std::process::exit(101);
            }
        }));
    });
}
