//! The daemon's RPC service: answers requests, and ends clients that are gone for good.

use crate::recall::coherent::post_op_attrs::PostOpAttrs;
use crate::recall::coherent::{Coherent, new_files, open_leases, page_caches};
use crate::sessions::mounts::Process;
use crate::sessions::suspension::{self, Suspensions};
use bytes::Bytes;
use env::{Clock, SpawnOn, SystemClock, awake};
use fabric::{Handler, Peer, Who};
use frontend::run_to_completion;
use locking::{Granted, Mark};
use parking_lot::Mutex;
use rpc::callback::LEASE_TTL;
use rpc::callback::WriteSeq;
use rpc::tree::TreeAnswer;
use rpc::wire::{self, Answer, Call, Piggyback, RequestNote};
use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use types::{Attr, DelegationId, FileId, FileKind, FsError, FsId, InodeId, Leased, Name};
use vfs::{
    BoxFuture, ClientId, Ctx, DirEntry, Find, FindReply, FsResult, GetAttrReply, Lookup, LookupReply, Open,
    OpenReply, OpenTarget, ReadDir, ReadDirReply, Reply, Request, Vfs, Write,
};

/// How long requests that need a disconnected client's buffered writes wait for it. A live client reconnects
/// immediately.
pub(crate) const RECONNECT_GRACE: Duration = Duration::from_secs(3);

/// Seconds after which a file's dirty data has long been written back.
const SETTLED: i64 = 10;

/// Options of the RPC service.
#[derive(Clone, Debug)]
pub struct ServeOptions {
    /// Identifies this run of the daemon; differs after each restart.
    pub instance: u64,
    /// How long opens and locks of a client without connection are kept.
    pub client_lease: Duration,
}

/// Serves `vfs` to processes of this user and of the superuser until `shutdown`.
pub async fn serve_unix(
    vfs: Arc<Coherent>,
    listener: UnixListener,
    options: ServeOptions,
    shutdown: impl Future<Output = ()> + Send,
) {
    listen(Service::new(vfs, options), listener, Box::pin(shutdown)).await;
}

fn listen(service: Arc<Service>, listener: UnixListener, shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, ()> {
    Box::pin(fabric::serve_unix(listener, wire::SERVICE, service, wire::limits(), shutdown))
}

/// Shared with the tasks that end clients.
pub(super) struct Service {
    pub(super) vfs: Arc<Coherent>,
    pub(super) options: ServeOptions,
    pub(super) suspensions: Suspensions,
    pub(super) fences: Arc<super::fence::Fences>,
    clients: Arc<Mutex<Clients>>,
}

#[derive(Default)]
struct Clients {
    /// The connections of each client that has opens or locks here.
    of: HashMap<ClientId, HashSet<u64>>,
    /// Counts disconnects, so that a cleanup task can tell that a reconnect has cancelled it.
    turn: u64,
    /// The value of `turn` when each client lost its last connection.
    left: HashMap<ClientId, u64>,
    /// The processes of clients on this machine.
    processes: HashMap<ClientId, Process>,
}

impl Service {
    pub(super) fn new(vfs: Arc<Coherent>, options: ServeOptions) -> Arc<Service> {
        Arc::new(Service {
            vfs,
            options,
            suspensions: Suspensions::default(),
            fences: Arc::default(),
            clients: Arc::default(),
        })
    }

    /// Whether `client` is a mount that has connected and has not been ended.
    pub(super) fn has_mount(&self, client: ClientId) -> bool {
        self.clients.lock().of.contains_key(&client)
    }

    /// Whether `client` is a mount that has a connection.
    pub(super) fn is_connected(&self, client: ClientId) -> bool {
        self.clients.lock().of.get(&client).is_some_and(|connections| !connections.is_empty())
    }

    /// Suspends the mount whose only connection this is.
    fn suspend(&self, peer: &Peer) -> Option<u32> {
        let clients = self.clients.lock();
        let (client, _) =
            clients.of.iter().find(|(_, all)| all.len() == 1 && all.contains(&peer.connection))?;
        suspension::begin(self, *client, peer.connection)
    }

    /// Grants `client` leases on the contents of a reply, read after `mark`, and sets their TTLs in it.
    /// Returns whether all are extended leases, which stay valid while the client sends heartbeats.
    fn let_trust(&self, client: ClientId, asked: &Asked, heard: &mut Reply, mark: Mark) -> bool {
        let trusted = |granted: Option<Granted>| if granted.is_some() { LEASE_TTL } else { Duration::ZERO };
        let attributes = |file, lasts| self.vfs.grant(client, Leased::Attributes(file), mark, lasts);
        let dir = asked.dir.filter(|dir| self.vfs.may_lease_names(*dir));
        let name = |name: Option<&Name>, file, own, lasts| {
            self.vfs.grant_name(client, dir.zip(name)?, file, (mark, lasts), own)
        };
        let is_found = matches!(heard, Reply::Find(_));
        match heard {
            Reply::GetAttr(GetAttrReply { attr, trust }) => {
                let is_known = attr.file.ino == InodeId::ROOT || self.vfs.remembers_name(client, attr.file);
                let granted = attributes(attr.file, is_known && may_last(attr));
                *trust = trusted(granted);
                return granted == Some(Granted::Lasting);
            }
            Reply::Lookup(LookupReply { attr, trust, name_trust })
            | Reply::Find(FindReply::Entry(LookupReply { attr, trust, name_trust })) => {
                let lasts = is_found && may_last(attr);
                let granted = [attributes(attr.file, lasts), name(asked.name.as_ref(), attr.file, 0, lasts)];
                [*trust, *name_trust] = granted.map(trusted);
                return granted == [Some(Granted::Lasting); 2];
            }
            Reply::Find(FindReply::Missing { trust }) => {
                let missing = dir.zip(asked.name.as_ref()).map(|(dir, name)| Leased::missing(dir, name));
                *trust = trusted(missing.and_then(|missing| self.vfs.grant(client, missing, mark, false)));
            }
            Reply::Open(OpenReply { created: true, attr, trust, .. }) => {
                let name = name(asked.name.as_ref().filter(|_| attr.links > 0), attr.file, 1, false);
                // The owner of a foreign file has leased its attributes already.
                let is_leased = !trust.is_zero();
                *trust = trusted(name.filter(|_| is_leased || attributes(attr.file, false).is_some()));
            }
            Reply::ReadDir(ReadDirReply { entries, .. }) if dir.is_some() => {
                for DirEntry { name: found, file, attr, trust, .. } in entries {
                    let name = if attr.is_some() { name(Some(found), *file, 0, false) } else { None };
                    *trust = trusted(name.and_then(|_| attributes(*file, false)));
                }
            }
            _ => {}
        }
        false
    }

    /// The piggyback after a change in a directory: its attributes, if they can be leased, and the file now
    /// named `renamed` in it.
    async fn beside(&self, ctx: &Ctx, attrs: PostOpAttrs<'_>, renamed: Option<Name>) -> Option<Piggyback> {
        if !attrs.may_lease_to(ctx.client) {
            return None;
        }
        let (attr, mark) = Box::pin(attrs.read(ctx)).await?;
        let dir = attr.file;
        self.vfs.grant(ctx.client, Leased::Attributes(dir), mark, false)?;
        let named = match renamed {
            Some(name) => Box::pin(self.lasting(ctx, dir, name)).await,
            None => None,
        };
        Some(Piggyback::Directory(GetAttrReply { attr, trust: LEASE_TTL }, named))
    }

    /// Looks up `name` in `dir`, and returns the entry if the client gets extended leases on it.
    async fn lasting(&self, ctx: &Ctx, dir: FileId, name: Name) -> Option<Box<(Name, Attr)>> {
        let mark = self.vfs.mark();
        let found = self.vfs.lookup(ctx, Lookup { dir, name: name.clone() }).await.ok()?;
        let attr = Some(found.attr.clone()).filter(may_last)?;
        let asked = Asked { dir: Some(dir), name: Some(name.clone()) };
        let lasts = self.let_trust(ctx.client, &asked, &mut Reply::Find(FindReply::Entry(found)), mark);
        lasts.then(|| Box::new((name, attr)))
    }

    /// Runs a request, and returns its outcome and piggyback.
    async fn answer(
        &self,
        peer: &Peer,
        ctx: &Ctx,
        request: Request,
        remark: Option<RequestNote>,
    ) -> (FsResult<Reply>, Option<Piggyback>) {
        let request = match (request, remark) {
            (Request::Write(write), None) => return self.write(ctx, write, None).await,
            (Request::Write(write), Some(RequestNote::Late(id, noted))) => {
                return self.write(ctx, write, Some((id, noted))).await;
            }
            (Request::Commit(commit), Some(RequestNote::Noted(turn))) => {
                let reply = Box::pin(self.vfs.commit_noted(ctx, commit, turn)).await;
                return (reply.map(Reply::Commit), None);
            }
            (request, Some(RequestNote::Late(id, _))) => {
                return (Box::pin(self.vfs.run_buffered(ctx, request, id)).await, None);
            }
            (Request::Open(open), Some(RequestNote::Opened)) => {
                return (Box::pin(open_leases::reported(&self.vfs, ctx, open)).await.map(Reply::Open), None);
            }
            (request, None)
            | (request @ Request::Open(_), Some(RequestNote::Delegate | RequestNote::DelegateAtAnyOwner))
            | (request @ Request::Find(_), Some(RequestNote::Content)) => request,
            (_, Some(_)) => return (Err(FsError::Invalid), None),
        };
        let mark = self.vfs.mark();
        let (asked, directory) = (Asked::of(&request), PostOpAttrs::prepare(&self.vfs, &request.effects()));
        let renamed =
            if let Request::Rename(rename) = &request { Some(rename.to_name.clone()) } else { None };
        // A client that ends another client keeps its own leases.
        let leaves = matches!(&request, Request::EndClient(end) if end.client == ctx.client);
        let mut delegated = None;
        let mut reply = match (request, remark) {
            (Request::Open(open), Some(RequestNote::DelegateAtAnyOwner)) => {
                Box::pin(self.vfs.open_and_delegate(ctx, open, true)).await.map(|(reply, at_other_owner)| {
                    delegated = at_other_owner;
                    Reply::Open(reply)
                })
            }
            (request, _) => request.run(&*self.vfs, ctx).await,
        };
        match &reply {
            Ok(Reply::Filesystem(found)) => self.vfs.mounts(peer.connection, Some(found.root.fs)),
            Ok(_) if leaves => {
                self.vfs.left(ctx.client);
                Box::pin(self.vfs.subscribers().unregister(ctx.client)).await;
            }
            _ => {}
        }
        let mut beside = None;
        // A cached reply may be stale, so it carries no lease.
        if let Ok(heard) = &mut reply
            && !ctx.again
        {
            if self.let_trust(ctx.client, &asked, heard, mark) {
                beside = Some(Piggyback::ExtendedLease);
                if let (Some(RequestNote::Content), Reply::Find(FindReply::Entry(found))) = (remark, &*heard)
                    && let Some(content) =
                        Box::pin(open_leases::grant(&self.vfs, ctx, &found.attr, mark)).await
                {
                    telemetry::FUSE.read(content.len());
                    beside = Some(Piggyback::Content(content));
                }
            } else if let Some(attrs) = directory {
                beside = self.beside(ctx, attrs, renamed).await;
            }
            if let (Some(RequestNote::Delegate | RequestNote::DelegateAtAnyOwner), Reply::Open(opened)) =
                (remark, &*heard)
                && opened.created
                && self.vfs.owners().owns(opened.attr.file)
            {
                // Without a lease, other clients work in the file's directory.
                let (file, grants) = (opened.attr.file, !opened.trust.is_zero());
                delegated = Box::pin(new_files::delegate(&self.vfs, ctx.client, file, grants)).await;
            }
            if let Some((id, verifier)) = delegated {
                let dir = if let Some(Piggyback::Directory(dir, _)) = beside { Some(dir) } else { None };
                beside = Some(Piggyback::Delegated(id, verifier, dir));
            }
        }
        (reply, beside)
    }

    async fn write(
        &self,
        ctx: &Ctx,
        write: Write,
        late: Option<(DelegationId, WriteSeq)>,
    ) -> (FsResult<Reply>, Option<Piggyback>) {
        match Box::pin(self.vfs.write_of_mount(ctx, write, late)).await {
            Ok((reply, turn)) => (Ok(Reply::Write(reply)), Some(Piggyback::Written(turn))),
            Err(error) => (Err(error), None),
        }
    }

    fn hello(&self, peer: &Peer, client: ClientId, mounted: Option<FsId>) -> Answer {
        self.vfs.mounts(peer.connection, mounted);
        let all = self.clients.clone();
        self.vfs.mount_list.connected(client, peer, move || drop(all.lock().of.remove(&client)));
        let mut clients = self.clients.lock();
        let known = clients.of.contains_key(&client);
        clients.of.entry(client).or_default().insert(peer.connection);
        clients.left.remove(&client);
        self.suspensions.end(client);
        clients.processes.extend(process_of(peer).and_then(Process::of).map(|process| (client, process)));
        Answer::Hello { instance: self.options.instance, known }
    }
}

/// What a mount says of its origin does not count.
fn origin_of(peer: &Peer) -> vfs::audit::Origin {
    let address = if let Who::Guest(at) = peer.who { Some(at.ip().to_canonical()) } else { None };
    vfs::audit::Origin { protocol: vfs::audit::Protocol::Fuse, address, user: None }
}

/// The process at the other end, where it is on this machine.
fn process_of(peer: &Peer) -> Option<u32> {
    if let Who::Unix { process, .. } = peer.who { process } else { None }
}

/// Whether a file may get an extended lease. It must have a single name, by which the mount caches it, and
/// its space usage must not change in the background, because that sends no invalidation. Write-back and
/// draining after a truncate bring the usage at most to the file's size.
fn may_last(attr: &Attr) -> bool {
    if attr.kind != FileKind::Directory && attr.links != 1 {
        return false;
    }
    let is_counted = attr.kind == FileKind::File && attr.used == attr.size;
    is_counted || attr.ctime.seconds.saturating_add(SETTLED) < SystemClock::new().now().seconds
}

/// The parts of a request that its leases depend on.
struct Asked {
    /// The directory in which names are looked up.
    dir: Option<FileId>,
    /// The name, if the request is for a single one.
    name: Option<Name>,
}

impl Asked {
    fn of(request: &Request) -> Asked {
        let (dir, name) = match request {
            Request::Lookup(Lookup { dir, name }) | Request::Find(Find { dir, name }) => (dir, Some(name)),
            Request::Open(Open { target: OpenTarget::Entry { dir, name }, .. }) => (dir, Some(name)),
            Request::ReadDir(ReadDir { dir, .. }) => (dir, None),
            _ => return Asked { dir: None, name: None },
        };
        Asked { dir: Some(*dir), name: name.cloned() }
    }
}

impl Handler<Call, Answer> for Service {
    async fn handle(&self, peer: &Peer, ask: Call, payload: Bytes) -> (Answer, Bytes) {
        super::meter::count_call(&ask);
        let answer = match ask {
            Call::Sequence { steps, returned } => {
                return super::sequence::run(self, peer, (steps, returned), payload).await;
            }
            Call::Hello { client, mounted, listens } => {
                let hello = self.hello(peer, client, mounted);
                if listens {
                    self.vfs.page_caches.reconnected(client);
                    Box::pin(self.vfs.subscribers().reconnected(client, process_of(peer))).await;
                }
                hello
            }
            Call::Request { request, .. } if request.is_of_heads() => {
                Answer::Done(Err(FsError::NotSupported), None)
            }
            // A new mount's first request. One that is running goes on, so that it loses no retained writes.
            Call::Request { request: Request::Filesystem(_), .. } if self.vfs.mount_list.is_old(peer) => {
                tracing::warn!(who = ?peer.who, "mount refused: its release is older than 0.12; upgrade its program");
                Answer::Done(Err(FsError::NotSupported), None)
            }
            // Such a mount may repeat a change whose reply was lost. It still sends what it has acknowledged.
            Call::Request {
                ctx,
                request: Request::Write(_) | Request::Allocate(_) | Request::CloneRange(_),
                remark: None,
            } if !ctx.restores && !ctx.again && self.vfs.mount_list.is_old_client(ctx.client, peer) => {
                Answer::Done(Err(FsError::ReadOnly), None)
            }
            Call::Request { mut ctx, request, remark } => {
                ctx.origin = Some(origin_of(peer));
                let request = wire::join_request(&ctx, request, payload);
                let measurement = super::meter::Measurement::begin(&request);
                let (reply, beside) = self.answer(peer, &ctx, request, remark).await;
                measurement.end(&reply);
                return wire::split_reply(reply, beside);
            }
            Call::PollCallbacks { client } => Answer::Callbacks(
                Box::pin(self.vfs.subscribers().next_callbacks(client, process_of(peer))).await,
            ),
            Call::Heartbeat { client } => Answer::Heartbeat(self.vfs.hear(client)),
            Call::Invalidated { told: notified } => {
                self.vfs.subscribers().invalidated(&notified);
                Answer::Noted
            }
            Call::WriteBehind { client, file, reclaim } => {
                Answer::WriteBehind(Box::pin(self.vfs.let_write_behind(client, file, reclaim)).await)
            }
            Call::IsOurs { client, id } => Answer::IsOurs(self.vfs.is_left_to(client, id)),
            Call::Locks { client, file, id, held } => Answer::IsOurs(self.vfs.holds(client, file, id, &held)),
            Call::Done { question } => {
                self.vfs.answered(question);
                Answer::Noted
            }
            Call::CachesPages { client } => {
                self.vfs.page_caches.add_mount(client);
                Answer::Noted
            }
            Call::Refreshed { client, file, question, mutes } => {
                page_caches::refreshed(&self.vfs, client, file, question, mutes);
                Answer::Noted
            }
            Call::ReturnDelegation { id } => {
                self.vfs.give_back(id);
                Answer::Noted
            }
            Call::CaughtUp { client, passing } => {
                Box::pin(self.vfs.subscribers().caught_up(client, process_of(peer), passing)).await;
                Answer::Noted
            }
            Call::Probe => Answer::Hello { instance: self.options.instance, known: false },
            Call::Revision => {
                self.vfs.mount_list.note_current(peer);
                Answer::Revision(wire::REVISION)
            }
            Call::Suspend => Answer::Suspended(self.suspend(peer)),
            Call::PollEpochs(sum) => Box::pin(suspension::next_epochs(self.vfs.owners(), sum)).await,
            Call::ProbeTrees => {
                let answer = self.vfs.supports_trees().await.then_some(TreeAnswer::Supported);
                Answer::Tree(answer.ok_or(FsError::NotSupported))
            }
            Call::Tree { mut ctx, root, call } => {
                ctx.origin = Some(origin_of(peer));
                let _timer = super::meter::batch(payload.len());
                // The end of the connection cancels this handler, and must not release the tree under a batch.
                let vfs = self.vfs.clone();
                let answer =
                    run_to_completion(async move { vfs.tree_call(&ctx, root, (call, payload)).await }).await;
                Answer::Tree(answer)
            }
            Call::Join => Answer::Noted,
            Call::HasOpen { client, open, .. } => Answer::IsOurs(self.vfs.client_of(open) == Some(client)),
            Call::Locate(files) => {
                let owners = files.into_iter().map(|file| self.vfs.owners().map().of_file(file));
                Answer::Located(owners.collect())
            }
            Call::HeadHello { .. }
            | Call::Authenticate { .. }
            | Call::Reads(..)
            | Call::Relay(_)
            | Call::RelayedFor(_)
            | Call::Attach { .. }
            | Call::Restored { .. }
            | Call::Head { .. }
            | Call::Delegation { .. }
            | Call::CancelLock { .. } => Answer::Done(Err(FsError::NotSupported), None),
        };
        (answer, Bytes::new())
    }

    fn gone(&self, peer: &Peer) {
        self.vfs.mounts(peer.connection, None);
        self.vfs.mount_list.disconnected(peer);
        let mut clients = self.clients.lock();
        let lonely: Vec<ClientId> = clients
            .of
            .iter_mut()
            .filter_map(|(client, connections)| {
                (connections.remove(&peer.connection) && connections.is_empty()).then_some(*client)
            })
            .collect();
        // Outside a runtime the process is ending, and everything of its clients with it.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        for client in lonely {
            self.vfs.subscribers().remove(client);
            clients.turn += 1;
            let turn = clients.turn;
            clients.left.insert(client, turn);
            let (vfs, all, lease) = (self.vfs.clone(), self.clients.clone(), self.options.client_lease);
            let process = clients.processes.remove(&client);
            let unsuspended = self.suspensions.ended(client, peer.connection);
            runtime.spawn_boxed(async move {
                unsuspended.await;
                let left = awake::now();
                Process::ends_before(left + lease.min(RECONNECT_GRACE), process).await;
                if all.lock().left.get(&client) != Some(&turn) {
                    return;
                }
                vfs.away(client);
                Process::ends_before(left + lease, process).await;
                {
                    let mut all = all.lock();
                    if all.left.get(&client) != Some(&turn) {
                        return;
                    }
                    all.left.remove(&client);
                    all.of.remove(&client);
                }
                vfs.end_mount(client).await;
                if process.is_some_and(|process| !process.lives()) {
                    // Requests sent before the process exited still run, and may have acquired state since.
                    Process::ends_before(left + lease, None).await;
                    vfs.end_mount(client).await;
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rpc::example;

    #[test]
    fn a_recently_changed_file_gets_an_extended_lease_only_if_its_usage_is_final() {
        let now = SystemClock::new().now();
        let file = Attr { ctime: now, size: 100, used: 100, ..example::attr(FileId::root(FsId(1))) };
        assert!(may_last(&file));
        assert!(!may_last(&Attr { links: 2, ..file.clone() }));
        for used in [40, 4096] {
            let mut attr = Attr { used, ..file.clone() };
            assert!(!may_last(&attr));
            attr.ctime.seconds -= SETTLED + 1;
            assert!(may_last(&attr));
        }
    }
}
