//! Raises an alert for each file whose metadata this owner has found inconsistent.

use frontend::Frontend;
use std::sync::Weak;
use std::time::Duration;
use telemetry::alerts::{Held, Severity};

const PERIOD: Duration = Duration::from_secs(5);

/// Runs until the frontend is dropped.
pub(crate) async fn watch(files: Weak<Frontend>) {
    let mut raised = Held::default();
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(files) = files.upgrade() else { return };
        let mut now = Held::default();
        for path in files.maintenance().inconsistent_files().await {
            let message = format!(
                "a change of {path:?} was refused, because the metadata are inconsistent; run `plexus fsck`"
            );
            now.raise("metadata_inconsistent", format!("file {path:?}"), Severity::Critical, message);
        }
        raised.replace(now);
    }
}
