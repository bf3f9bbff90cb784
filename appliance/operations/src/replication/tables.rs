//! The stored settings of sources and replicas. Format: docs/formats/replication-settings.md.

use super::{internal, transport};
use admin::errors::{conflict, invalid};
use admin::{ControlError, ReplicaPolicy, SetReplication};
use bytes::Bytes;
use control::documents::Documents;
use control::tokens::ReplicationToken;
use env::SpawnOn;
use heads::{Heads, TenantHeads};
use node::cluster_node::{ClusterNode, Standalone};
use serde::{Deserialize, Serialize};
use settings::snapshots::LOCK_SECONDS_MAX;
use settings::table::{Table, TableError};
use settings::table_file;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};
use types::FsId;

pub(super) const DAY: u64 = 86_400;
/// Of sources, and of replicas.
const ROWS_MAX: usize = 64;
const HOSTS_MAX: usize = 8;
const HOST_BYTES_MAX: usize = 260;
const BANDWIDTH_MIN: u64 = 64 << 10;
/// The settings of all replicas together. A joining node gets all documents in one message of at most 8 MiB.
const CARRIED_BYTES_MAX: usize = 2 << 20;

/// A filesystem that is sent.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SourceRow {
    pub(super) filesystem: String,
    pub(super) filesystem_id: u32,
    pub(super) to: Vec<String>,
    pub(super) token: String,
    pub(super) every_seconds: u64,
    pub(super) bandwidth: u64,
    pub(super) alert_seconds: u64,
    pub(super) users: bool,
    pub(super) paused: bool,
    /// The newest snapshot that the receiver has confirmed.
    pub(super) confirmed: Option<String>,
    /// When that was taken; at first, when this row was made.
    pub(super) since: i64,
}

impl SourceRow {
    pub(super) fn new(filesystem: String, fs: FsId, since: i64) -> SourceRow {
        SourceRow { filesystem, filesystem_id: fs.0, every_seconds: 300, since, ..SourceRow::default() }
    }

    pub(super) fn fs(&self) -> FsId {
        FsId(self.filesystem_id)
    }

    /// Whether both tokens are for one replica. Their trust anchors may differ.
    pub(super) fn shares_token_with(&self, other: &SourceRow) -> bool {
        let credentials = |row: &SourceRow| row.token.parse::<ReplicationToken>().ok().map(|token| token.0);
        credentials(self).is_some_and(|own| Some(own) == credentials(other))
    }

    pub(super) fn change(&mut self, request: SetReplication) -> Result<(), ControlError> {
        if let Some(token) = request.token {
            // It may be that of another replica.
            (self.token, self.confirmed) = (token.0.trim().to_owned(), None);
        }
        if let Some(to) = request.to {
            self.to = to;
        }
        self.every_seconds = request.every_seconds.unwrap_or(self.every_seconds);
        self.bandwidth = request.bandwidth.unwrap_or(self.bandwidth);
        self.alert_seconds = request.alert_seconds.unwrap_or(self.alert_seconds);
        self.users = request.users.unwrap_or(self.users);
        self.paused = request.paused.unwrap_or(self.paused);
        let is_host = |host: &String| {
            (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if !(1..=HOSTS_MAX).contains(&self.to.len()) || !self.to.iter().all(is_host) {
            return Err(invalid(format!(
                "name 1 to {HOSTS_MAX} nodes of the receiver, each as HOST or HOST:PORT"
            )));
        }
        if !(60..=366 * DAY).contains(&self.every_seconds) {
            return Err(invalid("the time between snapshots is from a minute to a year"));
        }
        if (1..BANDWIDTH_MIN).contains(&self.bandwidth) {
            return Err(invalid("the lowest limit on bandwidth is 64K"));
        }
        Ok(())
    }
}

/// A filesystem that is or was a replica.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReplicaRow {
    pub(super) filesystem_id: u32,
    /// The fingerprint of its token's key; `None` after revocation or promotion.
    pub(super) key: Option<[u8; 32]>,
    /// When that token was issued.
    pub(super) since: i64,
    pub(super) keep_seconds: u64,
    pub(super) keep_daily_seconds: u64,
    pub(super) lock_seconds: u64,
    pub(super) alert_seconds: u64,
}

impl Default for ReplicaRow {
    fn default() -> ReplicaRow {
        ReplicaRow {
            filesystem_id: 0,
            key: None,
            since: 0,
            keep_seconds: DAY,
            keep_daily_seconds: 30 * DAY,
            lock_seconds: 0,
            alert_seconds: DAY,
        }
    }
}

impl ReplicaRow {
    pub(super) fn fs(&self) -> FsId {
        FsId(self.filesystem_id)
    }

    pub(super) fn with(mut self, policy: ReplicaPolicy) -> Result<ReplicaRow, ControlError> {
        for (field, given) in [
            (&mut self.keep_seconds, policy.keep_seconds),
            (&mut self.keep_daily_seconds, policy.keep_daily_seconds),
            (&mut self.lock_seconds, policy.lock_seconds),
            (&mut self.alert_seconds, policy.alert_seconds),
        ] {
            if given > Some(LOCK_SECONDS_MAX) {
                return Err(invalid("a duration is at most 100 years"));
            }
            *field = given.unwrap_or(*field);
        }
        Ok(self)
    }

    pub(super) fn policy(&self) -> ReplicaPolicy {
        ReplicaPolicy {
            keep_seconds: Some(self.keep_seconds),
            keep_daily_seconds: Some(self.keep_daily_seconds),
            lock_seconds: Some(self.lock_seconds),
            alert_seconds: Some(self.alert_seconds),
        }
    }
}

/// Refuses a further row in a table that has `rows`.
pub(super) fn check_room(rows: usize) -> Result<(), ControlError> {
    if rows >= ROWS_MAX {
        return Err(conflict(format!(
            "a cluster sends at most {ROWS_MAX} filesystems, and receives as many"
        )));
    }
    Ok(())
}

/// What every node has of replication: the tables, and the service that admits senders.
pub struct ReplicationNode {
    pub(super) node: Arc<ClusterNode>,
    pub(super) sources: Arc<Table<SourceRow>>,
    pub(super) replicas: Arc<Table<ReplicaRow>>,
    standalone: Option<Arc<Standalone>>,
    heads: watch::Receiver<Option<Arc<TenantHeads>>>,
    /// Held while the settings of a replica are stored.
    storing: Mutex<()>,
    _service: fabric::Registration,
}

fn carried_document(fs: FsId) -> String {
    format!("replica-settings-{}", fs.0)
}

impl ReplicationNode {
    /// Loads the tables from the documents of `node`.
    pub fn open(
        node: Arc<ClusterNode>,
        standalone: Option<Arc<Standalone>>,
        heads: watch::Receiver<Option<Arc<TenantHeads>>>,
    ) -> Result<Arc<ReplicationNode>, TableError> {
        let sources =
            Table::<SourceRow>::replicated(node.clone(), table_file::format("replications"), Vec::new())?;
        let replicas =
            Table::<ReplicaRow>::replicated(node.clone(), table_file::format("replicas"), Vec::new())?;
        for row in replicas.rows() {
            if let Err(error) = Documents::load(&*node, &carried_document(row.fs())) {
                tracing::warn!(%error, filesystem = row.filesystem_id, "cannot read the settings that came with a replica");
            }
        }
        let _service = transport::admit_senders(&node, replicas.clone());
        Ok(Arc::new(ReplicationNode {
            node,
            sources,
            replicas,
            standalone,
            heads,
            storing: Mutex::new(()),
            _service,
        }))
    }

    /// Whether any sender may connect.
    pub fn has_tokens(&self) -> bool {
        self.replicas.rows().iter().any(|row| row.key.is_some())
    }

    /// Opens a single node's cluster port, which outlives the caller's tenure.
    pub(super) async fn open_port(&self) -> Result<(), ControlError> {
        let Some(standalone) = self.standalone.clone().filter(|_| self.node.is_standalone()) else {
            return Ok(());
        };
        let opening = self
            .node
            .runtime()
            .spawn_boxed(async move { standalone.serve_tokens().await.map_err(crate::control_error) });
        opening.await.map_err(internal)?
    }

    /// The protocol servers of all tenants, once they have started.
    pub(crate) fn tenants(&self) -> Option<Arc<TenantHeads>> {
        self.heads.borrow().clone()
    }

    /// The protocol servers of a filesystem's tenant.
    pub(super) async fn heads_of(&self, filesystem: &str) -> Result<Arc<Heads>, ControlError> {
        let mut heads = self.heads.clone();
        drop(tokio::time::timeout(crate::forward::OWNER_TIMEOUT, heads.wait_for(Option::is_some)).await);
        let found = heads.borrow().as_ref().and_then(|all| all.heads_of(vfs::tenant::of(filesystem)));
        found.ok_or_else(|| conflict("the first owner does not serve this tenant yet"))
    }

    pub(super) fn source(&self, fs: FsId) -> Option<SourceRow> {
        self.sources.rows().into_iter().find(|row| row.fs() == fs)
    }

    pub(super) fn replica(&self, fs: FsId) -> Option<ReplicaRow> {
        self.replicas.rows().into_iter().find(|row| row.fs() == fs)
    }

    /// Replaces, adds or removes the row of a source by what `change` makes of it.
    pub(super) async fn change_source(
        &self,
        fs: FsId,
        change: Box<SourceChange>,
    ) -> Result<(), ControlError> {
        let update = move |rows: &mut Vec<SourceRow>| {
            let old = rows.iter().position(|row| row.fs() == fs).map(|at| rows.remove(at));
            rows.extend(change(old)?);
            Ok(())
        };
        self.sources.update(update).await
    }

    pub(super) async fn remove_source(&self, fs: FsId) -> Result<(), ControlError> {
        if self.source(fs).is_none() {
            return Ok(());
        }
        self.change_source(fs, Box::new(|_| Ok(None))).await
    }

    pub(super) async fn put_replica(&self, fs: FsId, row: Option<ReplicaRow>) -> Result<(), ControlError> {
        let update = move |rows: &mut Vec<ReplicaRow>| {
            rows.retain(|other| other.fs() != fs);
            rows.extend(row.clone());
            Ok(())
        };
        self.replicas.update(update).await
    }

    pub(super) async fn remove_replica(&self, fs: FsId) -> Result<(), ControlError> {
        if self.replica(fs).is_none() {
            return Ok(());
        }
        self.put_carried(fs, Bytes::new()).await?;
        self.put_replica(fs, None).await
    }

    /// The stored settings that came with a replica; empty if none did.
    pub(super) fn carried(&self, fs: FsId) -> Bytes {
        Documents::get(&*self.node, &carried_document(fs)).map(|it| it.content).unwrap_or_default()
    }

    /// Refuses settings that do not fit beside those of the other replicas.
    pub(super) fn check_carried(&self, fs: FsId, content: &[u8]) -> Result<(), ControlError> {
        let others: usize = self
            .replicas
            .rows()
            .iter()
            .filter(|row| row.fs() != fs)
            .map(|row| self.carried(row.fs()).len())
            .sum();
        if content.len() > CARRIED_BYTES_MAX.saturating_sub(others) {
            return Err(conflict(format!("those of all replicas exceed {} MiB", CARRIED_BYTES_MAX >> 20)));
        }
        Ok(())
    }

    pub(super) async fn put_carried(&self, fs: FsId, content: Bytes) -> Result<(), ControlError> {
        if self.carried(fs) == content {
            return Ok(());
        }
        let _one = self.storing.lock().await;
        self.check_carried(fs, &content)?;
        let documents: &dyn Documents = &*self.node;
        let name = carried_document(fs);
        documents.load(&name).map_err(internal)?;
        let version = documents.get(&name).map_or(0, |it| it.version);
        documents.put(&name, version, content).await.map_err(internal)
    }
}

type SourceChange = dyn Fn(Option<SourceRow>) -> Result<Option<SourceRow>, ControlError> + Send;
