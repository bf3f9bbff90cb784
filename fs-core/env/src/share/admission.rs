//! One memory budget for the large reads and writes of all NFS and SMB connections, of all tenants.
//!
//! Two rules keep it from deadlocking. Each connection may have one request outside the budget, so stalled clients
//! cannot stop the others. And a wait ends after [`WAIT_MAX`], because the requests in progress may need a message
//! that is behind the waiting one, such as the acknowledgement of a lease break.

use super::{MEMORY_BYTES, SMALLEST_BYTES};
use bytes::Bytes;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// Requests up to this size are not counted.
const SMALL_BYTES: usize = 64 << 10;
/// The budget is this part of the memory.
const MEMORY_DIVISOR: u64 = 16;
/// With this much memory only the protocols' own limits apply. A machine of 16 GiB reports a little more.
const PLENTY_BYTES: u64 = 14 << 30;
const WAIT_MAX: Duration = Duration::from_secs(1);

/// One connection's access to the budget.
pub struct Admission {
    budget: Option<Arc<Semaphore>>,
    /// The request outside the budget. The lock makes requests wait, and time out, one after the other.
    spare: Mutex<Arc<Semaphore>>,
}

/// Counts a request until it is dropped.
pub struct Ticket(Option<OwnedSemaphorePermit>);

impl Default for Admission {
    fn default() -> Admission {
        static BUDGET: OnceLock<Arc<Semaphore>> = OnceLock::new();
        Admission::to(MEMORY_BYTES.get().copied().filter(|bytes| *bytes < PLENTY_BYTES).map(|bytes| {
            let bytes = bytes.max(SMALLEST_BYTES) / MEMORY_DIVISOR;
            BUDGET.get_or_init(|| Arc::new(Semaphore::new(bytes as usize))).clone()
        }))
    }
}

impl Admission {
    fn to(budget: Option<Arc<Semaphore>>) -> Admission {
        Admission { budget, spare: Mutex::new(Arc::new(Semaphore::new(1))) }
    }

    /// Waits until a request that holds `bytes` of memory may run.
    pub async fn admit(&self, bytes: usize) -> Ticket {
        match &self.budget {
            Some(budget) if bytes > SMALL_BYTES => Ticket(Box::pin(self.wait(budget.clone(), bytes)).await),
            _ => Ticket(None),
        }
    }

    async fn wait(&self, budget: Arc<Semaphore>, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let turn = self.spare.lock().await;
        let spare = Arc::clone(&*turn);
        tokio::select! {
            biased;
            permit = budget.acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX)) => permit.ok(),
            permit = spare.acquire_owned() => permit.ok(),
            () = tokio::time::sleep(WAIT_MAX) => None,
        }
    }
}

impl Ticket {
    /// Counts the request until `data` are dropped. Small data are not counted, since a reply cache may keep them.
    #[must_use]
    pub fn attach(self, data: Bytes) -> Bytes {
        match self.0 {
            Some(permit) if data.len() > SMALL_BYTES => Bytes::from_owner(Counted { data, _permit: permit }),
            _ => data,
        }
    }
}

struct Counted {
    data: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    const LARGE: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_connection_is_slowed_down_and_stops_no_other() {
        let (budget, start) = (Arc::new(Semaphore::new(LARGE)), Instant::now());
        let [stalled, other] = [(); 2].map(|()| Admission::to(Some(budget.clone())));
        let reply = stalled.admit(LARGE).await.attach(vec![0; LARGE].into());
        let _spare = stalled.admit(LARGE).await;
        for _ in 0..10 {
            other.admit(LARGE).await;
            stalled.admit(SMALL_BYTES).await;
        }
        assert_eq!(start.elapsed(), Duration::ZERO);
        tokio::join!(stalled.admit(LARGE), stalled.admit(LARGE));
        assert_eq!(start.elapsed().as_secs(), 2 * WAIT_MAX.as_secs());
        drop(reply);
        assert_eq!(budget.available_permits(), LARGE);
    }
}
