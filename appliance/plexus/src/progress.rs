//! Progress on standard error. It is drawn only on a terminal, and disappears when it is dropped.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::time::Duration;

/// For work of unknown size.
pub(crate) fn spinner(message: &'static str) -> ProgressBar {
    start(ProgressBar::new_spinner(), "{spinner} {msg} ({elapsed})", message)
}

/// For work of `length` steps.
pub(crate) fn bar(message: &'static str, length: u64) -> ProgressBar {
    start(ProgressBar::new(length), "{msg} [{bar:30}] {percent:>3} % ({eta} left)", message)
}

fn start(progress: ProgressBar, template: &str, message: &'static str) -> ProgressBar {
    if let Ok(style) = ProgressStyle::with_template(template) {
        progress.set_style(style.progress_chars("#-"));
    }
    if !progress.is_hidden() {
        progress.enable_steady_tick(Duration::from_millis(200));
    }
    progress.with_message(message).with_finish(ProgressFinish::AndClear)
}
