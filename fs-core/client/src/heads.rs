//! The session that the heads of a cluster node share: many clients over one connection to each owner.
//!
//! The session uses a mount's tables of opens, locks and retained writes, and its recovery. It differs from a
//! mount in these ways:
//!
//! - Each change carries a call ID, by which the owner executes it once over a reconnect, and a request
//!   identity, by which the shards do so over a change of owner.
//! - It is granted cache leases only on the upper directories of paths, and delegations only for its clients.
//! - Its write verifier stays the same over a change of owner, because it replays the writes itself.
//! - State that the owner has taken from a client is never acquired again silently: the opens fail.
//!
//! The session of a standalone node is *local*: it dies with its only owner, so it retains no writes, and its write
//! verifier changes if a tenure ends without a flush.

pub(crate) mod break_polls;
mod deadline;
pub(crate) mod delegations;
mod handles;
mod operations;
pub(crate) mod paths;
mod recover;
mod revocations;
mod watch;
mod write_order;

use crate::channels::Channels;
use crate::links::{Links, RecoveryGuard, To};
use crate::resend::skip_applied;
use crate::retained::Noted;
use crate::session::{Backoff, Shared, exchange};
use bytes::Bytes;
use fabric::FabricError;
pub(crate) use handles::{HandleRecord, stat_handle};
use parking_lot::Mutex;
pub(crate) use recover::reclaim_open;
use rpc::wire::{self, Call, CallId, CallSlot, HeadClient, Piggyback, RequestNote};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use types::{FileId, FsError};
use vfs::{ClientId, Ctx, FsResult, Reply, Request, Target, Verifier};
use write_order::WriteOrder;

/// Limits on the calls in flight to one owner. Each kind has its own, so that none starves another; together
/// they stay below the connection's limit, which leaves room for callbacks.
const READS_MAX: usize = 256;
const CHANGES_MAX: usize = 512;
const BLOCKED_LOCKS_MAX: usize = 2048;
/// The limit on files with a write verifier of their own. Beyond it, the verifier of all files changes.
const LOSSES_MAX: usize = 1 << 16;
/// How long a request of NFS or S3 waits for its owner before its client is told to try again.
const OWNER_TIMEOUT: Duration = Duration::from_secs(20);
/// An owner that the session has not reached for so long may be about to end it, and to delete its stored replies.
const EXPIRY_POSSIBLE: Duration = Duration::from_secs(3);

/// The calls in flight to one owner.
pub(crate) struct CallLimits {
    reads: Semaphore,
    changes: Semaphore,
    blocked_locks: Semaphore,
}

impl Default for CallLimits {
    fn default() -> CallLimits {
        CallLimits {
            reads: Semaphore::new(READS_MAX),
            changes: Semaphore::new(CHANGES_MAX),
            blocked_locks: Semaphore::new(BLOCKED_LOCKS_MAX),
        }
    }
}

impl CallLimits {
    fn limit_for(&self, request: &Request) -> &Semaphore {
        match request {
            Request::Lock(lock) if lock.wait => &self.blocked_locks,
            _ if request.is_read_only() => &self.reads,
            _ => &self.changes,
        }
    }
}

/// The state that only a head session has.
pub(crate) struct HeadSession {
    session: ClientId,
    channels: Channels,
    /// The clients that have, or have had, state at the owner.
    clients: Mutex<HashMap<ClientId, ClientState>>,
    /// Counts how often an owner has ended the session's own clients, and deleted their stored replies.
    expiries: AtomicU64,
    verifiers: Mutex<Verifiers>,
    write_order: Arc<WriteOrder>,
    pub(crate) delegations: delegations::Delegations,
    pub(crate) paths: paths::PathCache,
    /// Changes only during a recovery.
    is_local: AtomicBool,
}

#[derive(Default)]
struct ClientState {
    /// The client has a stored record, with which it can move to another node.
    is_kept: bool,
    /// The client reclaims its state by itself, and has not finished.
    is_reclaiming: bool,
    /// Set when the client loses state, which fails its pending changes. They may rely on a lock.
    has_lost: Arc<AtomicBool>,
}

struct Verifiers {
    /// The verifier of files that have lost no write.
    common: u64,
    /// The latest verifier that has been used.
    latest: u64,
    of_file: HashMap<FileId, u64>,
}

impl HeadSession {
    pub(crate) fn new(session: u128) -> HeadSession {
        let verifier = (session >> 64) as u64 ^ session as u64;
        HeadSession {
            session: ClientId(session),
            channels: Channels::unlimited(session),
            clients: Mutex::default(),
            expiries: AtomicU64::new(0),
            verifiers: Mutex::new(Verifiers { common: verifier, latest: verifier, of_file: HashMap::new() }),
            write_order: Arc::default(),
            delegations: Default::default(),
            paths: Default::default(),
            is_local: AtomicBool::new(false),
        }
    }

    /// The ID under which the owner knows `client`. Callers without an ID of their own share one, so that
    /// their opens are recorded for reclaim. It differs from the session's, under which writes are retained.
    fn client_at_owner(&self, client: ClientId) -> ClientId {
        if client == ClientId(0) || client == self.session { ClientId(!self.session.0) } else { client }
    }

    /// The write verifier of `file`. It changes when a retained write is lost.
    pub(crate) fn verifier(&self, file: FileId) -> Verifier {
        let verifiers = self.verifiers.lock();
        Verifier(verifiers.of_file.get(&file).unwrap_or(&verifiers.common).to_be_bytes())
    }

    fn change_verifier(&self, file: FileId) {
        let verifiers = &mut *self.verifiers.lock();
        verifiers.latest = verifiers.latest.wrapping_add(1);
        verifiers.of_file.insert(file, verifiers.latest);
        if verifiers.of_file.len() > LOSSES_MAX {
            verifiers.of_file.clear();
            verifiers.common = verifiers.latest;
        }
    }

    fn change_all_verifiers(&self) {
        let verifiers = &mut *self.verifiers.lock();
        verifiers.latest = verifiers.latest.wrapping_add(1);
        verifiers.of_file.clear();
        verifiers.common = verifiers.latest;
    }

    fn is_kept(&self, client: ClientId) -> bool {
        self.clients.lock().get(&client).is_some_and(|state| state.is_kept)
    }

    /// Records the clients that `request` may give state. A kept client is recorded only on success, because
    /// until then it belongs to another session.
    fn before(&self, links: &Arc<Links>, ctx: &Ctx, request: &Request) {
        for named in HeadClient::of(ctx, request).into_iter().filter(|named| !named.is_kept) {
            if let Entry::Vacant(new) = self.clients.lock().entry(named.client) {
                announce(links, named, new.insert(ClientState::default()));
            }
        }
    }

    /// Records what a successful request shows of its clients.
    fn after(&self, links: &Arc<Links>, ctx: &Ctx, request: &Request) {
        for named in HeadClient::of(ctx, request).into_iter().filter(|named| named.is_kept) {
            let mut clients = self.clients.lock();
            let state = clients.entry(named.client).or_default();
            if !state.is_kept && matches!(request, Request::KeepClient(_)) {
                announce(links, named, state);
            }
            state.is_reclaiming |= !std::mem::replace(&mut state.is_kept, true);
        }
        let finished = match request {
            Request::Reclaimed(reclaimed) => reclaimed.client,
            Request::Open(open) if !open.reclaim && !ctx.again => ctx.client,
            _ => return,
        };
        if let Some(state) = self.clients.lock().get_mut(&finished) {
            state.is_reclaiming = false;
        }
    }
}

/// Names a client that is new, or newly kept, to all of several owners in the background. Any of them can be forwarded an
/// open of that client, and must know when to end it. An owner that is away learns of the client in the recovery.
fn announce(links: &Arc<Links>, client: HeadClient, state: &ClientState) {
    for link in links.all().into_iter().filter(|_| links.count() > 1) {
        let (links, has_lost) = (links.clone(), state.has_lost.clone());
        env::spawn(tokio::time::timeout(OWNER_TIMEOUT, async move {
            let member = links
                .reach(To::Owner(link.owner))
                .await
                .ok()
                .filter(|_| !has_lost.load(Ordering::Acquire))?
                .member;
            let attach = Call::Attach { clients: vec![client], is_same_owner: false };
            member.call(attach, Bytes::new(), None).await.ok().map(drop)
        }));
    }
}

/// Whether a request only gives state up, which is right whatever its client has lost.
fn releases(request: &Request) -> bool {
    matches!(request, Request::Close(_) | Request::ReleaseOwner(_) | Request::EndClient(_))
        || matches!(request, Request::UseHandle(request) if request.op.closes())
}

impl Shared {
    /// Whether this is the head session of a standalone node.
    pub(crate) fn is_local(&self) -> bool {
        self.head.as_ref().is_some_and(|head| head.is_local.load(Ordering::Acquire))
    }

    /// The ID under which the daemon knows `client`.
    pub(crate) fn client_at_owner(&self, client: ClientId) -> ClientId {
        self.head.as_ref().map_or(client, |head| head.client_at_owner(client))
    }

    /// Sends a head's request, and resends it until an owner replies. `noted` is the watermark of a commit.
    pub(crate) async fn send_for_head(
        &self,
        head: &HeadSession,
        to: To,
        ctx: &Ctx,
        request: &Request,
        noted: Option<Noted>,
    ) -> FsResult<(Reply, RecoveryGuard)> {
        let mut ctx = Ctx { client: head.client_at_owner(ctx.client), ..ctx.clone() };
        let channel = if request.is_read_only() { None } else { Some(head.channels.take().await?) };
        let own_id = channel.as_ref().map(|channel| channel.id());
        let id = own_id.map(|id| CallId { slot: CallSlot::Channel(id.channel), sequence: id.sequence });
        ctx.request = ctx.request.or(own_id);
        // Before any other overwrite, the owner has the session discard the writes that it replaces.
        let _overwrite = matches!(request, Request::Write(_)).then(|| self.overwrites.note(&ctx, request));
        let relies_on_state = id.is_some() && !releases(request);
        let has_lost = head.clients.lock().get(&ctx.client).map(|state| state.has_lost.clone());
        // Once an attempt may have taken effect: the number of expiries before it.
        let mut in_doubt_since: Option<u64> = None;
        let (mut deferred_since, mut pauses) = (None::<Instant>, Backoff::new());
        let creates = matches!(request, Request::Open(open) if open.create.is_some());
        loop {
            let owner =
                deadline::reach(&self.links, to, &ctx, in_doubt_since.is_some(), releases(request)).await?;
            let permit = owner.link.limits.limit_for(request).acquire().await.map_err(|_| FsError::Io)?;
            let Some(mut guard) = owner.guard().await else { continue };
            let client = &owner.member;
            let expiries = head.expiries.load(Ordering::Acquire);
            if relies_on_state {
                if has_lost.as_ref().is_some_and(|has_lost| has_lost.load(Ordering::Acquire)) {
                    return Err(FsError::Io);
                }
                if head.holds_back(self, ctx.client, request, in_doubt_since.is_some()) {
                    return Err(if in_doubt_since.is_some() { FsError::Uncertain } else { FsError::Delay });
                }
                let is_kept = ctx.request != own_id && head.is_kept(ctx.client);
                if let Some(since) = in_doubt_since.filter(|_| !is_kept) {
                    // The reply to a change of names can be stored in any owner's shard.
                    let is_anywhere =
                        request.effects().targets.iter().any(|it| !matches!(it, Target::File(_)));
                    let expiry =
                        if is_anywhere { expiries } else { owner.link.expiry.load(Ordering::Acquire) };
                    // The stored reply is gone, so a resend could take effect a second time.
                    if since < expiry {
                        return Err(FsError::Uncertain);
                    }
                    let absent = self.links.missing().into_iter().find(|(_, time)| *time >= EXPIRY_POSSIBLE);
                    if let Some((absent, _)) = absent.filter(|_| is_anywhere) {
                        drop((guard, permit));
                        // Its greeting shows whether it still has the session's replies.
                        let back =
                            tokio::time::timeout(self.options.patience, self.links.reach(To::Owner(absent)));
                        if Box::pin(back).await.is_err() {
                            return Err(FsError::Uncertain);
                        }
                        continue;
                    }
                }
            }
            let mut remark = noted.map(|noted| RequestNote::Noted(self.retained.turn_of(noted)));
            if let Some(admission) =
                ctx.admission.as_ref().filter(|_| wire::fenced_filesystem(request).is_some() && !ctx.again)
            {
                // The client's next attempt gets the export's own refusal.
                let withdrawn = if in_doubt_since.is_some() { FsError::Uncertain } else { FsError::Delay };
                let revision = admission.confirm().ok_or(withdrawn)?;
                remark = remark.or(Some(RequestNote::Admitted(revision)));
            }
            let mut sent = request.clone();
            self.opens.translate(&mut sent)?;
            head.before(&self.links, &ctx, request);
            let is_repeated = in_doubt_since.is_some() || deferred_since.is_some();
            let known = if is_repeated { skip_applied(client, &ctx, &mut sent).await } else { Ok(None) };
            let (sent, data) = wire::split_request(sent);
            let resent_create_at = (creates && in_doubt_since.is_some()).then(Instant::now);
            let answer = match known.transpose() {
                Some(known) => known.map(|outcome| (outcome, None)),
                None => {
                    exchange(client, Call::Head { id, ctx: ctx.clone(), request: sent, remark }, data).await
                }
            };
            match answer {
                // The newer documents are on their way to this node, or the request is older than the fence.
                Ok((_, Some(Piggyback::Outdated)))
                    if deferred_since.is_none_or(|since| since.elapsed() < OWNER_TIMEOUT) =>
                {
                    if let Some(admission) = &ctx.admission {
                        admission.note_outdated();
                    }
                    deferred_since.get_or_insert_with(Instant::now);
                }
                Ok((Err(error @ (FsError::Delay | FsError::Grace | FsError::Uncertain)), _)) => {
                    // No other owner is going to give a better answer.
                    if self.is_local() && in_doubt_since.is_none() {
                        return Err(error);
                    }
                    if error == FsError::Uncertain && id.is_some() {
                        in_doubt_since.get_or_insert(expiries);
                    }
                    // A caller that retries by itself does so under a new identity, which is safe only if no
                    // attempt has taken effect.
                    if ctx.impatient && in_doubt_since.is_none() {
                        return Err(error);
                    }
                    if deferred_since.get_or_insert_with(Instant::now).elapsed() >= self.options.patience {
                        return Err(if in_doubt_since.is_some() { FsError::Uncertain } else { error });
                    }
                }
                Ok((reply, piggyback)) => {
                    let reply = reply?;
                    // A request to all owners may reach the others after its client has ended.
                    if to == To::FIRST || matches!(to, To::File(_)) {
                        head.after(&self.links, &ctx, request);
                    }
                    if let Some(Piggyback::Written(written)) = piggyback {
                        guard.written = written;
                    }
                    return Ok((reply, guard));
                }
                Err(FabricError::Closed | FabricError::TimedOut) => {
                    client.close();
                    if id.is_some() {
                        in_doubt_since.get_or_insert(expiries);
                    }
                    deferred_since = None;
                    continue;
                }
                Err(FabricError::Busy) => {}
                Err(error) => {
                    tracing::error!(%error, request = request.name(), "cannot send a request to the owner");
                    return Err(FsError::Io);
                }
            }
            drop((guard, permit));
            match resent_create_at {
                // During a pause, the clients that wait at the owner could delete the new file.
                Some(sent_at) => pauses.pause_unless_held(sent_at).await,
                None => pauses.pause().await,
            }
        }
    }
}
