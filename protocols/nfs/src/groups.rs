//! Groups of users as this machine knows them: the wire of AUTH_SYS carries no more than 16 (RFC 5531, appendix A).

use quick_cache::sync::Cache;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use types::Cred;

/// Looks up a user of this machine by uid. It may block.
pub type HostUsers = fn(u32) -> io::Result<Option<Cred>>;

/// How long an answer is used.
const FRESH_FOR: Duration = Duration::from_secs(1);
const USERS_MAX: usize = 10_000;
/// Threads that may wait for the name service.
const LOOKUPS_MAX: usize = 8;

type Found = Option<Arc<[u32]>>;

/// The groups of users, cached briefly.
#[derive(Debug)]
pub(crate) struct Groups {
    users: HostUsers,
    cache: Cache<u32, (Instant, Found)>,
    lookups: Arc<Semaphore>,
}

impl Groups {
    pub(crate) fn new(users: HostUsers) -> Groups {
        Groups { users, cache: Cache::new(USERS_MAX), lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)) }
    }

    /// The groups of a user; `None` for one that is not known here. After a failure the old answer stays.
    pub(crate) async fn of(&self, uid: u32, now: Instant) -> Found {
        let old = match self.cache.get(&uid) {
            Some((asked, groups)) if now.duration_since(asked) < FRESH_FOR => return groups,
            Some((_, groups)) => {
                // Other requests use the old answer meanwhile.
                self.cache.insert(uid, (now, groups.clone()));
                groups
            }
            None => None,
        };
        let (users, permit) = (self.users, self.lookups.clone().acquire_owned().await);
        let lookup = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            users(uid)
        });
        let groups = match lookup.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(user) => user.map(|user| user.groups),
            Err(error) => {
                tracing::warn!(uid, %error, "the groups of a user cannot be looked up");
                old
            }
        };
        self.cache.insert(uid, (now, groups.clone()));
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[tokio::test]
    async fn changes_are_seen_after_a_while_and_a_failure_changes_nothing() {
        static CALLS: AtomicU32 = AtomicU32::new(0);
        let groups = Groups::new(|uid| match CALLS.fetch_add(1, Ordering::Relaxed) {
            call @ 0..2 => Ok(Some(Cred { uid, gid: 5, groups: [call].into() })),
            _ => Err(io::ErrorKind::TimedOut.into()),
        });
        let start = Instant::now();
        for (later, group) in [(Duration::ZERO, 0), (FRESH_FOR / 2, 0), (FRESH_FOR, 1), (2 * FRESH_FOR, 1)] {
            assert_eq!(groups.of(1, start + later).await.as_deref(), Some(&[group][..]));
        }
        assert_eq!(groups.of(2, start).await, None);
    }
}
