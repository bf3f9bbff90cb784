//! Snapshots. In CSI they outlive their volume, so its filesystem stays until the last one is deleted.

use crate::api::{Api, found, lacks};
use crate::busy::Busy;
use crate::checks::required;
use crate::records::{self, SnapshotRecord};
use crate::wire::{CreateSnapshotRequest, CreateSnapshotResponse, DeleteRequest, Snapshot, Timestamp};
use crate::{names, volumes};
use serde_json::json;
use tonic::{Result, Status};

const PREFIX: &str = "csi-";

/// The name that a snapshot has in Plexus.
pub(crate) fn name(id: &str) -> String {
    format!("{PREFIX}{id}")
}

pub(crate) async fn any_of(api: &Api, volume: &str) -> Result<bool> {
    let all = found(api.list(&format!("filesystems/{volume}/snapshots"), "snapshots").await)?;
    Ok(all
        .iter()
        .flatten()
        .filter_map(|it| it["name"].as_str()?.strip_prefix(PREFIX))
        .any(|id| names::key_of(id).is_some()))
}

/// Takes a snapshot unless it exists, and returns its time.
pub(crate) async fn take(api: &Api, volume: &str, name: &str) -> Result<i64> {
    let route = format!("filesystems/{volume}/snapshots");
    let report = match api.list(&route, "snapshots").await?.into_iter().find(|it| it["name"] == name) {
        Some(report) => report,
        None => api.post(&route, json!({ "name": name })).await?,
    };
    report["created"].as_i64().ok_or_else(|| lacks("created"))
}

pub(crate) async fn create(request: CreateSnapshotRequest) -> Result<CreateSnapshotResponse> {
    let key = names::key(required("the name", &request.name)?);
    let volume = required("the source volume id", &request.source_volume_id)?;
    let _busy = (Busy::mark(format!("snapshot {key}"))?, Busy::volume(volume)?);
    let api = &Api::connect(&request.secrets).await?;
    let record_name = format!("snapshot-{key}");
    let record = match records::load::<SnapshotRecord>(api, &record_name).await? {
        Some(record) if record.volume == volume => record,
        Some(_) => return Err(Status::already_exists(format!("another volume has the snapshot {key}"))),
        None => {
            let volume = records::volume(api, volume).await?.id;
            let record = SnapshotRecord {
                id: names::new_id(&key, &api.tenant)?,
                size_bytes: volumes::size(api, &volume).await?,
                volume,
            };
            records::create(api, &record_name, json!(record).to_string()).await?;
            record
        }
    };
    let seconds = take(api, volume, &name(&record.id)).await?;
    let snapshot = Snapshot {
        size_bytes: record.size_bytes,
        snapshot_id: record.id,
        source_volume_id: record.volume,
        creation_time: Some(Timestamp { seconds }),
        ready_to_use: true,
    };
    Ok(CreateSnapshotResponse { snapshot: Some(snapshot) })
}

pub(crate) async fn delete(request: DeleteRequest) -> Result<()> {
    let id = required("the snapshot id", &request.id)?;
    let Some(key) = names::key_of(id) else { return Ok(()) };
    let _snapshot = Busy::mark(format!("snapshot {key}"))?;
    let api = &Api::connect(&request.secrets).await?;
    let Some(SnapshotRecord { volume, .. }) = found(records::snapshot(api, id).await)? else {
        return records::confirm_deleted(api, id).await;
    };
    let _volume = Busy::volume(&volume)?;
    api.delete(&format!("filesystems/{volume}/snapshots/{}", name(id))).await?;
    volumes::collect(api, &volume).await?;
    records::remove(api, &format!("snapshot-{key}")).await
}
