//! The ways back for a cluster without an owner: after the loss of its majority, and after a change of addresses.

use crate::errors::control_error;
use crate::forward::to_owner;
use admin::{ConfirmRecovery, ControlCall, ControlError, ErrorKind, FsckReport, RecoverCluster};
use node::cluster_node::{ClusterNode, RecoveryPlan};
use std::net::SocketAddr;
use std::sync::Arc;
use types::Feature;

/// The name of a caller on the daemon's Unix socket.
const LOCAL_CALLER: &str = "(socket)";

pub(crate) async fn plan(node: &ClusterNode) -> Result<admin::RecoveryPlan, ControlError> {
    Ok(report(node, node.plan_recovery().await.map_err(control_error)?))
}

pub(crate) async fn recover(
    node: &Arc<ClusterNode>,
    request: RecoverCluster,
) -> Result<admin::RecoveryPlan, ControlError> {
    // Without an owner, this node cannot know whether a login or a token has been revoked.
    if admin::caller().is_none_or(|caller| caller.name != LOCAL_CALLER) {
        let why = "run `plexus cluster recover` as root on the surviving voter itself";
        return Err(ControlError::new(ErrorKind::Denied, why));
    }
    // It runs to its end even if the caller goes away.
    let recovered = env::spawn(node.clone().recover(request.lost_nodes.into_iter().collect())).await;
    let recovered = recovered.map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?;
    Ok(report(node, recovered.map_err(control_error)?))
}

pub(crate) async fn confirm(
    node: &ClusterNode,
    request: ConfirmRecovery,
) -> Result<FsckReport, ControlError> {
    if !node.has_unconfirmed_recovery() {
        return Err(ControlError::new(ErrorKind::Conflict, "no recovery waits for confirmation"));
    }
    let report: FsckReport = to_owner(node, ControlCall::fsck {}).await?;
    if report.damage.is_empty() || request.accept_damage {
        node.confirm_recovery().await.map_err(control_error)?;
    }
    Ok(report)
}

pub(crate) async fn locate(node: &ClusterNode, id: u32, text: &str) -> Result<(), ControlError> {
    let port = node.topology().node(id).map_or(0, |known| known.address.port());
    let invalid =
        |_| ControlError::new(ErrorKind::Invalid, format!("{text:?} is no address: write IP or IP:PORT"));
    let address =
        text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, port))).map_err(invalid)?;
    node.locate(id, address).await.map_err(control_error)
}

fn report(
    node: &ClusterNode,
    RecoveryPlan { recovery, groups, lost_groups, survivors, .. }: RecoveryPlan,
) -> admin::RecoveryPlan {
    let (id, lost_nodes) = (node.id(), Vec::from_iter(recovery.lost_nodes));
    let removal =
        |lost| format!("Node {lost} is removed for good, with the data on its drives. It must stay off.");
    let mut warnings: Vec<String> = lost_nodes.iter().map(removal).collect();
    let loss = "are lost, even synced ones. Files that they changed may be damaged.";
    if survivors.is_empty() {
        warnings.push(format!("Changes that node {id} has not received {loss}"));
    }
    for (group, voter) in survivors {
        let id = control::topology::node_of_voter(voter.id);
        warnings.push(format!("Changes in shard group {group} that node {id} has not received {loss}"));
    }
    warnings.push("Revocations may be lost too: deleted users, keys and tokens, and old passwords and permissions, may work again.".to_owned());
    if lost_groups > 0 {
        warnings.push(format!(
            "{lost_groups} of {groups} stripe groups lack more chunks than their parity covers. Their data cannot be read."
        ));
    }
    if !node.supports(Feature::Recovery) {
        warnings.push("The upgrade is finished, so older releases cannot run afterwards.".to_owned());
    }
    admin::RecoveryPlan { node: id, lost_nodes, warnings }
}
