//! Commands and queries, and what becomes of their failures.

use crate::{Frontend, Room, Shards, Stripes};
use env::start_here;
use map::OrderedMap;
use metadata::{Course, MetadataError};
use namespace::{Action, Append, Applied, Claim, Command, Failure, Outcome, Reply};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use types::{Cred, FileId, FsError, FsId};
use vfs::{Ctx, GetAttrReply};

/// Most times that a command is proposed again because the world moved under it.
pub(crate) const TRIES: usize = 64;

/// How long what makes room waits for room.
const LOOK: Duration = Duration::from_millis(50);
const LOOKS: u32 = 50;

pub(crate) fn unexpected(reply: &Reply) -> FsError {
    tracing::error!(?reply, "a command gave a reply that is not its own");
    FsError::Io
}

/// Runs to the end, also when the caller gives up: what follows from a command that may have taken effect
/// must be done.
pub(crate) fn whole<T: Send + 'static>(
    task: impl Future<Output = Result<T, FsError>> + Send + 'static,
) -> impl Future<Output = Result<T, FsError>> + Send {
    // Kilobytes, which every caller up to the heads would have in itself and move along.
    let task = Box::pin(task);
    async move {
        let (done, heard) = oneshot::channel();
        start_here(&Handle::current(), async move { drop(done.send(task.await)) });
        heard.await.unwrap_or_else(|_| {
            tracing::error!("an operation ended early");
            Err(FsError::Io)
        })
    }
}

impl<S: Shards, D: Stripes> Frontend<S, D> {
    /// Proposes once, or finds the first answer where only that is wanted.
    pub(crate) async fn outcome(&self, ctx: &Ctx, fs: FsId, action: Action) -> Result<Outcome, FsError> {
        self.outcome_with(ctx, fs, action, Vec::new()).await
    }

    /// As [`Self::outcome`], for a command that does appends, too.
    pub(crate) async fn outcome_with(
        &self,
        ctx: &Ctx,
        fs: FsId,
        action: Action,
        appends: Vec<Append>,
    ) -> Result<Outcome, FsError> {
        let Ctx { cred, request, again, .. } = ctx.clone();
        if !gives_back(&action) {
            self.0.removals.present(fs).await?;
        }
        if let Some(request) = &request {
            self.settled(request).await?;
        }
        let command = Command { request, appends, ..Command::new(self.0.clock.now(), cred, fs, action) };
        match command.action.names() {
            [None, _] => self.submit(&command, again).await,
            _ => Box::pin(self.routed(command, again)).await,
        }
    }

    /// Hands a command to its shard; `again`: finds its first answer.
    pub(crate) async fn submit(&self, command: &Command, again: bool) -> Result<Outcome, FsError> {
        let may = if again { Err(FsError::NotDone) } else { self.room_to_change(&command.action).await };
        if let Err(refusal) = may {
            let first = |map: &dyn OrderedMap| Ok(namespace::first_answer(map, command)?);
            return Box::pin(self.unlocked(|| self.look(first))).await?.ok_or(refusal);
        }
        let (home, course) = (command.home(), course(command));
        let submitted = self.0.shards.submit(home, command.encode()?, course).await;
        let encoded = submitted.map_err(|error| match error {
            // Over several shards: a directory is moved to where too many stand above it.
            MetadataError::TooLarge(_) => FsError::NameTooLong,
            error @ (MetadataError::Busy | MetadataError::Refused(_)) => {
                tracing::warn!(%error, "shards do not take a command");
                FsError::Delay
            }
            error => {
                tracing::error!(%error, "shard does not answer");
                self.0.ledger.mark_all();
                // It may have left an orphan, or something to drain.
                self.0.missed.store(true, Ordering::Relaxed);
                FsError::Uncertain
            }
        })?;
        let Applied { outcome, accounts } = namespace::applied(&encoded).map_err(|error| {
            tracing::error!(%error, "shard answers in an unknown tongue");
            FsError::Io
        })?;
        self.0.ledger.mark(&accounts);
        Ok(outcome)
    }

    /// Refuses what is new where logs and maps have little room, and all but what makes room where they have very little;
    /// waits a while, before that is refused too.
    async fn room_to_change(&self, action: &Action) -> Result<(), FsError> {
        let claim = action.claim();
        for _ in 0..LOOKS {
            match self.0.stripes.metadata_room() {
                Room::Ample => return Ok(()),
                _ if claim == Claim::New => return Err(FsError::NoSpace),
                Room::Scarce => return Ok(()),
                Room::Freeing if claim == Claim::Freeing => return Ok(()),
                Room::Freeing => return Err(FsError::NoSpace),
                Room::None => Box::pin(tokio::time::sleep(LOOK)).await,
            }
        }
        Err(FsError::NoSpace)
    }

    /// Proposes on a caller's behalf until the command neither meets another inode than `action` saw nor
    /// work that has to be drained first. `action` is asked anew each time.
    pub(crate) async fn propose(
        &self,
        ctx: &Ctx,
        fs: FsId,
        action: impl Fn() -> Result<Action, FsError>,
    ) -> Result<Reply, FsError> {
        for _ in 0..TRIES {
            let action = action()?;
            let drained = drained_by(&action, fs);
            match self.outcome(ctx, fs, action).await? {
                Ok(reply) => return Ok(reply),
                Err(Failure::Fs(error)) => return Err(error),
                Err(Failure::DrainFirst) => {
                    for file in drained {
                        Box::pin(self.drain(file)).await?;
                    }
                }
                Err(Failure::Moved | Failure::Split { .. }) => {}
            }
        }
        Err(FsError::Delay)
    }

    /// Proposes what cannot move or split.
    pub(crate) async fn propose_as(&self, cred: Cred, fs: FsId, action: Action) -> Result<Reply, FsError> {
        let ctx = Ctx::new(cred);
        self.propose(&ctx, fs, || Ok(action.clone())).await
    }

    /// Proposes what changes an inode, for who will hear what it says of itself then.
    pub(crate) async fn propose_change(
        &self,
        ctx: &Ctx,
        file: FileId,
        action: Action,
    ) -> Result<GetAttrReply, FsError> {
        // Held, so that what readers have seen is still known afterwards.
        let node = self.0.nodes.get(file);
        match self.propose(ctx, file.fs, || Ok(action.clone())).await? {
            Reply::Attr { attr, .. } => {
                node.state.lock().note_change(attr.change);
                Ok(GetAttrReply::untrusted(self.laid_over(attr)))
            }
            reply => Err(unexpected(&reply)),
        }
    }

    /// Does what is left to be done about an inode, to the end.
    pub(crate) async fn drain(&self, file: FileId) -> Result<(), FsError> {
        loop {
            let drained =
                self.outcome(&Ctx::new(Cred::root()), file.fs, Action::Drain { ino: file.ino }).await;
            // Of a filesystem that is being removed all goes together.
            if drained == Err(FsError::Stale) {
                return Ok(());
            }
            match drained? {
                Ok(Reply::Drained { more: true }) => {}
                Ok(_) => return Ok(()),
                Err(Failure::Fs(error)) => return Err(error),
                Err(_) => return Err(FsError::Delay),
            }
        }
    }
}

fn course(command: &Command) -> Course {
    match command.action {
        // What is folded, cleaned or freed; whoever does that goes on with the next then.
        Action::Relocate { .. } | Action::ForgetStripes { .. } => Course::Aside,
        _ if command.crosses() => Course::Across,
        _ => Course::Home,
    }
}

/// Whether an action is for filesystems that are being removed, too.
fn gives_back(action: &Action) -> bool {
    matches!(action, Action::EmptySlot { .. } | Action::ForgetStripes { .. } | Action::ForgetReplays { .. })
}

/// The inodes whose pending work may stand in the way of an action.
fn drained_by(action: &Action, fs: FsId) -> Vec<FileId> {
    let inodes = match action {
        Action::Commit { ino, .. } | Action::Space { ino, .. } | Action::SetAttr { ino, .. } => vec![*ino],
        Action::CloneRange { from, to, .. } => vec![*from, *to],
        _ => Vec::new(),
    };
    inodes.into_iter().map(|ino| FileId { fs, ino }).collect()
}
