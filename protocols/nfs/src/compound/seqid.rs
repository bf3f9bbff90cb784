//! The operations of NFSv4.0 that an open owner or a lock owner numbers (RFC 7530 sections 9.1.7 to 9.1.11).
//!
//! An owner's requests run one at a time. The next number runs, the last number gets the last reply again, and any
//! other is refused. The server may have forgotten an owner without state, so it has the client confirm a new one.

use super::minor0::status_of_minor_0;
use super::{Compound, Place};
use crate::clients::Client;
use crate::handle::Handle;
use crate::owners::{LastRequest, OwnerKind, Sequence, SharedSequence};
use env::awake;
use nfs_wire::{
    Args, CloseArgs, CreateHow, LockArgs, Locker, OpenArgs, OpenClaim, OpenHow, OpenOk, Reply, Stateid,
    Status,
};
use std::hash::{DefaultHasher, Hash, Hasher};
use xdr::{Encode, Encoder};

/// OPEN4_RESULT_CONFIRM.
const CONFIRM: u32 = 2;
/// OPEN4_RESULT_LOCKTYPE_POSIX, the only other result flag of NFSv4.0.
const LOCKTYPE_POSIX: u32 = 4;
/// OPEN4_SHARE_ACCESS_BOTH; higher bits belong to later minor versions.
const ACCESS_BOTH: u32 = 3;

/// Whether a request that ended so has used up its number (RFC 7530 section 9.1.7).
fn advances(outcome: &Result<Reply, Status>) -> bool {
    !matches!(
        outcome,
        Err(Status::StaleClientId
            | Status::StaleStateId
            | Status::BadStateId
            | Status::BadSeqId
            | Status::BadXdr
            | Status::Resource
            | Status::NoFileHandle)
    )
}

/// Refuses what later minor versions have added to OPEN.
fn check_open(open: &OpenArgs) -> Result<(), Status> {
    let by_handle =
        matches!(open.claim, OpenClaim::Fh(()) | OpenClaim::DelegateCurFh(_) | OpenClaim::DelegatePrevFh(()));
    if by_handle || matches!(open.how, OpenHow::Create(CreateHow::Exclusive41(_))) {
        return Err(Status::BadXdr);
    }
    if open.share_access > ACCESS_BOTH { Err(Status::Inval) } else { Ok(()) }
}

impl Compound<'_> {
    /// Runs or replays an operation that carries a sequence id.
    pub(super) async fn run_in_sequence(&mut self, args: Args) -> Result<Reply, Status> {
        let digest = self.digest_of(&args)?;
        let (owner, seqid) = self.owner_of(&args)?;
        let client = self.client()?.clone();
        let mut owner = owner.lock().await;
        let restarts = matches!(args, Args::Open(_)) && !owner.is_confirmed;
        match &owner.last {
            Some(last) if (last.seqid, last.digest) == (seqid, digest) => match &last.outcome {
                // A deferred request has had no effect, so it may run again.
                Err(Status::Delay | Status::Grace) => {}
                outcome => {
                    if let (Some(Place::File(dir)), Some(file)) = (&self.current, last.current) {
                        self.set_current(Place::File(dir.sibling(file)));
                    }
                    return outcome.clone();
                }
            },
            Some(last) if !last.precedes(seqid) && !restarts => return Err(Status::BadSeqId),
            _ => {}
        }
        let op = args.op();
        let outcome = self.run_next(&client, &mut owner, args).await;
        let outcome = outcome.map_err(|status| status_of_minor_0(op, status));
        if advances(&outcome) {
            let current = self.file_or(Status::IsDir).ok().map(|file| file.file);
            owner.last = Some(LastRequest { seqid, digest, outcome: outcome.clone(), current });
        }
        outcome
    }

    /// Tells a replay from another request with the same number.
    fn digest_of(&self, args: &Args) -> Result<u64, Status> {
        let handle = match self.place()? {
            Place::Pseudo(id) => Handle::Pseudo(*id),
            Place::File(file) => file.handle(),
        };
        let (mut encoded, mut hasher) = (Encoder::new(), DefaultHasher::new());
        args.encode(&mut encoded);
        (handle.encode(), self.caller.principal(), encoded.into_bytes()).hash(&mut hasher);
        Ok(hasher.finish())
    }

    /// Names the request's client, and returns the owner that numbers the request, and the number.
    fn owner_of(&mut self, args: &Args) -> Result<(SharedSequence, u32), Status> {
        let (kind, stateid, seqid) = match args {
            Args::Open(open) => {
                let client = self.name_client(open.owner.clientid)?;
                return Ok((self.named_owner(&client, OwnerKind::Open, &open.owner.owner)?, open.seqid));
            }
            Args::OpenConfirm(args) => (OwnerKind::Open, args.stateid, args.seqid),
            Args::OpenDowngrade(args) => (OwnerKind::Open, args.stateid, args.seqid),
            Args::Close(args) => (OwnerKind::Open, args.stateid, args.seqid),
            Args::Lock(args) => match &args.locker {
                Locker::New(new) => (OwnerKind::Open, new.open_stateid, new.open_seqid),
                Locker::Existing(existing) => (OwnerKind::Lock, existing.stateid, existing.seqid),
            },
            Args::Locku(args) => (OwnerKind::Lock, args.stateid, args.seqid),
            _ => return Err(Status::OpIllegal),
        };
        let client = self.name_client_of(stateid)?;
        let state = &mut *client.state();
        if state.owners.is_unconfirmed(&stateid) && !matches!(args, Args::OpenConfirm(_)) {
            return Err(Status::BadStateId);
        }
        let owner = state.owners.of_stateid(&state.table, kind, &stateid, awake::now());
        Ok((owner.ok_or(Status::BadStateId)?, seqid))
    }

    fn named_owner(&self, client: &Client, kind: OwnerKind, name: &[u8]) -> Result<SharedSequence, Status> {
        let state = &mut *client.state();
        state.owners.named(&state.table, (kind, name), awake::now(), self.shared.config.lease)
    }

    async fn run_next(&mut self, client: &Client, owner: &mut Sequence, args: Args) -> Result<Reply, Status> {
        match args {
            Args::Open(open) => self.open_as(client, owner, open).await.map(Reply::Open),
            Args::Lock(lock) => self.lock_as(client, lock).await,
            Args::OpenConfirm(confirm) if !owner.is_confirmed => {
                let stateid = confirm.stateid;
                let reply = self.run_op(Args::OpenConfirm(confirm)).await?;
                (owner.is_confirmed, owner.unconfirmed) = (true, None);
                client.state().owners.set_unconfirmed(&stateid, false);
                Ok(reply)
            }
            Args::OpenConfirm(_) => Err(Status::BadStateId),
            Args::Close(close) => {
                let stateid = close.stateid;
                // First, so that a duplicate finds the owner at all times.
                {
                    let state = &mut *client.state();
                    state.owners.note_close(&state.table, &stateid);
                }
                self.run_op(Args::Close(close)).await
            }
            args => self.run_op(args).await,
        }
    }

    async fn open_as(
        &mut self,
        client: &Client,
        owner: &mut Sequence,
        open: OpenArgs,
    ) -> Result<OpenOk, Status> {
        check_open(&open)?;
        if let Some((file, stateid)) = owner.unconfirmed.take() {
            let dir = self.current.replace(Place::File(file));
            // It fails only if the open is gone already.
            let _ = self
                .run_op(Args::Close(CloseArgs { seqid: 0, stateid: Stateid { seqid: 0, ..stateid } }))
                .await;
            client.state().owners.set_unconfirmed(&stateid, false);
            self.current = dir;
        }
        let is_reclaim = matches!(open.claim, OpenClaim::Previous(_));
        self.shared.note_claim(client, is_reclaim).await?;
        let Reply::Open(mut opened) = self.open_keeping_size(open).await? else { return Err(Status::Io) };
        // A reclaim is never confirmed (RFC 7530 section 16.18.5).
        owner.is_confirmed |= is_reclaim;
        opened.rflags &= LOCKTYPE_POSIX;
        if !owner.is_confirmed {
            opened.rflags |= CONFIRM;
            owner.unconfirmed = Some((self.file_or(Status::Io)?, opened.stateid));
            client.state().owners.set_unconfirmed(&opened.stateid, true);
        }
        Ok(opened)
    }

    /// OPEN. An unchecked create gives a size other than 0 only to a new file (RFC 7530 section 16.16.5).
    async fn open_keeping_size(&mut self, open: OpenArgs) -> Result<Reply, Status> {
        let mut args = Args::Open(open);
        self.resolve_owners(&mut args).await?;
        let Args::Open(mut open) = args else { return Err(Status::Io) };
        if let OpenHow::Create(CreateHow::Unchecked(attrs)) = &open.how
            && crate::attrs::settable(attrs, 0, true)?.size.is_some_and(|size| size > 0)
        {
            let how = OpenHow::Create(CreateHow::Guarded(attrs.clone()));
            match self.run_op(Args::Open(OpenArgs { how, ..open.clone() })).await {
                Err(Status::Exist) => open.how = OpenHow::NoCreate(()),
                outcome => return outcome,
            }
        }
        self.run_op(Args::Open(open)).await
    }

    async fn lock_as(&mut self, client: &Client, lock: LockArgs) -> Result<Reply, Status> {
        self.shared.note_claim(client, lock.reclaim).await?;
        let Locker::New(new) = &lock.locker else { return self.run_op(Args::Lock(lock)).await };
        if new.owner.clientid != client.id {
            return Err(Status::BadStateId);
        }
        // The open owner has ordered this request; it starts the lock owner's own numbers.
        let (owner, seqid) = (self.named_owner(client, OwnerKind::Lock, &new.owner.owner)?, new.lock_seqid);
        let mut owner = owner.lock().await;
        let outcome = self.run_op(Args::Lock(lock)).await;
        if advances(&outcome) {
            owner.last =
                Some(LastRequest { seqid, digest: 0, outcome: Err(Status::BadSeqId), current: None });
        }
        outcome
    }
}
