//! The calls about files that one frontend makes to another.

use super::{Hold, Outcome, Ticket};
use crate::ops::owners::{self, Found, NewHandle};
use crate::owners::encode;
use crate::watch::WatchCall;
use crate::{Frontend, OwnerCall, Topic};
use bytes::Bytes;
use namespace::Removed;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use types::{ByteRange, FileId, FsError, Leased, Name};
use vfs::{Ctx, FsResult, Link, Open, OpenId, Put};

/// A call to the owner of an inode. The reply is `()` unless stated.
#[derive(Serialize, Deserialize)]
pub(crate) enum FileCall {
    /// A hold that this owner asked for is in force. Replies with its [`Outcome`].
    Granted { number: u64, denies_removal: bool },
    /// Holds an inode whose `entry` is about to change. With `keeps_opens_out`, it is a file that may lose a link.
    Hold { ticket: Ticket, file: FileId, entry: (FileId, Name), keeps_opens_out: bool },
    /// Holds names against other requests on handles.
    FoldedNames(Ticket, Vec<Leased>),
    /// Waits for the opens that are creating this entry.
    Settle(FileId, Name),
    /// An inode that was not held has lost a link.
    Removed(Removed),
    /// Opens a file that was found or created by name. Replies with [`vfs::OpenReply`].
    Open(Ctx, Box<Open>, Found),
    /// Opens a handle on an inode that was just created. Replies with [`vfs::OpenHandleReply`].
    OpenHandle(Ctx, Box<NewHandle>),
    /// Runs a link. Replies with [`vfs::LinkReply`].
    Link(Ctx, Link),
    /// Runs a put, and writes its content to the slot of `near`, or else to a staged file. Replies with
    /// [`vfs::PutReply`].
    Put { ctx: Ctx, request: Box<Put>, near: Option<FileId> },
    /// Checks that a file may be read, and writes its dirty data back.
    CloneSource(Ctx, FileId, Option<OpenId>),
    /// Checks that no lock forbids reading a range through an open.
    CheckLocks(FileId, OpenId, ByteRange),
    /// Replies with the inode's [`owners::HandleFacts`].
    Handles(FileId),
    /// Replies whether any handle was opened by a path through this directory.
    HasHandlesBelow(FileId),
    /// Has clients close the handles that they only cache: those of `files` except `spared`, and those `below` a
    /// directory.
    CloseCached { ctx: Ctx, files: Vec<FileId>, below: Option<FileId>, spared: Option<OpenId> },
    /// Change notification. Replies with the watchers that no longer exist.
    Watch(WatchCall),
}

impl OwnerCall for FileCall {
    const TOPIC: Topic = Topic::Files;
    type Reply = Bytes;
}

impl Frontend {
    /// Answers the other owners' calls about files from now on.
    pub(crate) fn answer_file_calls(&self) {
        if self.owners().is_alone() {
            return;
        }
        let weak = Arc::downgrade(&self.0);
        self.owners().handle(move |call: FileCall| {
            let this = weak.upgrade().map(Frontend);
            async move { this.ok_or(FsError::Uncertain)?.answer_file_call(call).await }
        });
    }

    async fn answer_file_call(&self, call: FileCall) -> FsResult<Bytes> {
        let holds = &self.holds;
        match call {
            FileCall::Granted { number, denies_removal } => {
                return encode(&holds.granted(number, denies_removal).await);
            }
            FileCall::Hold { ticket, file, entry, keeps_opens_out } => {
                Box::pin(owners::keep_inode(self, ticket, file, entry, keeps_opens_out)).await;
            }
            FileCall::FoldedNames(ticket, names) => {
                let _names = self.folded_names.hold(names).await;
                holds.keep(ticket, false).await;
            }
            FileCall::Settle(dir, name) => self.pending_creates.settled(dir, &name).await,
            FileCall::Removed(removed) => Box::pin(owners::removed(self, &removed)).await,
            FileCall::Open(ctx, request, found) => {
                return encode(&Box::pin(owners::open_forwarded(self, &ctx, &request, found)).await?);
            }
            FileCall::OpenHandle(ctx, new) => {
                return encode(&Box::pin(owners::open_new_handle(self, &ctx, *new)).await?);
            }
            FileCall::Link(ctx, request) => {
                return encode(&Box::pin(crate::ops::link(self, &ctx, request)).await?);
            }
            FileCall::Put { ctx, request, near } => {
                return encode(&Box::pin(owners::put_forwarded(self, &ctx, *request, near)).await?);
            }
            FileCall::CloneSource(ctx, file, open) => {
                Box::pin(owners::clone_source(self, &ctx, file, open)).await?;
            }
            FileCall::CheckLocks(file, open, range) => owners::check_read(self, file, open, range)?,
            FileCall::Handles(file) => return encode(&self.locks.read(file, owners::HandleFacts::of)),
            FileCall::HasHandlesBelow(dir) => return encode(&self.locks.has_handles_below(dir)),
            FileCall::CloseCached { ctx, files, below, spared } => {
                Box::pin(owners::close_cached_here(self, &ctx, &files, below, spared)).await?;
            }
            FileCall::Watch(call) => return encode(&Box::pin(self.watches().answer_watch_call(call)).await?),
        }
        encode(&())
    }

    /// Holds the inode that `entry` leads to at its owner. `None` if that is this one.
    pub(crate) async fn hold_foreign(
        &self,
        file: Option<FileId>,
        (dir, name): (FileId, &Name),
        keeps_opens_out: bool,
    ) -> FsResult<Option<ForeignInode>> {
        let holds = &self.holds;
        let Some((file, owner)) = file.and_then(|file| Some((file, holds.foreign(file)?))) else {
            return Ok(None);
        };
        let call = |ticket| FileCall::Hold { ticket, file, entry: (dir, name.clone()), keeps_opens_out };
        Ok(Some(ForeignInode { file, hold: Box::pin(holds.take(owner, call)).await? }))
    }

    /// Waits for the opens that are creating this entry, at the directory's owner.
    pub(crate) async fn creates_settled(&self, dir: FileId, name: &Name) -> FsResult<()> {
        match self.holds.foreign(dir) {
            Some(owner) => Box::pin(self.holds.ask(owner, FileCall::Settle(dir, name.clone()))).await,
            None => {
                self.pending_creates.settled(dir, name).await;
                Ok(())
            }
        }
    }
}

/// An inode that is held at its owner.
pub(crate) struct ForeignInode {
    pub(crate) file: FileId,
    hold: Hold,
}

impl ForeignInode {
    /// Fails if a handle denies removing the entry.
    pub(crate) fn check_removal(inode: Option<&ForeignInode>) -> FsResult<()> {
        if inode.is_some_and(|inode| inode.hold.denies_removal) {
            Err(FsError::ShareConflict)
        } else {
            Ok(())
        }
    }

    /// Releases the inode, and waits until its owner has acted on the outcome.
    pub(crate) async fn end(self, outcome: Outcome) {
        self.hold.end(outcome).await;
    }
}
