//! The VFS service of a cluster's owner. It serves mounts and head sessions on the cluster port, and only
//! under the leader lease.

use crate::recall::coherent::Coherent;
use crate::sessions::fence::Fences;
use crate::sessions::heads::Heads;
use crate::sessions::joining::Joining;
use crate::sessions::serve::{ServeOptions, Service};
use bytes::Bytes;
use fabric::{Access, Handler, Peer, Port, Registration, Who};
use parking_lot::Mutex;
use rpc::wire::{self, Answer, Call, HeadClient, Holding, Piggyback, RequestNote};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use types::FsError;

/// Interval between checks for a lease that has lapsed.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether this node is certain to be the only owner now.
pub type HasLease = Arc<dyn Fn() -> bool + Send + Sync>;

/// The leader lease, for as long as the service exists.
pub(super) struct LeaseGate {
    has_lease: HasLease,
    has_ended: AtomicBool,
}

impl LeaseGate {
    /// Waits until the lease is held. Never returns after the service has ended; the tenure's runtime then
    /// drops the caller.
    pub(super) async fn held(&self) {
        while !self.has_ended.load(Ordering::Acquire) {
            if (self.has_lease)() {
                return;
            }
            Box::pin(tokio::time::sleep(LEASE_POLL_INTERVAL)).await;
        }
        std::future::pending().await
    }
}

/// Answers the calls of mounts and heads for one tenure.
pub struct ClusterHandler {
    mounts: Arc<Service>,
    heads: Arc<Heads>,
    lease: Arc<LeaseGate>,
    /// The connections whose sessions serve a floating address.
    holdings: Mutex<HashMap<u64, Holding>>,
    is_current: Box<dyn Fn(Holding) -> bool + Send + Sync>,
    joining: Joining,
}

/// Keeps the VFS service registered. Dropping it closes all connections.
#[must_use = "the service ends when this is dropped"]
pub struct ClusterService {
    lease: Arc<LeaseGate>,
    vfs: Weak<Coherent>,
    pub(crate) registrations: Vec<Registration>,
}

impl Drop for ClusterService {
    fn drop(&mut self) {
        self.lease.has_ended.store(true, Ordering::Release);
        if let Some(vfs) = self.vfs.upgrade() {
            vfs.subscribers().leave_to_successor();
        }
    }
}

/// Offers `service` for the shard group of `vfs`. See also [`wire::SEVERAL_OWNERS`].
pub(crate) fn register<H: Handler<Call, Answer>>(
    port: &Port,
    vfs: &Coherent,
    service: &str,
    access: Access,
    handler: Arc<H>,
    limits: fabric::Limits,
) -> Vec<Registration> {
    let offer = |name: &str, access: Access| {
        port.register::<Call, Answer, H>(name, access, handler.clone(), limits.clone())
    };
    if vfs.owners().is_alone() {
        return vec![offer(service, access)];
    }
    let mut all = vec![offer(&wire::group_service(service, vfs.owners().own()), access)];
    if vfs.owners().is_first() {
        all.push(offer(service, Access::Nobody(wire::SEVERAL_OWNERS)));
    }
    all
}

impl ClusterHandler {
    /// Serves `vfs` to the nodes of the cluster. Call on the runtime of the tenure.
    ///
    /// A call starts, and its answer is released, only while `has_lease` is true. A deposed owner therefore
    /// gives neither a stale answer nor an error: its clients resend to the next owner.
    #[must_use]
    pub fn new(vfs: Arc<Coherent>, options: ServeOptions, has_lease: HasLease) -> ClusterHandler {
        let has_lease = vfs.page_caches.watch_lease(has_lease);
        let lease = Arc::new(LeaseGate { has_lease, has_ended: AtomicBool::new(false) });
        let mounts = Service::new(vfs.clone(), options.clone());
        let heads = Heads::new(vfs, options, mounts.clone(), lease.clone());
        ClusterHandler::sharing(mounts, heads, lease)
    }

    fn sharing(mounts: Arc<Service>, heads: Arc<Heads>, lease: Arc<LeaseGate>) -> ClusterHandler {
        ClusterHandler {
            mounts,
            heads,
            lease,
            holdings: Mutex::default(),
            is_current: Box::new(|_| false),
            joining: Joining::default(),
        }
    }

    /// Serves the sessions of floating addresses, each for as long as `is_current` accepts its holding. It is
    /// asked before every call, so a former holder cannot end, reclaim or change the state of moved clients.
    #[must_use]
    pub fn with_holdings(self, is_current: impl Fn(Holding) -> bool + Send + Sync + 'static) -> Self {
        ClusterHandler { is_current: Box::new(is_current), ..self }
    }

    /// Whether the call is from a former holder of a floating address.
    fn is_fenced(&self, peer: &Peer, call: &Call) -> bool {
        let greeted = if let Call::HeadHello { holding, .. } = call { *holding } else { None };
        let holding = greeted.or_else(|| self.holdings.lock().get(&peer.connection).copied());
        holding.is_some_and(|holding| !(self.is_current)(holding))
    }

    /// Registers the handler that `wrap` builds around this one. Call on the runtime of the tenure.
    pub fn serve<H: Handler<Call, Answer>>(
        self,
        port: &Port,
        access: Access,
        wrap: impl FnOnce(ClusterHandler) -> H,
    ) -> ClusterService {
        env::spawn(self.heads.clone().recover());
        super::suspension::start(&self.mounts, &self.heads);
        let (lease, vfs) = (self.lease.clone(), self.mounts.vfs.clone());
        let registrations =
            register(port, &vfs, wire::SERVICE, access, Arc::new(wrap(self)), wire::cluster_limits());
        ClusterService { lease, vfs: Arc::downgrade(&vfs), registrations }
    }

    /// A handler of the same mounts for connections that hold no floating address, with the files that it serves
    /// and the owner's instance.
    pub(crate) fn for_mounts(&self) -> (ClusterHandler, Arc<Coherent>, u64) {
        let handler = ClusterHandler::sharing(self.mounts.clone(), self.heads.clone(), self.lease.clone());
        (handler, self.mounts.vfs.clone(), self.mounts.options.instance)
    }

    /// Whether `client` is a mount that has connected and has not been ended.
    pub(crate) fn has_mount(&self, client: vfs::ClientId) -> bool {
        self.mounts.has_mount(client)
    }

    /// Enforces fences from now on. `documents` has the revision of this node's documents.
    pub(crate) fn start_fences(&self, documents: watch::Receiver<u64>) -> Arc<Fences> {
        self.mounts.fences.clone().start(self.mounts.vfs.owners(), &self.lease, documents);
        self.mounts.fences.clone()
    }

    /// Waits until the leader lease is held.
    pub(crate) async fn lease_held(&self) {
        self.lease.held().await;
    }

    async fn dispatch(&self, peer: &Peer, call: Call, payload: Bytes) -> (Answer, Bytes) {
        let session = self.heads.session_of(peer);
        if session.is_some() && serves_a_client(&call) {
            frontend::metrics::HEAD_CALLS.fetch_add(1, Ordering::Relaxed);
        }
        match (call, session) {
            (Call::HeadHello { session, is_new, holding }, None) if matches!(peer.who, Who::Node(_)) => {
                self.holdings.lock().extend(holding.map(|holding| (peer.connection, holding)));
                (Box::pin(self.heads.hello(peer, session, is_new)).await, Bytes::new())
            }
            (Call::Attach { clients, is_same_owner }, Some(session)) => {
                let lost = Box::pin(self.heads.attach(session, clients, is_same_owner)).await;
                let is_local = self.mounts.vfs.head_sessions().is_local(session);
                (if is_local { Answer::AttachedLocally(lost) } else { Answer::Attached(lost) }, Bytes::new())
            }
            (Call::Restored { reclaimed }, Some(session)) => {
                Box::pin(self.heads.restored(session, reclaimed)).await;
                (Answer::Noted, Bytes::new())
            }
            (Call::Head { id, mut ctx, request, mut remark }, Some(session)) => {
                if let Some(RequestNote::Admitted(revision)) = remark
                    && let Some(fs) = wire::fenced_filesystem(&request)
                {
                    (ctx.in_flight, remark) = (Some(self.mounts.fences.enter(fs)), None);
                    if !self.mounts.fences.accepts(fs, revision) {
                        return (Answer::Done(Err(FsError::Delay), Some(Piggyback::Outdated)), Bytes::new());
                    }
                }
                let request = wire::join_request(&ctx, request, payload);
                self.heads.request(peer, session, id, (ctx, request, remark)).await
            }
            (Call::Request { ctx, request, remark }, Some(session)) => {
                let request = wire::join_request(&ctx, request, payload);
                self.heads.request(peer, session, None, (ctx, request, remark)).await
            }
            (Call::Suspend, Some(session)) => {
                (Answer::Suspended(self.heads.suspend(peer, session)), Bytes::new())
            }
            (Call::CancelLock { lock }, Some(session)) => {
                self.heads.cancel_lock(session, &lock);
                (Answer::Noted, Bytes::new())
            }
            (Call::Delegation { client, file, call }, Some(session)) => {
                let answering = self.mounts.vfs.head_sessions().delegation(session, client, file, call);
                (Box::pin(answering).await, Bytes::new())
            }
            (call @ Call::HasOpen { client, .. }, Some(session)) => {
                // Otherwise the open would outlast the session.
                self.heads.take_client(session, HeadClient { client, is_kept: false }).await;
                Box::pin(self.mounts.handle(peer, call, payload)).await
            }
            (call, _) => Box::pin(self.mounts.handle(peer, call, payload)).await,
        }
    }
}

/// Whether a head session makes this call for one of its clients, rather than to poll or to stay connected.
fn serves_a_client(call: &Call) -> bool {
    match call {
        Call::Head { request, .. } | Call::Request { request, .. } => {
            !matches!(request, vfs::Request::PollBreaks(_) | vfs::Request::UseWatcher(_))
        }
        call => matches!(call, Call::Delegation { .. } | Call::HasOpen { .. }),
    }
}

impl Handler<Call, Answer> for ClusterHandler {
    async fn handle(&self, peer: &Peer, call: Call, payload: Bytes) -> (Answer, Bytes) {
        if let Call::Sequence { steps, returned } = call {
            return super::sequence::run(self, peer, (steps, returned), payload).await;
        }
        self.lease.held().await;
        if self.is_fenced(peer, &call) {
            // An error would reach the session's clients. Without a reply they retry at the new holder.
            peer.disconnect();
        }
        // The client has resent the call on a new connection, and may have moved on since.
        if peer.is_disconnected() {
            return (Answer::Noted, Bytes::new());
        }
        let owners = self.mounts.vfs.owners();
        if !owners.is_alone()
            && let Some(answer) = self.joining.intercept(owners, self.mounts.options.instance, peer, &call)
        {
            // The connection may have ended before this registered it.
            if peer.is_disconnected() {
                self.joining.gone(peer);
            }
            return (answer, Bytes::new());
        }
        let is_hello = matches!(call, Call::Hello { .. } | Call::HeadHello { .. });
        let answer = self.dispatch(peer, call, payload).await;
        // The connection may have ended before the greeting registered it.
        if is_hello && peer.is_disconnected() {
            self.gone(peer);
        }
        self.lease.held().await;
        answer
    }

    fn gone(&self, peer: &Peer) {
        peer.disconnect();
        self.holdings.lock().remove(&peer.connection);
        self.joining.gone(peer);
        // The sessions belong to the next owner.
        if !self.lease.has_ended.load(Ordering::Acquire) {
            self.heads.gone(peer);
            self.mounts.gone(peer);
        }
    }
}
