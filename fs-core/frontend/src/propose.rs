//! Proposes commands to the shards and handles their failures and retries.

use crate::owners::holds::ExclusiveOpen;
use crate::{Frontend, Room};
use env::start_here;
use map::OrderedMap;
use metadata::{Course, MetadataError};
use namespace::replica::Role;
use namespace::{Action, Append, Applied, Claim, Command, Failure, Outcome, Reply};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use types::{Cred, Feature, FileId, FsError, FsId};
use vfs::{Ctx, GetAttrReply};

/// Maximum number of times a command is proposed when concurrent changes invalidate it.
pub(crate) const TRIES: usize = 64;

/// Poll interval and number of polls while a command waits for metadata space.
const LOOK: Duration = Duration::from_millis(50);
const LOOKS: u32 = 50;

/// What has become of the new stripes that a command brings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProposalResult {
    /// The state machine has executed the command.
    Applied,
    /// The state machine has replied that it has not taken them.
    Refused,
    /// No reply of the state machine has been decoded, whatever the error was.
    InDoubt,
}

impl ProposalResult {
    pub(crate) fn of(outcome: &Outcome) -> ProposalResult {
        match outcome {
            // A relocation that finds all its extents changed does not record its stripe.
            Err(_) | Ok(Reply::Relocated { bytes: 0 }) => ProposalResult::Refused,
            Ok(_) => ProposalResult::Applied,
        }
    }
}

pub(crate) fn unexpected(reply: &Reply) -> FsError {
    tracing::error!(?reply, "unexpected reply type for command");
    FsError::Io
}

/// Runs `task` to completion even if the caller is cancelled: the follow-up work of a command that may have
/// taken effect must be done.
///
/// # Errors
/// Those of `task`, or [`FsError::Io`] if it panics.
pub fn run_to_completion<T: Send + 'static>(
    task: impl Future<Output = Result<T, FsError>> + Send + 'static,
) -> impl Future<Output = Result<T, FsError>> + Send {
    // The future is kilobytes large. Unboxed, every caller up to the heads would embed and move it.
    run_boxed(Box::pin(task))
}

async fn run_boxed<T: Send + 'static>(
    task: Pin<Box<dyn Future<Output = Result<T, FsError>> + Send>>,
) -> Result<T, FsError> {
    let (done, result) = oneshot::channel();
    start_here(&Handle::current(), async move { drop(done.send(task.await)) });
    result.await.unwrap_or_else(|_| Err(lost_task()))
}

fn lost_task() -> FsError {
    tracing::error!("operation task ended without a result");
    FsError::Io
}

impl Frontend {
    /// Proposes a command once or, if `ctx.again` is set, only looks up its original reply.
    pub(crate) async fn outcome(&self, ctx: &Ctx, fs: FsId, action: Action) -> Result<Outcome, FsError> {
        self.attempt(ctx, fs, (action, Vec::new()), None).await
    }

    /// Like [`Self::outcome`], for a command that also records appends.
    pub(crate) async fn outcome_with(
        &self,
        ctx: &Ctx,
        fs: FsId,
        action: Action,
        appends: Vec<Append>,
    ) -> Result<Outcome, FsError> {
        self.attempt(ctx, fs, (action, appends), None).await
    }

    async fn attempt(
        &self,
        ctx: &Ctx,
        fs: FsId,
        (mut action, appends): (Action, Vec<Append>),
        open: Option<&ExclusiveOpen<'_>>,
    ) -> Result<Outcome, FsError> {
        let Ctx { cred, request, again, .. } = ctx.clone();
        if !fs.is_live() {
            return Err(FsError::ReadOnly);
        }
        if !again
            && self.snapshots().is_replica(fs)
            && let Some(outcome) = in_replica(&action, self.snapshots().catalog(fs).state.replication.role)
        {
            return Ok(outcome);
        }
        if !gives_back(&action) && (changes_files(&action) || !self.removals().is_retired(fs)) {
            self.removals().present(fs).await?;
        }
        if let Some(request) = &request {
            self.reclaim().settled(request).await?;
        }
        if !again {
            self.snapshots().refuse_hiding(ctx, fs, &action).await?;
        }
        let keeps_parents = self.supports(Feature::ParentLinks);
        if let (Action::Create(create), false) = (&mut action, keeps_parents) {
            // No directory has inheritable entries yet.
            create.set.mode_before_umask = None;
        }
        let windows_rules = self.supports(Feature::WindowsRules);
        if !windows_rules && action.needs_windows_rules() {
            return Err(FsError::NotSupported);
        }
        let now = self.clock.now();
        let earliest = Some(types::Time { seconds: env::steady::earliest(now.seconds), ..now })
            .filter(|earliest| *earliest != now && self.supports(Feature::SteadyTime));
        let command = Command {
            request,
            appends,
            keeps_parents,
            windows_rules,
            earliest,
            ..Command::new(now, cred, fs, action)
        };
        match command.action.names() {
            [None, _] => self.submit(&command, again).await,
            _ => Box::pin(self.routed(command, again, open)).await,
        }
    }

    /// Submits a command to its shard. With `again`, only looks up its original reply.
    pub(crate) async fn submit(&self, command: &Command, again: bool) -> Result<Outcome, FsError> {
        let may =
            if again { Err(FsError::NotDone) } else { self.require_metadata_space(&command.action).await };
        let may = match may {
            Ok(()) => self.quotas().admit(command).await,
            Err(refusal) => Err(refusal),
        };
        let _reservation = match may {
            Ok(reservation) => reservation,
            Err(refusal) => {
                let first = |map: &dyn OrderedMap| Ok(namespace::first_answer(map, command)?);
                return Box::pin(self.unlocked(|| self.query(first))).await?.ok_or(refusal);
            }
        };
        let quotas = self.quotas();
        let mut awaited = quotas.await_reply(command.fs);
        let proposal = self.write_back().state.in_flight.propose(&command.action);
        crate::metrics::COMMANDS.fetch_add(1, Ordering::Relaxed);
        let submitted = crate::owners::holds::submit(self, command, command.encode()?, course(command)).await;
        self.sizes().note(command);
        let encoded = submitted.map_err(|error| match error {
            // A cross-shard command that moves a directory to a place with too many ancestors.
            MetadataError::TooLarge(_) => FsError::NameTooLong,
            MetadataError::Refused(metadata::Refused::NeedsVersion(_)) => FsError::NotSupported,
            error @ (MetadataError::Busy | MetadataError::Refused(_)) => {
                tracing::warn!(%error, "shards busy or refused the command");
                FsError::Delay
            }
            error => {
                tracing::error!(%error, "shard did not reply; outcome unknown");
                self.ledger.mark_all();
                self.watches().overflow(command.fs);
                // The command may have left an orphan, or an intent to drain.
                self.maintenance().needs_scan.store(true, Ordering::Relaxed);
                FsError::Uncertain
            }
        });
        if encoded.is_err() && self.watches().are_active() {
            Box::pin(self.watches().pass_events_on()).await;
        }
        let encoded = encoded?;
        let Applied { outcome, accounts, notes } = namespace::applied(&encoded).map_err(|error| {
            tracing::error!(%error, "cannot decode shard reply");
            FsError::Io
        })?;
        proposal.end(ProposalResult::of(&outcome));
        if matches!(outcome, Err(Failure::Fs(FsError::Io))) {
            report_inconsistency(self, command);
        }
        self.peers().note_changed_slots(&accounts);
        if notes.is_empty() || Box::pin(self.quotas().enter_notes(command.fs, &notes)).await.is_ok() {
            awaited.settle();
        }
        if matches!(outcome, Ok(Reply::Filesystem(_)))
            || matches!(command.action, Action::RemoveFilesystem { .. })
        {
            self.quotas().request_review();
        }
        if let Ok(reply) = &outcome
            && self.watches().are_active()
        {
            Box::pin(self.watches().announce(command, reply)).await;
        }
        Ok(outcome)
    }

    /// Refuses commands that need new space when the metadata logs and stores are low on space, and all but
    /// space-freeing commands when they are very low. With no space at all, waits a while before it refuses
    /// those too.
    async fn require_metadata_space(&self, action: &Action) -> Result<(), FsError> {
        let claim = action.claim();
        for _ in 0..LOOKS {
            match self.stripes.metadata_room() {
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

    /// Proposes on a caller's behalf. Retries while the command finds a different inode than `action` saw, or
    /// pending work that must be drained first. Calls `action` again for each attempt.
    pub(crate) async fn propose(
        &self,
        ctx: &Ctx,
        fs: FsId,
        action: impl Fn() -> Result<Action, FsError>,
    ) -> Result<Reply, FsError> {
        self.propose_and_open(ctx, fs, action, None).await
    }

    /// Like [`Self::propose`], for a create. If its command goes to another owner, `open` goes with it.
    pub(crate) async fn propose_and_open(
        &self,
        ctx: &Ctx,
        fs: FsId,
        action: impl Fn() -> Result<Action, FsError>,
        open: Option<&ExclusiveOpen<'_>>,
    ) -> Result<Reply, FsError> {
        for _ in 0..TRIES {
            let action = action()?;
            let drained = drained_by(&action, fs);
            match self.attempt(ctx, fs, (action, Vec::new()), open).await? {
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

    /// Proposes a fixed action, one that cannot fail with `Moved` or `Split`.
    pub(crate) async fn propose_as(&self, cred: Cred, fs: FsId, action: Action) -> Result<Reply, FsError> {
        let ctx = Ctx::new(cred);
        self.propose(&ctx, fs, || Ok(action.clone())).await
    }

    /// Proposes a change to an inode and returns the inode's resulting attributes.
    pub(crate) async fn propose_change(
        &self,
        ctx: &Ctx,
        file: FileId,
        action: Action,
    ) -> Result<GetAttrReply, FsError> {
        // Hold the active inode, so that the change attribute that readers have seen is still known afterwards.
        let active = self.inodes.get(file);
        match self.propose(ctx, file.fs, || Ok(action.clone())).await? {
            Reply::Attr { attr, .. } => {
                active.state.lock().note_change(attr.change);
                Ok(GetAttrReply::untrusted(self.with_dirty_data(attr)))
            }
            reply => Err(unexpected(&reply)),
        }
    }

    /// Completes all pending work on an inode.
    pub(crate) async fn drain(&self, file: FileId) -> Result<(), FsError> {
        loop {
            let drained =
                self.outcome(&Ctx::new(Cred::root()), file.fs, Action::Drain { ino: file.ino }).await;
            // If the filesystem is being removed, the pending work is removed with it.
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

/// Reports a command that its shard has refused because the records that it read contradict each other.
fn report_inconsistency(frontend: &Frontend, command: &Command) {
    let files = match command.action {
        Action::Remove { seen: ino, .. }
        | Action::Recycle(namespace::recycle::Recycle { seen: ino, .. })
        | Action::SetXattr { ino, .. }
        | Action::Touch { ino, .. }
        | Action::Drain { ino }
        | Action::DropOrphan { ino } => {
            vec![FileId { fs: command.fs, ino }]
        }
        _ => drained_by(&command.action, command.fs),
    };
    // The root stands for a command that names no file.
    frontend.maintenance().note_inconsistent(files.last().copied().unwrap_or(FileId::root(command.fs)));
    let inodes: Vec<u64> = files.iter().map(|file| file.ino.0).collect();
    let (fs, slot) = (command.fs.0, command.home().0);
    tracing::error!(fs, slot, ?inodes, "change refused: the metadata are inconsistent; run `plexus fsck`");
}

fn course(command: &Command) -> Course {
    match command.action {
        // Destaging, compaction or garbage collection, which issues its next command when this one is done.
        Action::Relocate { .. } | Action::ForgetStripes { .. } => Course::Aside,
        _ if command.crosses() => Course::Across,
        _ => Course::Home,
    }
}

/// Whether an action is also allowed on a filesystem that is being removed.
fn gives_back(action: &Action) -> bool {
    if let Action::Snapshot(action) = action {
        return action.restores();
    }
    matches!(action, Action::EmptySlot { .. } | Action::ForgetStripes { .. } | Action::ForgetReplays { .. })
}

/// The outcome of an action that must not run on a replica's staging area. Its shards refuse all other changes of files.
fn in_replica(action: &Action, role: Role) -> Option<Outcome> {
    match action {
        // The last write-back may need a truncation to be complete.
        Action::Drain { .. } if role == Role::Closing => None,
        // The scan after a promotion finds this work again.
        Action::Drain { .. } | Action::DropOrphan { .. } => Some(Ok(Reply::Drained { more: false })),
        Action::NoteRead { .. } | Action::NoteListed { .. } => Some(Ok(Reply::Done)),
        // Dirty data are written back while the filesystem closes.
        Action::Commit { .. } | Action::Relocate { .. } => None,
        _ => (changes_files(action) || matches!(action, Action::MakeSystem | Action::MakeSystemKeepingMtime))
            .then_some(Err(Failure::Fs(FsError::ReadOnly))),
    }
}

/// Whether an action is refused for a retired filesystem. Its shards refuse all other changes of files too.
fn changes_files(action: &Action) -> bool {
    let of_inode = matches!(
        action,
        Action::Commit { .. }
            | Action::SetAttr { .. }
            | Action::Space { .. }
            | Action::Relocate { .. }
            | Action::Drain { .. }
            | Action::DropOrphan { .. }
            | Action::ReserveInodes { .. }
            | Action::ReserveInExisting { .. }
            | Action::Batch { .. }
    );
    of_inode || action.names()[0].is_some()
}

/// The inodes whose pending work may block an action.
fn drained_by(action: &Action, fs: FsId) -> Vec<FileId> {
    let inodes = match action {
        Action::Commit { ino, .. } | Action::Space { ino, .. } | Action::SetAttr { ino, .. } => vec![*ino],
        Action::CloneRange { from, to, .. } => vec![*from, *to],
        _ => Vec::new(),
    };
    inodes.into_iter().map(|ino| FileId { fs, ino }).collect()
}
