//! Opening and closing a handle in one request.

use crate::operation::prelude::*;
use crate::{BoxFuture, Ctx, FsResult, HandleOp, HandleTarget, OpenHandle, OpenHandleReply, UseHandle, Vfs};
use serde::{Deserialize, Serialize};
use types::FsError;

/// An [`OpenHandle`] of an existing inode, followed by its [`HandleOp::Close`], for a caller that needs only the reply.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatHandle(pub OpenHandle);

/// The handle as it was opened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatHandleReply {
    /// The reply to the open.
    pub opened: OpenHandleReply,
    /// If not, the caller must close it as usual. It may have become the last handle of a delete-pending name.
    pub is_closed: bool,
}

impl StatHandle {
    /// Runs the open and the close on `vfs`.
    pub fn run<'a>(self, vfs: &'a dyn Vfs, ctx: &'a Ctx) -> BoxFuture<'a, FsResult<StatHandleReply>> {
        Box::pin(async move {
            let HandleTarget::Existing { file, .. } = self.0.target else { return Err(FsError::Invalid) };
            let opened = vfs.open_handle(ctx, self.0).await?;
            let closed =
                vfs.use_handle(ctx, UseHandle { file, open: opened.open, op: HandleOp::Close }).await;
            Ok(match closed {
                // A successor of this owner learns of the pending delete from the name.
                Ok(state) if state.must_delete => StatHandleReply {
                    opened: OpenHandleReply { name: state.name, ..opened },
                    is_closed: false,
                },
                closed => StatHandleReply { opened, is_closed: closed.is_ok() },
            })
        })
    }
}

// The open recalls what is in its way, and is audited, by itself.
operation! {
    it: StatHandle -> StatHandleReply,
    read_only: false,
    cancellation: Ignored,
    retry: NotRecorded,
    route: it.0.route(),
    effects: Effects::NONE,
    holders: Holders::Caller,
    event: None,
    heads_only: true,
    token: TokenRule::Refused,
}
