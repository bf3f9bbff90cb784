//! Restores the state that one owner has lost in a restart.

use crate::connection::{Address, Connection};
use crate::heads;
use crate::links::{Link, Member, Scope};
use crate::open_proofs;
use crate::pending_changes::Effect;
use crate::session::Backoff;
use crate::session::{Exchanged, Shared, again, once};
use fabric::FabricError;
use rpc::wire::{Piggyback, progress_reply};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use types::{Attr, ByteRange, Cred, FileId, FsError, SetAttr, SetTime};
use vfs::{
    Ctx, Durability, FsResult, GetAttr, Open, OpenAccess, OpenId, OpenTarget, QueryProgress, Reply, Request,
    Route, SetAttrOf,
};

/// For how long a replay also restores the modification times that callers have seen. Each costs a durable command,
/// and the data must arrive before the daemon gives the session up.
const MTIME_BUDGET: Duration = Duration::from_secs(3);

/// A recovery at one owner, whose recovery lock is held.
#[derive(Clone, Copy)]
pub(crate) struct Recovery<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) link: &'a Link,
    pub(crate) client: &'a Member,
    pub(crate) scope: &'a Scope,
}

/// Restores opens, locks, buffered trees, unstable data and write-behind delegations, in this order, before any other request
/// may be sent. `instance` is the daemon run that the mount last worked with. `restored` is the last run that
/// received all of this state, and must not receive it twice.
pub(crate) async fn mount(
    recovery: Recovery<'_>,
    greeted: &Connection,
    instance: Option<u64>,
    restored: &mut Option<u64>,
) -> Result<(), FabricError> {
    let Recovery { shared, client, scope, .. } = recovery;
    let is_same_run = Some(greeted.instance) == *restored;
    if !(is_same_run && greeted.known) {
        opens(recovery).await?;
        locks(recovery).await?;
        shared.recover_trees(client, scope).await?;
    }
    if !is_same_run {
        unanswered(recovery).await?;
        data(recovery).await?;
    }
    if !(is_same_run && greeted.known) {
        shared.claim_behind(client, scope).await?;
    }
    *restored = Some(greeted.instance);
    if *restored != instance {
        reclaimed(shared, client).await?;
    }
    Ok(())
}

/// Reports that reclaim is complete, so that other clients need not wait any longer.
async fn reclaimed(shared: &Shared, client: &Member) -> Result<(), FabricError> {
    let mut owners = BTreeSet::from([shared.options.client()]);
    owners.extend(shared.opens.all().into_iter().map(|(_, open)| open.client));
    owners.extend(shared.behind.claims().into_iter().map(|lock| lock.owner.client));
    for owner in owners {
        if let Err(error) = ask(client, owner, vfs::Reclaimed { client: owner }.into()).await? {
            tracing::warn!(%error, "cannot report the end of reclaim: the daemon keeps waiting");
        }
    }
    Ok(())
}

pub(crate) fn restoring(owner: vfs::ClientId) -> Ctx {
    Ctx { client: owner, restores: true, ..Ctx::new(Cred::root()) }
}

/// Sends a request, retrying while the daemon defers it.
async fn ask(
    client: &Member,
    owner: vfs::ClientId,
    request: Request,
) -> Result<FsResult<Reply>, FabricError> {
    Ok(ask_for_all(client, restoring(owner), request).await?.0)
}

/// Like [`ask`], and also returns the reply's piggybacked information.
async fn ask_for_all(client: &Member, ctx: Ctx, request: Request) -> Exchanged {
    until_answered(request.name(), || once(client, ctx.clone(), request.clone(), None)).await
}

/// Like [`ask`], for an open. A mount with a token sends the file's proof with it.
async fn reopen(
    shared: &Shared,
    client: &Member,
    owner: vfs::ClientId,
    request: Open,
) -> Result<FsResult<Reply>, FabricError> {
    let send = || open_proofs::open(shared, client, restoring(owner), request.clone());
    Ok(until_answered("open", send).await?.0)
}

async fn until_answered<F: Future<Output = Exchanged>>(name: &str, send: impl Fn() -> F) -> Exchanged {
    let mut pauses = Backoff::new();
    // Bounded, so that one request that never succeeds does not block all the others.
    for _ in 0..60 {
        match send().await? {
            (Err(FsError::Delay | FsError::Grace | FsError::Uncertain), _) => pauses.pause().await,
            answer => return Ok(answer),
        }
    }
    tracing::error!(request = name, "request abandoned after 60 tries: daemon busy or in grace");
    Ok((Err(FsError::Delay), None))
}

pub(crate) async fn opens(Recovery { shared, client, scope, .. }: Recovery<'_>) -> Result<(), FabricError> {
    // Waits for a local open that began while the link was up.
    let local = shared.local_opens.all();
    for (id, open) in shared.opens.within(scope) {
        let is_local = local.contains(&id);
        // A lost open stays lost: its user must get the error.
        if open.there.is_none() && !is_local || open.is_lost {
            shared.opens.settle(id, None);
            continue;
        }
        let request = |reclaim| Open {
            target: OpenTarget::File(open.file),
            access: open.access,
            deny: open.deny,
            create: None,
            truncate: false,
            reclaim,
            for_execution: false,
        };
        // Reopen as root: access was checked at the original open.
        let claimed = match shared.head {
            Some(_) => {
                let claim =
                    open.handle.map_or_else(|| request(true).into(), |handle| handle.reclaim(open.file));
                heads::reclaim_open(client, id, restoring(open.client), claim).await?
            }
            None => reopen(shared, client, open.client, request(true)).await?,
        };
        let there = match claimed {
            // Too late to reclaim: an ordinary open is as good, unless a conflicting one has come since. That
            // does not hold for heads, whose opens carry share modes.
            Err(FsError::NoGrace) if shared.head.is_none() => {
                reopen(shared, client, open.client, request(false)).await?
            }
            claimed => claimed,
        };
        let there = match there {
            Ok(Reply::Open(reply)) => Some(reply.open),
            Ok(Reply::OpenHandle(reply)) => {
                shared.opens.edit_handle(id, |handle| handle.reclaimed(reply.name));
                Some(reply.open)
            }
            Ok(_) => None,
            Err(error) => {
                tracing::error!(%error, file = %open.file, "an open did not survive the restart");
                None
            }
        };
        let is_kept = if is_local {
            shared.local_opens.settle(&shared.opens, id, there)
        } else {
            shared.opens.settle(id, there)
        };
        if !is_kept && let Some(open_there) = there {
            // Closed meanwhile.
            close(client, open.client, open_there).await?;
        }
    }
    Ok(())
}

/// Reclaims an open with the file's proof. Any open admits a replay to a file that has left the token's directory, and
/// one with `write` also stands in for permissions.
async fn open_for_replay(
    shared: &Shared,
    client: &Member,
    file: FileId,
    write: bool,
) -> Result<Option<OpenId>, FabricError> {
    let request = Open {
        target: OpenTarget::File(file),
        access: OpenAccess { read: false, write },
        deny: OpenAccess::default(),
        create: None,
        truncate: false,
        reclaim: true,
        for_execution: false,
    };
    Ok(match reopen(shared, client, shared.options.client(), request).await? {
        Ok(Reply::Open(reply)) => Some(reply.open),
        // The file was removed.
        Ok(_) | Err(FsError::Stale) => None,
        Err(error) => {
            tracing::error!(%error, %file, "written data is lost: the token no longer admits the file");
            shared.lose_data(file);
            None
        }
    })
}

async fn close(client: &Member, owner: vfs::ClientId, open: OpenId) -> Result<(), FabricError> {
    if let Err(error) = ask(client, owner, vfs::Close { open }.into()).await? {
        tracing::warn!(%error, "cannot close an unneeded open: it stays open in the daemon");
    }
    Ok(())
}

pub(crate) async fn locks(Recovery { shared, client, scope, .. }: Recovery<'_>) -> Result<(), FabricError> {
    shared.behind.begin_recovery(scope);
    for lock in shared.behind.claims() {
        let (file, owner) = (lock.file, lock.owner);
        if scope.has(file)
            && let Err(error) = ask(client, owner.client, lock.into()).await?
        {
            tracing::error!(%error, %file, "a lock is lost: it could not be reclaimed after reconnecting");
            shared.behind.forget_owner(file, owner);
            shared.lose_lock(file, owner.client);
        }
    }
    Ok(())
}

/// Records the changes that an earlier run executed but whose replies were lost, so that replaying writes
/// does not undo them.
async fn unanswered(Recovery { shared, client, scope, .. }: Recovery<'_>) -> Result<(), FabricError> {
    let owner = shared.options.client();
    for (id, (caller, request)) in shared.unanswered.all() {
        if !matches!(request.route(), Route::File(file) if scope.has(file)) {
            continue;
        }
        let Effect { size, sets_mtime } = Effect::of(&request);
        // A mount with a token may not act as root.
        let cred = if matches!(shared.address, Address::Token(_)) { caller } else { Cred::root() };
        let first_answer = Ctx { cred, request: Some(id), again: true, ..restoring(owner) };
        let file = match ask_for_all(client, first_answer, request).await?.0 {
            Ok(Reply::SetAttrOf(reply)) => reply.attr.file,
            Ok(Reply::Open(reply)) => {
                close(client, owner, reply.open).await?;
                if reply.created {
                    continue;
                }
                reply.attr.file
            }
            _ => continue,
        };
        if let Some(offset) = size {
            shared.retained.cut(file, ByteRange { offset, end: u64::MAX });
        }
        if sets_mtime {
            shared.retained.pin_mtime(file);
        }
    }
    Ok(())
}

/// Discards the retained writes that a request in flight has already replaced durably.
async fn discard_replaced(shared: &Shared, client: &Member, file: FileId) -> Result<(), FabricError> {
    for (id, range) in shared.overwrites.of(file) {
        let again = Ctx { request: Some(id), again: true, ..restoring(shared.options.client()) };
        let (outcome, _) = ask_for_all(client, again, QueryProgress { file }.into()).await?;
        if let Some(progress) = outcome.ok().and_then(progress_reply) {
            shared.retained.cut(file, ByteRange { end: progress.reached.min(range.end), ..range });
        }
    }
    Ok(())
}

async fn attr_of(client: &Member, owner: vfs::ClientId, file: FileId) -> Result<Option<Attr>, FabricError> {
    let reply = ask(client, owner, GetAttr { file }.into()).await?;
    Ok(if let Ok(Reply::GetAttr(reply)) = reply { Some(reply.attr) } else { None })
}

/// Replays the retained writes.
pub(crate) async fn data(Recovery { shared, client, scope, .. }: Recovery<'_>) -> Result<(), FabricError> {
    shared.retained.new_run(scope);
    let begun = Instant::now();
    for file in shared.retained.files() {
        if !scope.has(file) {
            continue;
        }
        let mut held = Vec::new();
        let mut refusal = replay(shared, client, (file, None), begun, shared.proofs.has(file)).await?;
        // First without access, which conflicts with no share mode.
        if refusal == Some(FsError::Stale) {
            held.extend(open_for_replay(shared, client, file, false).await?);
            refusal = replay(shared, client, (file, None), begun, !held.is_empty()).await?;
        }
        if refusal.is_some() {
            let open = open_for_replay(shared, client, file, true).await?;
            held.extend(open);
            replay(shared, client, (file, open), begun, false).await?;
        }
        for open in held {
            close(client, shared.options.client(), open).await?;
        }
    }
    Ok(())
}

/// Replays the retained writes of one file. With `may_retry`, a refusal that a proof can overcome is returned, and the
/// file keeps its writes.
async fn replay(
    shared: &Shared,
    client: &Member,
    (file, open): (FileId, Option<OpenId>),
    begun: Instant,
    may_retry: bool,
) -> Result<Option<FsError>, FabricError> {
    discard_replaced(shared, client, file).await?;
    let root = shared.options.client();
    let is_pinned = shared.retained.is_mtime_pinned(file);
    let seen = shared.retained.mtime_seen(file).filter(|_| !is_pinned && begun.elapsed() < MTIME_BUDGET);
    let stored = if is_pinned || seen.is_some() { attr_of(client, root, file).await? } else { None };
    shared.retained.flatten(file);
    for (place, kept) in shared.retained.of(file) {
        match ask_for_all(client, restoring(root), again(file, open, &kept)).await? {
            (Ok(Reply::Write(reply)), Some(Piggyback::Written(turn)))
                if reply.durability == Durability::Unstable =>
            {
                shared.retained.renewed(file, place, reply.verifier, turn);
            }
            (Err(error @ (FsError::Stale | FsError::AccessDenied)), _) if may_retry => {
                return Ok(Some(error));
            }
            // The write is durable, or the file was removed and its data is no longer needed.
            (Ok(Reply::Write(_)) | Err(FsError::Stale), _) => shared.retained.drop_all(file, &[place]),
            // The file has been put under retention since, which made the write durable.
            (Err(FsError::NotPermitted), _) if shared.head.is_some() => {
                shared.retained.drop_all(file, &[place])
            }
            _ => {
                tracing::error!(%file, "written data did not survive the restart");
                shared.retained.drop_all(file, &[place]);
                shared.lose_data(file);
            }
        }
    }
    let Some(stored) = stored else { return Ok(None) };
    // If the replay has modified the file, it gets back the time that was set or seen.
    if attr_of(client, root, file).await?.is_none_or(|now| now.mtime != stored.mtime) {
        let mtime = seen.max(Some(stored.mtime)).map(SetTime::At);
        let set = SetAttr { mtime, ..SetAttr::default() };
        let request = SetAttrOf { file, open: None, set, if_ctime: None };
        if let Err(error) = ask(client, root, request.into()).await? {
            tracing::warn!(%error, %file, "a modification time did not survive the restart");
        }
    }
    Ok(None)
}
