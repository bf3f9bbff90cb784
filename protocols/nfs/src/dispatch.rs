//! Authenticates a call and hands it to its program.

use crate::auth::{Caller, Link, Sender, Service};
use crate::gss::Verdict;
use crate::reply_cache::Key;
use crate::server::Shared;
use crate::{compound, mount, nlm, rpcbind, v3};
use bytes::Bytes;
use std::sync::Arc;
use vfs::audit::Protocol;
use xdr::rpc::{AuthStat, Call, CallError, Credential, ReplyStatus};
use xdr::{Decoder, Encoder, XdrError};

/// A call whose credential was accepted.
pub(crate) struct Request {
    pub(crate) caller: Caller,
    xid: u32,
    program: u32,
    pub(crate) version: u32,
    pub(crate) procedure: u32,
    pub(crate) arguments: Decoder,
}

impl Request {
    /// What identifies it in the duplicate request cache.
    pub(crate) fn key(&self) -> Key {
        Key::new(&self.caller, self.xid, [self.program, self.version, self.procedure], &self.arguments)
    }

    /// Refuses all versions but those from `low` to `high`.
    pub(crate) fn require_version(&self, low: u32, high: u32) -> Result<(), ReplyStatus> {
        if (low..=high).contains(&self.version) {
            Ok(())
        } else {
            Err(ReplyStatus::ProgramMismatch { low, high })
        }
    }

    /// The arguments, by the program's decoder.
    pub(crate) fn decode<A>(
        &self,
        decode: fn(u32, &mut Decoder) -> Result<Option<A>, XdrError>,
    ) -> Result<A, ReplyStatus> {
        let decoded = decode(self.procedure, &mut self.arguments.clone());
        decoded.map_err(|_| ReplyStatus::GarbageArguments)?.ok_or(ReplyStatus::ProcedureUnavailable)
    }
}

/// The reply to an RPC message; `None` if it is no call, or must get no reply.
pub(crate) async fn answer(shared: &Arc<Shared>, link: Link, message: Bytes) -> Option<Encoder> {
    let mut arguments = Decoder::new(message);
    let call = match Call::decode(&mut arguments) {
        Err(CallError::NotACall) => return None,
        Err(CallError::Refused { xid, why }) => return Some(reply(xid, Err(why))),
        Ok(call) => call,
    };
    let Call { xid, program, version, procedure, credential } = call;
    let (sender, arguments, replier) = match credential {
        Credential::None => (Sender::Nobody, arguments, None),
        Credential::Sys(sys) => (Sender::Sys(sys), arguments, None),
        Credential::Other(_) => return Some(reply(xid, Err(ReplyStatus::Denied(AuthStat::TooWeak)))),
        Credential::Gss(gss) => {
            match Box::pin(shared.contexts.check(&link, (xid, procedure == 0), &gss, arguments)).await {
                Ok(Verdict::Run(sender, arguments, replier)) => {
                    (Sender::Kerberos(sender), arguments, Some(replier))
                }
                Ok(Verdict::Answered(reply)) => return Some(reply),
                // An NFSv4 client repeats a call only on a new connection (RFC 7530 section 3.1.1).
                Ok(Verdict::Discard) => {
                    link.line.broken.notify_one();
                    return None;
                }
                Err(why) => return Some(reply(xid, Err(why))),
            }
        }
    };
    let is_v4 = (program, version) == (nfs_wire::PROGRAM, nfs_wire::VERSION);
    let caller = Caller::new(sender, link, if is_v4 { Protocol::Nfs4 } else { Protocol::Nfs3 });
    let request = Request { caller, xid, program, version, procedure, arguments };
    let results = dispatch(shared, request).await.transpose()?;
    Some(match replier {
        Some(replier) => replier.reply(results),
        None => reply(xid, results),
    })
}

fn reply(xid: u32, results: Result<Encoder, ReplyStatus>) -> Encoder {
    let mut reply = Encoder::new();
    results.as_ref().err().unwrap_or(&ReplyStatus::Success).encode(xid, &mut reply);
    reply.append(results.unwrap_or_default());
    reply
}

/// The results of a call; `None` if the call gets no reply.
async fn dispatch(shared: &Arc<Shared>, request: Request) -> Result<Option<Encoder>, ReplyStatus> {
    let (program, version) = (request.program, request.version);
    // A datagram's source can be forged, so file handles and data travel only over TCP.
    let (is_stream, version3) = (!request.caller.is_datagram, shared.config.version3.is_on());
    let results = match (request.caller.service, program) {
        (Service::Nfs, nfs_wire::PROGRAM) if is_stream => {
            let serves_v3 = version3 || v3::is_for_data_server(shared, &request);
            let lowest = if serves_v3 { nfs_wire::v3::VERSION } else { nfs_wire::VERSION };
            request.require_version(lowest, nfs_wire::VERSION)?;
            if version == nfs_wire::VERSION {
                version_4(shared, request).await
            } else {
                Box::pin(v3::run(shared, request)).await
            }
        }
        (Service::Nfs, nfs_wire::mount::PROGRAM) if version3 && is_stream => {
            return Box::pin(mount::run(shared, request)).await;
        }
        (Service::Nfs, nfs_wire::nlm::PROGRAM) if version3 => Box::pin(nlm::run(shared, request)).await,
        (Service::Nfs, nfs_wire::nsm::PROGRAM) if version3 => Box::pin(nlm::run_nsm(shared, request)).await,
        (Service::Rpcbind { nfs_port }, nfs_wire::rpcbind::PROGRAM) => rpcbind::run(request, nfs_port),
        _ => Err(ReplyStatus::ProgramUnavailable),
    };
    results.map(Some)
}

async fn version_4(shared: &Arc<Shared>, request: Request) -> Result<Encoder, ReplyStatus> {
    match request.procedure {
        nfs_wire::PROC_NULL => Ok(Encoder::new()),
        nfs_wire::PROC_COMPOUND if compound::needs_reply_cache(request.arguments.clone()) => {
            let key = request.key();
            shared.replies.once(key, Box::pin(compound::run(shared, request.caller, request.arguments))).await
        }
        nfs_wire::PROC_COMPOUND => compound::run(shared, request.caller, request.arguments).await,
        _ => Err(ReplyStatus::ProcedureUnavailable),
    }
}
