//! The pauses between the attempts of a request.

use std::time::Duration;
use tokio::time::Instant;

/// The first and the longest pause.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// An attempt that took this long has waited at the owner, which holds one for 250 ms before it answers `Delay`.
const HELD_MIN: Duration = Duration::from_millis(100);

/// Exponential backoff.
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn new() -> Backoff {
        Backoff(PAUSE.0)
    }

    pub(crate) async fn pause(&mut self) {
        tokio::time::sleep(self.0).await;
        self.0 = (self.0 * 2).min(PAUSE.1);
    }

    /// Pauses, unless the owner has held the attempt that was sent at `sent_at`, and so sets the pace itself.
    pub(crate) async fn pause_unless_held(&mut self, sent_at: Instant) {
        if sent_at.elapsed() < HELD_MIN {
            self.pause().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_attempt_that_was_refused_at_once_is_followed_by_a_pause() {
        let mut backoff = Backoff::new();
        for (held_ms, paused_ms) in [(0, 20), (250, 0), (250, 0), (1, 40)] {
            let sent_at = Instant::now();
            tokio::time::advance(Duration::from_millis(held_ms)).await;
            backoff.pause_unless_held(sent_at).await;
            assert_eq!(sent_at.elapsed(), Duration::from_millis(held_ms + paused_ms));
        }
    }
}
