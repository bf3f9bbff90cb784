//! RPCSEC_GSS with Kerberos (RFC 2203): creates contexts, verifies calls, and protects arguments and results.
//!
//! Contexts are in memory and belong to one server. A client whose context was evicted, or lost in a restart or a
//! move of the address, is told so and creates another.

mod window;

use crate::auth::{Authenticated, Link};
use bytes::Bytes;
use kerberos::{Kerberos, Unidentified};
use quick_cache::sync::Cache;
use serve::Security;
use std::sync::{Arc, Mutex, PoisonError};
use window::{WINDOW, Window};
use xdr::gss::{GssCredential, GssProcedure, SEQUENCE_END, VERSION};
use xdr::rpc::{AuthStat, GssCall, ReplyStatus};
use xdr::{Decoder, Encoder};

const CONTEXTS_MAX: usize = 16_384;
/// Windows allows tokens of 48,000 bytes.
const TOKEN_BYTES_MAX: usize = 64 * 1024;
const MIC_BYTES_MAX: usize = 400;
const GSS_S_FAILURE: u32 = 13 << 16;

type Handle = [u8; 16];

struct Context {
    kerberos: kerberos::Context,
    window: Mutex<Window>,
}

/// The contexts of one server.
pub(crate) struct Contexts {
    kerberos: Arc<Kerberos>,
    table: Cache<Handle, Arc<Context>>,
}

/// What becomes of a call.
pub(crate) enum Verdict {
    /// The program runs it with these arguments.
    Run(Authenticated, Decoder, Replier),
    /// This is the whole reply.
    Answered(Encoder),
    /// It is a replay, or too old to tell, and gets no reply.
    Discard,
}

/// Protects the reply to one call.
pub(crate) struct Replier {
    context: Arc<Context>,
    xid: u32,
    sequence: u32,
    security: Security,
}

impl Contexts {
    pub(crate) fn new(kerberos: Arc<Kerberos>) -> Contexts {
        Contexts { kerberos, table: Cache::new(CONTEXTS_MAX) }
    }

    /// Handles the RPCSEC_GSS part of a call. `is_null` tells whether it is for procedure 0.
    pub(crate) async fn check(
        &self,
        link: &Link,
        (xid, is_null): (u32, bool),
        call: &GssCall,
        arguments: Decoder,
    ) -> Result<Verdict, ReplyStatus> {
        let GssCredential { version, procedure, .. } = call.credential;
        match procedure {
            _ if link.is_datagram => Err(ReplyStatus::Denied(AuthStat::TooWeak)),
            GssProcedure::Init if !self.kerberos.is_offered() => Err(ReplyStatus::Denied(AuthStat::TooWeak)),
            GssProcedure::Init if version != VERSION => {
                Err(ReplyStatus::Denied(AuthStat::RejectedCredential))
            }
            _ if version != VERSION || (procedure != GssProcedure::Data && !is_null) => {
                Err(ReplyStatus::Denied(AuthStat::BadCredential))
            }
            GssProcedure::Init => self.create(link, xid, arguments).await.map(Verdict::Answered),
            // Kerberos needs one token.
            GssProcedure::ContinueInit => Err(ReplyStatus::Denied(AuthStat::RejectedCredential)),
            GssProcedure::Data | GssProcedure::Destroy => {
                self.verify(link, xid, call, arguments).await.map_err(ReplyStatus::Denied)
            }
        }
    }

    async fn create(&self, link: &Link, xid: u32, mut arguments: Decoder) -> Result<Encoder, ReplyStatus> {
        let token = arguments.opaque(TOKEN_BYTES_MAX).map_err(|_| ReplyStatus::GarbageArguments)?;
        let mut reply = Encoder::new();
        match self.accept(&token).await {
            Ok((kerberos, token)) => {
                let mut handle = Handle::default();
                env::Random::fill(&env::SystemRandom, &mut handle);
                let verifier = kerberos.protection.sign(&[&WINDOW.to_be_bytes()]);
                ReplyStatus::Success.encode_verified(xid, Some(&verifier), &mut reply);
                reply.opaque(&handle);
                reply.words(&[0, 0, WINDOW]);
                reply.opaque(&token);
                self.table.insert(handle, Arc::new(Context { kerberos, window: Mutex::default() }));
            }
            Err(reason) => {
                tracing::warn!(client = %link.peer.address, reason, "NFS Kerberos logon refused");
                ReplyStatus::Success.encode(xid, &mut reply);
                // No handle, the major and minor status, no window and no token.
                reply.words(&[0, GSS_S_FAILURE, 0, 0, 0]);
            }
        }
        Ok(reply)
    }

    async fn accept(&self, token: &[u8]) -> Result<(kerberos::Context, Vec<u8>), String> {
        let (context, token) = self.kerberos.accept(token).await?;
        match self.identify(&context.client).await {
            // A client reports a refused context as "permission denied". Its calls are delayed instead.
            Ok(_) | Err(Unidentified::Unavailable(_)) => Ok((context, token)),
            Err(why) => Err(why.to_string()),
        }
    }

    /// A machine needs no user: it mounts and renews leases as the export's anonymous user.
    async fn identify(&self, client: &kerberos::Client) -> Result<Option<kerberos::Identity>, Unidentified> {
        match self.kerberos.identify(client).await {
            Err(Unidentified::Unknown(_)) if client.is_machine() => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    async fn verify(
        &self,
        link: &Link,
        xid: u32,
        call: &GssCall,
        body: Decoder,
    ) -> Result<Verdict, AuthStat> {
        let GssCredential { procedure, sequence, service, ref handle, .. } = call.credential;
        let handle = Handle::try_from(&handle[..]).map_err(|_| AuthStat::GssCredentialProblem)?;
        let context = self.table.get(&handle).ok_or(AuthStat::GssCredentialProblem)?;
        if !context.kerberos.protection.verify(&call.header, &call.verifier) {
            return Err(AuthStat::GssCredentialProblem);
        }
        let security = Security::of_service(service).ok_or(AuthStat::BadCredential)?;
        let client = context.kerberos.client.clone();
        if sequence >= SEQUENCE_END {
            return Err(AuthStat::GssContextProblem);
        }
        if client.is_expired() {
            tracing::info!(client = %link.peer.address, principal = client.principal(), "NFS Kerberos ticket expired");
            self.table.remove(&handle);
            return Err(AuthStat::GssContextProblem);
        }
        if !context.window.lock().unwrap_or_else(PoisonError::into_inner).admit(sequence) {
            tracing::warn!(client = %link.peer.address, sequence, "NFS call discarded: replayed, or too old");
            return Ok(Verdict::Discard);
        }
        let replier = Replier { context, xid, sequence, security };
        if procedure == GssProcedure::Destroy {
            self.table.remove(&handle);
            return Ok(Verdict::Answered(replier.reply(Ok(Encoder::new()))));
        }
        let user = match self.identify(&client).await {
            Ok(user) => Ok(user),
            Err(Unidentified::Unavailable(why)) => Err(why),
            // The client tries to create another context, and the cause is logged then.
            Err(_) => {
                self.table.remove(&handle);
                return Err(AuthStat::GssCredentialProblem);
            }
        };
        Ok(match replier.unwrap(body) {
            Some(arguments) => Verdict::Run(Authenticated { client, security, user }, arguments, replier),
            None => {
                tracing::warn!(client = %link.peer.address, "NFS call refused: its arguments fail the {security} check");
                Verdict::Answered(replier.reply(Err(ReplyStatus::GarbageArguments)))
            }
        })
    }
}

impl Replier {
    fn unwrap(&self, mut body: Decoder) -> Option<Decoder> {
        let protection = &self.context.kerberos.protection;
        let mut arguments = Decoder::new(match self.security {
            Security::Sys | Security::Krb5 => return Some(body),
            Security::Krb5i => {
                let (data, mic) = (body.opaque(usize::MAX).ok()?, body.opaque(MIC_BYTES_MAX).ok()?);
                protection.verify(&data, &mic).then_some(data)?
            }
            Security::Krb5p => {
                let (buffer, start) = protection.unseal(&body.opaque(usize::MAX).ok()?)?;
                Bytes::from(buffer).slice(start..)
            }
        });
        (arguments.u32() == Ok(self.sequence)).then_some(arguments)
    }

    fn wrap(&self, results: Encoder) -> Result<Encoder, ReplyStatus> {
        if self.security == Security::Krb5 {
            return Ok(results);
        }
        let (protection, sequence) = (&self.context.kerberos.protection, self.sequence.to_be_bytes());
        let pieces = results.clone().into_pieces();
        let parts: Vec<&[u8]> = [&sequence[..]].into_iter().chain(pieces.iter().map(|it| &it[..])).collect();
        let mut e = Encoder::new();
        if self.security == Security::Krb5i {
            e.count(sequence.len() + results.len());
            e.u32(self.sequence);
            e.append(results);
            e.opaque(&protection.sign(&parts));
        } else {
            e.shared_opaque(&protection.seal(&parts).ok_or(ReplyStatus::SystemError)?.into());
        }
        Ok(e)
    }

    /// The whole reply.
    pub(crate) fn reply(self, results: Result<Encoder, ReplyStatus>) -> Encoder {
        let results = results.and_then(|results| self.wrap(results));
        let verifier = self.context.kerberos.protection.sign(&[&self.sequence.to_be_bytes()]);
        let (status, mut reply) = (*results.as_ref().err().unwrap_or(&ReplyStatus::Success), Encoder::new());
        status.encode_verified(self.xid, Some(&verifier), &mut reply);
        reply.append(results.unwrap_or_default());
        reply
    }
}
