//! Admits a node to a volume, by an export or a mount token, and fences it when it is detached.
//!
//! Nodes are compared by name, because Kubernetes detaches with the address that a node has by then.

use crate::api::{Api, found, lacks};
use crate::busy::Busy;
use crate::checks::{self, required};
use crate::class::Class;
use crate::wire::{ControllerPublishRequest, ControllerPublishResponse, ControllerUnpublishRequest, Map};
use crate::{names, records, sealing};
use reqwest::Method;
use serde_json::json;
use std::path::Path;
use tonic::{Result, Status};

/// The entry of the publish context that has the [`names::export_tag`], if the node has an export of its own.
pub(crate) const EXPORT_TAG: &str = "export-tag";

/// The directory of records that has a file for each attached node.
pub(crate) fn directory(volume: &str) -> String {
    format!("nodes-{volume}")
}

fn node_name(id: &str) -> &str {
    names::node(id).map_or(id, |(name, _)| name)
}

pub(crate) async fn attach(
    request: ControllerPublishRequest,
    key_file: Option<&Path>,
) -> Result<ControllerPublishResponse> {
    let id = required("the volume id", &request.volume_id)?;
    let node = required("the node id", &request.node_id)?;
    let access = checks::access(request.volume_capability.as_ref())?;
    let (name, _) =
        names::node(node).ok_or_else(|| Status::not_found(format!("there is no node {node:?}")))?;
    let _busy = Busy::volume(id)?;
    let api = &Api::connect(&request.secrets).await?;
    let class = Class::parse(&records::volume(api, id).await?.parameters)?;
    let directory = directory(id);
    let (own, mut nodes): (Vec<_>, Vec<_>) =
        records::list(api, &directory).await?.into_iter().partition(|it| node_name(it) == name);
    if let Some(other) = nodes.first().filter(|_| access.single_node) {
        return Err(Status::failed_precondition(format!("volume {id} is attached to {other}")));
    }
    let record = format!("{directory}/{node}");
    let mut own = own.first();
    // The token was revoked by hand or by an interrupted detachment, or the record is from a backup.
    if let Some(old) = own.filter(|_| class.fuse)
        && !api
            .list("mount-tokens", "tokens")
            .await?
            .iter()
            .any(|it| it["name"] == names::mount_token(id, name))
    {
        records::remove(api, &format!("{directory}/{old}")).await?;
        own = None;
    }
    match own {
        Some(old) if old == node => {}
        Some(old) => records::rename(api, &format!("{directory}/{old}"), &record).await?,
        None => {
            records::ensure_private_directory(api, &directory).await?;
            let token = if class.fuse { new_token(api, id, name).await? } else { String::new() };
            records::create(api, &record, token).await?;
        }
    }
    let publish_context = if class.fuse {
        // Plexus shows a token only once, and a repeated call must not replace one that is in use.
        let token = records::read(api, &record)
            .await?
            .ok_or_else(|| Status::aborted("the node was detached meanwhile"))?;
        sealing::seal(key_file, id, token)?
    } else if access.single_node && !class.clients.is_empty() {
        // Addresses do not tell these nodes apart. File handles do, because each names its export.
        export(api, id, &names::own_export(id, name), &class.clients).await?;
        Map::from([(EXPORT_TAG.to_owned(), names::export_tag(id, name))])
    } else {
        nodes.push(node.into());
        let clients = if class.clients.is_empty() { addresses(&nodes) } else { class.clients };
        export(api, id, &format!("/{id}"), &clients).await?;
        Map::new()
    };
    Ok(ControllerPublishResponse { publish_context })
}

/// Without a node id, it detaches all nodes.
pub(crate) async fn detach(request: ControllerUnpublishRequest) -> Result<()> {
    let id = required("the volume id", &request.volume_id)?;
    let name = node_name(&request.node_id);
    let _busy = Busy::volume(id)?;
    let api = &Api::connect(&request.secrets).await?;
    let Some(record) = found(records::volume(api, id).await)? else {
        return records::confirm_deleted(api, id).await;
    };
    let (class, directory) = (Class::parse(&record.parameters)?, directory(id));
    let (leaving, staying): (Vec<_>, Vec<_>) = records::list(api, &directory)
        .await?
        .into_iter()
        .partition(|it| name.is_empty() || node_name(it) == name);
    let detached: Vec<&str> =
        if name.is_empty() { leaving.iter().map(|it| node_name(it)).collect() } else { vec![name] };
    if class.fuse {
        for name in detached {
            revoke(api, id, name).await?;
        }
    } else if class.clients.is_empty() {
        // The filesystem may have been deleted by hand.
        found(export(api, id, &format!("/{id}"), &addresses(&staying)).await)?;
    } else {
        // First, because deleting the shared export briefly creates it, and the tenant may be at its limit.
        delete_own_exports(api, id, &detached).await?;
        if staying.is_empty() {
            export(api, id, &format!("/{id}"), &[]).await?;
            // The node of Plexus may have received them only with that change.
            delete_own_exports(api, id, &detached).await?;
        }
    }
    fence(api, id).await?;
    // Only now may another node become the single writer.
    for node in leaving {
        records::remove(api, &format!("{directory}/{node}")).await?;
    }
    Ok(())
}

/// Waits until no late write of a detached node can take effect. Kubernetes does not say whether it detaches by force,
/// so no detachment passes without a fence. Only servers of earlier releases refuse one.
async fn fence(api: &Api, volume: &str) -> Result<()> {
    match api.send(Method::POST, &format!("filesystems/{volume}/fence"), String::new()).await {
        Err(error) if error.message().contains("there is no such route") => Err(Status::failed_precondition(
            "this release of Plexus cannot fence a machine: upgrade the nodes",
        )),
        // The filesystem may have been deleted by hand.
        reply => found(reply).map(drop),
    }
}

async fn revoke(api: &Api, volume: &str, node_name: &str) -> Result<()> {
    api.delete(&format!("mount-tokens/{}", names::mount_token(volume, node_name))).await
}

async fn new_token(api: &Api, volume: &str, node_name: &str) -> Result<String> {
    // An interrupted call may have left one that no node has received.
    revoke(api, volume, node_name).await?;
    let name = names::mount_token(volume, node_name);
    let body = json!({ "name": name, "filesystem": volume, "no_root_squash": true });
    api.post("mount-tokens", body).await?["token"].as_str().map(str::to_owned).ok_or_else(|| lacks("token"))
}

async fn delete_own_exports(api: &Api, volume: &str, node_names: &[&str]) -> Result<()> {
    for name in node_names {
        api.delete(&format!("exports?path={}", names::own_export(volume, name))).await?;
    }
    Ok(())
}

fn addresses(nodes: &[String]) -> Vec<String> {
    nodes.iter().filter_map(|it| Some(names::node(it)?.1.to_string())).collect()
}

/// Without `clients`, it deletes the export.
async fn export(api: &Api, volume: &str, path: &str, clients: &[String]) -> Result<()> {
    if clients.is_empty() {
        // A node of Plexus that has yet to receive the export would not delete it. A change makes it catch up.
        found(api.put("exports", json!({ "path": path, "filesystem": volume, "clients": [] })).await)?;
        return api.delete(&format!("exports?path={path}")).await;
    }
    let body = json!({
        "path": path, "filesystem": volume, "clients": clients, "squash": "none", "ports": "privileged",
    });
    api.put("exports", body).await
}
