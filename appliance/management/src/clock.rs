//! Reports a wall clock that is in doubt, and settles the doubt with the other nodes. See docs/internals/time.md.

use super::peers::Question;
use super::{State, conditions};
use admin::Alert;
use env::steady;
use std::sync::Arc;
use std::time::Duration;
use types::Feature;

const KIND: &str = "clock_jump";
/// A reboot must not raise an alert.
const ALERT_SECONDS: u64 = 3600;
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The time by which credentials begin and expire, in seconds since 1970.
pub(super) fn latest() -> i64 {
    steady::latest(steady::wall())
}

fn rounded(seconds: u64) -> String {
    match (seconds + 1800) / 3600 {
        hours @ ..48 => format!("{} h", hours.max(1)),
        hours => format!("{} days", (hours + 12) / 24),
    }
}

pub(super) fn alert(node: u32) -> Option<Alert> {
    let doubt = steady::doubt().filter(|doubt| doubt.offset_seconds.unsigned_abs() > ALERT_SECONDS)?;
    let message = format!(
        "the clock of node {node} has jumped {} {}; if the clock is wrong, correct it: expiry and locks follow it \
         in about {}",
        rounded(doubt.offset_seconds.unsigned_abs()),
        if doubt.offset_seconds > 0 { "ahead, or the node was off for that long" } else { "back" },
        rounded(doubt.remaining_seconds.unsigned_abs()),
    );
    Some(conditions::alert(KIND, &format!("node {node}"), false, message))
}

/// Gives a node that was off, or is new, the steady time of a majority. Runs until the task is aborted.
pub(super) async fn follow_majority(state: Arc<State>) {
    loop {
        env::ticks::tick(POLL_INTERVAL).await;
        if let Some(node) = state.node()
            && node.supports(Feature::SteadyTime)
            && (steady::doubt().is_some() || state.alerts.list().iter().any(|alert| alert.kind == KIND))
        {
            let (times, silent) = state.ask_others::<i64>(Question::SteadyTime).await;
            let members = times.len() + silent.len() + 1;
            steady::adopt(&times, members / 2 + 1);
        }
    }
}
