//! Retires the ids that files show after an upgrade, so that no new account inherits the files of a deleted one.
//!
//! See [`control::id_scan`]. Until the scan has ended, `management` gives out no default id.

use crate::ReplicationNode;
use admin::ControlError;
use admin::errors::conflict;
use control::documents::Documents;
use control::id_scan;
use frontend::Frontend;
use node::cluster_node::ClusterNode;
use settings::users::DEFAULT_IDS;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::Feature;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs on the first owner, until the task is aborted. The next owner begins an unfinished scan again.
pub(crate) async fn run(node: Arc<ClusterNode>, files: Arc<Frontend>, local: Arc<ReplicationNode>) {
    let mut changes = node.changes();
    while !(id_scan::is_due(&*node) && node.supports(Feature::RetiredIds)) {
        if changes.changed().await.is_err() {
            return;
        }
    }
    let highest = loop {
        match files.highest_ids(DEFAULT_IDS).await {
            Ok(highest) => break highest,
            Err(error) => tracing::warn!(%error, "cannot scan the files for ids in use; will retry"),
        }
        sleep(RETRY_PAUSE).await;
    };
    while let Err(error) = retire(&node, &local, &highest).await {
        tracing::debug!("cannot retire the ids of files yet: {}", error.message);
        sleep(RETRY_PAUSE).await;
    }
    tracing::info!("new users and groups get default ids above those that files have");
}

/// `highest` has the names of filesystems, each with its highest id.
async fn retire(
    node: &ClusterNode,
    local: &ReplicationNode,
    highest: &[(String, u32)],
) -> Result<(), ControlError> {
    let tenants = local.tenants().ok_or_else(|| conflict("the servers have not started"))?;
    for (filesystem, id) in highest {
        let tenant = vfs::tenant::of(filesystem);
        match tenants.heads_of(tenant) {
            Some(heads) => heads.user_store().retire_ids(vec![*id], node.cluster_version()).await?,
            None if tenants.exists(tenant) => return Err(conflict(format!("tenant {tenant} is not served"))),
            None => {}
        }
    }
    let version = node.get(id_scan::DOCUMENT).map_or(0, |document| document.version);
    let stored = node.put(id_scan::DOCUMENT, version, id_scan::content(false)).await;
    stored.map_err(|error| conflict(error.to_string()))
}
