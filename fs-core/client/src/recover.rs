//! Finding the daemon again, and giving it back what its last life has lost.

use crate::connection::{self, Connection};
use crate::pending_changes::Effect;
use crate::session::Backoff;
use crate::session::{Shared, again, once};
use fabric::{Client, FabricError};
use rpc::wire::{Answer, Call, Piggyback};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use types::{ByteRange, Cred, FsError, SetAttr, SetTime};
use vfs::{Ctx, Durability, FsResult, GetAttr, Open, OpenTarget, Reply, Request, SetAttrOf};

/// Keeps a way to the daemon open for as long as the mount lives.
pub(crate) async fn keep_connected(shared: Arc<Shared>, mut instance: u64) {
    loop {
        // The guard of the watch must not be held over an await.
        let present = shared.link.borrow().clone();
        if let Some(client) = present {
            client.closed().await;
        }
        shared.link.send_replace(None);
        tracing::warn!("the daemon is gone; requests wait for it");
        let (mut pauses, mut restored) = (Backoff::new(), instance);
        let (client, same_life) = loop {
            let (mounted, listens) = (*shared.mounted.lock(), shared.listens.load(Ordering::Acquire));
            match connection::connect(&shared.address, shared.options.client(), mounted, listens).await {
                Ok(greeted) => match restore(&shared, &greeted, instance, &mut restored).await {
                    Ok(()) => {
                        let same_life = greeted.instance == instance;
                        instance = greeted.instance;
                        break (greeted.client, same_life);
                    }
                    Err(error) => tracing::warn!(%error, "the daemon has gone again"),
                },
                Err(error) => tracing::debug!(%error, "no daemon yet"),
            }
            pauses.pause().await;
        };
        tracing::info!("the daemon is back");
        // What the daemon has said since is lost.
        shared.known.clear();
        shared.link.send_replace(Some(client));
        if same_life {
            // Others may have gone on without us, and replaced what would be written again after a restart.
            let shared = shared.clone();
            tokio::spawn(async move { shared.commit_older(Instant::now()).await });
        }
    }
}

/// Restores opens, locks, unstable data and what is written behind, in this order, before anybody else may ask. `instance` is the life that was last
/// worked with, `restored` the last that has got all of it, which takes nothing a second time.
async fn restore(
    shared: &Shared,
    greeted: &Connection,
    instance: u64,
    restored: &mut u64,
) -> Result<(), FabricError> {
    let client = &greeted.client;
    // Whoever had an answer of the last life has noted it now.
    let _alone = shared.life.write().await;
    let same_life = greeted.instance == *restored;
    if !(same_life && greeted.known) {
        opens(shared, client).await?;
        locks(shared, client).await?;
    }
    if !same_life {
        unanswered(shared, client).await?;
        data(shared, client).await?;
    }
    if !(same_life && greeted.known) {
        shared.claim_behind(client).await?;
    }
    *restored = greeted.instance;
    if greeted.instance != instance {
        reclaimed(shared, client).await?;
    }
    Ok(())
}

/// Nothing more will be claimed: others need not wait any longer.
async fn reclaimed(shared: &Shared, client: &Client<Call, Answer>) -> Result<(), FabricError> {
    let mut owners = BTreeSet::from([shared.options.client()]);
    owners.extend(shared.opens.all().into_iter().map(|(_, open)| open.client));
    owners.extend(shared.behind.claims().into_iter().map(|lock| lock.owner.client));
    for owner in owners {
        if let Err(error) = ask(client, owner, vfs::Reclaimed { client: owner }.into()).await? {
            tracing::warn!(%error, "the daemon waits for claims that will not come");
        }
    }
    Ok(())
}

fn restoring(owner: vfs::ClientId) -> Ctx {
    Ctx { client: owner, restores: true, ..Ctx::new(Cred::root()) }
}

/// Asks until the daemon no longer says "later".
async fn ask(
    client: &Client<Call, Answer>,
    owner: vfs::ClientId,
    request: Request,
) -> Result<FsResult<Reply>, FabricError> {
    Ok(ask_for_all(client, restoring(owner), request).await?.0)
}

/// As [`ask`], with what comes beside the reply.
async fn ask_for_all(
    client: &Client<Call, Answer>,
    ctx: Ctx,
    request: Request,
) -> Result<(FsResult<Reply>, Option<Piggyback>), FabricError> {
    let mut pauses = Backoff::new();
    // Bounded, so that one thing that never comes right does not keep all others waiting.
    for _ in 0..60 {
        match once(client, ctx.clone(), request.clone(), None).await? {
            (Err(FsError::Delay | FsError::Grace | FsError::Uncertain), _) => pauses.pause().await,
            answer => return Ok(answer),
        }
    }
    tracing::error!(request = request.name(), "the daemon says later for ever");
    Ok((Err(FsError::Delay), None))
}

async fn opens(shared: &Shared, client: &Client<Call, Answer>) -> Result<(), FabricError> {
    for (id, open) in shared.opens.all() {
        // What was lost once stays lost: its user must hear of it.
        if open.there.is_none() || open.is_lost {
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
        // With everybody's right: it was granted at the first time.
        let there = match ask(client, open.client, request(true).into()).await? {
            // Too late to claim: as good as any other open, unless something has come in its way.
            Err(FsError::NoGrace) => ask(client, open.client, request(false).into()).await?,
            claimed => claimed,
        };
        let there = match there {
            Ok(Reply::Open(reply)) => Some(reply.open),
            Ok(_) => None,
            Err(error) => {
                tracing::error!(%error, file = %open.file, "an open did not survive the restart");
                None
            }
        };
        if !shared.opens.settle(id, there)
            && let Some(open_there) = there
        {
            // Closed meanwhile.
            close(client, open.client, open_there).await?;
        }
    }
    Ok(())
}

async fn close(
    client: &Client<Call, Answer>,
    owner: vfs::ClientId,
    open: vfs::OpenId,
) -> Result<(), FabricError> {
    if let Err(error) = ask(client, owner, vfs::Close { open }.into()).await? {
        tracing::warn!(%error, "an open that is not needed stays");
    }
    Ok(())
}

async fn locks(shared: &Shared, client: &Client<Call, Answer>) -> Result<(), FabricError> {
    shared.behind.begin_anew();
    for lock in shared.behind.claims() {
        let (file, owner) = (lock.file, lock.owner);
        if let Err(error) = ask(client, owner.client, lock.into()).await? {
            tracing::error!(%error, %file, "a lock did not survive the restart");
            shared.behind.forget_owner(file, owner);
            shared.opens.lose(file);
        }
    }
    Ok(())
}

/// Notes what a former life has done without being heard, so that it is not undone by what is written again.
async fn unanswered(shared: &Shared, client: &Client<Call, Answer>) -> Result<(), FabricError> {
    let owner = shared.options.client();
    for (id, request) in shared.unanswered.all() {
        let Effect { size, sets_mtime } = Effect::of(&request);
        let first_answer = Ctx { request: Some(id), again: true, ..restoring(owner) };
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

async fn data(shared: &Shared, client: &Client<Call, Answer>) -> Result<(), FabricError> {
    shared.retained.new_life();
    for file in shared.retained.files() {
        let root = shared.options.client();
        let mtime = if shared.retained.is_mtime_pinned(file) {
            match ask(client, root, GetAttr { file }.into()).await? {
                Ok(Reply::GetAttr(reply)) => Some(SetTime::At(reply.attr.mtime)),
                _ => None,
            }
        } else {
            None
        };
        for (place, kept) in shared.retained.of(file) {
            match ask_for_all(client, restoring(root), again(file, &kept)).await? {
                (Ok(Reply::Write(reply)), Some(Piggyback::Written(turn)))
                    if reply.durability == Durability::Unstable =>
                {
                    shared.retained.renewed(file, place, reply.verifier, turn);
                }
                // Durable, or of a file that was removed since: nobody can miss it.
                (Ok(Reply::Write(_)) | Err(FsError::Stale), _) => shared.retained.drop_all(file, &[place]),
                _ => {
                    tracing::error!(%file, "written data did not survive the restart");
                    shared.retained.drop_all(file, &[place]);
                    shared.opens.lose(file);
                }
            }
        }
        if mtime.is_some() {
            let set = SetAttr { mtime, ..SetAttr::default() };
            let request = SetAttrOf { file, open: None, set, if_ctime: None };
            if let Err(error) = ask(client, root, request.into()).await? {
                tracing::warn!(%error, %file, "a modification time did not survive the restart");
            }
        }
    }
    Ok(())
}
