//! Handles: records their share modes, names and locks, so that a new owner gets them back.
//!
//! What a request gives up is recorded before it is sent, because another client may take it before the reply
//! arrives. What it gains is recorded with the reply.
//!
//! Known limit: a rename or delete-pending set through another node is recorded only with the next reply on a
//! handle here. If no handle that knows of it is open when the owner changes, the new owner does not learn it.

use crate::opens::OpenFile;
use crate::session::{Shared, forwarded};
use types::{FileId, FsError};
use vfs::*;

/// The state of a handle at the owner.
#[derive(Clone, Debug)]
pub(crate) struct HandleRecord {
    handle: Handle,
    name: Option<OpenName>,
    locks: Vec<HandleLock>,
    cache: CacheRequest,
}

impl HandleRecord {
    pub(crate) fn reclaim(self, file: FileId) -> Request {
        let HandleRecord { handle, name, locks, cache } = self;
        OpenHandle { handle, target: HandleTarget::Reclaim { file, name, locks }, cache }.into()
    }

    /// The lease or oplock that the handle has asked for.
    pub(super) fn cache_key(&self) -> Option<CacheKey> {
        self.cache.key
    }

    /// Records the name at the new owner, which other handles may have reclaimed in a newer version.
    pub(crate) fn reclaimed(&mut self, name: Option<OpenName>) {
        self.name = name;
    }

    fn give_up(&mut self, op: &HandleOp) {
        match op {
            HandleOp::Reduce(mode) => self.handle.mode = self.handle.mode.and(*mode),
            HandleOp::Unlock(ids) => self.locks.retain(|lock| !ids.contains(&lock.id)),
            HandleOp::Close | HandleOp::Forget => (self.handle.mode, self.locks) = Default::default(),
            HandleOp::Query
            | HandleOp::Lock(_)
            | HandleOp::SetDeletePending(_)
            | HandleOp::Acknowledge(_) => {}
        }
    }

    /// Takes `name` if it is a newer version of the recorded one. Returns whether it was.
    fn update(&mut self, name: &OpenName) -> bool {
        let older = self.name.as_mut().filter(|own| own.id == name.id && own.version < name.version);
        older.map(|own| own.clone_from(name)).is_some()
    }

    fn deletes(&self) -> bool {
        self.handle.delete_on_close.is_some() || self.name.as_ref().is_some_and(|name| name.deleter.is_some())
    }
}

/// Records a handle that an owner has opened, and gives it an ID of this session. Call with the reply's recovery guard.
fn record(shared: &Shared, ctx: &Ctx, request: OpenHandle, reply: OpenHandleReply) -> OpenHandleReply {
    let OpenHandle { handle, target, cache } = request;
    let locks = if let HandleTarget::Resume { locks, .. } = target { locks } else { Vec::new() };
    let open = shared.opens.add(OpenFile {
        file: reply.attr.file,
        client: ctx.client,
        access: OpenAccess { read: handle.mode.access.read, write: handle.mode.access.write },
        deny: OpenAccess::default(),
        there: Some(reply.open),
        is_lost: false,
        is_closing: false,
        loss: None,
        handle: Some(Box::new(HandleRecord { handle, name: reply.name.clone(), locks, cache })),
    });
    if let Some(name) = reply.name.as_ref().filter(|name| name.version > 0) {
        shared.share_name(reply.attr.file, name);
    }
    OpenHandleReply { open, ..reply }
}

/// Opens and closes a handle. The ID of a closed one is never valid.
pub(crate) async fn stat_handle(
    shared: &Shared,
    ctx: &Ctx,
    request: StatHandle,
) -> FsResult<StatHandleReply> {
    let (Reply::StatHandle(reply), _guard) = shared.change(ctx, request.clone().into()).await? else {
        return Err(FsError::Io);
    };
    let opened = record(shared, ctx, request.0, reply.opened);
    if reply.is_closed {
        shared.opens.remove(opened.open)?;
    }
    Ok(StatHandleReply { opened, is_closed: reply.is_closed })
}

impl Shared {
    pub(crate) async fn open_handle(&self, ctx: &Ctx, request: OpenHandle) -> FsResult<OpenHandleReply> {
        let (reply, _guard) = forwarded::open_handle(self, ctx, request.clone()).await?;
        Ok(record(self, ctx, request, reply))
    }

    pub(crate) async fn use_handle(&self, ctx: &Ctx, request: UseHandle) -> FsResult<HandleState> {
        let UseHandle { file, open, op } = request.clone();
        self.opens.edit_handle(open, |record| record.give_up(&op));
        match self.change(ctx, request.into()).await {
            Ok((Reply::UseHandle(state), _guard)) => {
                self.note_name(file, open, &state);
                if op.closes() && !state.must_delete {
                    self.opens.remove(open)?;
                } else if let HandleOp::Lock(locks) = op {
                    self.opens.edit_handle(open, |record| record.locks.extend(locks));
                }
                Ok(state)
            }
            Ok(_) => Err(FsError::Io),
            // The handle is lost, and with it a deletion that its close would have led to.
            Err(FsError::BadOpen) if op.closes() => {
                let deletes = self.opens.remove(open)?.handle.is_some_and(|record| record.deletes());
                if deletes { Err(FsError::Io) } else { Ok(HandleState::default()) }
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn name_handle(&self, ctx: &Ctx, request: NameHandle) -> FsResult<HandleState> {
        let (file, open) = (request.file, request.open);
        let (Reply::NameHandle(state), _guard) = self.change(ctx, request.into()).await? else {
            return Err(FsError::Io);
        };
        self.note_name(file, open, &state);
        Ok(state)
    }

    fn note_name(&self, file: FileId, open: OpenId, state: &HandleState) {
        let Some(name) = state.name.as_ref() else { return };
        if self.opens.edit_handle(open, |record| record.update(name)) == Some(true) && !state.must_delete {
            self.share_name(file, name);
        }
    }

    /// Records a changed name for all handles that share it: they may outlive the one that learned of it.
    fn share_name(&self, file: FileId, name: &OpenName) {
        self.opens.edit_handles_of(file, |record| {
            record.update(name);
        });
    }
}
