//! Files that are delegated to clients of heads and to mounts, and who waits until they are given back.

mod write_behind;

use crate::notify::Listeners;
use crate::recall::delegation_file::{DelegationFile, Recovered};
use crate::recall::lease_marker::off_runtime;
use crate::sessions::mounts::MountRegistry;
use env::awake;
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

/// For how long those are waited for who ask again by themselves: most holders answer sooner.
pub(crate) const BRIEF_WAIT: Duration = Duration::from_millis(250);
/// How long a holder may take to say whether it keeps anything, before it is asked to give it back.
const SAYS_WITHIN: Duration = Duration::from_secs(1);
/// How long those are waited for whose filesystem is to be removed.
const TAKEN_WITHIN: Duration = Duration::from_secs(5);

type Held = locking::Delegated<ClientId>;
type Answer = Pin<Box<dyn Future<Output = bool> + Send>>;
type Asked = Box<dyn Fn(AskHolder) -> Answer + Send + Sync>;
type MayClaim = Box<dyn Fn(ClientId) -> bool + Send + Sync>;
type Syncs = Arc<dyn Fn(ClientId) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// All delegations, and the head that answers for their holders.
pub(crate) struct DelegationTable {
    begun: Instant,
    table: Mutex<Delegations<ClientId>>,
    asked: OnceLock<Asked>,
    /// Some delegation has gone.
    gone: Notify,
    /// Whether a client may claim what it had in a former life.
    may_claim: MayClaim,
    /// Makes durable what a mount has written and keeps.
    syncs: Syncs,
    /// Mounts, which answer for themselves.
    listeners: Arc<Listeners>,
    /// This life is about to end, and gives no mount up.
    closed: Arc<AtomicBool>,
    returning: Option<Arc<MountRegistry>>,
    file: Option<Arc<DelegationFile>>,
    /// A former life may have delegated anything to those who may claim.
    unknown: AtomicBool,
}

/// A use that is under way: nothing is delegated to others that it would be in the way of.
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
        let table = Mutex::new(Delegations::new(0));
        let (asked, gone, unknown) = (OnceLock::new(), Notify::new(), AtomicBool::new(false));
        let (returning, file) = (None, None);
        DelegationTable {
            begun,
            table,
            asked,
            gone,
            may_claim,
            syncs,
            listeners,
            closed,
            returning,
            file,
            unknown,
        }
    }

    /// With the list of mounts that the next life will have.
    pub(crate) fn awaiting(self, returning: Option<Arc<MountRegistry>>) -> DelegationTable {
        DelegationTable { returning, ..self }
    }

    /// With what a former life has delegated, and what this one will have.
    pub(crate) fn after(mut self, file: DelegationFile) -> io::Result<DelegationTable> {
        match file.left() {
            Recovered::Nothing => {}
            Recovered::AttrCache(all) => {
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

    /// Nobody may claim anything any more.
    pub(crate) async fn all_claimed(self: &DelegationTable) -> io::Result<()> {
        let gone = self.table.lock().settle(None);
        self.note_gone(&gone);
        if self.unknown.load(Ordering::Acquire)
            && let Some(file) = self.file.clone()
        {
            // First it is written down what was claimed.
            let all = self.table.lock().all();
            off_runtime(move || file.begin(Some(&all))).await?;
            self.unknown.store(false, Ordering::Release);
            self.gone.notify_waiters();
        }
        Ok(())
    }

    /// The client claims nothing more.
    pub(crate) fn claimed(&self, client: ClientId) {
        let gone = self.table.lock().settle(Some(client));
        self.note_gone(&gone);
    }

    /// At the end of this life: the next need not wait, if nothing is delegated.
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
        if !gone.is_empty() {
            self.gone.notify_waiters();
        }
    }

    /// Who answers for the holders, and how long they have to give back what is wanted.
    pub(crate) fn answered_by<F, R>(&self, term: Duration, asked: F)
    where
        F: Fn(AskHolder) -> R + Send + Sync + 'static,
        R: Future<Output = bool> + Send + 'static,
    {
        self.table.lock().set_term(millis(term));
        let asked: Asked = Box::new(move |question| Box::pin(asked(question)));
        if self.asked.set(asked).is_err() {
            tracing::error!("two heads want to answer for delegations");
        }
    }

    fn now(&self) -> u64 {
        millis(awake::now().saturating_duration_since(self.begun))
    }

    /// Begins a use of files by the client of `ctx`, and waits until no delegation is in its way.
    ///
    /// # Errors
    /// [`FsError::Delay`] for those who ask again.
    pub(crate) async fn begin(&self, ctx: &Ctx, of: &[(FileId, Need)]) -> Result<UseGuard<'_>, FsError> {
        let used = self.table.lock().begin(ctx.client, of.to_vec());
        let using = UseGuard { delegating: self, used: Some(used) };
        self.clear(ctx, of).await?;
        Ok(using)
    }

    /// Waits until no delegation is in the way.
    ///
    /// # Errors
    /// [`FsError::Delay`] for those who ask again.
    pub(crate) async fn clear(&self, ctx: &Ctx, of: &[(FileId, Need)]) -> Result<(), FsError> {
        // What is brought back after a restart was there together with all that is delegated. Who wants a first answer changes nothing, and
        // has yet to hear of the restart, which others may wait for.
        if ctx.restores || ctx.again {
            return Ok(());
        }
        let patience = awake::now() + BRIEF_WAIT;
        loop {
            let gone = self.gone.notified();
            // Whoever waits may go away at any moment: from here to the end of the questions nothing waits.
            let may_pass = |client| self.returning.as_ref().is_none_or(|mounts| mounts.may_pass(client));
            let found = self.table.lock().in_way(self.now(), ctx.client, of, may_pass);
            for lost in &found.lost {
                tracing::warn!(file = %lost.file, client = format!("{:032x}", lost.client.0), "a delegation was not given back in time: it is taken away");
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
            let until = until.into_iter().chain(ctx.impatient.then_some(patience)).min();
            match until {
                Some(until) => drop(Box::pin(awake::timeout_at(until, gone)).await),
                None => gone.await,
            }
            if ctx.impatient && awake::now() >= patience {
                return Err(FsError::Delay);
            }
        }
    }

    /// Waits until what is known here of `file` is all that there is to know.
    ///
    /// # Errors
    /// [`FsError::Delay`] for those who ask again.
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
        // Looking leaves it to who writes behind, as long as that answers.
        let need = if held.kind == Delegation::Behind { Need::Change } else { Need::Look };
        Box::pin(self.clear(ctx, &[(file, need)])).await
    }

    pub(crate) fn ends(&self) -> Ends {
        self.table.lock().ends()
    }

    /// Whether somebody else may have known more of `file` than was read `since`.
    pub(crate) fn was_written(&self, since: Ends, client: ClientId, file: FileId) -> bool {
        self.table.lock().was_written(since, client, file)
    }

    /// Whether somebody else may change `file` without anybody being told, now or once it has claimed that.
    pub(crate) fn may_be_written(&self, client: ClientId, file: FileId) -> bool {
        self.table.lock().may_be_written(client, file) || self.unknown.load(Ordering::Acquire)
    }

    /// Whether `client` has a delegation by which it can have taken such a lock without asking.
    pub(crate) fn covers(&self, client: ClientId, lock: &Lock) -> bool {
        match self.table.lock().kind_held_by(client, lock.file) {
            Some(Delegation::Write) => true,
            Some(Delegation::Read) => lock.kind == LockKind::Shared,
            // Mounts tell their locks in another way.
            Some(Delegation::Behind | Delegation::Directory) | None => false,
        }
    }

    /// Whether anything may be in the way of `client`: it is not known what a former life has delegated.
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
        match self.asked.get() {
            Some(asked) => asked(AskHolder { client: held.client, file: held.file, id: held.id, what }).await,
            None => false,
        }
    }

    /// Delegates a file, unless `in_way` says that something is in the way that is not known here. That is asked after
    /// the delegation is in force: what begins meanwhile finds it.
    pub(crate) async fn delegate(
        &self,
        ctx: &Ctx,
        request: Delegate,
        in_way: impl FnOnce() -> bool,
    ) -> Result<DelegationId, NotDelegated> {
        let Delegate { file, kind, reclaim } = request;
        if kind != Delegation::Behind && self.asked.get().is_none() {
            return Err(NotDelegated::NotSupported);
        }
        // It would not be written down.
        if !reclaim && self.unknown.load(Ordering::Acquire) {
            return Err(NotDelegated::Contended);
        }
        if let Some(written) = &self.file {
            written.prepare(kind).await.map_err(|error| not_written(&error))?;
        }
        let given = {
            let mut table = self.table.lock();
            match reclaim {
                false => table.grant(self.now(), ctx.client, file, kind),
                true if kind == Delegation::Behind || self.unknown.load(Ordering::Acquire) => {
                    table.claim_unknown(ctx.client, file, kind)
                }
                true => table.claim(ctx.client, file, kind),
            }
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
        tracing::debug!(%file, client = format!("{:032x}", ctx.client.0), ?kind, reclaim, "delegated");
        if reclaim {
            // Who waits for it has it asked back from who can be asked now.
            self.gone.notify_waiters();
        }
        if in_way {
            // Somebody has opened the file meanwhile, which it could before this was claimed.
            self.table.lock().ask(self.now(), id);
            self.ask(&held, HolderQuestion::GiveBack).await;
        }
        Ok(id)
    }

    /// Asks for all that is delegated of a filesystem, and waits for it, but not for long.
    pub(crate) async fn take_back(&self, client: ClientId, fs: FsId) {
        let all = self.table.lock().all();
        let of: Vec<_> =
            all.iter().filter(|held| held.file.fs == fs).map(|held| (held.file, Need::Change)).collect();
        let ctx = Ctx { client, ..Ctx::new(Cred::root()) };
        // Whether all were given back shows to whoever asked for it.
        let _ = timeout_at(Instant::now() + TAKEN_WITHIN, self.clear(&ctx, &of)).await;
    }

    pub(crate) fn give_back(&self, id: DelegationId) {
        let gone = self.table.lock().give_back(id);
        if let Some(held) = &gone {
            tracing::debug!(file = %held.file, client = format!("{:032x}", held.client.0), kind = ?held.kind, "given back");
        }
        self.note_gone(gone.as_slice());
    }

    pub(crate) fn end_client(&self, client: ClientId) {
        let gone = self.table.lock().end_client(client);
        self.note_gone(&gone);
    }
}

fn not_written(error: &io::Error) -> NotDelegated {
    tracing::warn!(%error, "nothing is delegated, as the next life would not know of it");
    NotDelegated::Full
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
