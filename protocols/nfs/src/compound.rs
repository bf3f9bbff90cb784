//! One request: its operations in order, until one fails (RFC 8881 section 2.10.6 and 16.2).

mod at_hand;
mod io_rights;
mod minor0;
mod seqid;

pub(crate) use at_hand::{FileRef, OrStatus, Place, name};
pub(crate) use minor0::needs_reply_cache;

use crate::auth::Caller;
use crate::ops;
use crate::server::Shared;
use crate::session::{Begin, SlotUse};
use crate::status::UNCERTAIN;
use bytes::Bytes;
use nfs_wire::{
    Args, CompoundArgs, CompoundReply, Op, OpenHow, Reply, SequenceArgs, SequenceOk, Stateid, Status,
    encode_outcome,
};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use xdr::rpc::ReplyStatus;
use xdr::{Decode, Decoder, Encode, Encoder};

/// Bytes of a request that tell a retry from another request.
const DIGEST_BYTES_MAX: usize = 1024;
/// A reply of an operation that changes something is not larger; checked before the operation is done.
const CHANGE_REPLY_BYTES: usize = 256;
/// Bytes of a compound's reply before its tag and results.
const REPLY_HEAD_BYTES: usize = 12;
/// Bytes of the RPC header of a reply.
const RPC_HEAD_BYTES: usize = 24;
/// What SEQUENCE says in a session of a former life of a request that was not done: the client does it anew, in a session of this
/// life. NFS4ERR_DEADSESSION would say the same, but Linux gives up for good the open or lock that it is just claiming when it hears that.
const NOT_DONE: Status = Status::BadSession;
/// How long Linux waits after NFS4ERR_DELAY to SEQUENCE.
const RETRY_PAUSE: Duration = Duration::from_secs(15);

/// A request at work.
pub(crate) struct Compound<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) caller: &'a Caller,
    pub(crate) minor: u32,
    pub(crate) current: Option<Place>,
    pub(crate) saved: Option<Place>,
    pub(crate) current_stateid: Option<Stateid>,
    pub(crate) saved_stateid: Option<Stateid>,
    /// The attributes with which OPEN has found the current file, while only operations that read them follow. Those were
    /// received before the OPEN ran, so they may take effect at the same moment.
    pub(crate) opened: Option<types::Attr>,
    /// Whether the reply has the attribute mdsthreshold.
    pub(crate) has_sent_threshold: bool,
    /// `None` before SEQUENCE and in requests outside of sessions.
    pub(crate) slot: Option<SlotUse>,
    /// In NFSv4.0: the client that the latest client id or stateid named.
    named: Option<minor0::NamedClient>,
    /// Whether no operation follows.
    pub(crate) is_last: bool,
    /// Whether SECINFO or SECINFO_NO_NAME follows, in a session.
    pub(crate) is_secinfo_next: bool,
    /// Whether this WRITE is followed by another, in a session.
    pub(crate) has_later_write: bool,
    /// For SECINFO: the export whose handle the caller has presented with a flavor that it does not accept.
    pub(crate) wrong_flavor: Option<Arc<crate::exports::Exported>>,
    /// Bytes that the reply may still take.
    pub(crate) room: usize,
    /// In a session of a former life: some change was found to have been done then.
    answered: bool,
    op_index: u16,
}

/// Runs the request whose arguments `d` holds and encodes its reply.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    caller: Caller,
    mut d: Decoder,
) -> Result<Encoder, ReplyStatus> {
    let length = d.remaining();
    let digest = digest(&d, &caller);
    let head = CompoundArgs::decode(&mut d).map_err(|_| ReplyStatus::GarbageArguments)?;
    let mut results = Results::new(&head);
    if head.minor > 2 {
        results.status = Status::MinorVersMismatch;
        return Ok(results.encode());
    }
    if head.count == 0 {
        return Ok(results.encode());
    }
    let mut compound = Compound {
        shared,
        caller: &caller,
        minor: head.minor,
        current: None,
        saved: None,
        current_stateid: None,
        saved_stateid: None,
        opened: None,
        has_sent_threshold: false,
        slot: None,
        named: None,
        is_last: head.count == 1,
        is_secinfo_next: false,
        has_later_write: false,
        wrong_flavor: None,
        room: crate::session::REQUEST_BYTES_MAX as usize,
        answered: false,
        op_index: 0,
    };
    if head.minor == 0 {
        return Ok(Box::pin(compound.run_minor_0(d, head.count, results)).await.encode());
    }
    let (op, args) = next_op(&mut d, head.minor);
    match args {
        Ok(Args::Sequence(args)) => {
            let outcome = compound.sequence(&args, &head, length, digest);
            let answered = match outcome {
                Err(status) => {
                    results.push(op, Err(status));
                    return Ok(results.encode());
                }
                Ok(Sequenced::Replay(bytes)) => {
                    let mut reply = Encoder::new();
                    reply.fixed_opaque(&bytes);
                    return Ok(reply);
                }
                Ok(Sequenced::Uncached(reply)) => {
                    results.push(op, Ok(Reply::Sequence(reply)));
                    let (op, _) = next_op(&mut d, head.minor);
                    results.push(op, Err(Status::RetryUncachedRep));
                    return Ok(results.encode());
                }
                Ok(Sequenced::New(reply)) => reply,
            };
            // Without an owner no lease may be renewed: the owner drops the client's delegations after one.
            if let Err(status) = shared.reach_owner().await {
                compound.defer();
                return Ok(Results::refused(results.tag, status).encode());
            }
            results.push(op, Ok(Reply::Sequence(answered)));
            let cache_this = args.cache_this;
            let reply = compound.run_rest(&mut d, &head, results, cache_this).await;
            Ok(compound.finish(reply))
        }
        Ok(args) if outside_sessions(op) => {
            let outcome = if head.count > 1 { Err(Status::NotOnlyOp) } else { compound.run_op(args).await };
            // These may be done twice.
            let outcome = outcome.map_err(|status| if status == UNCERTAIN { Status::Delay } else { status });
            results.push(op, outcome);
            Ok(results.encode())
        }
        Ok(_) => {
            results.push(op, Err(Status::OpNotInSession));
            Ok(results.encode())
        }
        Err(status) => {
            let known = !matches!(status, Status::OpIllegal | Status::BadXdr);
            results.push(op, Err(if known { Status::OpNotInSession } else { status }));
            Ok(results.encode())
        }
    }
}

enum Sequenced {
    New(SequenceOk),
    Replay(Bytes),
    Uncached(SequenceOk),
}

/// Operations that need no session (RFC 8881 section 2.10.6.1).
fn outside_sessions(op: Op) -> bool {
    matches!(
        op,
        Op::ExchangeId | Op::CreateSession | Op::DestroySession | Op::BindConnToSession | Op::DestroyClientid
    )
}

/// Operations whose effect must not happen when their reply would not fit.
fn changes(op: Op) -> bool {
    !matches!(
        op,
        Op::Access
            | Op::Getattr
            | Op::Getdeviceinfo
            | Op::Getfh
            | Op::Lookup
            | Op::Lookupp
            | Op::Nverify
            | Op::Verify
            | Op::Putfh
            | Op::Putpubfh
            | Op::Putrootfh
            | Op::Read
            | Op::ReadPlus
            | Op::Readdir
            | Op::Readlink
            | Op::Restorefh
            | Op::Savefh
            | Op::Secinfo
            | Op::SecinfoNoName
            | Op::TestStateid
            | Op::Seek
            | Op::IoAdvise
            | Op::Getxattr
            | Op::Listxattrs
            | Op::Lockt
            | Op::Renew
    )
}

/// Whether the file system remembers the first answer. An OPEN that makes nothing has none.
fn is_remembered(args: &Args) -> bool {
    match args {
        Args::Open(open) => matches!(open.how, OpenHow::Create(_)),
        Args::Create(_)
        | Args::Link(_)
        | Args::Remove(_)
        | Args::Rename(_)
        | Args::Setattr(_)
        | Args::Setxattr(_)
        | Args::Removexattr(_)
        | Args::Write(_)
        | Args::Allocate(_)
        | Args::Deallocate(_)
        | Args::Copy(_)
        | Args::Clone(_) => true,
        _ => false,
    }
}

/// Whether one of the operations after SEQUENCE, which `d` holds, may have a first answer.
fn may_be_remembered(mut d: Decoder, head: &CompoundArgs) -> bool {
    let mut sound = (1..head.count).map_while(|_| next_op(&mut d, head.minor).1.ok());
    sound.any(|args| is_remembered(&args))
}

/// Whether a WRITE is among the next `count` operations.
fn has_write(mut d: Decoder, count: u32, minor: u32) -> bool {
    (0..count).map_while(|_| next_op(&mut d, minor).1.ok()).any(|args| matches!(args, Args::Write(_)))
}

/// A reply to a Kerberos caller is repeated only to the same principal, with the same protection.
fn digest(d: &Decoder, caller: &Caller) -> u64 {
    let bytes = d.clone().into_rest();
    let mut hasher = DefaultHasher::new();
    bytes.len().hash(&mut hasher);
    caller.uses_kerberos().then(|| (caller.principal(), caller.security())).hash(&mut hasher);
    bytes[..bytes.len().min(DIGEST_BYTES_MAX)].hash(&mut hasher);
    hasher.finish()
}

/// Takes the next operation; what is wrong with it is its result.
fn next_op(d: &mut Decoder, minor: u32) -> (Op, Result<Args, Status>) {
    let Ok(number) = d.u32() else { return (Op::Illegal, Err(Status::BadXdr)) };
    match Op::from_number(number).filter(|op| op.exists_in(minor)) {
        None => (Op::Illegal, Err(Status::OpIllegal)),
        Some(op) if minor > 0 && op.is_of_minor_0_only() => (op, Err(Status::NotSupp)),
        Some(op) => match Args::decode(op, d) {
            Ok(Some(args)) => (op, Ok(args)),
            Ok(None) => (op, Err(Status::NotSupp)),
            Err(_) => (op, Err(Status::BadXdr)),
        },
    }
}

/// Results as they come.
struct Results {
    status: Status,
    tag: Bytes,
    count: u32,
    body: Encoder,
}

impl Results {
    fn new(head: &CompoundArgs) -> Results {
        Results { status: Status::Ok, tag: head.tag.0.clone(), count: 0, body: Encoder::new() }
    }

    /// SEQUENCE has failed.
    fn refused(tag: Bytes, status: Status) -> Results {
        let mut refused = Results { status, tag, count: 0, body: Encoder::new() };
        refused.push(Op::Sequence, Err(status));
        refused
    }

    fn len(&self) -> usize {
        RPC_HEAD_BYTES + REPLY_HEAD_BYTES + self.tag.len().next_multiple_of(4) + self.body.len()
    }

    fn push(&mut self, op: Op, outcome: Result<Reply, Status>) {
        self.status = outcome.as_ref().map_or_else(|status| *status, Reply::status);
        self.count += 1;
        encode_outcome(op, &outcome, &mut self.body);
    }

    fn append(&mut self, encoded: Encoder, status: Status) {
        self.status = status;
        self.count += 1;
        self.body.append(encoded);
    }

    fn encode(self) -> Encoder {
        let mut e = Encoder::new();
        CompoundReply { status: self.status, tag: self.tag.into(), count: self.count }.encode(&mut e);
        e.append(self.body);
        e
    }
}

impl Compound<'_> {
    /// SEQUENCE (RFC 8881 section 18.46).
    fn sequence(
        &mut self,
        args: &SequenceArgs,
        head: &CompoundArgs,
        length: usize,
        digest: u64,
    ) -> Result<Sequenced, Status> {
        let session = self.shared.clients.session(&args.session)?;
        if length > session.fore.max_request_size as usize {
            return Err(Status::ReqTooBig);
        }
        if head.count > session.fore.max_operations {
            return Err(Status::TooManyOps);
        }
        let begin = session.begin(args, digest)?;
        session.client.note_source(self.caller.ip());
        if self.shared.config.records_peers
            && !session.is_former()
            && !self.caller.line.is_recorded.swap(true, Ordering::Relaxed)
        {
            self.shared.record_peer(&session.client, self.caller.peer.address);
        }
        let highest = session.slot_count() - 1;
        let reply = SequenceOk {
            session: args.session,
            sequence: args.sequence,
            slot: args.slot,
            highest_slot: highest,
            target_highest_slot: highest,
            status_flags: self.shared.clients.status_flags(&session),
        };
        match begin {
            Begin::New(slot) => {
                self.slot = Some(slot);
                Ok(Sequenced::New(reply))
            }
            Begin::Replay(bytes) => Ok(Sequenced::Replay(bytes)),
            Begin::Uncached => Ok(Sequenced::Uncached(reply)),
        }
    }

    /// Frees the slot, and keeps the client until it retries.
    fn defer(&mut self) {
        if let Some(slot) = self.slot.take() {
            let client = Arc::clone(&slot.session.client);
            slot.refuse();
            client.renew(env::awake::now() + RETRY_PAUSE);
        }
    }

    /// The operations after SEQUENCE.
    async fn run_rest(
        &mut self,
        d: &mut Decoder,
        head: &CompoundArgs,
        mut results: Results,
        cache_this: bool,
    ) -> Results {
        let (max, cached_max) = match &self.slot {
            Some(slot) => {
                let fore = &slot.session.fore;
                (fore.max_response_size as usize, fore.max_response_size_cached as usize)
            }
            None => return results,
        };
        let (limit, too_big) = if cache_this && cached_max < max {
            (cached_max, Status::RepTooBigToCache)
        } else {
            (max, Status::RepTooBig)
        };
        if results.len() > limit {
            return Results::refused(results.tag, too_big);
        }
        if self.gives_first_answers() && !may_be_remembered(d.clone(), head) {
            return Results::refused(results.tag, NOT_DONE);
        }
        for index in 1..head.count {
            self.is_last = index + 1 == head.count;
            self.op_index = index as u16;
            self.room = limit.saturating_sub(results.len());
            let (op, args) = next_op(d, self.minor);
            self.is_secinfo_next = op == Op::Putfh
                && !self.is_last
                && matches!(
                    d.clone().u32().ok().and_then(Op::from_number),
                    Some(Op::Secinfo | Op::SecinfoNoName)
                );
            self.has_later_write =
                op == Op::Write && has_write(d.clone(), head.count - index - 1, self.minor);
            let outcome = match args {
                Err(status) => Err(status),
                Ok(_) if changes(op) && self.room < CHANGE_REPLY_BYTES.min(max / 4) => Err(too_big),
                Ok(args) if changes(op) && self.gives_first_answers() => self.first_answer(args).await,
                Ok(args) => self.run_op(args).await,
            };
            let mut encoded = Encoder::new();
            encode_outcome(op, &outcome, &mut encoded);
            let mut status = outcome.as_ref().map_or_else(|status| *status, Reply::status);
            if results.len() + encoded.len() > limit {
                status = too_big;
                encoded = Encoder::new();
                encode_outcome(op, &Err(too_big), &mut encoded);
            }
            results.append(encoded, status);
            if status != Status::Ok {
                break;
            }
        }
        match self.failed_sequence(results.status) {
            Some(status) => Results::refused(results.tag, status),
            None => results,
        }
    }

    /// What SEQUENCE fails with after all, when the operations have come to `last`.
    fn failed_sequence(&mut self, last: Status) -> Option<Status> {
        let doubtful = self.slot.as_ref().is_some_and(|slot| slot.doubtful);
        match (self.gives_first_answers(), last) {
            // Whether it was done cannot be said now; the client asks again in the same way, and has to be told what it
            // would have been told then: "exists" of its own file would be wrong.
            (_, UNCERTAIN) | (true, Status::Delay) => {}
            (false, Status::Delay) if doubtful => {}
            (false, _) => return None,
            (true, _) if self.answered => return None,
            (true, _) => return Some(NOT_DONE),
        }
        if let Some(slot) = self.slot.take() {
            slot.undo();
        }
        Some(Status::Delay)
    }

    /// Whether the session is of a former life, so that nothing new is done (RFC 8881 section 8.4.2).
    pub(crate) fn gives_first_answers(&self) -> bool {
        self.slot.as_ref().is_some_and(|slot| slot.session.is_former())
    }

    /// The answer that a change had in the former life.
    async fn first_answer(&mut self, args: Args) -> Result<Reply, Status> {
        if !is_remembered(&args) {
            return Err(Status::DeadSession);
        }
        let is_uncounted = matches!(&args, Args::Copy(copy) if copy.count == 0);
        let outcome = self.run_op(args).await;
        match outcome {
            Err(Status::Delay | UNCERTAIN) => {}
            Ok(_) => self.answered = true,
            // That copy has taken effect, and the client must not repeat it.
            Err(Status::Io) if is_uncounted => self.answered = true,
            // What fails now had not been done then: it would not be looked at again.
            Err(_) => return Err(Status::DeadSession),
        }
        outcome
    }

    /// Remembers the reply in its slot.
    fn finish(mut self, results: Results) -> Encoder {
        let reply = results.encode();
        let Some(slot) = self.slot.take() else { return reply };
        let cached = slot.session.fore.max_response_size_cached as usize;
        if reply.len() + RPC_HEAD_BYTES > cached {
            slot.finish(None);
            return reply;
        }
        let bytes = reply.into_bytes();
        slot.finish(Some(bytes.clone()));
        let mut reply = Encoder::new();
        reply.fixed_opaque(&bytes);
        reply
    }

    async fn run_op(&mut self, mut args: Args) -> Result<Reply, Status> {
        let _timer = crate::metered::timer(args.op());
        if !matches!(args.op(), Op::Getfh | Op::Access | Op::Getattr) {
            self.opened = None;
        }
        self.resolve_owners(&mut args).await?;
        if self.caller.uses_kerberos() {
            Box::pin(self.check_io_rights(&args)).await?;
        }
        ops::run(self, args).await.inspect(crate::metered::count_bytes)
    }
}
