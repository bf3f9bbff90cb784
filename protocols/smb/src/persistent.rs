//! Persistent handles, which outlive their server: each has a record in the filesystem's system directory. A server
//! that starts, after a restart or with a floating address that has moved, opens the recorded handles again and lets
//! them wait for their clients.

mod record;

use crate::call::Call;
use crate::continuity::{Origin, Survival};
use crate::open::{Open, OpenState};
use crate::server::Server;
use crate::status::status;
use crate::times::Times;
use bytes::Bytes;
use parking_lot::Mutex;
use record::Record;
use smb_wire::continuity::LeaseContext;
use smb_wire::negotiate::Dialect;
use smb_wire::reply::CreateAction;
use smb_wire::{SmbResult, Status};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use types::{AccessMask, Cred, FileId, FsError, FsId, Mode, Name, Retention, SetAttr};
use vfs::{
    CacheKey, CacheRequest, Ctx, Filesystem, FsResult, HandleOp, HandleTarget, List, Lookup, Mkdir,
    OpenHandle, Put, PutIf, PutSource, Read, System, Unlink,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const LISTED_MAX: u32 = 256;

/// Whether the recorded handles have been opened again.
pub(crate) struct Restoration(watch::Sender<bool>);

impl Default for Restoration {
    fn default() -> Restoration {
        Restoration(watch::Sender::new(false))
    }
}

/// Whether the request's share is continuously available to its client.
pub(crate) fn is_available(call: &Call<'_>) -> bool {
    call.connection.dialect() >= Dialect::Smb300
        && call.tree.disk.as_ref().is_some_and(|disk| disk.share.options.continuously_available)
}

/// Waits until the handles of the former server can be reconnected.
pub(crate) async fn restored(call: &Call<'_>) -> SmbResult<()> {
    let mut restored = call.server.restoration.0.subscribe();
    while is_available(call) && !*restored.borrow_and_update() {
        call.waiter.wait(async { drop(restored.changed().await) }, Duration::from_secs(1)).await?;
    }
    Ok(())
}

fn name(text: String) -> FsResult<Name> {
    Name::new(text).map_err(|_| FsError::Invalid)
}

/// The directory of this server's records in a filesystem; made if `make` is set.
async fn find_directory(server: &Server, fs: FsId, make: bool) -> FsResult<FileId> {
    let (vfs, ctx) = (&*server.vfs, server.ctx(Cred::root()));
    let dir = vfs.system(&ctx, System { fs }).await?.dir;
    let name = name(format!("smb-handles-{:032x}", u128::from_be_bytes(server.config.guid)))?;
    loop {
        match vfs.lookup(&ctx, Lookup { dir, name: name.clone() }).await {
            Err(FsError::NotFound) if make => {}
            found => return found.map(|found| found.attr.file),
        }
        let mkdir = Mkdir { dir, name: name.clone(), mode: Mode(0o700), set: SetAttr::default() };
        match vfs.mkdir(&ctx, mkdir).await {
            Ok(_) | Err(FsError::Exists) => {}
            Err(error) => return Err(error),
        }
    }
}

/// A replica cannot store the record of a handle.
pub(crate) async fn can_record(server: &Server, fs: FsId) -> SmbResult<bool> {
    let request = vfs::Access { file: FileId::root(fs), mask: AccessMask::WRITE };
    let reply = server.vfs.access(&server.ctx(Cred::root()), request).await.map_err(status)?;
    // The flag protects only the root itself.
    Ok(reply.granted.contains(AccessMask::WRITE) || reply.attr.flags.has(types::Flags::IMMUTABLE))
}

pub(crate) async fn directory(server: &Server, fs: FsId) -> SmbResult<FileId> {
    find_directory(server, fs, true).await.map_err(status)
}

/// Makes the state of a persistent handle durable. Does nothing for other opens.
pub(crate) async fn record(server: &Server, open: &Open) -> SmbResult<()> {
    let survival = open.continuity.state.lock().survival;
    let (Some((Survival::Persistent(dir), timeout)), Some(origin)) = (survival, open.continuity.origin())
    else {
        return Ok(());
    };
    let writing = async {
        let _recording = open.continuity.recording.lock().await;
        if open.continuity.state.lock().has_ended {
            return Ok(());
        }
        let name = open.apply(&*server.vfs, HandleOp::Query).await?.name;
        let lease = origin.lease.as_ref().and_then(|lease| lease.describe(lease.state()).1);
        let locks = open.locks.lock().await.clone();
        let record = Record {
            file: open.file,
            name,
            handle: origin.handle.clone(),
            access: open.access,
            mode: open.state.lock().mode,
            cred: open.ctx.cred.clone(),
            user: origin.user.clone(),
            share: origin.share.clone(),
            client_guid: origin.client_guid,
            create_guid: origin.create_guid.unwrap_or(0),
            app_instance: origin.app_instance,
            was_created: origin.action == CreateAction::Created,
            timeout_ms: timeout.as_millis() as u32,
            lease: lease.map(|lease| (lease.key, lease.epoch)),
            locks,
        };
        let source = PutSource::Content { data: record.encode(), mode: Mode(0o600) };
        let (name, retention) = (record_name(origin.id)?, Retention::default());
        let times = open.state.lock().times.encode();
        let values = Vec::from_iter(times_name().zip(times));
        let put = Put { dir, name, source, values, only: PutIf::Any, keep: None, retention };
        server.vfs.put(&server.ctx(Cred::root()), put).await.map(drop)
    };
    // The request has had its effect, and must not be run again.
    writing
        .await
        .map_err(|error| Some(status(error)).filter(|it| *it != Status::RETRY).unwrap_or(Status::IO_TIMEOUT))
}

/// The system attribute of a record that holds the pinned times. Older releases resume the handle without them.
fn times_name() -> Option<Name> {
    Name::new("smb.times").ok()
}

fn record_name(id: u64) -> FsResult<Name> {
    name(format!("{id:016x}"))
}

/// Removes the record of a handle that was closed.
pub(crate) async fn erase(server: &Server, open: &Open) {
    if let (Some(Survival::Persistent(dir)), Some(origin)) =
        (open.continuity.survival(), open.continuity.origin())
        && let Ok(name) = record_name(origin.id)
    {
        let _recording = open.continuity.recording.lock().await;
        remove(server, dir, name).await;
    }
}

async fn remove(server: &Server, dir: FileId, name: Name) {
    match server.vfs.unlink(&server.ctx(Cred::root()), Unlink { dir, name }).await {
        Ok(_) | Err(FsError::NotFound | FsError::Stale) => {}
        Err(error) => {
            tracing::warn!(%error, "cannot remove the record of a persistent handle: it expires after the next start")
        }
    }
}

/// Opens the handles that the former server has recorded.
pub(crate) async fn restore(server: Arc<Server>) {
    let shares = server.config.shares.list().into_iter().filter(|share| share.options.continuously_available);
    for filesystem in shares.map(|share| share.filesystem).collect::<BTreeSet<_>>() {
        loop {
            match restore_filesystem(&server, &filesystem).await {
                Ok(()) | Err(FsError::NotFound) => break,
                Err(FsError::Grace | FsError::Delay | FsError::Uncertain) => {
                    tokio::time::sleep(RETRY_INTERVAL).await
                }
                Err(error) => {
                    break tracing::error!(filesystem, %error, "persistent SMB handles cannot be restored");
                }
            }
        }
    }
    server.restoration.0.send_replace(true);
}

async fn restore_filesystem(server: &Server, filesystem: &str) -> FsResult<()> {
    let (vfs, ctx) = (&*server.vfs, server.ctx(Cred::root()));
    let fs = vfs.filesystem(&ctx, Filesystem { name: filesystem.to_owned() }).await?.root.fs;
    let (dir, mut from) = (find_directory(server, fs, false).await?, Bytes::new());
    loop {
        let page = vfs
            .list(&ctx, List { dir, from: from.clone(), past: true, limit: LISTED_MAX, value: times_name() })
            .await?;
        for entry in page.entries {
            from = Bytes::copy_from_slice(entry.name.as_bytes());
            let id = std::str::from_utf8(&from).ok().and_then(|id| u64::from_str_radix(id, 16).ok());
            let Some(id) = id.filter(|id| !server.durables.table.lock().by_id.contains_key(id)) else {
                continue;
            };
            let length = u32::try_from(entry.attr.size).unwrap_or(u32::MAX);
            let data =
                match vfs.read(&ctx, Read { file: entry.attr.file, open: None, offset: 0, length }).await {
                    // A handle of this run, which has been closed since.
                    Err(FsError::Stale) => continue,
                    Err(FsError::Io) => Bytes::new(),
                    read => read?.data,
                };
            let Some(record) = Record::decode(&data) else {
                tracing::warn!(name = %entry.name, "the record of a persistent SMB handle is unreadable or of an unknown format: ignored");
                continue;
            };
            // A clone inherits the records of the handles that were open on its origin.
            if record.file.fs != fs {
                remove(server, dir, entry.name).await;
                continue;
            }
            let times = entry.value.and_then(|it| Times::decode(&it.value)).unwrap_or_default();
            match resume(server, (dir, id), record, times).await {
                Err(error @ (FsError::Stale | FsError::ShareConflict | FsError::LockConflict)) => {
                    tracing::warn!(%error, "a persistent SMB handle is lost: another client has taken its file");
                    remove(server, dir, entry.name).await;
                }
                Err(error @ (FsError::Grace | FsError::Delay | FsError::Uncertain)) => return Err(error),
                Err(error) => tracing::error!(%error, "a persistent SMB handle cannot be restored"),
                Ok(()) => {}
            }
        }
        if page.end {
            return Ok(());
        }
    }
}

/// Opens a recorded handle. Its lease allows nothing, because the file may have changed unnoticed.
async fn resume(server: &Server, (dir, id): (FileId, u64), record: Record, times: Times) -> FsResult<()> {
    let Record { file, name, handle, locks, client_guid, create_guid, .. } = record;
    let ctx: Ctx = server.ctx(record.cred);
    let key = record.lease.map(|(key, _)| CacheKey::Lease { client: client_guid, key });
    let epoch = record.lease.and_then(|(_, epoch)| epoch);
    // Far enough ahead of the breaks since the record was written that the client discards its cache.
    let cache = CacheRequest { key, epoch: epoch.unwrap_or(0).wrapping_add(64), ..CacheRequest::default() };
    let target = HandleTarget::Resume { file, name, locks: locks.clone() };
    let reply = server.vfs.open_handle(&ctx, OpenHandle { handle: handle.clone(), target, cache }).await?;
    let entry = reply.name.map(|name| name.entry);
    let open = Arc::new(Open {
        file,
        kind: reply.attr.kind,
        core: reply.open,
        access: record.access,
        ctx,
        state: Mutex::new(OpenState { entry, mode: record.mode, times, ..OpenState::default() }),
        locks: locks.into(),
        released: server.released(file),
        scan: None.into(),
        extra: Default::default(),
        continuity: Default::default(),
        // It counts against no connection.
        _permit: Arc::new(Semaphore::new(1)).try_acquire_owned().map_err(|_| FsError::Io)?,
    });
    let asked = LeaseContext { epoch, ..LeaseContext::default() };
    let lease = key.map(|key| server.leases.find_or_add(key));
    let lease = lease.filter(|lease| lease.join(&open, Some(asked), reply.cache.unwrap_or_default()).is_ok());
    open.continuity.begin(Origin {
        id,
        since: tokio::time::Instant::now(),
        user: record.user,
        share: record.share,
        client_guid,
        create_guid: Some(create_guid),
        app_instance: record.app_instance,
        action: if record.was_created { CreateAction::Created } else { CreateAction::Opened },
        lease,
        handle,
    });
    let timeout = Duration::from_millis(record.timeout_ms.into());
    open.continuity.state.lock().survival = Some((Survival::Persistent(dir), timeout));
    {
        let mut table = server.durables.table.lock();
        table.instances.add(&open, None);
        table.by_id.insert(id, open.clone());
        table.by_create.insert((client_guid, create_guid), Some(open.clone()));
    }
    if !server.durables.preserve(&open) {
        crate::durable::close(server, &open).await;
    }
    Ok(())
}
