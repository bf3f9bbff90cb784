//! `plexus fsck`, with its progress.

use admin::{Client, ClientError, FsckReport};
use indicatif::ProgressBar;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the check and waits for the report.
pub(crate) async fn run(client: &Client) -> Result<FsckReport, ClientError> {
    let progress = crate::progress::spinner("checking");
    tokio::select! {
        report = client.fsck() => report,
        never = show(client, &progress), if !progress.is_hidden() => match never {},
    }
}

async fn show(client: &Client, progress: &ProgressBar) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(status) = client.status().await
            && let Some(read) = status.checking
        {
            progress.set_message(format!("checking: {read} records read"));
        }
    }
}
