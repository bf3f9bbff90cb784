//! Wire messages: the requests and replies of the VFS interface, with bulk data in a separate payload.

use crate::callback::Callback;
use crate::callback::FenceEpoch;
use crate::callback::Invalidation;
use crate::callback::WriteSeq;
use bytes::Bytes;
use fabric::{Limits, Query};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use types::limits::IO_BYTES_MAX;
use types::{Attr, DelegationId, FileId, FsError, FsId, Name};
use vfs::{
    ClientId, Ctx, Durability, GetAttrReply, Lock, LockKind, OpenId, OwnerId, OwnerMap, ProgressReply, Put,
    PutSource, QueryProgress, Reply, Request, Write, WriteOffset, WriteReply,
};

/// The protocol's name and version. A daemon of another version refuses the connection.
pub const SERVICE: &str = "vfs/16";

/// Counts the releases that have added calls or requests to [`SERVICE`].
pub const REVISION: u32 = 4;
/// The revision of release 0.12. A client refuses a daemon with a lower one.
pub const OLDEST_REVISION: u32 = 3;
/// The first revision that notifies mounts of changes to the files that they cache ([`Call::CachesPages`]).
pub const PAGE_CACHES_REVISION: u32 = 4;

/// Why the first of several owners refuses the services of a sole owner. A mount from before 0.9 shows this
/// text. Later ones recognise it and use [`group_service`], so it must not change.
pub const SEVERAL_OWNERS: &str = "this mount's release is too old for a cluster with several owners: \
    upgrade it to 0.9 or later, or run `plexus cluster owners 1`";

/// The name under which one of several owners offers the `service` of a sole owner. A node may own several groups.
#[must_use]
pub fn group_service(service: &str, owner: OwnerId) -> String {
    format!("{service}@{}", owner.0)
}

/// The most files in one [`Call::Locate`].
pub const LOCATE_FILES_MAX: usize = 4096;

/// The most steps, and the most returned delegations, in one [`Call::Sequence`].
pub const STEPS_MAX: usize = 64;

/// The fields of one [`Call::Request`] in a [`Call::Sequence`]: a write, a commit, a close or a change of attributes.
pub type Step = (Ctx, Request, Option<RequestNote>);

/// The fields of the [`Answer::Done`] to a [`Step`].
pub type StepOutcome = (Result<Reply, FsError>, Option<Piggyback>);

/// Extra information piggybacked on a request.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum RequestNote {
    /// The mount already acknowledged this write, under this delegation. Once the write is durable, the mount
    /// retains no write to the file up to this sequence number.
    Late(DelegationId, WriteSeq),
    /// Once this commit completes, the mount retains no write to the file up to this sequence number.
    Noted(WriteSeq),
    /// If this open creates the file, the mount wants its write-behind delegation.
    Delegate,
    /// If this lookup finds a small file, the mount wants [`Piggyback::Content`].
    Content,
    /// The mount has already answered this open, and an invalidation may be waiting for it.
    Opened,
    /// The exports in this revision of the cluster's documents admit a head's change.
    Admitted(u64),
    /// Like `Delegate`, also if the file is at another owner. Needs [`PAGE_CACHES_REVISION`].
    DelegateAtAnyOwner,
}

/// Identifies a head's call to one owner, which executes it once however often it is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CallId {
    /// Where the owner caches the reply.
    pub slot: CallSlot,
    /// Counts the calls of the slot. A new call replaces the cached reply.
    pub sequence: u64,
}

/// A place in the reply cache of a head session.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum CallSlot {
    /// A channel, which carries one request at a time.
    Channel(u32),
    /// The reclaim of the open with this local number. Cached until [`Call::Restored`].
    Reclaim(u64),
}

/// A client whose opens and locks go through a head session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeadClient {
    /// The client.
    pub client: ClientId,
    /// Whether it has a record ([`vfs::KeepClient`]), with which it can move to another node.
    pub is_kept: bool,
}

impl HeadClient {
    /// The clients that a head's request gives state at the owner. From then on they belong to the head's session.
    #[must_use]
    pub fn of(ctx: &Ctx, request: &Request) -> Vec<HeadClient> {
        match request.holders() {
            vfs::Holders::None => Vec::new(),
            vfs::Holders::Caller => vec![HeadClient { client: ctx.client, is_kept: false }],
            vfs::Holders::Client(client) => vec![HeadClient { client, is_kept: false }],
            vfs::Holders::Kept(clients) => {
                clients.iter().map(|&client| HeadClient { client, is_kept: true }).collect()
            }
        }
    }
}

/// The right of one head session to serve a floating address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Holding {
    /// The id of the address's NFS server.
    pub server_id: u32,
    /// Grows whenever the address gets another holder. The owner serves only the latest.
    pub generation: u64,
}

/// A message from a client to the daemon.
#[derive(Clone, Serialize, Deserialize)]
pub enum Call {
    /// The first call on every connection.
    Hello {
        /// The connecting client.
        client: ClientId,
        /// The file system that the client has already mounted, if any.
        mounted: Option<FsId>,
        /// Whether the client will poll for callbacks.
        listens: bool,
    },
    /// A VFS request. The data of a write is the payload.
    Request {
        /// The caller's context.
        ctx: Ctx,
        /// The operation, without its write data.
        request: Request,
        /// Extra information for a write or a commit.
        remark: Option<RequestNote>,
    },
    /// Polls for callbacks. Blocks until there is at least one.
    PollCallbacks {
        /// The polling client.
        client: ClientId,
    },
    /// A heartbeat: asks whether the daemon has been in contact with the client without a gap. The client
    /// must repeat it within a second to keep using its extended leases.
    Heartbeat {
        /// The client whose extended leases are renewed.
        client: ClientId,
    },
    /// Acknowledges invalidations: the client no longer uses these leases.
    Invalidated {
        /// The invalidations that the client has applied.
        told: Vec<Invalidation>,
    },
    /// Requests a write-behind delegation.
    WriteBehind {
        /// The requesting client.
        client: ClientId,
        /// The file whose writes the client wants to buffer.
        file: FileId,
        /// Whether the client held the delegation before it reconnected.
        reclaim: bool,
    },
    /// Asks whether the client still holds a delegation, and no other client wants the file.
    IsOurs {
        /// The client that was granted the delegation.
        client: ClientId,
        /// The delegation to check.
        id: DelegationId,
    },
    /// Reports the locks of a file that the client granted locally under a delegation.
    Locks {
        /// The reporting client.
        client: ClientId,
        /// The locked file.
        file: FileId,
        /// The delegation under which the client granted the locks.
        id: DelegationId,
        /// All locks that the client now holds on the file.
        held: Vec<Lock>,
    },
    /// Acknowledges a [`Callback::Flush`] or [`Callback::Discard`] as complete.
    Done {
        /// The number that the callback carried.
        question: u64,
    },
    /// Returns a delegation: the client has flushed the file and no longer buffers writes to it.
    ReturnDelegation {
        /// The returned delegation.
        id: DelegationId,
    },
    /// Reports that the client has no state left from before it was fenced.
    CaughtUp {
        /// The fenced client.
        client: ClientId,
        /// The epoch that [`Callback::Fenced`] carried.
        passing: FenceEpoch,
    },
    /// Asks a cluster's owner for its instance, and changes nothing. The reply is [`Answer::Hello`].
    Probe,
    /// The first call on a connection of a node's heads. In the reply, `known` says that the cached replies
    /// to the requests of the session's own clients have been kept.
    HeadHello {
        /// The session.
        session: ClientId,
        /// Whether the session has never worked with an owner.
        is_new: bool,
        /// The floating address that the session serves, if any.
        holding: Option<Holding>,
    },
    /// Names the clients of a head session, after each [`Call::HeadHello`].
    Attach {
        /// The clients.
        clients: Vec<HeadClient>,
        /// Whether the session has restored their state at this owner before.
        is_same_owner: bool,
    },
    /// Ends the recovery of a head session.
    Restored {
        /// The clients that have nothing more to reclaim.
        reclaimed: Vec<ClientId>,
    },
    /// A VFS request of a head. The data of a write or a put is the payload.
    Head {
        /// `None` for a request that changes nothing.
        id: Option<CallId>,
        /// The caller's context.
        ctx: Ctx,
        /// The operation, without its data.
        request: Request,
        /// Extra information for a commit, or for a change of an NFS client.
        remark: Option<RequestNote>,
    },
    /// Interrupts a head's blocked lock request.
    CancelLock {
        /// The request. Its open is not compared.
        lock: Lock,
    },
    /// The first call of a mount with a token; see [`crate::token_mount`].
    Authenticate {
        /// The token's secret.
        secret: [u8; 32],
        /// The only client for which this connection acts.
        client: ClientId,
    },
    /// Follows [`Answer::Group`]: the client sends each call to its owner. It then greets again. A mount also
    /// sends it after greeting a sole owner, because one of release 0.12 does not share its shards out before.
    Join,
    /// Asks whether trees can be delegated at the cluster's version.
    ProbeTrees,
    /// A call of metadata write-behind. Sent only after [`Call::ProbeTrees`] has succeeded.
    Tree {
        /// The context of the user who has created the root.
        ctx: Ctx,
        /// The tree's root.
        root: FileId,
        /// What to do.
        call: crate::tree::TreeCall,
    },
    /// A head session's call about a delegation.
    Delegation {
        /// The holder.
        client: ClientId,
        /// The delegated file.
        file: FileId,
        /// What to do.
        call: crate::delegation::DelegationCall,
    },
    /// Asks one of several owners whether it has an open that another has forwarded to it. The reply is
    /// [`Answer::IsOurs`].
    HasOpen {
        /// The client of the open.
        client: ClientId,
        /// The opened file.
        file: FileId,
        /// The open.
        open: OpenId,
    },
    /// Asks any of several owners for the owners of these files. The reply is [`Answer::Located`].
    Locate(Vec<FileId>),
    /// The first call to a relay; see [`crate::relay`].
    Relay(crate::relay::Target),
    /// From a relay: the address of the mount with a token whose calls follow.
    RelayedFor(SocketAddr),
    /// Asks for the daemon's [`REVISION`], after the greeting. Releases up to 0.9 neither send nor decode this.
    Revision,
    /// Several reads of a mount with a token.
    Reads(Ctx, Vec<crate::reads::ReadRequest>),
    /// Several calls of a mount to one owner, which runs them in order.
    Sequence {
        /// The requests. The payload belongs to the first. A failed [`RequestNote::Late`] ends the sequence.
        steps: Vec<Step>,
        /// The delegations that are returned after the last step.
        returned: Vec<DelegationId>,
    },
    /// The session has no state at this owner, and wants to close the connection. It is not to expire while it is
    /// connected to the first owner. The reply is [`Answer::Suspended`].
    Suspend,
    /// Waits until the owners' epochs have another sum than this. The reply is [`Answer::Epochs`].
    PollEpochs(u64),
    /// Asks for a [`Callback::Changed`] after other clients' changes of the files that this mount has open for
    /// reading. Needs [`PAGE_CACHES_REVISION`].
    CachesPages {
        /// The mount.
        client: ClientId,
    },
    /// Acknowledges a [`Callback::Changed`]: the mount's kernel no longer shows the old bytes or the old size.
    Refreshed {
        /// The mount.
        client: ClientId,
        /// The file.
        file: FileId,
        /// The number that the callback carried.
        question: u64,
        /// The mount caches nothing of the file, and needs no such callback until it reads or opens the file again.
        mutes: bool,
    },
}

impl Query for Call {
    const REPLY_PAYLOAD_BYTES: u32 = crate::reads::PAYLOAD_BYTES_MAX;

    fn waits(&self) -> bool {
        match self {
            Call::Request { request: Request::Lock(lock), .. } => lock.wait && lock.kind != LockKind::Unlock,
            Call::PollCallbacks { .. } | Call::Heartbeat { .. } | Call::Invalidated { .. } => true,
            // Other requests may be waiting for these while they occupy all request slots.
            Call::Request { remark: Some(RequestNote::Late(..) | RequestNote::Opened), .. }
            | Call::Done { .. }
            | Call::CachesPages { .. }
            | Call::Refreshed { .. }
            | Call::Sequence { .. }
            | Call::ReturnDelegation { .. } => true,
            Call::WriteBehind { .. } | Call::IsOurs { .. } | Call::Locks { .. } => true,
            Call::Tree { .. } | Call::Delegation { .. } => true,
            Call::HasOpen { .. } | Call::Locate(_) | Call::Relay(_) | Call::PollEpochs(_) => true,
            // A head session limits its requests itself, so that those that block cannot starve the rest.
            Call::Probe | Call::Head { .. } | Call::CancelLock { .. } => true,
            _ => false,
        }
    }

    fn runs_in_caller(&self) -> bool {
        matches!(self, Call::Probe | Call::Head { .. } | Call::Delegation { .. })
    }
}

/// Extra information piggybacked on a reply.
#[derive(Serialize, Deserialize)]
pub enum Piggyback {
    /// The attributes of a directory after one of its entries changed. After a rename, also the new name and
    /// the attributes of its file, if they are under an extended lease.
    Directory(GetAttrReply, Option<Box<(Name, Attr)>>),
    /// The reply's information on a file, which has no other name, is under an extended lease: it is valid
    /// while the client's heartbeats ([`Call::Heartbeat`]) reach the daemon.
    ExtendedLease,
    /// The write's sequence number, which is compared with that of a [`Callback::Discard`].
    Written(WriteSeq),
    /// For [`RequestNote::Delegate`]: the delegation, the verifier of writes, and the directory's attributes.
    Delegated(DelegationId, vfs::Verifier, Option<GetAttrReply>),
    /// Like [`Self::ExtendedLease`], with all content of the file and its [`crate::callback::open_lease`].
    Content(Bytes),
    /// With [`FsError::Delay`]: the [`RequestNote::Admitted`] is older than a fence.
    Outdated,
}

/// The daemon's reply to a [`Call`].
#[derive(Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "nearly all are outcomes")]
pub enum Answer {
    /// Reply to [`Call::Hello`].
    Hello {
        /// Identifies this run of the daemon.
        instance: u64,
        /// Whether the daemon still has the client's opens and locks.
        known: bool,
    },
    /// Reply to [`Call::Request`]. The data of a read is the payload.
    Done(Result<Reply, FsError>, Option<Piggyback>),
    /// Reply to [`Call::PollCallbacks`].
    Callbacks(Vec<Callback>),
    /// Reply to [`Call::Heartbeat`]: whether contact was unbroken. `None`: the client must fetch callbacks first.
    Heartbeat(Option<bool>),
    /// Reply to [`Call::WriteBehind`]: the delegation, if granted.
    WriteBehind(Option<DelegationId>),
    /// Reply to [`Call::IsOurs`]. Also to [`Call::Locks`]: whether the daemon accepted the locks.
    IsOurs(bool),
    /// Reply to a call that has no result.
    Noted,
    /// Reply to [`Call::Attach`]: the clients that have been ended, or have moved to another session.
    Attached(Vec<ClientId>),
    /// Reply to [`Call::Authenticate`]. `None`: the token is unknown or revoked.
    Authenticated(Option<crate::token_mount::Admission>),
    /// In place of [`Answer::Group`], from owners before release 0.9. A client refuses them.
    Owners {
        /// Identifies the tenure.
        instance: u64,
        /// The owner that answers.
        own: OwnerId,
        /// All owners.
        map: OwnerMap,
    },
    /// The call has had no effect, because it belongs to this other owner.
    Elsewhere(OwnerId),
    /// Reply to [`Call::ProbeTrees`] and [`Call::Tree`].
    Tree(Result<crate::tree::TreeAnswer, FsError>),
    /// Reply to [`crate::delegation::DelegationCall::Take`].
    Delegated(Result<DelegationId, crate::delegation::Refusal>),
    /// In place of [`Answer::Attached`], from a standalone node to its own heads. They die with their owner, and so
    /// retain no writes.
    AttachedLocally(Vec<ClientId>),
    /// Reply to a greeting before [`Call::Join`], if there are several shard groups. The greeting has had no effect.
    Group {
        /// Identifies this owner's tenure.
        instance: u64,
        /// The owner that answers.
        own: OwnerId,
        /// The slots of all owners.
        map: OwnerMap,
    },
    /// Reply to [`Call::Locate`], in the order of its files.
    Located(Vec<OwnerId>),
    /// Reply to [`Call::Revision`]. Through a relay, it is the lower of the relay's and the owner's.
    Revision(u32),
    /// Reply to [`Call::Reads`]: each outcome, and the length of its part of the payload.
    Reads(Vec<(Result<Reply, FsError>, u32)>),
    /// Reply to [`Call::Sequence`]: the outcomes of the steps that have run.
    Sequence(Vec<StepOutcome>),
    /// Reply to [`Call::Suspend`]: the owner's epoch, or `None` if the session must stay connected.
    Suspended(Option<u32>),
    /// Reply to [`Call::PollEpochs`], by [`OwnerId`].
    Epochs(Vec<u32>),
}

/// Message size limits. Apart from payloads, a caller's groups and a listing's entries are the largest parts.
pub fn limits() -> Limits {
    Limits { meta_bytes: 1 << 20, payload_bytes: IO_BYTES_MAX as u32 + 4096, ..Limits::default() }
}

/// Message size limits in a cluster, where heads also list system attributes and name all their clients.
pub fn cluster_limits() -> Limits {
    // Every node connects to each owner, once for its heads and once for each mount.
    Limits { meta_bytes: 16 << 20, connections: 4096, ..limits() }
}

/// The filesystem whose fence applies to `request`. Locks are exempt: they store nothing, and may wait for ever.
#[must_use]
pub fn fenced_filesystem(request: &Request) -> Option<FsId> {
    let vfs::Route::File(file) = request.route() else { return None };
    let is_exempt = request.is_read_only() || matches!(request, Request::Lock(_) | Request::ReleaseOwner(_));
    (!is_exempt).then_some(file.fs)
}

/// A [`QueryProgress`] travels as this write with [`Ctx::again`], and its reply as that of a write: release 0.12 knows
/// no other form.
fn progress_as_write(file: FileId) -> Write {
    Write {
        file,
        open: None,
        offset: WriteOffset::At(0),
        data: Bytes::new(),
        durability: Durability::Unstable,
    }
}

/// The reply to a [`QueryProgress`], from its wire form.
#[must_use]
pub fn progress_reply(reply: Reply) -> Option<ProgressReply> {
    let Reply::Write(WriteReply { offset, verifier, .. }) = reply else { return None };
    Some(ProgressReply { reached: offset, verifier })
}

/// The wire form of a request, and the data of a write or put.
pub fn split_request(mut request: Request) -> (Request, Bytes) {
    let data = match &mut request {
        Request::QueryProgress(query) => return (progress_as_write(query.file).into(), Bytes::new()),
        Request::Write(write) => std::mem::take(&mut write.data),
        Request::Put(Put { source: PutSource::Content { data, .. }, .. }) => std::mem::take(data),
        _ => Bytes::new(),
    };
    (request, data)
}

/// Undoes [`split_request`].
pub fn join_request(ctx: &Ctx, mut request: Request, payload: Bytes) -> Request {
    match &mut request {
        Request::Write(write)
            if ctx.again && payload.is_empty() && *write == progress_as_write(write.file) =>
        {
            return QueryProgress { file: write.file }.into();
        }
        Request::Write(write) => write.data = payload,
        Request::Put(Put { source: PutSource::Content { data, .. }, .. }) => *data = payload,
        _ => {}
    }
    request
}

/// The [`Answer::Done`] for an outcome, and the data of a read.
pub fn split_reply(mut reply: Result<Reply, FsError>, piggyback: Option<Piggyback>) -> (Answer, Bytes) {
    let data = match &mut reply {
        Ok(Reply::QueryProgress(progress)) => {
            let (offset, verifier) = (progress.reached, progress.verifier);
            let written = Reply::Write(WriteReply { offset, durability: Durability::File, verifier });
            return (Answer::Done(Ok(written), Some(Piggyback::Written(0))), Bytes::new());
        }
        Ok(Reply::Read(read) | Reply::ReadLayout(vfs::ReadLayoutReply::Data(read))) => {
            std::mem::take(&mut read.data)
        }
        _ => Bytes::new(),
    };
    (Answer::Done(reply, piggyback), data)
}

/// Puts the payload back into a read reply.
pub fn join_reply(mut reply: Result<Reply, FsError>, payload: Bytes) -> Result<Reply, FsError> {
    if let Ok(Reply::Read(read) | Reply::ReadLayout(vfs::ReadLayoutReply::Data(read))) = &mut reply {
        read.data = payload;
    }
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_progress_query_travels_as_an_empty_repeated_write() {
        let (file, first) = (FileId::root(FsId(1)), Ctx::new(types::Cred::root()));
        let again = Ctx { again: true, ..first.clone() };
        let (offset, durability) = (WriteOffset::At(0), Durability::Unstable);
        let empty = Write { file, open: None, offset, data: Bytes::new(), durability };
        let (sent, payload) = split_request(QueryProgress { file }.into());
        assert!(matches!(&sent, Request::Write(write) if *write == empty) && payload.is_empty());
        assert!(matches!(join_request(&again, sent.clone(), payload.clone()), Request::QueryProgress(_)));
        assert!(matches!(join_request(&first, sent.clone(), payload), Request::Write(_)));
        assert!(matches!(join_request(&again, sent, Bytes::from_static(b"x")), Request::Write(_)));

        let progress = ProgressReply { reached: 7, verifier: vfs::Verifier([1; 8]) };
        let (answer, _) = split_reply(Ok(Reply::QueryProgress(progress.clone())), None);
        let Answer::Done(Ok(reply), Some(Piggyback::Written(0))) = answer else {
            panic!("not a write's answer")
        };
        assert_eq!(progress_reply(reply), Some(progress));
    }
}
