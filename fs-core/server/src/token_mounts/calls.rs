//! Checks and rewrites a mount's calls. Whatever client a call names, it acts for the session's own.

use super::files::FileUse;
use super::sealing::Kind;
use super::{Gate, MountUser, Session};
use rpc::token_mount::OpenProof;
use rpc::wire::{Answer, Call, LOCATE_FILES_MAX, RequestNote};
use types::{AccessMask, FileId, Leased};
use vfs::{Access, AccessReply, Ctx, FsResult, Request, Vfs};

/// The reply to a refused call. `None` closes the connection.
type Refusal = Box<Option<Answer>>;

fn refuse<T>(answer: Answer) -> Result<T, Refusal> {
    Err(Box::new(Some(answer)))
}

impl Gate {
    /// Returns the call that the ordinary service is to handle, and whether it lists a directory that the token may
    /// not search.
    pub(super) async fn admit_call(
        &self,
        session: &Session,
        mut call: Call,
        proof: Option<OpenProof>,
    ) -> Result<(Call, bool), Refusal> {
        let (own, sealer) = (session.client, &session.sealer);
        match &mut call {
            Call::Hello { client, mounted, .. } => (*client, *mounted) = (own, Some(session.grant.root.fs)),
            Call::Request { ctx, request, remark } => {
                // What the mount answers by itself would escape the tenant's limits.
                if session.is_limited()
                    && matches!(
                        remark,
                        Some(RequestNote::Delegate | RequestNote::DelegateAtAnyOwner | RequestNote::Content)
                    )
                {
                    *remark = None;
                }
                if let Some(RequestNote::Late(id, _)) = remark {
                    sealer.unseal(Kind::Delegation, &mut id.0);
                }
                // With a note, a reclaim can run as an ordinary open, which needs no grace period.
                let proof = proof.filter(|_| remark.is_none());
                if let Err(error) = self.admit_request(session, ctx, request, proof).await {
                    return refuse(Answer::Done(Err(error), None));
                }
                if let Request::ReadDir(listing) = request {
                    match Box::pin(self.may_search(session.grant.user, ctx, listing.dir)).await {
                        Ok(true) => {}
                        Ok(false) => {
                            // Attributes come with leases, whose callbacks would name the files.
                            listing.attrs = false;
                            return Ok((call, true));
                        }
                        Err(error) => return refuse(Answer::Done(Err(error), None)),
                    }
                }
            }
            Call::PollCallbacks { client }
            | Call::Heartbeat { client }
            | Call::CachesPages { client }
            | Call::CaughtUp { client, .. } => {
                *client = own;
            }
            Call::Invalidated { told: notified } => notified.retain_mut(|invalidation| {
                sealer.unseal(Kind::Lease, &mut invalidation.lease);
                self.unseal_file(session, leased_file(&mut invalidation.what)).is_ok()
            }),
            Call::WriteBehind { client, file, .. } => {
                *client = own;
                // Buffered writes cannot be delayed, so they would escape the limit.
                let is_limited = session.throttle.as_ref().is_some_and(|it| it.limits_bandwidth());
                if session.grant.read_only || is_limited || self.unseal_file(session, file).is_err() {
                    return refuse(Answer::WriteBehind(None));
                }
                // Otherwise the call is redirected.
                if self.vfs.owners().owns(*file)
                    && self.check_file(session, *file, FileUse::Other).await.is_err()
                {
                    return refuse(Answer::WriteBehind(None));
                }
            }
            Call::IsOurs { client, id } => {
                *client = own;
                sealer.unseal(Kind::Delegation, &mut id.0);
            }
            Call::Locks { client, file, id, held } => {
                *client = own;
                sealer.unseal(Kind::Delegation, &mut id.0);
                if self.unseal_file(session, file).is_err() {
                    return refuse(Answer::IsOurs(false));
                }
                for lock in held {
                    (lock.file, lock.open, lock.owner.client) = (*file, None, own);
                }
            }
            Call::Done { question } => sealer.unseal(Kind::Callback, question),
            Call::Refreshed { client, file, question, .. } => {
                *client = own;
                sealer.unseal(Kind::Callback, question);
                if self.unseal_file(session, file).is_err() {
                    return refuse(Answer::Noted);
                }
            }
            Call::ReturnDelegation { id } => sealer.unseal(Kind::Delegation, &mut id.0),
            Call::Tree { ctx, root, call } => {
                if let Err(error) = Box::pin(self.admit_tree_call(session, ctx, root, call)).await {
                    return refuse(Answer::Tree(Err(error)));
                }
            }
            Call::HasOpen { client, file, open } => {
                *client = own;
                sealer.unseal(Kind::Open, &mut open.0);
                if self.unseal_file(session, file).is_err() {
                    return refuse(Answer::IsOurs(false));
                }
            }
            Call::Locate(files) if files.len() <= LOCATE_FILES_MAX => {
                // Every number has an owner, and none is delayed: that would show which of many guesses are plausible.
                files.iter_mut().for_each(|file| *file = sealer.unseal_file(*file).unwrap_or(*file));
            }
            Call::Probe
            | Call::Join
            | Call::ProbeTrees
            | Call::Revision
            | Call::Suspend
            | Call::PollEpochs(_) => {}
            _ => return Err(Box::new(None)),
        }
        Ok((call, false))
    }

    /// Whether the caller or another user of the token may search `dir`. The kernel shows a cached listing to all.
    async fn may_search(&self, user: MountUser, ctx: &Ctx, dir: FileId) -> FsResult<bool> {
        if user == MountUser::Any {
            return Ok(true);
        }
        let mask = AccessMask::EXECUTE;
        let AccessReply { granted, attr } = self.vfs.access(ctx, Access { file: dir, mask }).await?;
        Ok(granted.contains(mask)
            || access::granted(&user.for_recovery(&attr), &(&attr).into()).contains(mask))
    }
}

/// The file that a lease is on.
pub(super) fn leased_file(leased: &mut Leased) -> &mut FileId {
    let (Leased::Attributes(file) | Leased::Names(file) | Leased::Missing(file, _)) = leased;
    file
}
