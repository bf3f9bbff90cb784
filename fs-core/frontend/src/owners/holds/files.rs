//! The calls about files that one frontend makes to another.

use super::new_files::{self, ForwardedOpen};
use super::{Claim, Hold, Outcome, Step, Ticket, claims, steps, without_effect};
use crate::archive_restore::Piece;
use crate::ops::owners;
use crate::owners::encode;
use crate::{Frontend, OwnerCall, Topic};
use bytes::Bytes;
use metadata::{Proposal, Run};
use namespace::{Command, Move, Removed};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;
use types::{FileId, FsError, FsId, Leased, Name};
use vfs::{Ctx, FsResult};

/// A call to the owner of an inode. The reply is `()` unless stated.
#[derive(Serialize, Deserialize)]
pub(crate) enum FileCall {
    /// A hold that this owner asked for is in force. Replies with its [`Outcome`].
    Granted { ticket: Ticket, run: Run, denies_removal: bool },
    /// Holds an inode whose `entry` is about to change. With `keeps_opens_out`, it is a file that may lose a link.
    Hold { ticket: Ticket, file: FileId, entry: (FileId, Name), keeps_opens_out: bool },
    /// Holds names against other requests on handles.
    FoldedNames(Ticket, Vec<Leased>),
    /// Waits for the opens that are creating this entry.
    Settle(FileId, Name),
    /// An inode that was not held has lost a link.
    Removed(Removed),
    /// Logs a proposal if the holds are in force. Replies with the [`metadata::Verdict`].
    Propose(Vec<Claim>, Proposal),
    /// Runs a step of a client's operation under these claims. Replies as the step documents.
    Step(Vec<Claim>, Box<(Ctx, Step)>),
    /// Writes data from an archive to stripes of this owner.
    StoreArchived(FsId, VecDeque<Piece>),
    /// Writes data from the tier to a stripe of this owner. Replies with a `Result<(), String>`.
    StoreFetched(FsId, Bytes, Vec<Move>),
    /// Reads or stores a part of the changes between two snapshots.
    Replica(crate::snapshots::ReplicaCall),
    /// Submits an encoded command under these claims. Replies with its [`namespace::Outcome`].
    /// Needs `Spreading`, which release 0.12 has.
    Submit(Vec<Claim>, Bytes),
    /// Replies whether an open denies writing a file that the caller holds. Needs `ForeignShareModes`.
    DeniesWriting(FileId),
    /// Replies with [`locking::Locks::is_reserved`]. Needs `ForeignShareModes`.
    IsReserved(FileId),
    /// Like `Submit`, and opens the file that the command creates. Replies with the [`namespace::Outcome`] and an
    /// optional [`new_files::Opened`]. Needs `ForwardedOpens`.
    SubmitAndOpen(Vec<Claim>, Bytes, Box<ForwardedOpen>),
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
        crate::watch::answer(self);
        crate::sizes::answer(self);
        let weak = Arc::downgrade(&self.0);
        self.owners().handle(move |call: FileCall| {
            let this = weak.upgrade().map(Frontend);
            async move { this.ok_or(FsError::Uncertain)?.answer_file_call(call).await }
        });
    }

    async fn answer_file_call(&self, call: FileCall) -> FsResult<Bytes> {
        let holds = &self.holds;
        match call {
            FileCall::Granted { ticket, run, denies_removal } => {
                return encode(&holds.granted(ticket, run, denies_removal).await);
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
            FileCall::Propose(claims, proposal) => {
                return encode(&claims::accept(self, &claims, proposal).await?);
            }
            FileCall::Submit(claims, command) => {
                return encode(&Box::pin(submit_forwarded(self, claims, &command)).await?.1);
            }
            FileCall::SubmitAndOpen(claims, command, open) => {
                let (command, outcome) = Box::pin(submit_forwarded(self, claims.clone(), &command)).await?;
                let opened = Box::pin(new_files::open(self, claims, (&command, &outcome), *open)).await;
                return encode(&(outcome, opened));
            }
            FileCall::DeniesWriting(file) => {
                self.reclaim().clients.may_remove(file)?;
                return encode(&self.locks.denies(file, vfs::OpenAccess { read: false, write: true }));
            }
            FileCall::IsReserved(file) => {
                self.reclaim().clients.may_remove(file)?;
                return encode(&self.locks.read(file, locking::Locks::is_reserved));
            }
            FileCall::Step(claims, step) => return Box::pin(steps::answer(self, claims, *step)).await,
            FileCall::StoreArchived(fs, pieces) => {
                Box::pin(self.archive_restore().store_pieces(fs, pieces)).await?
            }
            FileCall::Replica(call) => return self.snapshots().answer_replica_call(call).await,
            FileCall::StoreFetched(fs, data, moves) => {
                return encode(&Box::pin(self.tier().store_for_job(fs, data, moves)).await);
            }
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
            Some(owner) => Box::pin(self.holds.call(owner, FileCall::Settle(dir, name.clone())))
                .await
                .map_err(without_effect),
            None => {
                self.pending_creates.settled(dir, name).await;
                Ok(())
            }
        }
    }
}

/// Submits the encoded command of another owner.
async fn submit_forwarded(
    fe: &Frontend,
    claims: Vec<Claim>,
    encoded: &Bytes,
) -> FsResult<(Command, namespace::Outcome)> {
    let command = Command::decode(encoded).ok_or(FsError::Invalid)?;
    // The caller may have heard of an upgrade's switch first.
    if fe.cluster_version() < command.action.required_version() {
        return Err(FsError::Delay);
    }
    let outcome = claims::under(claims, Box::pin(fe.submit(&command, false))).await?;
    Ok((command, outcome))
}

/// An inode that is held at its owner.
pub(crate) struct ForeignInode {
    pub(crate) file: FileId,
    hold: Hold,
}

impl ForeignInode {
    pub(crate) fn claim(&self) -> Claim {
        self.hold.claim()
    }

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
