//! A compound of NFSv4.0, which has no session: client ids and stateids name the client (RFC 7530 section 15.2).

use super::{CHANGE_REPLY_BYTES, Compound, Place, Results, changes, next_op};
use crate::clients::Client;
use crate::session::REQUEST_BYTES_MAX;
use crate::status::UNCERTAIN;
use env::awake;
use nfs_wire::{Args, CompoundArgs, Op, Reply, Stateid, Status, attr, encode_outcome};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::FileKind;
use vfs::GetAttr;
use xdr::{Decode, Decoder, Encoder};

/// Operations of one compound. A client looks up a whole path in one when it mounts.
const OPERATIONS_MAX: u32 = 128;

/// A client whose lease is renewed, and does not expire while this exists.
pub(super) struct NamedClient(pub(super) Arc<Client>);

impl Drop for NamedClient {
    fn drop(&mut self) {
        self.0.leave(awake::now());
    }
}

/// Whether the arguments are those of an NFSv4.0 compound that must not run twice.
pub(crate) fn needs_reply_cache(mut d: Decoder) -> bool {
    let Ok(CompoundArgs { minor: 0, count, .. }) = CompoundArgs::decode(&mut d) else { return false };
    (0..count.min(OPERATIONS_MAX)).map_while(|_| next_op(&mut d, 0).1.ok()).any(|args| changes(args.op()))
}

/// The code by which RFC 7530 says what RFC 8881 says by `status`.
pub(super) fn status_of_minor_0(op: Op, status: Status) -> Status {
    match (op, status) {
        (_, UNCERTAIN) => Status::Delay,
        (_, Status::WrongType) | (Op::Commit | Op::Setattr, Status::Symlink) => Status::Inval,
        (Op::Read | Op::Write | Op::Setattr, Status::ShareDenied | Status::Denied) => Status::Locked,
        (Op::Restorefh, Status::NoFileHandle) => Status::RestoreFh,
        (_, status) if status.number() > Status::CbPathDown.number() => Status::ServerFault,
        (_, status) => status,
    }
}

impl Compound<'_> {
    /// Runs the `count` operations in `d`.
    pub(super) async fn run_minor_0(&mut self, mut d: Decoder, count: u32, mut results: Results) -> Results {
        for index in 0..count {
            self.room = (REQUEST_BYTES_MAX as usize).saturating_sub(results.len());
            let (op, args) = next_op(&mut d, 0);
            // A request on a file begins with its handle. Refusing that uses up no sequence number.
            let begins = index == 0 && matches!(op, Op::Putfh | Op::Putrootfh);
            let reached = if begins { self.shared.reach_owner().await } else { Ok(()) };
            let outcome = match reached.and(args) {
                Err(status) => Err(status),
                Ok(_) if index >= OPERATIONS_MAX || self.room < CHANGE_REPLY_BYTES => Err(Status::Resource),
                Ok(args) => {
                    self.run_op_of_minor_0(args).await.map_err(|status| status_of_minor_0(op, status))
                }
            };
            let mut encoded = Encoder::new();
            encode_outcome(op, &outcome, &mut encoded);
            if encoded.len() > self.room {
                results.push(op, Err(Status::Resource));
            } else {
                results.append(encoded, outcome.as_ref().map_or_else(|status| *status, Reply::status));
            }
            if results.status != Status::Ok {
                break;
            }
        }
        results
    }

    async fn run_op_of_minor_0(&mut self, args: Args) -> Result<Reply, Status> {
        match &args {
            Args::Open(_)
            | Args::OpenConfirm(_)
            | Args::OpenDowngrade(_)
            | Args::Close(_)
            | Args::Lock(_)
            | Args::Locku(_) => return Box::pin(self.run_in_sequence(args)).await,
            Args::Read(read) => self.name_client_for_io(read.stateid)?,
            Args::Write(write) => self.name_client_for_io(write.stateid)?,
            Args::Setattr(set) if set.attrs.mask.contains(attr::SIZE) => {
                self.name_client_for_io(set.stateid)?
            }
            Args::Delegreturn(held) => drop(self.name_client_of(held.stateid)?),
            Args::Lockt(test) => drop(self.name_client(test.owner.clientid)?),
            Args::Commit(_) if self.is_kind(self.current.as_ref(), FileKind::Directory).await => {
                return Err(Status::IsDir);
            }
            _ => {}
        }
        // RFC 7530 wants codes for these kinds of files that the VFS interface does not give.
        match (args.op(), self.run_op(args).await) {
            (Op::Lookup, Err(Status::NotDir))
                if self.is_kind(self.current.as_ref(), FileKind::Symlink).await =>
            {
                Err(Status::Symlink)
            }
            (Op::Link, Err(Status::Perm)) if self.is_kind(self.saved.as_ref(), FileKind::Directory).await => {
                Err(Status::IsDir)
            }
            (_, outcome) => outcome,
        }
    }

    async fn is_kind(&self, place: Option<&Place>, kind: FileKind) -> bool {
        let Some(Place::File(file)) = place else { return false };
        let Ok(ctx) = self.ctx(file) else { return false };
        self.vfs().getattr(&ctx, GetAttr { file: file.file }).await.is_ok_and(|reply| reply.attr.kind == kind)
    }

    /// Makes the confirmed client with this id the compound's, and renews its lease.
    pub(crate) fn name_client(&mut self, clientid: u64) -> Result<Arc<Client>, Status> {
        let client = self.shared.clients.enter_minor_0(clientid, awake::now())?;
        self.named = Some(NamedClient(Arc::clone(&client)));
        if self.shared.config.records_peers && !self.caller.line.is_recorded.swap(true, Ordering::Relaxed) {
            self.shared.record_peer(&client, self.caller.peer.address);
        }
        client.note_source(self.caller.ip());
        Ok(client)
    }

    /// As [`Self::name_client`], for the client that was given `stateid`.
    pub(super) fn name_client_of(&mut self, stateid: Stateid) -> Result<Arc<Client>, Status> {
        self.place()?;
        if stateid.other == [0; 12] || stateid.other == [0xff; 12] {
            return Err(Status::BadStateId);
        }
        let clientid = u64::from_be_bytes(stateid.other.first_chunk().copied().unwrap_or_default());
        self.name_client(clientid).map_err(|status| match status {
            Status::StaleClientId if self.shared.clients.is_of_this_run(clientid) => Status::BadStateId,
            Status::StaleClientId => Status::StaleStateId,
            status => status,
        })
    }

    fn name_client_for_io(&mut self, stateid: Stateid) -> Result<(), Status> {
        if stateid == Stateid::ANONYMOUS || stateid == Stateid::BYPASS {
            return Ok(());
        }
        let client = self.name_client_of(stateid)?;
        let is_unconfirmed = client.state().owners.is_unconfirmed(&stateid);
        if is_unconfirmed { Err(Status::BadStateId) } else { Ok(()) }
    }
}
