//! Delegations of files to clients of heads and to mounts: granting, recalling, and waiting for their return.

pub(super) mod fetch;
mod ledger;
mod relays;
mod write_behind;

pub(crate) use relays::{RENEWAL_MARGIN, Unreachable};

use crate::notify::Listeners;
use crate::recall::coherent::millis;
use crate::recall::delegation_file::{DelegationFile, Recovered};
use crate::recall::lease_marker::off_runtime;
use crate::sessions::mounts::MountRegistry;
use env::awake;
use frontend::BRIEF_WAIT;
use locking::{Delegations, Ends, Need, Refusal, Use};
use parking_lot::Mutex;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use types::{Cred, Delegation, DelegationId, FileId, FsError, FsId};
use vfs::{AskHolder, ClientId, Ctx, Delegate, HolderQuestion, Lock, LockKind, NotDelegated};

/// How long a holder may take to report whether it has local changes, before its delegation is recalled.
const SAYS_WITHIN: Duration = Duration::from_secs(1);
/// How long holders are waited for when their filesystem is to be removed.
const TAKEN_WITHIN: Duration = Duration::from_secs(5);

type Held = locking::Delegated<ClientId>;
type Answer = Pin<Box<dyn Future<Output = bool> + Send>>;
type Asked = Box<dyn Fn(AskHolder) -> Answer + Send + Sync>;
type MayClaim = Box<dyn Fn(ClientId) -> bool + Send + Sync>;
type Syncs = Arc<dyn Fn(ClientId) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// All delegations, and the head that relays callbacks to their holders.
pub(crate) struct DelegationTable {
    begun: Instant,
    /// From then on no holder can answer a recall, so the time stands still.
    stopped: OnceLock<Instant>,
    table: Arc<Mutex<Delegations<ClientId>>>,
    /// The handler of a head that calls this layer without a session.
    asked: OnceLock<Asked>,
    /// Locked before `table`.
    relays: Mutex<relays::Relays>,
    /// Notified when a delegation ends.
    gone: Notify,
    /// Whether a client may reclaim its state from a previous run.
    may_claim: MayClaim,
    /// Makes a mount's unsynced writes durable.
    syncs: Syncs,
    /// Mounts, which receive their callbacks directly.
    listeners: Arc<Listeners>,
    /// The daemon is shutting down and fences no mount.
    closed: Arc<AtomicBool>,
    returning: Option<Arc<MountRegistry>>,
    file: Option<Arc<DelegationFile>>,
    /// Takes the place of `file` in a cluster.
    ledger: Option<Arc<ledger::Ledger>>,
    /// A previous run may have delegated any file to the clients that may reclaim.
    unknown: AtomicBool,
}

/// An access in progress: no conflicting delegation is granted to other clients meanwhile.
pub(crate) struct UseGuard<'a> {
    delegating: &'a DelegationTable,
    used: Option<Use<ClientId>>,
}

impl Drop for UseGuard<'_> {
    fn drop(&mut self) {
        if let Some(used) = self.used.take() {
            self.delegating.table.lock().end(used);
        }
    }
}

impl DelegationTable {
    pub(crate) fn new(
        begun: Instant,
        may_claim: MayClaim,
        syncs: Syncs,
        listeners: Arc<Listeners>,
        closed: Arc<AtomicBool>,
    ) -> DelegationTable {
        let table = Arc::new(Mutex::new(Delegations::new(0)));
        let (asked, gone, unknown) = (OnceLock::new(), Notify::new(), AtomicBool::new(false));
        let (returning, file) = (None, None);
        DelegationTable {
            begun,
            stopped: OnceLock::new(),
            table,
            asked,
            relays: Mutex::default(),
            gone,
            may_claim,
            syncs,
            listeners,
            closed,
            returning,
            file,
            ledger: None,
            unknown,
        }
    }

    /// Gives later delegations numbers above `first`.
    pub(crate) fn number_from(&self, first: u64) {
        self.table.lock().number_from(first);
    }

    /// Adds the mount registry that the next run will read.
    pub(crate) fn awaiting(self, returning: Option<Arc<MountRegistry>>) -> DelegationTable {
        DelegationTable { returning, ..self }
    }

    /// Restores the previous run's delegations from `file`, and records those of this run in it.
    pub(crate) fn after(mut self, file: DelegationFile) -> io::Result<DelegationTable> {
        match file.left() {
            Recovered::Nothing => {}
            Recovered::Delegations(all) => {
                let mut table = self.table.lock();
                all.iter().for_each(|held| table.restore(held.client, held.file, held.kind));
                file.begin(Some(&table.all()))?;
            }
            Recovered::Unknown => {
                file.begin(None)?;
                self.unknown = AtomicBool::new(true);
            }
        }
        self.file = Some(Arc::new(file));
        Ok(self)
    }

    /// The grace period is over: drops the delegations that were not reclaimed.
    pub(crate) async fn all_claimed(self: &DelegationTable) -> io::Result<()> {
        if self.ledger.is_some() {
            tokio::time::sleep(RENEWAL_MARGIN).await;
        }
        self.drop_unclaimed();
        if self.unknown.load(Ordering::Acquire)
            && let Some(file) = self.file.clone()
        {
            // Persist the reclaimed delegations first.
            let all = self.table.lock().all();
            off_runtime(move || file.begin(Some(&all))).await?;
            self.unknown.store(false, Ordering::Release);
            self.gone.notify_waiters();
        }
        Ok(())
    }

    /// On shutdown, removes the delegation file if nothing is delegated, so that the next run need not wait.
    pub(crate) async fn close(&self) -> io::Result<()> {
        match &self.file {
            Some(file) if self.table.lock().is_empty() && !self.unknown.load(Ordering::Acquire) => {
                file.clear().await
            }
            _ => Ok(()),
        }
    }

    fn note_gone(&self, gone: &[Held]) {
        if let Some(file) = &self.file {
            gone.iter().for_each(|held| file.gone(held));
        }
        if let Some(ledger) = &self.ledger {
            let stored = gone.iter().filter(|held| held.kind != Delegation::Behind);
            stored.for_each(|held| ledger.gone(held.client, held.file));
        }
        if !gone.is_empty() {
            self.gone.notify_waiters();
        }
    }

    /// Registers the head's callback to holders, and how long they have to return a recalled delegation.
    pub(crate) fn answered_by<F, R>(&self, term: Duration, asked: F)
    where
        F: Fn(AskHolder) -> R + Send + Sync + 'static,
        R: Future<Output = bool> + Send + 'static,
    {
        self.table.lock().set_term(millis(term));
        let asked: Asked = Box::new(move |question| Box::pin(asked(question)));
        if self.asked.set(asked).is_err() {
            tracing::error!("a second head registered for delegation callbacks: ignored");
        }
    }

    /// The holders are being disconnected. No recall expires from now on: the next owner repeats it.
    pub(crate) fn stop_timeouts(&self) {
        self.stopped.get_or_init(awake::now);
    }

    fn now(&self) -> u64 {
        millis(self.stopped.get().copied().unwrap_or_else(awake::now).saturating_duration_since(self.begun))
    }

    /// Begins an access to files by the client of `ctx`, and waits until no delegation conflicts with it.
    ///
    /// # Errors
    /// [`FsError::Delay`] for clients that retry by themselves.
    pub(crate) async fn begin(&self, ctx: &Ctx, of: &[(FileId, Need)]) -> Result<UseGuard<'_>, FsError> {
        let used = self.table.lock().begin(ctx.client, of.to_vec());
        let using = UseGuard { delegating: self, used: Some(used) };
        self.clear(ctx, of).await?;
        Ok(using)
    }

    /// Recalls conflicting delegations, and waits until none is left.
    ///
    /// # Errors
    /// [`FsError::Delay`] for clients that retry by themselves.
    pub(crate) async fn clear(&self, ctx: &Ctx, of: &[(FileId, Need)]) -> Result<(), FsError> {
        // State restored after a restart coexisted with all delegations. A request for a cached reply changes
        // nothing, and its client has yet to learn of the restart, which other clients may be waiting for.
        if ctx.restores || ctx.again {
            return Ok(());
        }
        let brief_deadline = awake::now() + BRIEF_WAIT;
        loop {
            let gone = self.gone.notified();
            // The caller may be cancelled at any await: nothing may suspend until the callbacks are sent.
            let may_pass = |client| self.returning.as_ref().is_none_or(|mounts| mounts.may_pass(client));
            let found = self.table.lock().in_way(self.now(), ctx.client, of, may_pass);
            for lost in &found.lost {
                tracing::warn!(file = %lost.file, client = format!("{:032x}", lost.client.0), "delegation not returned in time: revoked");
                Box::pin(self.ask(lost, HolderQuestion::Lost)).await;
            }
            self.note_gone(&found.lost);
            for delegated in &found.ask {
                Box::pin(self.ask(delegated, HolderQuestion::GiveBack)).await;
            }
            if !found.waits && !self.is_unknown(ctx.client, of) {
                return Ok(());
            }
            for late in &found.late {
                Box::pin(self.pass(*late)).await?;
            }
            if !found.late.is_empty() {
                continue;
            }
            let until = found.until.map(|until| self.begun + Duration::from_millis(until));
            let until = until.into_iter().chain(ctx.impatient.then_some(brief_deadline)).min();
            match until {
                Some(until) => drop(Box::pin(awake::timeout_at(until, gone)).await),
                None => gone.await,
            }
            let is_futile = self.stopped.get().is_some() && until.is_some_and(|until| awake::now() >= until);
            if is_futile || ctx.impatient && awake::now() >= brief_deadline {
                return Err(FsError::Delay);
            }
        }
    }

    /// Waits until the server's state of `file` is current: no delegation holder has unsent changes.
    ///
    /// # Errors
    /// [`FsError::Delay`] for clients that retry by themselves.
    pub(crate) async fn look(&self, ctx: &Ctx, file: FileId) -> Result<(), FsError> {
        if ctx.restores {
            return Ok(());
        }
        let Some((held, is_asked)) = self.table.lock().written_by(ctx.client, file) else { return Ok(()) };
        if !is_asked {
            let within = Instant::now() + if ctx.impatient { BRIEF_WAIT } else { SAYS_WITHIN };
            if Box::pin(timeout_at(within, self.ask(&held, HolderQuestion::IsUnchanged))).await == Ok(true) {
                return Ok(());
            }
        }
        // A read leaves a write-behind delegation in place only while its holder responds.
        let need = if held.kind == Delegation::Behind { Need::Change } else { Need::Look };
        Box::pin(self.clear(ctx, &[(file, need)])).await
    }

    /// Whether `client` holds a delegation of `file`.
    pub(crate) fn is_held_by(&self, client: ClientId, file: FileId) -> bool {
        self.table.lock().held_by(client, file).is_some()
    }

    /// The holders of delegations of `file`.
    pub(crate) fn of_file(&self, file: FileId) -> Vec<(ClientId, vfs::HeldDelegation)> {
        let kind = |held: &Held| match held.kind {
            Delegation::Read | Delegation::Directory => vfs::HeldDelegation::Read,
            Delegation::Write => vfs::HeldDelegation::Write,
            Delegation::Behind => vfs::HeldDelegation::WriteBehind,
        };
        let all = self.table.lock().all();
        all.iter().filter(|held| held.file == file).map(|held| (held.client, kind(held))).collect()
    }

    pub(crate) fn ends(&self) -> Ends {
        self.table.lock().ends()
    }

    /// Whether another client may have held newer state of `file` than the server at any time after `since`.
    pub(crate) fn was_written(&self, since: Ends, client: ClientId, file: FileId) -> bool {
        self.table.lock().was_written(since, client, file)
    }

    /// Whether another client may change `file` without notifying the server, now or after a reclaim.
    pub(crate) fn may_be_written(&self, client: ClientId, file: FileId) -> bool {
        self.table.lock().may_be_written(client, file) || self.unknown.load(Ordering::Acquire)
    }

    /// Whether `client` holds a delegation under which it could have granted this lock locally.
    pub(crate) fn covers(&self, client: ClientId, lock: &Lock) -> bool {
        match self.table.lock().kind_held_by(client, lock.file) {
            Some(Delegation::Write) => true,
            Some(Delegation::Read) => lock.kind == LockKind::Shared,
            // Mounts report their locks with a separate call.
            Some(Delegation::Behind | Delegation::Directory) | None => false,
        }
    }

    /// Whether `client` may conflict with a delegation of a previous run whose record was lost.
    fn is_unknown(&self, client: ClientId, of: &[(FileId, Need)]) -> bool {
        let may_meet = |need| match need {
            Need::Look => false,
            Need::Lock | Need::Change => true,
            Need::Names => self.file.as_ref().is_some_and(|file| file.has_directories()),
        };
        self.unknown.load(Ordering::Acquire)
            && of.iter().any(|(_, need)| may_meet(*need))
            && !(self.may_claim)(client)
    }

    async fn ask(&self, held: &Held, what: HolderQuestion) -> bool {
        if held.kind == Delegation::Behind {
            return self.ask_mount(held, what).await;
        }
        if let Some(session) = self.session_of(held.client) {
            return self.ask_session(session, held, what).await;
        }
        match self.asked.get() {
            Some(asked) => asked(AskHolder { client: held.client, file: held.file, id: held.id, what }).await,
            None => false,
        }
    }

    /// Delegates a file, unless `in_way` reports a conflict that this table does not track. `in_way` is
    /// called once the delegation is in force, so that an access that begins meanwhile sees the delegation.
    pub(crate) async fn delegate(
        &self,
        ctx: &Ctx,
        request: Delegate,
        in_way: impl FnOnce() -> bool,
    ) -> Result<DelegationId, NotDelegated> {
        let Delegate { file, kind, reclaim } = request;
        if kind != Delegation::Behind && self.asked.get().is_none() && self.session_of(ctx.client).is_none() {
            return Err(NotDelegated::NotSupported);
        }
        let ledger = self.ledger.as_ref().filter(|_| kind != Delegation::Behind && !reclaim);
        if let Some(ledger) = ledger {
            ledger.admit()?;
        }
        // The delegation would not be recorded in the delegation file.
        if !reclaim && self.unknown.load(Ordering::Acquire) {
            return Err(NotDelegated::Contended);
        }
        if let Some(written) = &self.file {
            written.prepare(kind).await.map_err(|error| not_written(&error))?;
        }
        let mut is_unlisted = false;
        let given = {
            let mut table = self.table.lock();
            let given = match reclaim {
                false => table.grant(self.now(), ctx.client, file, kind),
                true if kind == Delegation::Behind || self.unknown.load(Ordering::Acquire) => {
                    table.claim_unknown(ctx.client, file, kind)
                }
                // All clients have waited for this session. Its node may just have become a cluster.
                true if ctx.restores && table.held_by(ctx.client, file).is_none() => {
                    is_unlisted = true;
                    table.claim_unknown(ctx.client, file, kind)
                }
                true => table.claim(ctx.client, file, kind),
            };
            debug_assert!(
                reclaim || given.is_err() || !table.may_be_written(ctx.client, file),
                "a write delegation has its file alone"
            );
            given
        };
        let id = given.map_err(|refusal| match refusal {
            Refusal::Contended => NotDelegated::Contended,
            Refusal::Held => NotDelegated::Held,
            Refusal::Full => NotDelegated::Full,
        })?;
        let in_way = in_way();
        if !reclaim && in_way {
            self.give_back(id);
            return Err(NotDelegated::Contended);
        }
        let held = Held { client: ctx.client, file, id, kind };
        if let Some(written) = &self.file
            && let Err(error) = written.given(&held, || self.table.lock().all())
        {
            self.give_back(id);
            return Err(not_written(&error));
        }
        if let Some(ledger) = ledger
            && let Err(error) = ledger.given(&held).await
        {
            tracing::debug!(%error, %file, "cannot store a delegation: refused");
            self.give_back(id);
            return Err(NotDelegated::Full);
        }
        tracing::debug!(%file, client = format!("{:032x}", ctx.client.0), ?kind, reclaim, "delegated");
        if reclaim {
            // Wake the waiters: the holder is reachable now, so they can recall the delegation.
            self.gone.notify_waiters();
        }
        if in_way || is_unlisted {
            // Another client opened the file before this reclaim, or the next owner would not know of it.
            self.table.lock().ask(self.now(), id);
            self.ask(&held, HolderQuestion::GiveBack).await;
        }
        Ok(id)
    }

    /// The files of a filesystem that are delegated.
    pub(crate) fn files_in(&self, fs: FsId) -> Vec<FileId> {
        self.table.lock().all().iter().map(|held| held.file).filter(|file| file.fs == fs).collect()
    }

    /// Recalls all delegations in a filesystem, and waits at most `TAKEN_WITHIN` for their return.
    pub(crate) async fn take_back(&self, client: ClientId, fs: FsId) {
        let all = self.table.lock().all();
        let of: Vec<_> =
            all.iter().filter(|held| held.file.fs == fs).map(|held| (held.file, Need::Change)).collect();
        let ctx = Ctx { client, ..Ctx::new(Cred::root()) };
        // The caller finds out by itself whether all were returned.
        let _ = timeout_at(Instant::now() + TAKEN_WITHIN, self.clear(&ctx, &of)).await;
    }

    pub(crate) fn give_back(&self, id: DelegationId) {
        let gone = self.table.lock().give_back(id);
        if let Some(held) = &gone {
            tracing::debug!(file = %held.file, client = format!("{:032x}", held.client.0), kind = ?held.kind, "delegation returned");
        }
        self.note_gone(gone.as_slice());
    }
}

fn not_written(error: &io::Error) -> NotDelegated {
    tracing::warn!(%error, "cannot write the delegation file: delegation refused");
    NotDelegated::Full
}
