//! The driver's only state: small files in a filesystem of the tenant that no pod mounts. See docs/formats/csi.md.
//!
//! A record is written before the volume or snapshot that it describes, and removed after it.

use crate::api::{Api, found, lacks, parse};
use crate::names;
use crate::wire::Map;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tonic::{Code, Result, Status};

const FILESYSTEM: &str = "plexus-csi";
const ROOT: &str = "plexus-csi/v1";

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    Snapshot(String),
    Volume(String),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VolumeRecord {
    /// It is also the name of the filesystem.
    pub(crate) id: String,
    /// The number of the filesystem, once the volume is complete.
    pub(crate) filesystem_id: Option<u64>,
    pub(crate) parameters: Map,
    pub(crate) source: Option<Source>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotRecord {
    pub(crate) id: String,
    pub(crate) volume: String,
    pub(crate) size_bytes: i64,
}

pub(crate) async fn read(api: &Api, name: &str) -> Result<Option<Vec<u8>>> {
    found(api.send(Method::GET, &format!("files/content?path={ROOT}/{name}"), String::new()).await)
}

pub(crate) async fn load<T: serde::de::DeserializeOwned>(api: &Api, name: &str) -> Result<Option<T>> {
    read(api, name).await?.map(|json| parse(name, &json)).transpose()
}

/// Fails if the record exists, so that two controllers cannot give one name two ids.
pub(crate) async fn create(api: &Api, name: &str, content: String) -> Result<()> {
    api.send(Method::PUT, &format!("files/content?path={ROOT}/{name}"), content).await.map(drop)
}

pub(crate) async fn replace(api: &Api, name: &str, content: Value) -> Result<()> {
    api.put(&format!("files/content?path={ROOT}/{name}&replace=true"), content).await
}

pub(crate) async fn rename(api: &Api, name: &str, to: &str) -> Result<()> {
    api.post(&format!("files/rename?path={ROOT}/{name}&to={ROOT}/{to}"), json!({})).await.map(drop)
}

pub(crate) async fn remove(api: &Api, name: &str) -> Result<()> {
    api.delete(&format!("files?path={ROOT}/{name}")).await
}

/// The names in a directory, which need not exist.
pub(crate) async fn list(api: &Api, directory: &str) -> Result<Vec<String>> {
    let (mut names, mut after) = (Vec::new(), String::new());
    while let Some(page) = found(api.get(&format!("files?path={ROOT}/{directory}{after}")).await)? {
        let entries = page["entries"].as_array().ok_or_else(|| lacks("entries"))?;
        names.extend(entries.iter().filter_map(|it| it["name"].as_str().map(str::to_owned)));
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={next}");
    }
    Ok(names)
}

/// Posts to `route` unless the directory `path` exists, or another call creates it meanwhile.
async fn ensure(api: &Api, path: &str, route: &str, body: Value) -> Result<()> {
    let listing = format!("files?path={path}&limit=1");
    if found(api.get(&listing).await)?.is_some() {
        return Ok(());
    }
    match api.post(route, body).await {
        Err(error) if error.code() == Code::FailedPrecondition && api.get(&listing).await.is_ok() => Ok(()),
        other => other.map(drop),
    }
}

pub(crate) async fn ensure_root(api: &Api) -> Result<()> {
    ensure(api, FILESYSTEM, "filesystems", json!({ "name": FILESYSTEM })).await?;
    ensure(api, ROOT, &format!("files/directory?path={ROOT}"), json!({})).await
}

/// Creates a directory that only its owner can enter.
pub(crate) async fn ensure_private_directory(api: &Api, name: &str) -> Result<()> {
    let path = format!("{ROOT}/{name}");
    ensure(api, &path, &format!("files/directory?path={path}"), json!({})).await?;
    api.put(&format!("files/permissions?path={path}&mode={}", 0o700), json!({})).await
}

/// Checks that an id without a record was looked up in the right place. Kubernetes never repeats a call that
/// has succeeded, so with a wrong secret a machine would keep its access, or a volume its space.
pub(crate) async fn confirm_deleted(api: &Api, id: &str) -> Result<()> {
    if names::key_of(id).is_some()
        && (!id.ends_with(&names::tenant_tag(&api.tenant))
            || found(api.get(&format!("files?path={ROOT}&limit=1")).await)?.is_none())
    {
        let message = format!("{id} belongs to another tenant or cluster than the secret, or {ROOT} is lost");
        return Err(Status::failed_precondition(message));
    }
    Ok(())
}

/// The record of a volume that has not been deleted.
pub(crate) async fn volume(api: &Api, id: &str) -> Result<VolumeRecord> {
    let missing = || Status::not_found(format!("there is no volume {id:?}"));
    let record =
        load::<VolumeRecord>(api, &format!("volume-{}", names::key_of(id).ok_or_else(missing)?)).await?;
    record.filter(|it| it.id == id).ok_or_else(missing)
}

pub(crate) async fn snapshot(api: &Api, id: &str) -> Result<SnapshotRecord> {
    let missing = || Status::not_found(format!("there is no snapshot {id:?}"));
    let record =
        load::<SnapshotRecord>(api, &format!("snapshot-{}", names::key_of(id).ok_or_else(missing)?)).await?;
    record.filter(|it| it.id == id).ok_or_else(missing)
}
