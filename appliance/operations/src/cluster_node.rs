//! The administration of a cluster, through any of its nodes.

use super::forward::{OWNER_TIMEOUT, no_owner, to_owner};
use super::{Context, control_error};
use crate::heads::Heads;
use admin::{
    Control, ControlCall, ControlError, DeleteFilesystem, ErrorKind, NodeReport, NodeState, Removal, Status,
};
use control::topology::{NodeRecord, Topology};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Instant;

/// This node as the administration interface sees it.
pub(super) struct NodeAdmin {
    context: Arc<Context>,
    started: Instant,
}

impl NodeAdmin {
    pub(super) fn new(context: Arc<Context>) -> NodeAdmin {
        NodeAdmin { context, started: Instant::now() }
    }

    /// Waits for the protocol servers, which start with the first owner.
    async fn heads(&self) -> Result<Arc<Heads>, ControlError> {
        let node = &self.context.node;
        if node.topology().layout.is_some() {
            let mut heads = self.context.heads.subscribe();
            drop(tokio::time::timeout(OWNER_TIMEOUT, heads.wait_for(Option::is_some)).await);
        }
        self.context.heads.borrow().clone().ok_or_else(|| no_owner(node))
    }

    async fn read<T: DeserializeOwned>(&self, call: ControlCall) -> Result<T, ControlError> {
        to_owner(&self.context.node, call, true).await
    }

    async fn change<T: DeserializeOwned>(&self, call: ControlCall) -> Result<T, ControlError> {
        to_owner(&self.context.node, call, false).await
    }

    /// Giving up the drive of the owner's voter ends the tenure before the owner can reply. The topology then
    /// shows whether the change `is_done`.
    async fn change_drive(
        &self,
        call: ControlCall,
        is_done: impl Fn(&Topology) -> bool,
    ) -> Result<(), ControlError> {
        let result: Result<(), ControlError> = self.change(call).await;
        if result.as_ref().is_err_and(|error| error.kind == ErrorKind::Failed) {
            let mut topology = self.context.node.watch_topology();
            if matches!(
                tokio::time::timeout(OWNER_TIMEOUT, topology.wait_for(|now| is_done(now))).await,
                Ok(Ok(_))
            ) {
                return Ok(());
            }
        }
        result
    }

    fn is_a_node(&self) -> ControlError {
        let id = self.context.node.id();
        ControlError::new(ErrorKind::Conflict, format!("this daemon is already node {id} of a cluster"))
    }
}

impl Control for NodeAdmin {
    /// This node's protocol servers, then the owner.
    fn otherwise(&self, call: ControlCall) -> admin::Answer<'_> {
        Box::pin(async move {
            let heads = self.heads().await?;
            match call.try_run(&*heads).await {
                Some(result) => result,
                None if call.operation().is_read() || matches!(call, ControlCall::fsck {}) => {
                    self.read(call).await
                }
                None => self.change(call).await,
            }
        })
    }

    async fn status(&self) -> Result<Status, ControlError> {
        let status: Status = self.read(ControlCall::status {}).await?;
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let status = Status { version, uptime_seconds: self.started.elapsed().as_secs(), ..status };
        Ok(self.heads().await?.with_addresses(status))
    }

    async fn drive_fail(&self, id: u32) -> Result<(), ControlError> {
        let drive = self.context.node.topology().drive_numbered(id).ok();
        let has_failed = |now: &Topology| drive.is_some_and(|drive| now.has_failed(drive));
        self.change_drive(ControlCall::drive_fail { id }, has_failed).await
    }

    async fn drive_replace(&self, id: u32) -> Result<(), ControlError> {
        let old = self.context.node.topology().drive_numbered(id).ok();
        let is_replaced = |now: &Topology| now.drive_numbered(id).ok() != old;
        self.change_drive(ControlCall::drive_replace { id }, is_replaced).await
    }

    async fn drive_add(&self, request: admin::AddDrive) -> Result<admin::Drive, ControlError> {
        let node = self.context.node.clone();
        crate::layout_admin::require_upgrade(node.cluster_version())?;
        self.heads().await?;
        // It runs to its end even if the caller goes away.
        let added =
            tokio::spawn(async move { node.add_drive(request.path.as_ref(), request.size).await }).await;
        let added = added.map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?;
        let drive = added.map_err(control_error)?;
        let mut topology = self.context.node.watch_topology();
        let is_in_map = |now: &Arc<Topology>| now.is(drive, cluster::DriveState::Up);
        drop(tokio::time::timeout(OWNER_TIMEOUT, topology.wait_for(is_in_map)).await);
        let id = control::topology::drive_number(drive);
        let listed = self.drives().await?.drives.into_iter().find(|drive| drive.id == id);
        listed.ok_or_else(|| {
            ControlError::new(ErrorKind::Failed, format!("drive {id} was added, but is not listed"))
        })
    }

    async fn drive_remove(&self, id: u32) -> Result<(), ControlError> {
        let drive = self.context.node.topology().drive_numbered(id).ok();
        let is_leaving = |now: &Topology| drive.is_some_and(|drive| !now.is(drive, cluster::DriveState::Up));
        self.change_drive(ControlCall::drive_remove { id }, is_leaving).await
    }

    /// Answered here, since the owner may run an older release.
    async fn upgrade_status(&self) -> Result<admin::UpgradeStatus, ControlError> {
        Ok(super::owner_api::upgrade_status(&self.context.node).await)
    }

    async fn upgrade_finish(&self) -> Result<admin::UpgradeStatus, ControlError> {
        self.context.node.check_releases().await.map_err(control_error)?;
        self.change(ControlCall::upgrade_finish {}).await
    }

    async fn placement(&self, _: String) -> Result<admin::ChunkPlaces, ControlError> {
        Err(ControlError::not_yet("explain placement in a cluster"))
    }

    async fn filesystem_delete(&self, request: DeleteFilesystem) -> Result<Removal, ControlError> {
        let delete = self.change(ControlCall::filesystem_delete { request: request.clone() });
        let removal = self.heads().await?.delete_filesystem(&request, delete).await?;
        if let Err(error) = self.context.mount_tokens.revoke_all_of(request.name).await {
            tracing::warn!(%error, "the mount tokens of a deleted filesystem stay listed; they open nothing");
        }
        Ok(removal)
    }

    async fn mount_tokens(&self) -> Result<admin::MountTokens, ControlError> {
        Ok(self.context.mount_tokens.list())
    }

    async fn mount_token_create(
        &self,
        request: admin::CreateMountToken,
    ) -> Result<admin::MountTokenReport, ControlError> {
        let heads = self.heads().await?;
        self.context.mount_tokens.create(&**heads.files.unconfined(), &*self.context.random, request).await
    }

    async fn mount_token_revoke(&self, name: String) -> Result<(), ControlError> {
        self.context.mount_tokens.revoke(name).await
    }

    async fn cluster_create(&self, _: admin::CreateCluster) -> Result<NodeReport, ControlError> {
        Err(self.is_a_node())
    }

    async fn cluster_join(&self, _: admin::JoinCluster) -> Result<NodeReport, ControlError> {
        Err(self.is_a_node())
    }

    async fn cluster_token(&self) -> Result<admin::JoinTokenReport, ControlError> {
        let (token, expires) = self.context.node.issue_join_token().await.map_err(control_error)?;
        Ok(admin::JoinTokenReport { token: token.to_string(), expires })
    }

    async fn cluster_owners(&self) -> Result<admin::OwnersReport, ControlError> {
        let node = &self.context.node;
        Ok(admin::OwnersReport {
            wanted: node.owner_count().to_string(),
            owners: super::owner_api::owners(node),
        })
    }

    async fn cluster_owners_set(
        &self,
        request: admin::SetOwners,
    ) -> Result<admin::OwnersReport, ControlError> {
        let count =
            request.owners.parse().map_err(|why: String| ControlError::new(ErrorKind::Invalid, why))?;
        self.context.node.set_owner_count(count).await.map_err(control_error)?;
        self.cluster_owners().await
    }

    async fn nodes(&self) -> Result<admin::Nodes, ControlError> {
        let node = &self.context.node;
        let (topology, owner, shards) = (node.topology(), node.owner(), node.shards_by_node());
        let report = |member: &NodeRecord| NodeReport {
            id: member.id,
            address: member.address.ip().to_string(),
            port: Some(member.address.port()),
            state: if node.is_up(member.id) { NodeState::Up } else { NodeState::Down },
            domain: member.label.clone(),
            owner: owner == Some(member.id),
            shards: shards.get(&member.id).copied().unwrap_or(0),
            voter: topology.voter_of(member.id).is_some(),
        };
        Ok(admin::Nodes { nodes: topology.members().map(report).collect() })
    }

    async fn node_remove(&self, id: u32) -> Result<(), ControlError> {
        let forming = self.context.node.topology().layout.is_none();
        match forming {
            true => self.context.node.remove_while_forming(id).await.map_err(control_error),
            false => self.change(ControlCall::node_remove { id }).await,
        }
    }

    async fn addresses(&self) -> Result<admin::Addresses, ControlError> {
        self.context.addresses.list()
    }

    async fn address_add(&self, request: admin::AddAddress) -> Result<admin::AddressReport, ControlError> {
        self.heads().await?;
        self.context.addresses.add(request).await
    }

    async fn address_remove(&self, ip: String) -> Result<(), ControlError> {
        self.context.addresses.remove(&ip).await
    }
}
