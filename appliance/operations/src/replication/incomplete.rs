//! Finds the filesystems and snapshots that lack data because a source could not read them.
//!
//! Missing ranges outlive the replica's own: they stay in its snapshots, in their clones, and in a former replica
//! whose row is deleted. The scan therefore covers all filesystems. The health and the monitor use its findings.

use super::Site;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{FsError, FsId};

const PERIOD: Duration = Duration::from_secs(3);
/// A site without replicas and without findings is scanned once in this many periods.
const QUIET_PERIODS: u32 = 20;
const SNAPSHOTS_NAMED_MAX: usize = 10;

/// A message for each filesystem that lacks data, itself or in a snapshot, by the filesystem's name.
pub(super) type Findings = BTreeMap<String, String>;

/// The first unreadable files of each filesystem and snapshot that has been read.
type Unreadable = BTreeMap<FsId, Vec<String>>;

async fn unreadable_files(site: &Site, fs: FsId) -> Result<Vec<String>, FsError> {
    let ranges = site.files.snapshots().missing_ranges(fs, false).await?;
    Ok(site.files.snapshots().name_files(fs, &ranges).await)
}

fn message(name: &str, files: &[String], snapshots: &[String]) -> Option<String> {
    let what = if !files.is_empty() {
        format!("{}; replace or delete these files, and empty the recycle bin", files.join(", "))
    } else if !snapshots.is_empty() {
        let named = snapshots[..snapshots.len().min(SNAPSHOTS_NAMED_MAX)].join(", ");
        format!("files in the snapshots {named}; delete these snapshots, or let them expire")
    } else {
        return None;
    };
    Some(format!("{name} lacks data that a source could not read: {what}"))
}

/// Updates the site's findings, and returns whether all reads succeeded. After an error, the last result stays.
async fn scan(site: &Site, last: &mut Unreadable) -> bool {
    let Ok(filesystems) = site.filesystems().await else { return false };
    let (mut current, mut findings, mut has_read_all) = (Unreadable::new(), Findings::new(), true);
    for (name, fs) in filesystems {
        let files = unreadable_files(site, fs).await;
        has_read_all &= files.is_ok();
        let files = files.unwrap_or_else(|_| last.remove(&fs).unwrap_or_default());
        let mut snapshots = Vec::new();
        for snapshot in site.snapshots(fs) {
            // A snapshot never changes, so it is read once.
            let found = match last.remove(&snapshot.id) {
                Some(found) => Ok(found),
                None => unreadable_files(site, snapshot.id).await,
            };
            has_read_all &= found.is_ok();
            let Ok(found) = found else { continue };
            if !found.is_empty() {
                snapshots.push(snapshot.name);
            }
            current.insert(snapshot.id, found);
        }
        if let Some(text) = message(&name, &files, &snapshots) {
            findings.insert(name, text);
        }
        current.insert(fs, files);
    }
    *last = current;
    *site.incomplete.lock() = findings;
    has_read_all
}

pub(super) async fn run(site: Arc<Site>) {
    let (mut last, mut has_read_all) = (Unreadable::new(), false);
    for period in (0..QUIET_PERIODS).cycle() {
        let is_quiet = site.local.replicas.rows().is_empty() && site.incomplete.lock().is_empty();
        if period == 0 || !has_read_all || !is_quiet {
            has_read_all = scan(&site, &mut last).await;
        }
        tokio::time::sleep(PERIOD).await;
    }
}
