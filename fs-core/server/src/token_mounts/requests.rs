//! Checks and rewrites a mount's VFS requests.

use super::files::FileUse;
use super::sealing::{Kind, open_proof};
use super::subtree::is_whole_filesystem;
use super::{Gate, MountUser, Session};
use rpc::token_mount::{ACCESS_MASK, OpenProof, covers};
use std::sync::atomic::Ordering;
use types::limits::GROUPS_MAX;
use types::{AccessMask, Cred, FileId, FsError, SetAttr};
use vfs::*;

/// Bounds the replies that the server keeps for one mount. A mount uses 64 channels, and as many for trees.
const CHANNELS_MAX: u32 = 256;

/// The server's numbers in a request; see [`Names`].
struct Unsealed {
    dirs: [Option<FileId>; 2],
    files: [Option<FileId>; 2],
    opens: [Option<OpenId>; 2],
}

/// The file whose open, data or modification time the request restores, if it does nothing else.
fn restored_file(request: &Request) -> Option<FileId> {
    match request {
        Request::Open(Open { target: OpenTarget::File(file), create: None, truncate: false, .. })
        | Request::Write(Write { file, offset: WriteOffset::At(_), .. }) => Some(*file),
        Request::SetAttrOf(SetAttrOf { file, set, .. }) => {
            (*set == SetAttr { mtime: set.mtime, ..SetAttr::default() }).then_some(*file)
        }
        _ => None,
    }
}

/// Whether a recovering mount sends such a request. Only these may overtake other clients' recovery.
fn is_of_recovery(ctx: &Ctx, request: &Request) -> bool {
    match request {
        Request::Lock(lock) => lock.reclaim,
        Request::GetAttr(_) | Request::Close(_) | Request::Reclaimed(_) => true,
        Request::Open(_) | Request::SetAttrOf(_) if ctx.again => true,
        _ => restored_file(request).is_some(),
    }
}

/// Whether a tenant's limits do not apply, because other clients may be waiting for the request.
pub(super) fn is_exempt(ctx: &Ctx, request: &Request) -> bool {
    let reclaims = ctx.restores
        && matches!(
            request,
            Request::Open(Open { reclaim: true, .. }) | Request::Lock(Lock { reclaim: true, .. })
        );
    reclaims || matches!(request, Request::Close(_) | Request::EndClient(_) | Request::Reclaimed(_))
}

impl Session {
    /// Whether the request only reclaims an open of the file that `proof` is for. The frontend admits a reclaim only
    /// during this client's grace period.
    fn is_proven_reclaim(&self, request: &Request, proof: OpenProof) -> bool {
        matches!(request, Request::Open(Open { reclaim: true, .. }))
            && restored_file(request).is_some_and(|file| {
                proof == open_proof(&self.grant.key, self.client, file, proof & ACCESS_MASK)
            })
    }

    /// Replaces the client and the credentials by those that the token allows.
    pub(super) fn admit_caller(&self, ctx: &mut Ctx) -> FsResult<()> {
        let is_bad_id = ctx.request.map_or(ctx.again, |id| id.channel >= CHANNELS_MAX);
        if is_bad_id || ctx.cred.groups.len() > GROUPS_MAX {
            return Err(FsError::Invalid);
        }
        ctx.client = self.client;
        if let Some(id) = &mut ctx.request {
            id.client = self.client.0;
        }
        ctx.cred = self.grant.user.map(ctx.cred.clone()).with_traverse_bypass(false);
        Ok(())
    }
}

impl Gate {
    /// Rewrites a request and its context into what the token allows, or refuses it.
    pub(super) async fn admit_request(
        &self,
        session: &Session,
        ctx: &mut Ctx,
        request: &mut Request,
        proof: Option<OpenProof>,
    ) -> FsResult<()> {
        let grant = &*session.grant;
        let (names, writes) = match request.token_rule() {
            TokenRule::Refused => return Err(FsError::NotSupported),
            TokenRule::Any(names) => (names, false),
            TokenRule::Writable(names) => (names, true),
        };
        let Unsealed { dirs, files, opens } = self.unseal_names(session, names)?;
        if grant.read_only && writes {
            return Err(FsError::ReadOnly);
        }
        for dir in dirs.into_iter().flatten() {
            self.subtrees.check(&*self.vfs, grant.root, dir).await?;
        }
        let proof = proof.filter(|proof| session.is_proven_reclaim(request, *proof));
        if !is_whole_filesystem(grant.root)
            && proof.is_none()
            && !self.is_replay_without_proofs(session, ctx, request)
        {
            for (file, open) in files.into_iter().zip(opens) {
                if let Some(file) = file {
                    self.admit_file(session, request, file, open).await?;
                }
            }
        }
        match request {
            Request::Filesystem(wanted) if wanted.name != grant.filesystem => {
                return Err(FsError::AccessDenied);
            }
            // A snapshot has the space of its filesystem.
            Request::StatFs(wanted) if !wanted.fs.is_live() => wanted.fs = grant.root.fs,
            Request::StatFs(wanted) if wanted.fs != grant.root.fs => return Err(FsError::Stale),
            // FUSE has no share modes, and they would lock other clients out of files.
            Request::Open(open) if open.deny.read || open.deny.write => return Err(FsError::NotSupported),
            Request::GrantWrite(_) | Request::WriteDirect(_) if !grant.direct_writes => {
                return Err(FsError::NotSupported);
            }
            // The rest of a stripe may belong to files that the token does not open.
            Request::ReadLayout(read) => read.unshared_only = true,
            Request::Access(access) if grant.read_only => {
                access.mask = access.mask.intersection(AccessMask::READ.union(AccessMask::EXECUTE));
            }
            _ => {}
        }
        self.admit_context(session, ctx, request, proof).await
    }

    /// Whether a mount of release 0.12, which keeps no proofs, replays a write during its grace period. Any client can
    /// pose as such a mount, so this admits no read and no open.
    fn is_replay_without_proofs(&self, session: &Session, ctx: &Ctx, request: &Request) -> bool {
        ctx.restores
            && !session.keeps_proofs.load(Ordering::Acquire)
            && matches!(request, Request::Write(_) | Request::GetAttr(_) | Request::SetAttrOf(_))
            && is_of_recovery(ctx, request)
            && self.vfs.backend().may_claim(Some(session.client))
    }

    /// Refuses a request for a file that has left the token's directory. The request names `open` with the file.
    async fn admit_file(
        &self,
        session: &Session,
        request: &Request,
        file: FileId,
        open: Option<OpenId>,
    ) -> FsResult<()> {
        let records = frontend::ClientRecords(self.vfs.frontend()?.clone());
        if open.is_some_and(|open| records.file_of(open) == Some(file)) {
            return Ok(());
        }
        match request {
            // These end what the mount has begun while it had access.
            Request::Commit(_) | Request::ReleaseOwner(_) => Ok(()),
            Request::Link(_) => self.check_file(session, file, FileUse::Link).await,
            _ if self.vfs.owners().owns(file) => self.check_file(session, file, FileUse::Other).await,
            // Only the source's owner knows whether it is open. The mount falls back on reading the source.
            Request::CloneRange(clone) if clone.to != file => {
                let checked = self.check_file(session, file, FileUse::Other).await;
                checked.map_err(|error| if error == FsError::Stale { FsError::NotSupported } else { error })
            }
            // The request is redirected to the file's owner.
            _ => Ok(()),
        }
    }

    /// Replaces the mount's numbers by the server's, and returns those.
    fn unseal_names(&self, session: &Session, names: Names<'_>) -> FsResult<Unsealed> {
        let Names { mut files, mut dirs, mut opens, client } = names;
        for file in files.iter_mut().flatten() {
            self.unseal_file(session, file)?;
        }
        for dir in dirs.iter_mut().flatten() {
            self.unseal_file(session, dir)?;
        }
        for open in opens.iter_mut().flatten() {
            session.sealer.unseal(Kind::Open, &mut open.0);
            // A much later tenure can reuse the ID.
            if self.vfs.client_of(**open).is_some_and(|client| client != session.client) {
                return Err(FsError::BadOpen);
            }
        }
        if let Some(client) = client {
            if *client != session.claimed_client {
                return Err(FsError::NotPermitted);
            }
            *client = session.client;
        }
        Ok(Unsealed {
            dirs: dirs.map(|dir| dir.copied()),
            files: files.map(|file| file.copied()),
            opens: opens.map(|open| open.copied()),
        })
    }

    /// `proof` has passed [`Session::is_proven_reclaim`].
    async fn admit_context(
        &self,
        session: &Session,
        ctx: &mut Ctx,
        request: &Request,
        proof: Option<OpenProof>,
    ) -> FsResult<()> {
        let user = session.grant.user;
        session.admit_caller(ctx)?;
        ctx.restores &= is_of_recovery(ctx, request);
        if ctx.restores
            && ctx.request.is_none()
            && user != MountUser::Any
            && let Some(file) = restored_file(request)
            // Otherwise the request is redirected.
            && self.vfs.owners().owns(file)
        {
            // An open keeps the access that it was granted. Writes through it do not run as root, so they still
            // clear the setuid bit.
            if matches!((request, proof), (Request::Open(open), Some(proof)) if covers(proof, open.access)) {
                ctx.cred = Cred::root();
                return Ok(());
            }
            let as_root = Ctx { cred: Cred::root(), ..ctx.clone() };
            ctx.cred = user.for_recovery(&Box::pin(self.vfs.getattr(&as_root, GetAttr { file })).await?.attr);
        }
        Ok(())
    }
}
