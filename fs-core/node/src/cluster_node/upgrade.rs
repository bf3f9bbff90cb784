//! The switch of a cluster to the newest cluster version.
//!
//! The document `cluster-version` decides. Each node records it in its file `node`, which older releases then
//! refuse, and every owner raises its shards to it: before it serves, or when it hears of the switch.
//!
//! Below [`OLDEST_PEER_VERSION`], a member may also run a release that this one cannot run beside.

#[cfg(test)]
mod tests;

use super::{ClusterNode, NodeError, Ownership, wire};
use crate::shards::Shards;
use bytes::Bytes;
use control::data_directory::DataDirectory;
use control::id_scan;
use control::snapshot::{self, VERSION_DOCUMENT};
use fabric::{Access, Client, FabricError, Handler, Query, Registration};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::{FIRST_VERSION, Feature, NEWEST_VERSION, NeedsUpgrade, OLDEST_PEER_VERSION};

/// Releases that implement only cluster version 1 lack this service.
const SERVICE: &str = "release/1";
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a start waits for members that do not answer.
const START_TIMEOUT: Duration = Duration::from_secs(2);
const MEMBER_POLL: Duration = Duration::from_secs(1);
const SWITCH_POLL: Duration = Duration::from_millis(100);

/// The software that a node runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Release {
    /// Its version number.
    pub name: String,
    /// The highest cluster version that it implements.
    pub newest_version: u32,
}

impl Release {
    /// This software.
    pub fn own() -> Release {
        Release { name: env!("CARGO_PKG_VERSION").to_owned(), newest_version: NEWEST_VERSION }
    }
}

/// Asks for a node's [`Release`]. The node first records a switch that it has heard of.
#[derive(Serialize, Deserialize)]
struct AskRelease;

impl Query for AskRelease {}

/// The release of the member `id`; `None` if it does not answer within `limit`.
async fn ask(node: &ClusterNode, id: u32, limit: Duration) -> Option<Release> {
    let address = &node.address_of(id)?;
    let call = || async move {
        let client: Client<AskRelease, Release> = address.connect(SERVICE, wire::limits()).await?;
        client.call(AskRelease, Bytes::new(), None).await
    };
    // A node that is stopping lacks the service too, but has closed its port by the second attempt.
    for _ in 0..2 {
        match timeout(limit, call()).await.ok()? {
            Err(FabricError::Refused(why))
                if why == fabric::not_offered(id, SERVICE) && node.cluster_version() == FIRST_VERSION =>
            {
                sleep(MEMBER_POLL).await;
            }
            reply => return reply.ok().map(|(release, _)| release),
        }
    }
    Some(Release { name: "0.1.0".to_owned(), newest_version: FIRST_VERSION })
}

fn check_member(id: u32, release: &Release) -> Result<(), NodeError> {
    if release.newest_version >= OLDEST_PEER_VERSION {
        return Ok(());
    }
    Err(NodeError::Refused(format!(
        "node {id} runs release {}, which cannot run beside this one; upgrade all nodes to 0.{OLDEST_PEER_VERSION} first, or stop all nodes and then upgrade each",
        release.name
    )))
}

/// Refuses a start beside a member whose release is too old. Call it before the start changes any data.
pub(super) async fn refuse_older_members(node: &ClusterNode) -> Result<(), NodeError> {
    if node.cluster_version() >= OLDEST_PEER_VERSION {
        return Ok(());
    }
    let others: Vec<u32> = node.topology().members().map(|it| it.id).filter(|id| *id != node.id).collect();
    let check = |id: u32| async move {
        ask(node, id, START_TIMEOUT).await.map_or(Ok(()), |release| check_member(id, &release))
    };
    join_all(others.into_iter().map(check)).await.into_iter().collect()
}

/// Logs each start of a member whose release is too old. This node goes on serving.
pub(super) async fn report_older_members(node: Arc<ClusterNode>) {
    let mut checked_runs = BTreeMap::new();
    while node.cluster_version() < OLDEST_PEER_VERSION {
        sleep(MEMBER_POLL).await;
        for (id, report) in node.reports() {
            if checked_runs.get(&id) != Some(&report.run)
                && let Some(release) = ask(&node, id, TIMEOUT).await
            {
                checked_runs.insert(id, report.run);
                check_member(id, &release).unwrap_or_else(|error| tracing::error!("{error}"));
            }
        }
    }
}

impl ClusterNode {
    /// The cluster version that the cluster has switched to.
    pub fn cluster_version(&self) -> u32 {
        self.snapshot.read().cluster_version()
    }

    /// Whether the cluster version allows `feature`.
    pub fn supports(&self, feature: Feature) -> bool {
        feature.is_in(self.cluster_version())
    }

    /// Refuses `feature` until the upgrade is finished.
    pub fn require(&self, feature: Feature) -> Result<(), NeedsUpgrade> {
        feature.require(self.cluster_version())
    }

    /// The release of every member; `None` for one that does not answer.
    #[env::boxed]
    pub async fn releases(&self) -> BTreeMap<u32, Option<Release>> {
        let of =
            |id: u32| async move { (id, if self.is_up(id) { ask(self, id, TIMEOUT).await } else { None }) };
        let ids: Vec<u32> = self.topology().members().map(|node| node.id).collect();
        join_all(ids.into_iter().map(of)).await.into_iter().collect()
    }

    /// Checks that the cluster has the newest version, or that every member is up and implements it.
    #[env::boxed]
    pub async fn check_releases(&self) -> Result<(), NodeError> {
        if self.cluster_version() >= NEWEST_VERSION {
            return Ok(());
        }
        for (id, release) in self.releases().await {
            if release.is_none_or(|release| release.newest_version < NEWEST_VERSION) {
                let why = match self.is_up(id) {
                    true => "runs an older release; upgrade it first",
                    false => "is down; start it with this release, or remove it",
                };
                return Err(NodeError::Refused(format!("node {id} {why}")));
            }
        }
        Ok(())
    }

    async fn save_version(&self) -> Result<(), NodeError> {
        let saved = self.state.lock().await.snapshot.cluster_version();
        if saved < self.cluster_version() { self.save(|_| {}).await } else { Ok(()) }
    }
}

impl Ownership {
    /// Switches the cluster to the newest version, if every member is up and implements it.
    #[env::boxed]
    pub async fn finish_upgrade(&self) -> Result<(), NodeError> {
        let node = self.node();
        if let Some(files) = node.files.as_ref().filter(|files| files.is_in_use()) {
            if node.cluster_version() < NEWEST_VERSION {
                self.write_document(id_scan::DOCUMENT, id_scan::content(true)).await?;
            }
            files.lock().directory()?.mark_upgraded()?;
        } else if node.cluster_version() < NEWEST_VERSION {
            node.check_releases().await?;
            self.write_document(id_scan::DOCUMENT, id_scan::content(true)).await?;
            self.write_document(VERSION_DOCUMENT, snapshot::encode(&NEWEST_VERSION)).await?;
            node.exchange_documents().await;
            // Has each node record the switch.
            node.releases().await;
        }
        self.shards().raise_to_newest().await?;
        follow_shards(node, self.shards());
        Ok(())
    }
}

/// Lets the node's drives, also those that it opens later, store what this cluster version allows.
pub(super) fn inform_drives(node: &ClusterNode, cluster_version: u32) {
    if Feature::SplitChunks.is_in(cluster_version) {
        node.settings.split_gate.open();
    }
}

/// Raises a group's shards after a switch during its tenure. [`Ownership::finish_upgrade`] raises only those of group 0.
pub(super) async fn follow_switch(node: Arc<ClusterNode>, shards: Shards) {
    while shards.cluster_version() < NEWEST_VERSION {
        sleep(SWITCH_POLL).await;
        if let Err(error) = shards.raise_cluster_version(node.cluster_version()).await {
            tracing::debug!(%error, "cannot raise the cluster version of the shards; will retry");
        }
    }
}

/// On a standalone node, the shards store the version. The document and the file `cluster` follow them.
pub(super) fn follow_shards(node: &ClusterNode, shards: &Shards) {
    let Some(files) = &node.files else { return };
    let (mut stored, version) = (files.lock(), shards.cluster_version());
    // Checked under the lock, because `cluster create` replaces the file.
    if !files.is_in_use() {
        return;
    }
    stored.publish(node, VERSION_DOCUMENT, Some(snapshot::encode(&version)));
    if Feature::SplitChunks.is_in(version)
        && let Err(error) = stored.directory().and_then(DataDirectory::mark_version_13)
    {
        tracing::warn!(%error, "cannot record the cluster version; the next start tries again");
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) -> Registration {
    node.port.register(SERVICE, Access::Nodes, Arc::new(Service(node.clone())), wire::limits())
}

struct Service(Arc<ClusterNode>);

impl Handler<AskRelease, Release> for Service {
    async fn handle(&self, _: &fabric::Peer, _: AskRelease, _: Bytes) -> (Release, Bytes) {
        // `documents::keep_saved` reports a failure, and tries again.
        let _ = self.0.save_version().await;
        (Release::own(), Bytes::new())
    }
}
