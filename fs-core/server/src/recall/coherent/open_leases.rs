//! Open leases: a mount gets the content of a small file with its lookup, and then opens and reads it without a call.
//!
//! A change of the file, or an open that must know of readers, recalls the lease. The mount reports the opens that it
//! has at that moment, and then returns it. The lease never expires by itself, because a stalled mount may have such
//! opens. If the mount does not answer, the owner holds a *proxy open* for it, until it answers or its session ends.

use super::{Changing, Coherent, NOBODY, TERM};
use bytes::Bytes;
use frontend::{ClientRecords, run_to_completion};
use locking::Mark;
use parking_lot::Mutex;
use rpc::callback::{Callback, EXTENDED_LEASE_TTL, Invalidation, is_small_file, open_lease};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use types::{AccessMask, Attr, Cred, FileId, FsError, FsId, Leased, right};
use vfs::{
    Backend, CacheUse, ClientId, Close, Ctx, FsResult, Open, OpenAccess, OpenId, OpenReply, OpenTarget, Read,
    Reopen, Vfs,
};

/// How long a lookup waits for content, which may be in an object store.
const READ_TIMEOUT: Duration = Duration::from_millis(500);
/// How often old leases are recalled, and unanswered recalls repeated.
const SWEEP_PERIOD: Duration = Duration::from_secs(2);
const LEASES_MAX: usize = 1 << 17;

type Key = (FileId, ClientId);

/// The open leases of one owner.
#[derive(Default)]
pub(super) struct OpenLeases(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    leases: BTreeMap<Key, Lease>,
    last_id: u64,
    /// Whether [`sweep`] is running.
    is_swept: bool,
}

struct Lease {
    id: u64,
    /// From when on [`sweep`] recalls it.
    due: Instant,
    proxy: Option<OpenId>,
}

fn keys_of(file: FileId) -> RangeInclusive<Key> {
    (file, ClientId(0))..=(file, NOBODY)
}

/// The right to read was checked when the lease was granted, and may have been taken away since.
fn as_root(client: ClientId) -> Ctx {
    Ctx { client, ..Ctx::new(Cred::root()) }
}

fn reading(file: FileId) -> Open {
    Open {
        target: OpenTarget::File(file),
        access: OpenAccess { read: true, write: false },
        deny: OpenAccess::default(),
        create: None,
        truncate: false,
        reclaim: false,
        for_execution: false,
    }
}

/// Reads a file whose attributes were leased after `mark`, if the caller can have its open lease.
pub(crate) async fn grant(this: &Arc<Coherent>, ctx: &Ctx, attr: &Attr, mark: Mark) -> Option<Bytes> {
    let file = attr.file;
    // Every open and every refusal that leaves an audit record must be a request of the caller.
    let is_possible = is_small_file(attr)
        && access::granted(&ctx.cred, &attr.into()).contains(AccessMask::READ)
        && !access::is_audited(&ctx.cred, &attr.into(), right::READ_DATA)
        && !this.inner.open_elsewhere(file, NOBODY).deny.read
        && !this.inner.may_claim(None);
    if !is_possible {
        return None;
    }
    // After a restart, the mount reclaims the opens that it has not reported.
    this.inner.expect_back(ctx.client).await.ok()?;
    let read = this.read(ctx, Read { file, open: None, offset: 0, length: attr.size as u32 });
    let data = tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.ok()?.data;
    (data.len() as u64 == attr.size && enter(this, (file, ctx.client), mark)).then_some(data)
}

/// Records a lease, unless a recall of the file has been in progress since `mark`.
fn enter(this: &Arc<Coherent>, (file, client): Key, mark: Mark) -> bool {
    // A recall begins its change first, and then looks into this table.
    let mut table = this.open_leases.0.lock();
    let is_unchanged = |what| this.leases.lock().changes_since(what, mark) == Some(0);
    let is_possible = table.leases.len() < LEASES_MAX
        && table.leases.get(&(file, client)).is_none_or(|lease| lease.proxy.is_none())
        && this.listeners.has(client)
        && is_unchanged(Leased::Attributes(file))
        && is_unchanged(open_lease(file));
    if is_possible {
        table.last_id += 1;
        let lease = Lease { id: table.last_id, due: Instant::now() + EXTENDED_LEASE_TTL, proxy: None };
        table.leases.insert((file, client), lease);
        if !std::mem::replace(&mut table.is_swept, true) {
            env::spawn(sweep(Arc::downgrade(this)));
        }
    }
    is_possible
}

fn send_recall(this: &Coherent, (file, client): Key, lease: u64) {
    // The sweep repeats a recall that does not arrive.
    let _ =
        this.listeners.notify(client, Callback::Invalidate(Invalidation { what: open_lease(file), lease }));
}

/// Recalls the leases that are due, for as long as there are any leases.
async fn sweep(weak: Weak<Coherent>) {
    loop {
        tokio::time::sleep(SWEEP_PERIOD).await;
        let Some(this) = weak.upgrade() else { return };
        let (now, mut due) = (Instant::now(), Vec::new());
        {
            let mut table = this.open_leases.0.lock();
            if table.leases.is_empty() {
                table.is_swept = false;
                return;
            }
            for (key, lease) in &table.leases {
                if lease.due <= now && !this.listeners.is_silent(key.1) {
                    due.push((*key, lease.id));
                }
            }
        }
        for (key, id) in due {
            send_recall(&this, key, id);
        }
    }
}

/// Makes an open that a mount has already answered.
pub(crate) async fn reported(this: &Coherent, ctx: &Ctx, request: Open) -> FsResult<OpenReply> {
    let OpenTarget::File(file) = request.target else { return Err(FsError::Invalid) };
    let is_leased = this.open_leases.0.lock().leases.contains_key(&(file, ctx.client));
    if !is_leased {
        return this.open(ctx, reading(file)).await;
    }
    // Another mount's flush may be waiting for this report, so the attributes in the reply can lack its writes.
    let ctx = as_root(ctx.client);
    let _uncached = this.inner.break_caching(&ctx, file, CacheUse::Read).await?;
    this.inner.open(&ctx, reading(file)).await
}

/// Ends the lease that a mount returns with this acknowledgement, if it is an open lease.
pub(super) fn returned(this: &Coherent, acknowledged: &Invalidation) {
    let file = acknowledged.what.file();
    if acknowledged.what != open_lease(file) {
        return;
    }
    let mut table = this.open_leases.0.lock();
    let key =
        table.leases.range(keys_of(file)).find(|(_, it)| it.id == acknowledged.lease).map(|(key, _)| *key);
    if let Some(key) = key
        && let Some(Lease { proxy: Some(open), .. }) = table.leases.remove(&key)
    {
        env::spawn(close_proxy(this.inner.clone(), key.1, open));
    }
}

/// Whether another client than `client` has the lease of `file`.
pub(super) fn is_held_by_others(this: &Coherent, client: ClientId, file: FileId) -> bool {
    this.open_leases.0.lock().leases.range(keys_of(file)).any(|(key, _)| key.1 != client)
}

/// Whether `client` may have opens of `file` that it has not reported, under a lease or a delegation.
pub(crate) fn may_have_unreported_opens(this: &Coherent, client: ClientId, file: FileId) -> bool {
    let is_leased = this.open_leases.0.lock().leases.contains_key(&(file, client));
    is_leased || this.delegating.is_held_by(client, file)
}

/// Whether a client has a lease.
pub(crate) fn has_any(this: &Coherent, client: ClientId) -> bool {
    this.open_leases.0.lock().leases.keys().any(|key| key.1 == client)
}

/// Ends the leases of a client. Its proxy opens end with its other opens.
pub(super) fn end_client(this: &Coherent, client: ClientId) {
    this.open_leases.0.lock().leases.retain(|key, _| key.1 != client);
    this.back.notify_waiters();
}

async fn close_proxy(files: Arc<dyn Backend>, client: ClientId, open: OpenId) {
    // This fails only if the client has ended.
    let _ = files.close(&as_root(client), Close { open }).await;
}

async fn open_proxy(files: Arc<dyn Backend>, table: Arc<Mutex<Table>>, key: Key) -> FsResult<()> {
    let open = match files.open(&as_root(key.1), reading(key.0)).await {
        // The mount has removed the file itself.
        Err(FsError::Stale) => return Ok(()),
        opened => opened?.open,
    };
    let spare = table.lock().leases.get_mut(&key).map_or(Some(open), |lease| lease.proxy.replace(open));
    if let Some(spare) = spare {
        close_proxy(files, key.1, spare).await;
    }
    Ok(())
}

/// Returns when each of these leases has been returned or has a proxy open.
async fn resolve(this: &Coherent, keys: Vec<Key>) -> FsResult<()> {
    let (table, now, mut recalled) = (&this.open_leases.0, Instant::now(), Vec::new());
    for key in keys {
        let id = table.lock().leases.get_mut(&key).filter(|lease| lease.proxy.is_none()).map(|lease| {
            lease.due = now;
            lease.id
        });
        if let Some(id) = id {
            recalled.push((key, id, now + TERM.saturating_sub(this.listeners.silent_for(key.1))));
            send_recall(this, key, id);
        }
    }
    for (key, id, until) in recalled {
        loop {
            let back = this.back.notified();
            if table.lock().leases.get(&key).is_none_or(|lease| lease.id != id) {
                break;
            }
            if timeout_at(until, back).await.is_err() {
                run_to_completion(open_proxy(this.inner.clone(), table.clone(), key)).await?;
                break;
            }
        }
    }
    Ok(())
}

/// Like [`Coherent::change`]. On return, the owner also has the opens that other clients have made under open leases.
pub(super) async fn change<'a>(
    this: &'a Coherent,
    client: ClientId,
    of: Vec<Leased>,
    dirs: &[FileId],
) -> FsResult<Changing<'a>> {
    let (changing, mut keys) = (this.change(client, of.clone(), dirs).await, Vec::new());
    for what in of {
        if matches!(what, Leased::Attributes(_)) || what == open_lease(what.file()) {
            let table = this.open_leases.0.lock();
            keys.extend(
                table.leases.range(keys_of(what.file())).map(|(key, _)| *key).filter(|key| key.1 != client),
            );
        }
    }
    if !keys.is_empty() {
        Box::pin(resolve(this, keys)).await?;
    }
    Ok(changing)
}

/// Has the mounts report their opens of `file`, and grants no open lease while the result lives.
pub(super) async fn recall<'a>(
    this: &'a Coherent,
    ctx: &Ctx,
    file: Option<FileId>,
) -> FsResult<Option<Box<Changing<'a>>>> {
    // No open lease is granted while state is being restored.
    let Some(file) = file.filter(|_| !ctx.restores && !ctx.again) else { return Ok(None) };
    Ok(Some(Box::new(Box::pin(change(this, NOBODY, vec![open_lease(file)], &[])).await?)))
}

/// Has the mounts report their opens in a filesystem.
pub(super) async fn recall_all(this: &Coherent, fs: FsId) {
    let keys: Vec<Key> =
        this.open_leases.0.lock().leases.keys().filter(|key| key.0.fs == fs).copied().collect();
    if let Err(error) = resolve(this, keys).await {
        tracing::warn!(%error, fs = fs.0, "cannot keep the files of an unresponsive mount open");
    }
}

/// The file that an open denies to readers. One that has another owner than its name has no open lease.
pub(super) async fn denied_by_open(this: &Coherent, request: &Open) -> FsResult<Option<FileId>> {
    Ok(match &request.target {
        _ if !request.deny.read => None,
        OpenTarget::File(file) => Some(*file),
        OpenTarget::Entry { dir, name } => {
            Box::pin(this.found(*dir, name.clone())).await?.map(|(file, _)| file)
        }
    })
}

/// The file that a change of an open denies to readers.
pub(super) fn denied_by_reopen(this: &Coherent, request: &Reopen) -> Option<FileId> {
    ClientRecords(this.frontend.as_deref().filter(|_| request.deny.read)?.clone()).file_of(request.open)
}
