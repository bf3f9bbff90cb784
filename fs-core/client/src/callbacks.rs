//! The mount's side of cache leases: the TTL left when a reply arrives, the heartbeat, and the handling of
//! invalidations and other callbacks from the daemon.

use crate::links::{Connected, Member, To};
use crate::session::{Backoff, Shared};
use bytes::Bytes;
use env::SpawnIn;
use futures_util::future::join_all;
use rpc::callback::Callback;
use rpc::callback::FenceEpoch;
use rpc::callback::{EXTENDED_LEASE_TTL, Invalidation, open_lease};
use rpc::wire::{Answer, Call};
use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::{ByteRange, FileId, Leased};
use vfs::{
    BoxFuture, FindReply, FsResult, GetAttrReply, HeadCallback, LookupReply, OpenReply, ReadDirReply, Reply,
};

/// The interval between heartbeats: a fraction of the kernel's cache TTL.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// The interval once the cache has not been used for [`IDLE_AFTER`]. A late heartbeat only empties the cache.
const IDLE_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_AFTER: Duration = Duration::from_secs(3);

/// Shortens the TTLs in the reply to a request sent at `asked`: leases count from then, not from the reply.
pub(crate) fn since(asked: Instant, mut reply: FsResult<Reply>) -> FsResult<Reply> {
    let count = |trust: &mut Duration| *trust = trust.saturating_sub(asked.elapsed());
    match &mut reply {
        Ok(
            Reply::GetAttr(GetAttrReply { trust, .. })
            | Reply::Find(FindReply::Missing { trust })
            | Reply::Open(OpenReply { trust, .. }),
        ) => {
            count(trust);
        }
        Ok(
            Reply::Lookup(LookupReply { trust, name_trust, .. })
            | Reply::Find(FindReply::Entry(LookupReply { trust, name_trust, .. })),
        ) => {
            count(trust);
            count(name_trust);
        }
        Ok(Reply::ReadDir(ReadDirReply { entries, .. })) => {
            entries.iter_mut().for_each(|entry| count(&mut entry.trust));
        }
        _ => {}
    }
    reply
}

/// Like [`since`], for piggybacked attributes.
pub(crate) fn left(asked: Instant, reply: GetAttrReply) -> GetAttrReply {
    GetAttrReply { trust: reply.trust.saturating_sub(asked.elapsed()), ..reply }
}

/// Polls each owner for callbacks and handles them. Calls `told` for each invalidation, and acknowledges the
/// invalidation when that call completes.
pub(crate) async fn listen<F, R>(shared: Arc<Shared>, told: Arc<F>)
where
    F: Fn(Leased) -> R + Send + Sync + 'static,
    R: Future<Output = ()> + Send + 'static,
{
    let (mut polls, mut polled) = (JoinSet::new(), Vec::<Member>::new());
    loop {
        let new = shared.links.connected(|it| !polled.iter().any(|member| member.is_same(&it.member))).await;
        let Ok(new) = new else { return };
        while polls.try_join_next().is_some() {}
        polled.retain(|member| !member.is_closed());
        for owner in new {
            polled.push(owner.member.clone());
            polls.spawn_boxed(listen_to(shared.clone(), owner, told.clone()));
        }
    }
}

/// Like [`listen`], for as long as one connection lasts.
async fn listen_to<F, R>(shared: Arc<Shared>, owner: Connected, told: Arc<F>)
where
    F: Fn(Leased) -> R + Send + Sync + 'static,
    R: Future<Output = ()> + Send + 'static,
{
    let (mut answering, mut pauses) = (JoinSet::new(), Backoff::new());
    let (fenced, fences) = watch::channel(0);
    answering.spawn_boxed(catch_up(shared.clone(), owner.member.clone(), fences));
    answering.spawn_boxed(revalidate(shared.clone(), owner.clone()));
    while !owner.member.is_closed() {
        // A poll confirms that the callbacks before it have been applied.
        let (client, poll) = (owner.member.clone(), Call::PollCallbacks { client: shared.options.client() });
        let Ok((Answer::Callbacks(news), _)) = client.call(poll, Bytes::new(), None).await else {
            pauses.pause().await;
            continue;
        };
        // The sequence numbers of one run must not be applied after the recovery at the next.
        let Some(_guard) = owner.guard().await else { break };
        while answering.try_join_next().is_some() {}
        let mut forgotten = Vec::new();
        for one in news {
            let (client, shared) = (client.clone(), shared.clone());
            match one {
                Callback::Invalidate(change) => {
                    shared.beside.told(change.what);
                    shared.new_dirs.invalidate(change.what);
                    shared.known.told(change.what);
                    if let Some(head) = &shared.head {
                        head.paths.invalidate(change.what.file());
                    }
                    let file = change.what.file();
                    let mut telling: BoxFuture<'static, ()> = if change.what == open_lease(file) {
                        Box::pin(crate::local_opens::report_file(shared, file))
                    } else {
                        Box::pin(told(change.what))
                    };
                    // Usually there is nothing to do, and this completes at once.
                    if telling.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                        forgotten.push(change);
                        continue;
                    }
                    answering.spawn_boxed(async move {
                        telling.await;
                        say_forgotten(client, vec![change]).await;
                    });
                }
                Callback::Flush { file, question } => {
                    answering.spawn_boxed(async move {
                        shared.trees.drain_tree(file).await;
                        shared.deliver(file).await;
                        crate::session::closes::send(&shared, file).await;
                        answer(&client, question).await;
                    });
                }
                Callback::Discard { file, range, before, question } => {
                    shared.retained.forget(file, range, before);
                    answering.spawn_boxed(async move { answer(&client, question).await });
                }
                Callback::Changed { file, range, question } => {
                    answering.spawn_boxed(refresh(shared, client, file, range, question));
                }
                Callback::Fenced { passing } => {
                    fenced.send_replace(passing);
                }
                Callback::Moved { client } => shared.lose_clients(&[client]),
                Callback::Holder { client: holder, file, id, what } => {
                    answering.spawn_boxed(async move {
                        if let Some(head) = &shared.head {
                            head.delegations.relay(&client, (holder, file), id, what).await;
                        }
                    });
                }
                Callback::Recall { file, id } => {
                    let owner = owner.clone();
                    answering.spawn_boxed(async move { shared.return_file(&owner, file, id).await });
                }
            }
        }
        if !forgotten.is_empty() {
            answering.spawn_boxed(say_forgotten(client, forgotten));
        }
    }
    drop(fenced);
    while answering.join_next().await.is_some() {}
}

/// Subscribes to the changes of open files at one owner, and has the kernel catch up on those that it has missed.
async fn revalidate(shared: Arc<Shared>, owner: Connected) {
    let Some(caches) = shared.caches.get().filter(|_| shared.head.is_none()) else { return };
    if owner.link.notifies_changes.load(Ordering::Acquire) {
        // The greeting has done this, except on the mount's first connections. If it fails, so has the connection.
        let _ = owner
            .member
            .call(Call::CachesPages { client: shared.options.client() }, Bytes::new(), None)
            .await;
    }
    let opens = shared.opens.all().into_iter().filter(|(_, open)| open.access.read);
    for file in opens.map(|(_, open)| open.file).collect::<BTreeSet<_>>() {
        if shared.links.owner_of(To::File(file)).is_none_or(|it| it == owner.link.owner) {
            caches(HeadCallback::Revalidate(file)).await;
        }
    }
}

/// Has the kernel drop what another client has changed, and acknowledges that.
async fn refresh(shared: Arc<Shared>, owner: Member, file: FileId, range: ByteRange, question: u64) {
    let mut mutes = false;
    if let Some(caches) = shared.caches.get() {
        mutes = !caches(HeadCallback::Changed(file, range)).await;
    }
    // If this call is lost, the daemon sees the mount reconnect instead.
    let refreshed = Call::Refreshed { client: shared.options.client(), file, question, mutes };
    let _ = owner.call(refreshed, Bytes::new(), None).await;
}

/// Sends heartbeats while the attribute cache is in use. The cache needs the answers of all owners.
pub(crate) async fn keep_heard(shared: Arc<Shared>) {
    loop {
        shared.known.wanted.notified().await;
        let mut is_first = true;
        while shared.known.is_used_within(EXTENDED_LEASE_TTL) {
            shared.links.all().iter().for_each(|link| link.wanted.notify_one());
            let Ok(owners) = shared.links.connected(|_| true).await else { return };
            let (asked, mut is_heard, mut calls) =
                (Instant::now(), owners.len() == shared.links.count(), Vec::new());
            for owner in &owners {
                calls.push(owner.member.call(
                    Call::Heartbeat { client: shared.options.client() },
                    Bytes::new(),
                    None,
                ));
            }
            for answer in join_all(calls).await {
                is_heard &= matches!(answer, Ok((Answer::Heartbeat(Some(true)), _)));
                if !matches!(answer, Ok((Answer::Heartbeat(Some(true) | None), _))) {
                    shared.known.clear();
                }
            }
            if is_heard {
                shared.known.is_heard(asked);
            }
            // The first heartbeat only begins the contact, and the cache is useless until the second.
            if !std::mem::take(&mut is_first) {
                let is_busy = shared.known.is_used_within(IDLE_AFTER);
                env::ticks::tick(if is_busy { HEARTBEAT_INTERVAL } else { IDLE_HEARTBEAT_INTERVAL }).await;
            }
        }
        shared.known.clear();
    }
}

/// Catches up each time the mount is fenced, and reports when nothing from before the latest fence remains.
async fn catch_up(shared: Arc<Shared>, client: Member, mut fences: watch::Receiver<FenceEpoch>) {
    while fences.changed().await.is_ok() {
        let (passing, mut pauses) = (*fences.borrow_and_update(), Backoff::new());
        while !shared.catch_up().await && !client.is_closed() {
            pauses.pause().await;
        }
        let caught_up = Call::CaughtUp { client: shared.options.client(), passing };
        // If this call is lost or late, the daemon repeats the callback.
        let _ = client.call(caught_up, Bytes::new(), None).await;
    }
}

async fn answer(client: &Member, question: u64) {
    // If this call is lost, the daemon sees the mount reconnect instead.
    let _ = client.call(Call::Done { question }, Bytes::new(), None).await;
}

async fn say_forgotten(client: Member, told: Vec<Invalidation>) {
    // If this call is lost, the leases expire by themselves.
    let _ = client.call(Call::Invalidated { told }, Bytes::new(), None).await;
}
