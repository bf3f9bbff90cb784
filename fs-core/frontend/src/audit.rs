//! Records changes and refusals at the VFS boundary, where the requests of all protocols and nodes meet.
//!
//! [`vfs::Operation::audit_event`] says what a request is, and `paths` finds the names of its inodes. Both run before the
//! reply, so that a later rename by the same client cannot change the recorded path.

mod batch;
mod paths;

use env::awake;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use std::any::Any;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::Instant;
use types::{FileId, FsError, FsId, Name};
use vfs::audit::{Log, Origin, Outcome, Protocol, Record};
use vfs::{Ctx, Request};
use vfs::{Effect, Event, Subject};

crate::core::service! {
    /// Audit records of requests.
    pub(crate) Audit(AuditState)
}

/// The same I/O of one client to one file is recorded once in this time.
const IO_INTERVAL: Duration = Duration::from_secs(60);
const CACHED_INODES: usize = 65_536;
const CACHED_FILESYSTEMS: usize = 4096;

/// A file, an operation, a user, the origin, and the result.
type IoKey = (FileId, &'static str, u32, Origin, Option<FsError>);

pub(crate) struct Caches {
    filesystems: Cache<FsId, Arc<str>>,
    /// The directory and name by which each inode was last reached.
    names: Cache<FileId, (FileId, Name)>,
    /// When each kind of I/O was last recorded.
    io: Mutex<quick_cache::unsync::Cache<IoKey, Instant>>,
}

/// The frontend's state for auditing, which takes no memory before the first audited request.
pub(crate) struct AuditState(LazyLock<Caches>);

impl Default for AuditState {
    fn default() -> AuditState {
        AuditState(LazyLock::new(|| Caches {
            filesystems: Cache::new(CACHED_FILESYSTEMS),
            names: Cache::new(CACHED_INODES),
            io: Mutex::new(quick_cache::unsync::Cache::new(CACHED_INODES)),
        }))
    }
}

/// An audited request. It is recorded when dropped, so that a change is not missed if its caller is cancelled.
pub(crate) struct Pending {
    log: &'static dyn Log,
    filesystem: Arc<str>,
    event: Event,
    /// The file whose stream is read or written. Its audit entries and its path apply.
    base: Option<FileId>,
    /// `None` if there is nothing to record.
    record: Option<Record>,
}

impl Drop for Pending {
    fn drop(&mut self) {
        let is_news = |record: &&Record| {
            self.event.effect != Effect::None || !matches!(record.outcome, Outcome::Unknown(_))
        };
        if let Some(record) = self.record.as_ref().filter(is_news) {
            self.log.record(&self.filesystem, record);
        }
    }
}

/// The receiver of the request's record, if it may get one. A replay was recorded when it first ran.
pub(crate) fn log_for(ctx: &Ctx) -> Option<&'static dyn Log> {
    vfs::audit::log().filter(|_| ctx.origin.is_some() && !ctx.again && !ctx.restores)
}

/// The record that a result calls for, if any. An error such as "file exists" neither changes nor refuses anything.
fn outcome(event: &Event, protocol: Protocol, error: Option<FsError>) -> Option<Outcome> {
    use FsError::*;
    let changes = event.effect != Effect::None;
    match error {
        None => changes.then_some(Outcome::Done),
        // These two record what they refuse, with the name that the client asked for.
        Some(AccessDenied | NotPermitted) if protocol == Protocol::S3 => None,
        Some(AccessDenied | NotPermitted | ShareConflict)
            if protocol == Protocol::Smb && event.is_opening =>
        {
            None
        }
        Some(error @ (AccessDenied | NotPermitted | ReadOnly | ShareConflict | QuotaExceeded | NoSpace)) => {
            Some(Outcome::Refused(error.to_string()))
        }
        Some(error @ (Uncertain | Io)) if changes => Some(Outcome::Unknown(error.to_string())),
        Some(_) => None,
    }
}

impl Audit<'_> {
    /// Begins to audit `request`; `None` if its filesystem is not audited.
    #[env::boxed]
    pub(crate) async fn begin_audit(
        &self,
        log: &'static dyn Log,
        ctx: &Ctx,
        request: Request,
    ) -> Option<Box<Pending>> {
        let origin = ctx.origin.clone()?;
        let io = match &request {
            Request::Read(read) => Some((read.file, read.open)),
            Request::Write(write) => Some((write.file, write.open)),
            Request::ReadLayout(read) => Some((read.file, read.open)),
            Request::GrantWrite(write) => Some((write.file, write.open)),
            Request::WriteDirect(write) => Some((write.file, write.open)),
            _ => None,
        };
        let mut event =
            request.audit_event().filter(|event| !event.fills_file || origin.protocol != Protocol::S3)?;
        let filesystem = self.name_of_filesystem(event.subject.fs()).await.filter(|name| log.audits(name))?;
        let mut base = None;
        if let Some((hidden, open)) = io
            && let Some((file, name)) = crate::ops::opened_stream(self.core, hidden, open).await
        {
            base = Some(file);
            event.details = Some(format!("stream {}", String::from_utf8_lossy(name.as_bytes())));
        }
        let record = Record {
            origin,
            cred: Some(ctx.cred.clone()),
            operation: event.operation,
            file: event.subject.file(),
            path: None,
            new_path: None,
            details: event.details.take(),
            time: None,
            outcome: Outcome::Unknown("the request was abandoned".to_owned()),
        };
        Some(Box::new(Pending { log, filesystem, event, base, record: Some(record) }))
    }

    /// Records how the request ended. `reply` is its reply, or its error.
    #[env::boxed]
    pub(crate) async fn end_audit(
        &self,
        mut pending: Box<Pending>,
        reply: Result<&(dyn Any + Sync), FsError>,
    ) {
        let Pending { event, base, record: slot, .. } = &mut *pending;
        let Some(mut record) = slot.take() else { return };
        let caches = &*self.state.0;
        if let Some(found) = reply.ok().and_then(|reply| event.learn(reply)) {
            record.file = Some(found);
            if let Subject::Entry(dir, name) = &event.subject {
                caches.names.insert(found, (*dir, name.clone()));
            }
        }
        let error = reply.err();
        let mut outcome = outcome(event, record.origin.protocol, error);
        if let (None, 1.., Some(file), Some(cred)) = (error, event.reads, base.or(record.file), &record.cred)
            && let Ok(inode) = self.core.inode(file).await
            && access::is_audited(cred, &inode.object(), event.reads)
        {
            (outcome, event.is_repeated) = (Some(Outcome::Done), true);
        }
        let Some(outcome) = outcome else { return };
        let uid = record.cred.as_ref().map_or(0, |cred| cred.uid);
        if let Subject::File(file) = event.subject {
            // NFSv3 repeats this for the owner, who may read and write whatever the mode says.
            if (record.origin.protocol, error) == (Protocol::Nfs3, Some(FsError::AccessDenied))
                && event.is_stateless
                && self.core.inode(file).await.is_ok_and(|inode| {
                    let object = inode.object();
                    inode.uid == uid
                        && object.unmasked_acl().is_none()
                        && !object.flags.has(types::Flags::READ_ONLY)
                })
            {
                return;
            }
            if event.is_repeated && !caches.is_due((file, event.operation, uid, record.origin.clone(), error))
            {
                return;
            }
        }
        let record = slot.insert(Record { outcome, operation: event.operation, ..record });
        if let Some(file) = *base {
            event.subject = Subject::File(file);
        }
        record.path = self.path_of(&event.subject).await;
        if let Some(target) = &event.target {
            record.new_path = self.path_of(target).await;
        }
    }

    pub(crate) async fn is_audited(self, fs: FsId) -> bool {
        let Some(log) = vfs::audit::log() else { return false };
        self.name_of_filesystem(fs).await.is_none_or(|name| log.audits(&name))
    }

    async fn name_of_filesystem(self, fs: FsId) -> Option<Arc<str>> {
        if !fs.is_live() {
            return None;
        }
        let cache = &self.state.0.filesystems;
        if let Some(name) = cache.get(&fs) {
            return Some(name);
        }
        let (name, _) = self.core.filesystems().await.ok()?.into_iter().find(|(_, id)| *id == fs)?;
        cache.insert(fs, name.as_str().into());
        Some(name.into())
    }
}

impl Caches {
    fn is_due(&self, key: IoKey) -> bool {
        let (mut io, now) = (self.io.lock(), awake::now());
        let is_due = io.get(&key).is_none_or(|last| now >= *last + IO_INTERVAL);
        if is_due {
            io.insert(key, now);
        }
        is_due
    }
}
