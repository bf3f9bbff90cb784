//! Counts how many bytes survive how many more failures, when `status` asks and some stripes lack chunks.

use super::stripes::failures_left;
use super::{StripeWalk, Worker};
use std::time::Instant;
use types::FsError;

/// A census is followed by a pause this many times as long.
const REST_FACTOR: u32 = 10;

/// Bytes of data in live stripes.
#[derive(Clone)]
pub(super) struct Census {
    pub(super) by_failures_left: Vec<u64>,
    pub(super) unreadable: u64,
}

impl Worker {
    pub(super) async fn take_censuses(&self) {
        loop {
            self.progress.census_wanted.notified().await;
            let start = Instant::now();
            self.progress.census.send_replace(self.census().await.ok());
            tokio::time::sleep(start.elapsed() * REST_FACTOR).await;
        }
    }

    async fn census(&self) -> Result<Census, FsError> {
        let (map, serving) = (self.keeper.store().map(), self.keeper.serving());
        let cursor = self.progress.cursor.lock().clone();
        let mut census = Census { by_failures_left: vec![0; map.scheme.parity() + 1], unreadable: 0 };
        let mut walk = StripeWalk::new(&self.files).await?;
        while let Some((fs, stripes)) = walk.next().await? {
            for stripe in stripes {
                let is_rebuilt =
                    |cell| cursor.as_ref().is_some_and(|cursor| cursor.has_passed(fs, &stripe, cell));
                let Some(left) = failures_left(&map, &stripe, &serving, is_rebuilt) else { continue };
                // Its drives are all in one node.
                let is_local = map.table_of(stripe.group).is_some_and(|table| table.per_drive);
                match usize::try_from(if is_local { left.min(0) } else { left }) {
                    Ok(left) => {
                        let bytes = &mut census.by_failures_left;
                        bytes.resize(bytes.len().max(left + 1), 0);
                        bytes[left] += u64::from(stripe.length);
                    }
                    Err(_) => census.unreadable += u64::from(stripe.length),
                }
            }
        }
        Ok(census)
    }
}
