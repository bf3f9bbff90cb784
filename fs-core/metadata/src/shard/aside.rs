//! Commands that nobody waits for, until the entry of one that somebody waits for takes them along.

use super::worker::{Asked, Group};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Who has had an answer is expected to have the next command within this time, and so long one of these waits for it.
const PATIENCE: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct Aside {
    waiting: VecDeque<Asked>,
    /// Until when the first of them waits.
    until: Option<Instant>,
    /// When the last command came that somebody waits for.
    others: Option<Instant>,
}

impl Aside {
    /// Somebody has a command who waits for it.
    pub(super) fn meets(&mut self) {
        self.others = Some(Instant::now());
    }

    /// Takes what came aside, or gives it back because there is nobody to wait for.
    pub(super) fn take(&mut self, asked: Asked) -> Option<Asked> {
        let now = Instant::now();
        if self.others.is_none_or(|at| now - at > PATIENCE) {
            return Some(asked);
        }
        self.until.get_or_insert(now + PATIENCE);
        self.waiting.push_back(asked);
        None
    }

    /// Returns when one has waited for long enough.
    pub(super) async fn is_due(&self) {
        match self.until {
            Some(until) => sleep_until(until).await,
            None => std::future::pending().await,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Fills what is left of an entry.
    pub(super) fn join(&mut self, group: &mut Group) {
        while !group.is_full()
            && let Some(asked) = self.waiting.pop_front()
        {
            group.add(asked);
        }
        if self.waiting.is_empty() {
            self.until = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use bytes::Bytes;
    use std::sync::Arc;
    use tokio::sync::{Semaphore, oneshot};
    use tokio::time::{advance, timeout};

    fn asked() -> Asked {
        let budget = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        Asked { command: Command::of_machine(Bytes::new()), reply: oneshot::channel().0, budget, fence: None }
    }

    #[tokio::test(start_paused = true)]
    async fn what_comes_aside_waits_for_who_is_at_work_and_for_nobody_else() {
        let mut aside = Aside::default();
        assert!(aside.take(asked()).is_some(), "nobody is there");
        aside.meets();
        advance(PATIENCE).await;
        assert!(aside.take(asked()).is_none() && !aside.is_empty());
        assert!(timeout(PATIENCE / 2, aside.is_due()).await.is_err());
        timeout(PATIENCE, aside.is_due()).await.unwrap();
        advance(PATIENCE).await;
        assert!(aside.take(asked()).is_some(), "nobody has come since");
        let mut group = Group::default();
        aside.join(&mut group);
        assert!(aside.is_empty() && timeout(10 * PATIENCE, aside.is_due()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_takes_no_more_than_it_can() {
        let mut aside = Aside::default();
        aside.meets();
        (0..100).for_each(|_| drop(aside.take(asked())));
        let mut entries = 0;
        while !aside.is_empty() {
            timeout(PATIENCE, aside.is_due()).await.unwrap();
            let mut group = Group::default();
            aside.join(&mut group);
            entries += 1;
        }
        assert_eq!(entries, 2);
    }
}
