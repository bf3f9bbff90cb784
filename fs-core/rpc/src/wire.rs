//! What travels: the contract's own requests and replies, bulk data beside them.

use crate::callback::Callback;
use crate::callback::FenceEpoch;
use crate::callback::Invalidation;
use crate::callback::WriteSeq;
use bytes::Bytes;
use fabric::{Limits, Query};
use serde::{Deserialize, Serialize};
use types::limits::IO_BYTES_MAX;
use types::{Attr, DelegationId, FileId, FsError, FsId, Name};
use vfs::{ClientId, Ctx, GetAttrReply, Lock, LockKind, Reply, Request};

/// Name and version of what is spoken; a daemon of another version refuses.
pub const SERVICE: &str = "vfs/14";

/// What is said beside a request.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum RequestNote {
    /// The write was acknowledged before, under this delegation. When it is durable, nothing is kept any more that was written to the file up to this turn.
    Late(DelegationId, WriteSeq),
    /// When the commit is done, nothing is kept any more that was written to the file up to this turn.
    Noted(WriteSeq),
}

#[derive(Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "a greeting comes once a connection")]
pub enum Call {
    /// The first words on every connection; the filesystem, where one is mounted already; whether the client will ask for news.
    Hello { client: ClientId, mounted: Option<FsId>, listens: bool },
    /// A request; data to write are the payload.
    Do { ctx: Ctx, request: Request, remark: Option<RequestNote> },
    /// What the client has to hear; waits until there is something.
    Callback { client: ClientId },
    /// Does the daemon still hear of the client, and has it all the time? To be asked once more within a second, for what lasts.
    Hear { client: ClientId },
    /// The client trusts these no more.
    Forgotten { told: Vec<Invalidation> },
    /// May the client write this file behind? `reclaim`: it did in a former life.
    WriteBehind { client: ClientId, file: FileId, reclaim: bool },
    /// Is the file still delegated to the client, and wanted by nobody?
    IsOurs { client: ClientId, id: DelegationId },
    /// The client has decided on locks of a file under a delegation, and holds these now and no others.
    Locks { client: ClientId, file: FileId, id: DelegationId, held: Vec<Lock> },
    /// To a question among the news: it is done.
    Done { question: u64 },
    /// The client has sent all that it had behind of a file, and writes it behind no more.
    GiveBack { id: DelegationId },
    /// The client has nothing left of before others went on without it.
    CaughtUp { client: ClientId, passing: FenceEpoch },
}

impl Query for Call {
    fn waits(&self) -> bool {
        match self {
            Call::Do { request: Request::Lock(lock), .. } => lock.wait && lock.kind != LockKind::Unlock,
            Call::Callback { .. } | Call::Hear { .. } | Call::Forgotten { .. } => true,
            // Others may wait for these, and have taken all room.
            Call::Do { remark: Some(RequestNote::Late(..)), .. }
            | Call::Done { .. }
            | Call::GiveBack { .. } => true,
            Call::WriteBehind { .. } | Call::IsOurs { .. } | Call::Locks { .. } => true,
            _ => false,
        }
    }
}

/// What comes beside an outcome.
#[derive(Serialize, Deserialize)]
pub enum Piggyback {
    /// What the folder is now in which a name has changed; after a rename also the new name and what has it, if that lasts.
    Directory(GetAttrReply, Option<Box<(Name, Attr)>>),
    /// What the reply says of a file, which has no other name, lasts for as long as the daemon hears of the client ([`Call::Hear`]).
    Lasting,
    /// The turn of what was written, which [`Callback::Forget`] is compared with.
    Written(WriteSeq),
}

#[derive(Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "nearly all are outcomes")]
pub enum Answer {
    /// Which life of the daemon this is, and whether it still has the client's opens and locks.
    Hello { instance: u64, known: bool },
    /// The outcome; data that were read are the payload.
    Done(Result<Reply, FsError>, Option<Piggyback>),
    /// To [`Call::Callback`].
    Callback(Vec<Callback>),
    /// To [`Call::Hear`]; `None`: there is something for the client to hear first.
    Heard(Option<bool>),
    /// To [`Call::WriteBehind`].
    WriteBehind(Option<DelegationId>),
    /// To [`Call::IsOurs`], and to [`Call::Locks`] whether they were taken.
    IsOurs(bool),
    /// To what needs no answer.
    Noted,
}

/// Groups of a caller and entries of a listing are the largest of the small parts.
pub fn limits() -> Limits {
    Limits { meta_bytes: 1 << 20, payload_bytes: IO_BYTES_MAX as u32 + 4096, ..Limits::default() }
}

/// Takes the data out of a request that writes.
pub fn split_request(mut request: Request) -> (Request, Bytes) {
    let data = match &mut request {
        Request::Write(write) => std::mem::take(&mut write.data),
        _ => Bytes::new(),
    };
    (request, data)
}

/// Puts the data back.
pub fn join_request(mut request: Request, payload: Bytes) -> Request {
    if let Request::Write(write) = &mut request {
        write.data = payload;
    }
    request
}

/// Takes the data out of a reply that has read.
pub fn split_reply(mut reply: Result<Reply, FsError>) -> (Result<Reply, FsError>, Bytes) {
    let data = match &mut reply {
        Ok(Reply::Read(read)) => std::mem::take(&mut read.data),
        _ => Bytes::new(),
    };
    (reply, data)
}

/// Puts the data back.
pub fn join_reply(mut reply: Result<Reply, FsError>, payload: Bytes) -> Result<Reply, FsError> {
    if let Ok(Reply::Read(read)) = &mut reply {
        read.data = payload;
    }
    reply
}
