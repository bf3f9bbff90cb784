//! The background task that verifies the archives that have a schedule for it, one at a time.

use crate::record::{self, Archive, Record, VerifySchedule};
use crate::repository::Repository;
use crate::{Result, verify};
use frontend::Frontend;
use objects::Stores;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::FsId;

/// How often the records are read.
const PERIOD: Duration = Duration::from_secs(60);
/// The pause after a failure. Each attempt downloads the archive from its beginning.
const PAUSE: Duration = Duration::from_secs(3600);
const DAY_SECONDS: i64 = 86_400;

impl VerifySchedule {
    /// A clock that was set back does not put it off.
    fn is_due(self, now: i64) -> bool {
        let period = i64::from(self.days) * DAY_SECONDS;
        self.last.is_none_or(|last| !(0..period).contains(&now.saturating_sub(last)))
    }
}

pub(crate) async fn run(files: Weak<Frontend>, stores: Stores) {
    let mut paused: BTreeMap<FsId, Instant> = BTreeMap::new();
    loop {
        sleep(PERIOD).await;
        let Some(files) = files.upgrade() else { return };
        if !stores.is_loaded() {
            continue;
        }
        paused.retain(|_, until| Instant::now() < *until);
        for (name, fs) in files.filesystems().await.unwrap_or_default() {
            let Ok((Record { archive, .. }, _)) = record::read(&files, fs).await else { continue };
            let now = files.clock().now().seconds;
            let due = archive.filter(|it| {
                !it.snapshots.is_empty() && it.verify_schedule.is_some_and(|schedule| schedule.is_due(now))
            });
            let result = match due {
                Some(_) if paused.contains_key(&fs) => continue,
                Some(archive) => Box::pin(verify_and_note(&files, &stores, fs, &archive, now)).await,
                None => Ok(()),
            };
            if let Err(error) = &result {
                tracing::warn!(filesystem = name, %error, "cannot verify an archive; will retry");
                paused.insert(fs, Instant::now() + PAUSE);
            }
            files.maintenance().note_outcome("archive verification", Some(fs), result.err());
        }
    }
}

async fn verify_and_note(
    files: &Arc<Frontend>,
    stores: &Stores,
    fs: FsId,
    archive: &Archive,
    begun: i64,
) -> Result<()> {
    let repository = Repository::open(stores, &archive.place)?;
    verify::all(files.clone(), archive, &repository).await?;
    let change = |record: &mut Record| -> Result<()> {
        let same = record.archive.as_mut().filter(|it| it.place == archive.place);
        if let Some(schedule) = same.and_then(|it| it.verify_schedule.as_mut()) {
            schedule.last = Some(begun);
        }
        Ok(())
    };
    record::update(files, fs, change).await
}
