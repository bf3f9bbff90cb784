//! Creates, grows and deletes volumes. A volume is a filesystem, and its size is that filesystem's quota.

use crate::api::{Api, found, lacks};
use crate::busy::Busy;
use crate::checks::{self, required};
use crate::class::Class;
use crate::records::{self, Source, VolumeRecord};
use crate::wire::{
    Confirmed, CreateVolumeRequest, CreateVolumeResponse, DeleteRequest, ExpandRequest, ExpandResponse,
    ValidateRequest, ValidateResponse, Volume,
};
use crate::{attachments, names, snapshots};
use serde_json::{Value, json};
use tonic::{Code, Result, Status};

const DEFAULT_BYTES: i64 = 1 << 30;

pub(crate) async fn create(request: CreateVolumeRequest) -> Result<CreateVolumeResponse> {
    let key = names::key(required("the name", &request.name)?);
    checks::all_supported(&request.volume_capabilities)?;
    let sizes @ (least, most) = checks::sizes(request.capacity_range)?;
    let class = Class::parse(&request.parameters)?;
    let source = match request.volume_content_source.as_ref().map(|it| (&it.snapshot, &it.volume)) {
        None => None,
        Some((Some(snapshot), None)) => Some(Source::Snapshot(snapshot.id.clone())),
        Some((None, Some(volume))) => Some(Source::Volume(volume.id.clone())),
        Some(_) => return Err(Status::invalid_argument("the source must be a snapshot or a volume")),
    };
    let _busy = Busy::volume(&key)?;
    let api = &Api::connect(&request.secrets).await?;
    let name = format!("volume-{key}");
    let differs =
        || Status::already_exists(format!("volume {key} exists with another size, source or class"));
    let mut record = match records::load::<VolumeRecord>(api, &name).await? {
        Some(record) if record.source == source && Class::parse(&record.parameters)? == class => record,
        Some(_) => return Err(differs()),
        None => {
            let record = VolumeRecord {
                id: names::new_id(&key, &api.tenant)?,
                filesystem_id: None,
                parameters: request.parameters,
                source,
            };
            records::ensure_root(api).await?;
            records::create(api, &name, json!(record).to_string()).await?;
            record
        }
    };
    if record.filesystem_id.is_none() {
        let built = build(api, &record, &class, sizes).await;
        // After a refusal the caller may never come back. No caller has seen the id, so no pod has used the volume.
        if built.as_ref().is_err_and(|error| error.code() != Code::Unavailable)
            && records::volume(api, &record.id).await?.filesystem_id.is_none()
        {
            destroy(api, &name, &record).await?;
        }
        record.filesystem_id = Some(built?);
        records::replace(api, &name, json!(record))
            .await
            .map_err(|error| Status::unavailable(error.message()))?;
    }
    let capacity_bytes = size(api, &record.id).await?;
    if !(least..=most).contains(&capacity_bytes) {
        return Err(differs());
    }
    let (volume_id, volume_context, content_source) =
        (record.id, record.parameters, request.volume_content_source);
    Ok(CreateVolumeResponse {
        volume: Some(Volume { capacity_bytes, volume_id, volume_context, content_source }),
    })
}

/// Does the steps that an interrupted call has left, and returns the number of the filesystem.
async fn build(api: &Api, record: &VolumeRecord, class: &Class, (least, most): (i64, i64)) -> Result<u64> {
    let id = &record.id;
    let (origin, source_bytes) = match &record.source {
        None => (None, 0),
        Some(Source::Snapshot(snapshot)) => {
            let snapshot = records::snapshot(api, snapshot).await?;
            (Some((snapshot.volume, snapshots::name(&snapshot.id))), snapshot.size_bytes)
        }
        Some(Source::Volume(volume)) => {
            (Some((records::volume(api, volume).await?.id, format!("clone-{id}"))), size(api, volume).await?)
        }
    };
    if source_bytes > most {
        return Err(Status::out_of_range(format!("the source has a size of {source_bytes} bytes")));
    }
    let report = match (filesystem(api, id).await?, origin) {
        (Some(report), _) => report,
        (None, None) => {
            let body = json!({ "name": id, "compression": class.compression, "encrypted": class.encrypted });
            api.post("filesystems", body).await?
        }
        (None, Some((volume, snapshot))) => {
            if class.encrypted
                && filesystem(api, &volume).await?.is_some_and(|it| it["encoding"]["encrypted"] != true)
            {
                return Err(Status::invalid_argument("an encrypted volume needs an encrypted source"));
            }
            if matches!(record.source, Some(Source::Volume(_))) {
                snapshots::take(api, &volume, &snapshot).await?;
            }
            api.post(&format!("filesystems/{volume}/snapshots/{snapshot}/clones"), json!({ "name": id }))
                .await?
        }
    };
    delete_clone_snapshot(api, record).await?;
    let bytes = least.max(source_bytes);
    set_size(api, id, if bytes == 0 { DEFAULT_BYTES.min(most) } else { bytes }).await?;
    report["id"].as_u64().ok_or_else(|| lacks("id"))
}

/// Deletes the temporary snapshot from which a volume was cloned.
async fn delete_clone_snapshot(api: &Api, record: &VolumeRecord) -> Result<()> {
    match &record.source {
        Some(Source::Volume(origin)) if record.filesystem_id.is_none() && names::key_of(origin).is_some() => {
            api.delete(&format!("filesystems/{origin}/snapshots/clone-{}", record.id)).await
        }
        _ => Ok(()),
    }
}

async fn filesystem(api: &Api, name: &str) -> Result<Option<Value>> {
    Ok(api.list("filesystems", "filesystems").await?.into_iter().find(|it| it["name"] == name))
}

async fn quota(api: &Api, id: &str) -> Result<Value> {
    let quotas = api.list(&format!("filesystems/{id}/quotas"), "quotas").await?;
    Ok(quotas.into_iter().find(|it| it["kind"] == "filesystem").unwrap_or_default())
}

/// Returns 0, which CSI reads as unknown, if an administrator has removed the quota.
pub(crate) async fn size(api: &Api, id: &str) -> Result<i64> {
    Ok(quota(api, id).await?["bytes"]["hard"].as_i64().unwrap_or(0))
}

/// Keeps the other limits that an administrator may have set.
async fn set_size(api: &Api, id: &str, bytes: i64) -> Result<()> {
    let old = quota(api, id).await?;
    let has_soft_limit = old["bytes"]["soft"].is_number() || old["files"]["soft"].is_number();
    let limits = json!({
        "bytes": bytes,
        "soft_bytes": old["bytes"]["soft"],
        "files": old["files"]["hard"],
        "soft_files": old["files"]["soft"],
        "grace_seconds": has_soft_limit.then_some(&old["grace_seconds"]),
    });
    api.put(&format!("filesystems/{id}/quotas"), json!({ "limits": limits })).await
}

pub(crate) async fn expand(request: ExpandRequest) -> Result<ExpandResponse> {
    let id = required("the volume id", &request.volume_id)?;
    if request.capacity_range.is_none() {
        return Err(Status::invalid_argument("the capacity range is missing"));
    }
    let (least, most) = checks::sizes(request.capacity_range)?;
    let _busy = Busy::volume(id)?;
    let api = &Api::connect(&request.secrets).await?;
    records::volume(api, id).await?;
    let bytes = size(api, id).await?;
    if bytes > most {
        return Err(Status::out_of_range(format!("volume {id} has {bytes} bytes, and cannot shrink")));
    }
    if bytes < least {
        set_size(api, id, least).await?;
    }
    Ok(ExpandResponse { capacity_bytes: bytes.max(least) })
}

pub(crate) async fn validate(request: ValidateRequest) -> Result<ValidateResponse> {
    let ValidateRequest { volume_id, volume_capabilities, secrets } = request;
    required("the volume id", &volume_id)?;
    let reply = match checks::all_supported(&volume_capabilities) {
        Ok(()) => {
            ValidateResponse { confirmed: Some(Confirmed { volume_capabilities }), message: String::new() }
        }
        Err(error) if volume_capabilities.is_empty() => return Err(error),
        Err(error) => ValidateResponse { confirmed: None, message: error.message().into() },
    };
    records::volume(&Api::connect(&secrets).await?, &volume_id).await?;
    Ok(reply)
}

/// An id without a record names no volume, whatever filesystems there are, so nothing is deleted for it.
pub(crate) async fn delete(request: DeleteRequest) -> Result<()> {
    let id = required("the volume id", &request.id)?;
    let Some(key) = names::key_of(id) else { return Ok(()) };
    let _busy = Busy::volume(id)?;
    let api = &Api::connect(&request.secrets).await?;
    let Some(record) = found(records::volume(api, id).await)? else {
        return records::confirm_deleted(api, id).await;
    };
    if let Some(node) = records::list(api, &attachments::directory(id)).await?.first() {
        return Err(Status::failed_precondition(format!("volume {id} is attached to {node}")));
    }
    let name = format!("volume-{key}");
    if snapshots::any_of(api, id).await? {
        // A rename works even when the tenant has no space left.
        return records::rename(api, &name, &format!("deleted-{id}")).await;
    }
    destroy(api, &name, &record).await
}

/// Deletes the filesystem of a deleted volume once it has lost its last snapshot.
pub(crate) async fn collect(api: &Api, id: &str) -> Result<()> {
    let name = format!("deleted-{id}");
    match records::load(api, &name).await? {
        Some(record) if !snapshots::any_of(api, id).await? => destroy(api, &name, &record).await,
        _ => Ok(()),
    }
}

/// The only place that deletes a filesystem. It never forces, so shares, open files and locks keep one.
async fn destroy(api: &Api, record_name: &str, record: &VolumeRecord) -> Result<()> {
    let id = &record.id;
    if let Some(report) = filesystem(api, id).await? {
        if record.filesystem_id.is_some_and(|own| report["id"] != own) {
            let message =
                format!("the driver did not create the present filesystem {id}; delete it yourself");
            return Err(Status::failed_precondition(message));
        }
        api.delete(&format!("filesystems/{id}")).await?;
    }
    delete_clone_snapshot(api, record).await?;
    records::remove(api, &attachments::directory(id)).await?;
    records::remove(api, record_name).await
}
