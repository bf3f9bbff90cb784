//! Retires the ids that files show after an upgrade, so that no new account inherits the files of a deleted one.
//!
//! See [`control::id_scan`]. Until the scan has ended, `management` gives out no default id.

use crate::ReplicationNode;
use admin::ControlError;
use admin::errors::{conflict, failed};
use control::documents::Documents;
use control::id_scan;
use frontend::Frontend;
use heads::Heads;
use node::cluster_node::ClusterNode;
use settings::users::DEFAULT_IDS;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::{Feature, FsError};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs on the first owner, until the task is aborted. The next owner begins an unfinished scan again.
pub(crate) async fn run(node: Arc<ClusterNode>, files: Arc<Frontend>, local: Arc<ReplicationNode>) {
    let mut changes = node.changes();
    // An `upgrade finish` that has failed halfway is repeated, and then requests another scan.
    loop {
        if !(id_scan::is_due(&*node) && node.supports(Feature::RetiredIds)) {
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        }
        let highest = match scan(&node, &files, &local).await {
            Ok(highest) => highest,
            Err(error) => {
                tracing::debug!("cannot scan the files for ids yet: {}", error.message);
                sleep(RETRY_PAUSE).await;
                continue;
            }
        };
        while let Err(error) = retire(&node, &local, &highest).await {
            tracing::debug!("cannot retire the ids of files yet: {}", error.message);
            sleep(RETRY_PAUSE).await;
        }
        tracing::info!("new users and groups get no default id that a deleted one has left in a file");
    }
}

/// The servers of a filesystem's tenant, if it has ever had a local user or group. No other tenant has deleted one.
fn heads_with_accounts(
    node: &ClusterNode,
    local: &ReplicationNode,
    filesystem: &str,
) -> Result<Option<Arc<Heads>>, ControlError> {
    let tenants = local.tenants().ok_or_else(|| conflict("the servers have not started"))?;
    let tenant = vfs::tenant::of(filesystem);
    let heads = tenants.heads_of(tenant);
    if heads.is_none() && tenants.exists(tenant) {
        return Err(conflict(format!("tenant {tenant} is not served")));
    }
    Ok(heads.filter(|heads| heads.user_store().documents().iter().any(|name| node.get(name).is_some())))
}

fn unreadable(error: FsError) -> ControlError {
    tracing::warn!(%error, "cannot scan the files for ids in use; will retry");
    failed("the metadata", error)
}

/// The names of filesystems, each with its highest id. It reads no inode if no tenant has had local accounts.
async fn scan(
    node: &ClusterNode,
    files: &Frontend,
    local: &ReplicationNode,
) -> Result<Vec<(String, u32)>, ControlError> {
    for (filesystem, _) in files.filesystems().await.map_err(unreadable)? {
        if heads_with_accounts(node, local, &filesystem)?.is_some() {
            return files.highest_ids(DEFAULT_IDS).await.map_err(unreadable);
        }
    }
    Ok(Vec::new())
}

async fn retire(
    node: &ClusterNode,
    local: &ReplicationNode,
    highest: &[(String, u32)],
) -> Result<(), ControlError> {
    for (filesystem, id) in highest {
        if let Some(heads) = heads_with_accounts(node, local, filesystem)? {
            heads.user_store().retire_ids(vec![*id], node.cluster_version()).await?;
        }
    }
    let version = node.get(id_scan::DOCUMENT).map_or(0, |document| document.version);
    let stored = node.put(id_scan::DOCUMENT, version, id_scan::content(false)).await;
    stored.map_err(|error| conflict(error.to_string()))
}
