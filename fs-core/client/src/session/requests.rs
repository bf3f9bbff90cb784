//! Sends a request to its owner, and again until an owner replies.

use super::{Backoff, Saying, Shared};
use crate::callbacks;
use crate::links::{Connected, Member, RecoveryGuard, To};
use crate::resend::skip_applied;
use bytes::Bytes;
use fabric::FabricError;
use rpc::wire::{self, Answer, Call, Piggyback, RequestNote};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use types::{FileId, FsError};
use vfs::*;

/// A request's outcome and piggyback, unless the connection has failed.
pub(crate) type Exchanged = Result<(FsResult<Reply>, Option<Piggyback>), FabricError>;

/// Whether a reply describes `file`.
fn tells_of(reply: &Reply, file: FileId) -> bool {
    match reply {
        Reply::Lookup(found) | Reply::Find(FindReply::Entry(found)) => found.attr.file == file,
        Reply::LookupFolded(found) => found.attr.file == file,
        Reply::ReadDir(list) => list.entries.iter().any(|entry| entry.file == file),
        Reply::List(list) => list.entries.iter().any(|entry| entry.attr.file == file),
        _ => false,
    }
}

impl Shared {
    fn destination(&self, request: &Request) -> To {
        match request.route() {
            Route::File(file) => To::File(file),
            Route::Id(open) => self.opens.file(OpenId(open)).map_or(To::FIRST, To::File),
            Route::First | Route::FirstThenAll | Route::Each => To::FIRST,
        }
    }

    /// Sends a request, retrying until its owner replies.
    pub(super) async fn send(
        &self,
        ctx: &Ctx,
        request: &Request,
        saying: Option<Saying>,
    ) -> FsResult<(Reply, RecoveryGuard)> {
        self.send_to(self.destination(request), ctx, request, saying).await
    }

    pub(crate) async fn send_to(
        &self,
        to: To,
        ctx: &Ctx,
        request: &Request,
        saying: Option<Saying>,
    ) -> FsResult<(Reply, RecoveryGuard)> {
        if let Some(head) = &self.head {
            let noted = if let Some(Saying::Noted(noted)) = saying { Some(noted) } else { None };
            return Box::pin(self.send_for_head(head, to, ctx, request, noted)).await;
        }
        // When the daemon first asked for a retry, and whether an earlier attempt may have taken effect.
        let (mut put_off, mut is_repeated) = (None, false);
        let mut pauses = Backoff::new();
        // The mount has already forgotten a lock that it releases, so nothing would release it after a timeout.
        let is_release =
            matches!(request, Request::ReleaseOwner(_) | Request::Lock(Lock { kind: LockKind::Unlock, .. }));
        let effects = request.effects();
        let places = &effects.targets;
        // This comes first, so that a concurrent grant of a tree either sees the change or is released by it.
        let forgotten = self.known.change(places);
        if self.trees.is_enabled() {
            Box::pin(self.follow_log(request, places)).await?;
        }
        self.new_dirs.changing(places);
        let changing = self.beside.change(effects.inodes(), effects.moves);
        // From here on, the files that the request changes are not opened locally.
        for open in self.local_opens.needed_by(request, &effects) {
            crate::local_opens::report(self, open).await;
        }
        loop {
            let (Connected { member: client, link }, mut noting) = self.links.enter(to).await?;
            let mut request = request.clone();
            self.opens.translate(&mut request)?;
            let remark = match saying {
                Some(Saying::Late(file, noted)) => {
                    let id = self.behind.delegation(file).ok_or(FsError::Io)?;
                    Some(RequestNote::Late(id, noted.map_or(0, |noted| self.retained.turn_of(noted))))
                }
                Some(Saying::Noted(noted)) => Some(RequestNote::Noted(self.retained.turn_of(noted))),
                // An owner that notifies changes has the revision for this note.
                Some(Saying::Fixed(RequestNote::Delegate))
                    if link.notifies_changes.load(Ordering::Acquire) =>
                {
                    Some(RequestNote::DelegateAtAnyOwner)
                }
                Some(Saying::Fixed(note)) => Some(note),
                None => None,
            };
            let known = if is_repeated { skip_applied(&client, ctx, &mut request).await } else { Ok(None) };
            let answer = match known.transpose() {
                Some(known) => known.map(|outcome| (outcome, None)),
                None => once_locating(self, &client, ctx.clone(), wire::split_request(request), remark).await,
            };
            match answer {
                Ok((Err(FsError::Delay | FsError::Grace | FsError::Uncertain), _))
                    if is_release
                        || put_off.get_or_insert_with(Instant::now).elapsed() < self.options.patience =>
                {
                    is_repeated = true
                }
                Ok((mut reply, beside)) => {
                    if is_repeated && let Ok(Reply::Open(opened)) = &mut reply {
                        // The name may have been removed since the file was created.
                        opened.trust = Duration::ZERO;
                    }
                    match beside {
                        Some(Piggyback::Directory(folder, renamed)) => {
                            if let Some((name, attr)) = renamed.map(|renamed| *renamed) {
                                forgotten.end_with(&ctx.cred, (folder.attr.file, name), attr);
                            }
                            changing.heard(folder);
                        }
                        Some(Piggyback::Delegated(id, verifier, dir)) => {
                            noting.delegated = Some((id, verifier));
                            if let Some(dir) = dir {
                                changing.heard(dir);
                            }
                        }
                        Some(Piggyback::Content(content)) => {
                            (noting.lasts, noting.content) = (true, Some(content))
                        }
                        Some(Piggyback::Written(turn)) => noting.written = turn,
                        Some(Piggyback::ExtendedLease) => noting.lasts = true,
                        Some(Piggyback::Outdated) | None => {}
                    }
                    // Attributes from before the change must be gone when it is counted.
                    drop(changing);
                    if let Ok(reply) = &reply
                        && self.is_default_mount()
                    {
                        self.new_dirs.changed(&ctx.cred, places, reply);
                    }
                    return reply.map(|reply| (reply, noting));
                }
                Err(FabricError::Closed | FabricError::TimedOut) => {
                    client.close();
                    (put_off, is_repeated) = (None, true);
                    continue;
                }
                Err(FabricError::Busy) => {}
                Err(error) => {
                    tracing::error!(%error, "cannot send request to the daemon");
                    return Err(FsError::Io);
                }
            }
            drop(noting);
            Box::pin(pauses.pause()).await;
        }
    }

    /// Sends a request that changes nothing.
    pub(crate) async fn ask(&self, ctx: &Ctx, request: Request) -> FsResult<(Reply, RecoveryGuard)> {
        self.ask_saying(ctx, request, None).await
    }

    async fn ask_saying(
        &self,
        ctx: &Ctx,
        request: Request,
        saying: Option<Saying>,
    ) -> FsResult<(Reply, RecoveryGuard)> {
        let ctx = Ctx { request: ctx.request.filter(|_| self.head.is_some()), ..ctx.clone() };
        let mark = self.retained.mark();
        let answer = self.send(&ctx, &request, saying).await?;
        let saw = |attr| self.retained.saw(mark, attr);
        match &answer.0 {
            Reply::GetAttr(found) => saw(&found.attr),
            Reply::Lookup(found) | Reply::Find(FindReply::Entry(found)) => saw(&found.attr),
            Reply::ReadDir(list) => list.entries.iter().filter_map(|entry| entry.attr.as_ref()).for_each(saw),
            _ => {}
        }
        Ok(answer)
    }

    /// Like [`Self::ask`], for a reply that describes files that are not known in advance. Flushes buffered
    /// writes first, and repeats the request if the reply describes a file that was skipped.
    pub(super) async fn ask_of_any(&self, ctx: &Ctx, request: Request) -> FsResult<(Reply, RecoveryGuard)> {
        self.ask_of_any_saying(ctx, request, None).await
    }

    pub(super) async fn ask_of_any_saying(
        &self,
        ctx: &Ctx,
        request: Request,
        saying: Option<Saying>,
    ) -> FsResult<(Reply, RecoveryGuard)> {
        let skipped = self.deliver_most(self.destination(&request)).await;
        let (reply, noting) = self.ask_saying(ctx, request.clone(), saying).await?;
        let met: Vec<FileId> = skipped.into_iter().filter(|file| tells_of(&reply, *file)).collect();
        if met.is_empty() {
            return Ok((reply, noting));
        }
        drop((reply, noting));
        for file in met {
            self.deliver(file).await;
        }
        Box::pin(self.ask(ctx, request)).await
    }

    /// Sends a modifying request under a request ID of this session.
    pub(crate) async fn change(&self, ctx: &Ctx, request: Request) -> FsResult<(Reply, RecoveryGuard)> {
        if self.head.is_some() {
            Box::pin(self.commit_before(ctx, &request)).await?;
            let mark = self.retained.mark();
            let answer = self.send(ctx, &request, None).await?;
            // Heads answer queries from these attributes.
            if let Reply::Open(OpenReply { attr, .. })
            | Reply::OpenHandle(OpenHandleReply { attr, .. })
            | Reply::StatHandle(StatHandleReply { opened: OpenHandleReply { attr, .. }, .. }) = &answer.0
            {
                self.retained.saw(mark, attr);
            }
            return Ok(answer);
        }
        // Requests for an absent owner must not use up the channels.
        self.links.reach(self.destination(&request)).await?;
        let channel = self.channels.take().await?;
        let ctx = Ctx { request: Some(channel.id()), ..ctx.clone() };
        let _asked = self.unanswered.note(channel.id(), &ctx.cred, &request);
        let _overwrite = self.overwrites.note(&ctx, &request);
        let creates = matches!(&request, Request::Open(open) if open.create.is_some() && open.access.write);
        let delegates = creates && self.is_default_mount() && ctx.client == self.options.client();
        self.send(&ctx, &request, delegates.then_some(Saying::Fixed(RequestNote::Delegate))).await
    }
}

/// Sends a request once, over one connection.
pub(crate) async fn once(
    client: &Member,
    ctx: Ctx,
    request: Request,
    remark: Option<RequestNote>,
) -> Exchanged {
    let (request, data) = wire::split_request(request);
    exchange(client, Call::Request { ctx, request, remark }, data).await
}

/// Like [`once`], for a request with its payload. Records the owners and the proof in a reply to a mount with a token.
/// Call with a recovery guard, or during a recovery.
pub(crate) async fn once_locating(
    shared: &Shared,
    client: &Member,
    ctx: Ctx,
    (request, payload): (Request, Bytes),
    remark: Option<RequestNote>,
) -> Exchanged {
    let asked = Instant::now();
    let (answer, mut data) = client.call(Call::Request { ctx, request, remark }, payload, None).await?;
    if !data.is_empty() {
        crate::open_proofs::take(shared, &answer, &mut data);
        let (links, files) = (&shared.links, rpc::token_mount::introduced(&answer));
        links.learn(links.generation(), files.into_iter().zip(data.iter().copied().map(OwnerId)));
    }
    unpack(asked, (answer, data))
}

/// Sends a call that carries a request, with the request's data.
pub(crate) async fn exchange(client: &Member, call: Call, data: Bytes) -> Exchanged {
    let asked = Instant::now();
    unpack(asked, client.call(call, data, None).await?)
}

fn unpack(asked: Instant, answer: (Answer, Bytes)) -> Exchanged {
    match answer {
        (Answer::Done(reply, beside), data) => {
            let reply = callbacks::since(asked, wire::join_reply(reply, data));
            let beside = beside.map(|beside| match beside {
                Piggyback::Directory(folder, renamed) => {
                    Piggyback::Directory(callbacks::left(asked, folder), renamed)
                }
                Piggyback::Delegated(id, verifier, dir) => {
                    Piggyback::Delegated(id, verifier, dir.map(|dir| callbacks::left(asked, dir)))
                }
                other @ (Piggyback::Written(_)
                | Piggyback::Content(_)
                | Piggyback::ExtendedLease
                | Piggyback::Outdated) => other,
            });
            Ok((reply, beside))
        }
        _ => Err(FabricError::Protocol("unexpected reply type")),
    }
}
