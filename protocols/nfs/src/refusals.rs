//! Logs clients that an export refuses, at a bounded rate.

use serve::{Export, Peer, Refusal};
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The same refusal is logged once in this time.
const WINDOW: Duration = Duration::from_secs(60);
/// Different refusals that are logged in one window.
const LINES_MAX: usize = 20;

/// The refusals of the current window.
#[derive(Default)]
pub(crate) struct RefusalLog(Mutex<Window>);

#[derive(Default)]
struct Window {
    start: Option<Instant>,
    logged: Vec<Key>,
    /// Refusals since the last line.
    suppressed: u64,
}

/// The client's address, the export's id, and the cause.
type Key = (IpAddr, u32, Refusal);

impl RefusalLog {
    /// Logs that the export with this id refused `peer`, unless the rate forbids it.
    pub(crate) fn record(&self, peer: &Peer, id: u32, export: &Export, refusal: Refusal) {
        let key = (peer.address.ip(), id, refusal);
        let due = self.0.lock().unwrap_or_else(PoisonError::into_inner).admit(key, Instant::now());
        if let Some(suppressed) = due {
            tracing::warn!(client = %peer.address, export = ?export.path, suppressed, "NFS client refused: {refusal}");
        }
    }
}

impl Window {
    /// If a line is due, the number of refusals that were left out before it.
    fn admit(&mut self, key: Key, now: Instant) -> Option<u64> {
        if self.start.is_none_or(|start| now.duration_since(start) >= WINDOW) {
            self.start = Some(now);
            self.logged.clear();
        }
        if self.logged.len() == LINES_MAX || self.logged.contains(&key) {
            self.suppressed += 1;
            return None;
        }
        self.logged.push(key);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_and_floods_are_counted_and_not_logged() {
        let key = |host: u8| (IpAddr::from([10, 0, 0, host]), 1, Refusal::Address);
        let (mut window, start) = (Window::default(), Instant::now());
        assert_eq!(window.admit(key(0), start), Some(0));
        assert_eq!(window.admit(key(0), start + WINDOW / 2), None);
        assert_eq!(window.admit(key(1), start + WINDOW / 2), Some(1));
        let lines = (2..100).filter_map(|host| window.admit(key(host), start + WINDOW / 2)).count();
        assert_eq!(lines, LINES_MAX - 2);
        assert_eq!(window.admit(key(0), start + WINDOW), Some(80));
    }
}
