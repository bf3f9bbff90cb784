//! Collects the replies to writes that fail for lack of space, so that they leave in one frame.
//!
//! Samba's client keeps many writes in flight and abandons them all at the first failure. It drops the
//! connection if it was in the middle of sending one, or if a reply to one arrives later. So the first failure
//! waits until the client has stopped sending, and takes the others along as a compounded response (MS-SMB2
//! 3.3.4.1.3).

use crate::compound::Outgoing;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Consecutive polls without activity after which the client is taken to be waiting.
const IDLE_POLLS: u32 = 8;
/// How long a reply is held on a connection that stays busy.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);

/// The held replies of one connection. They grant no credits while they wait, which bounds their number.
#[derive(Default)]
pub(crate) struct RefusedWrites(Mutex<Vec<Outgoing>>);

impl RefusedWrites {
    /// Adds replies. The first caller waits and gets all of them to send; the others get none.
    pub(crate) async fn collect(&self, replies: Vec<Outgoing>, is_idle: impl Fn() -> bool) -> Vec<Outgoing> {
        let mut count = {
            let mut held = self.0.lock();
            let is_first = held.is_empty();
            held.extend(replies);
            if !is_first {
                return Vec::new();
            }
            held.len()
        };
        let (deadline, mut idle_polls) = (Instant::now() + HOLD_TIMEOUT, 0);
        while idle_polls < IDLE_POLLS && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            let before = std::mem::replace(&mut count, self.0.lock().len());
            idle_polls = if is_idle() && count == before { idle_polls + 1 } else { 0 };
        }
        std::mem::take(&mut *self.0.lock())
    }
}
