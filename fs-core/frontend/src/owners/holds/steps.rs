//! Steps of a client's operation that are forwarded to another owner.
//!
//! A step depends on the opens or dirty data there, so it waits until the clients of that owner's predecessor have
//! restored theirs. The caller's own guards count as one more hold, which lasts as long as the call.

use super::claims::{self, Claim, under};
use super::files::FileCall;
use super::{Holds, without_effect};
use crate::ops::owners::{self, Found, NewHandle};
use crate::owners::encode;
use crate::{Frontend, OwnerCall, Topic};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use types::{ByteRange, FileId};
use vfs::{BoxFuture, Ctx, FsResult, Link, Open, OpenId, OwnerId, Put};

/// A call to an owner's coherence layer, which replies when the previous tenure's sessions are back.
#[derive(Serialize, Deserialize)]
pub struct AwaitSessions(pub Ctx);

impl OwnerCall for AwaitSessions {
    const TOPIC: Topic = Topic::Readiness;
    type Reply = ();
}

/// The reply is `()` unless stated.
#[derive(Serialize, Deserialize)]
pub(crate) enum Step {
    /// Opens a file that was found or created by name. Replies with [`vfs::OpenReply`].
    Open(Box<Open>, Found),
    /// Opens a handle on an inode that was just created. Replies with [`vfs::OpenHandleReply`].
    OpenHandle(Box<NewHandle>),
    /// Runs a link. Replies with [`vfs::LinkReply`].
    Link(Link),
    /// Runs a put, and writes its content to the slot of `near`, or else to a staged file. Replies with
    /// [`vfs::PutReply`].
    Put { request: Box<Put>, near: Option<FileId> },
    /// Checks that a file may be read, and writes its dirty data back.
    CloneSource(FileId, Option<OpenId>),
    /// Checks that no lock forbids reading a range through an open.
    CheckLocks(FileId, OpenId, ByteRange),
    /// Replies with the inode's [`owners::HandleFacts`].
    Handles(FileId),
    /// Replies whether any handle was opened by a path through this directory.
    HasHandlesBelow(FileId),
    /// Has clients close the handles that they only cache: those of `files` except `spared`, and those `below` a
    /// directory.
    CloseCached { files: Vec<FileId>, below: Option<FileId>, spared: Option<OpenId> },
}

impl Holds {
    /// Runs a step at `owner`. `T` is the reply that the step documents.
    pub(crate) async fn forward<T: DeserializeOwned>(
        &self,
        owner: OwnerId,
        ctx: &Ctx,
        step: Step,
    ) -> FsResult<T> {
        let has_effect =
            matches!(step, Step::Open(..) | Step::OpenHandle(_) | Step::Link(_) | Step::Put { .. });
        let (ticket, mut claims) = (self.ticket(), claims::current());
        claims.push(Claim { holder: self.owners().own(), run: self.0.run, ticket, status: Arc::default() });
        let call = self.owners().call(owner, FileCall::Step(claims, Box::new((ctx.clone(), step))));
        let reply = Box::pin(self.0.kept.during(ticket, call)).await;
        crate::owners::decode(&reply.map_err(|error| if has_effect { error } else { without_effect(error) })?)
    }
}

pub(super) async fn answer(fe: &Frontend, claims: Vec<Claim>, (ctx, step): (Ctx, Step)) -> FsResult<Bytes> {
    run_under(fe, claims, &ctx, Box::pin(run(fe, &ctx, step))).await
}

/// Runs the work of a step once the previous tenure's sessions are back, if its holds are still in force.
pub(super) async fn run_under<T>(
    fe: &Frontend,
    claims: Vec<Claim>,
    ctx: &Ctx,
    work: BoxFuture<'_, FsResult<T>>,
) -> FsResult<T> {
    fe.owners().call(fe.owners().own(), AwaitSessions(ctx.clone())).await?;
    let _retained = fe.holds.retain(&claims)?;
    under(claims, work).await
}

async fn run(fe: &Frontend, ctx: &Ctx, step: Step) -> FsResult<Bytes> {
    match step {
        Step::Open(request, found) => {
            encode(&Box::pin(owners::open_forwarded(fe, ctx, &request, found)).await?)
        }
        Step::OpenHandle(new) => encode(&Box::pin(owners::open_new_handle(fe, ctx, *new)).await?),
        Step::Link(request) => encode(&Box::pin(crate::ops::link(fe, ctx, request)).await?),
        Step::Put { request, near } => {
            encode(&Box::pin(owners::put_forwarded(fe, ctx, *request, near)).await?)
        }
        Step::CloneSource(file, open) => encode(&Box::pin(owners::clone_source(fe, ctx, file, open)).await?),
        Step::CheckLocks(file, open, range) => encode(&owners::check_read(fe, file, open, range)?),
        Step::Handles(file) => encode(&fe.locks.read(file, owners::HandleFacts::of)),
        Step::HasHandlesBelow(dir) => encode(&fe.locks.has_handles_below(dir)),
        Step::CloseCached { files, below, spared } => {
            encode(&Box::pin(owners::close_cached_here(fe, ctx, &files, below, spared)).await?)
        }
    }
}
