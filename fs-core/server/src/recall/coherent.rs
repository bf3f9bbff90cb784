//! What mounts may trust of the attributes and names that they have heard: everything that changes a file goes through
//! here, and first has all others told that trust it.

mod extended_leases;
mod operations;
mod overwrites;
mod subscribers;

use crate::notify::Listeners;
use crate::recall::contention::ContentionTracker;
use crate::recall::delegation_file::DelegationFile;
use crate::recall::delegations::{BRIEF_WAIT, DelegationTable, UseGuard};
use crate::recall::failed_lookups::FailedLookups;
use crate::recall::lease_marker::LeaseMarker;
use crate::recall::name_locks::{NameGuard, NameLocks};
use crate::recall::unsynced::{OverwriteGuard, Unsynced};
use crate::sessions::mounts::{MountRegistry, POLL_INTERVAL};
use futures_util::future::poll_immediate;
use locking::{Change, Granted, Leases, Mark, Need};
use parking_lot::Mutex;
use rpc::callback::Callback;
use rpc::callback::EXTENDED_LEASE_TTL;
use rpc::callback::{Invalidation, LEASE_TTL};
use rpc::effects::{Modifies, Target};
use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use types::{Attr, ByteRange, Cred, Delegation, DelegationId, FileId, FileKind, FsError, FsId, Leased, Name};
use vfs::*;

/// How long a mount that does not answer is waited for, from when it was answered: it trusts no more then.
const TERM: Duration = Duration::from_secs(3);
const ALL: ByteRange = ByteRange { offset: 0, end: u64::MAX };
/// Whose number no client has.
const NOBODY: ClientId = ClientId(u128::MAX);
/// How often clients are asked about the file of a name. At the last time others who change that name wait, too.
const TRIES: usize = 8;

/// The contract over `V`, with leases for clients that listen.
pub struct Coherent<V> {
    inner: Arc<V>,
    begun: Instant,
    former: Option<LeaseMarker>,
    returning: Option<Arc<MountRegistry>>,
    /// Nobody is let trust any more.
    closed: Arc<AtomicBool>,
    leases: Arc<Mutex<Leases<ClientId>>>,
    listeners: Arc<Listeners>,
    /// What is mounted at the other end of each connection.
    mounted: Mutex<HashMap<u64, FsId>>,
    /// Folders whose names are not to be trusted for now.
    shared: ContentionTracker,
    /// Inodes whose attributes are not.
    contested: ContentionTracker,
    /// Folders in which it is not to be trusted that there is no such name.
    filling: ContentionTracker,
    sought: FailedLookups,
    naming: NameLocks,
    /// A lease has been given back.
    back: Notify,
    delegating: DelegationTable,
    unsynced: Arc<Unsynced>,
}

/// What a request is about to change.
struct Touched {
    leased: Vec<Leased>,
    /// What may be delegated.
    used: Vec<(FileId, Need)>,
    /// Folders of whose names one is about to change.
    dirs: Vec<FileId>,
    /// Where the names lead that change.
    led: Vec<Option<FileId>>,
}

/// A change on its way.
struct Changing<'a, V> {
    coherent: &'a Coherent<V>,
    change: Option<Change>,
    /// It has begun, and its outcome is not known.
    is_in_doubt: bool,
    using: Option<UseGuard<'a>>,
    replacing: Vec<OverwriteGuard<'a>>,
    names: Vec<NameGuard<'a>>,
}

impl<'a, V> Changing<'a, V> {
    fn with(mut self, names: Vec<NameGuard<'a>>) -> Self {
        self.names = names;
        self
    }
}

impl<V> Drop for Changing<'_, V> {
    fn drop(&mut self) {
        let leases = &self.coherent.leases;
        match self.change.take() {
            Some(change) if self.is_in_doubt => extended_leases::end_later(leases, change),
            Some(change) => leases.lock().end(change),
            None => {}
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Makes durable what was written to these files.
async fn sync<V: Vfs>(vfs: Arc<V>, files: Vec<FileId>) {
    for file in files {
        match vfs.commit(&Ctx::new(Cred::root()), Commit { file, range: ALL }).await {
            // Removed since: nobody can miss it.
            Ok(_) | Err(FsError::Stale) => {}
            Err(error) => {
                tracing::warn!(%error, %file, "what a mount has written may be lost with a restart")
            }
        }
    }
}

impl<V: Vfs> Coherent<V> {
    /// Over `inner`, of which nobody has heard before `begun`: mounts may trust for a while what a former life of this
    /// daemon has told them.
    #[must_use]
    pub fn new(inner: Arc<V>, begun: std::time::Instant) -> Coherent<V> {
        let leases = Arc::new(Mutex::new(Leases::new(millis(TERM), millis(EXTENDED_LEASE_TTL))));
        let (listeners, mounted) = (Arc::<Listeners>::default(), Mutex::default());
        let (shared, contested, filling) =
            (ContentionTracker::default(), ContentionTracker::default(), ContentionTracker::default());
        let (sought, back) = (FailedLookups::default(), Notify::new());
        let (begun, former, returning, closed) = (begun.into(), None, None, Arc::<AtomicBool>::default());
        let of_inner = inner.clone();
        let may_claim = Box::new(move |client| of_inner.may_claim(Some(client)));
        let (of_inner, unsynced) = (inner.clone(), Arc::<Unsynced>::default());
        let written = unsynced.clone();
        let syncs = Arc::new(move |client| -> Pin<Box<dyn Future<Output = ()> + Send>> {
            Box::pin(sync(of_inner.clone(), written.files_of(client)))
        });
        let delegating = DelegationTable::new(begun, may_claim, syncs, listeners.clone(), closed.clone());
        Coherent {
            inner,
            begun,
            former,
            returning,
            closed,
            leases,
            listeners,
            mounted,
            shared,
            contested,
            filling,
            sought,
            naming: NameLocks::default(),
            back,
            delegating,
            unsynced,
        }
    }

    /// With what is known of the former life, and will be known of this one.
    #[must_use]
    pub fn after(self, former: LeaseMarker) -> Coherent<V> {
        Coherent { former: Some(former), ..self }
    }

    /// With the mounts of the former life, which everybody else waits for.
    #[must_use]
    pub fn awaiting(self, returning: MountRegistry) -> Coherent<V> {
        let returning = Some(Arc::new(returning));
        Coherent { delegating: self.delegating.awaiting(returning.clone()), returning, ..self }
    }

    /// With what the former life has delegated, and will be delegated in this one.
    ///
    /// # Errors
    /// That it cannot be written down.
    pub fn with_delegations(self, file: DelegationFile) -> io::Result<Coherent<V>> {
        Ok(Coherent { delegating: self.delegating.after(file)?, ..self })
    }

    /// To be called once: what is known of the former life is forgotten when nobody can trust it any more, or claim what it
    /// had.
    pub async fn outlive(&self) {
        tokio::time::sleep_until(self.begun + LEASE_TTL).await;
        self.clear(|| self.listeners.is_empty()).await;
        tokio::select! {
            () = self.inner.all_claimed() => {}
            () = self.end_former_mounts() => self.inner.all_claimed().await,
        }
        while let Err(error) = self.delegating.all_claimed().await {
            tracing::warn!(%error, "nothing is delegated, and others wait, as it cannot be written down what is");
            tokio::time::sleep(TERM).await;
        }
    }

    /// Mounts that have ended with the former life, or with the machine, claim nothing: nobody waits for it.
    async fn end_former_mounts(&self) {
        let Some(returning) = &self.returning else { return };
        let mut former = returning.former();
        while !former.is_empty() {
            for (client, _) in former.extract_if(.., |(_, process)| !process.lives()) {
                self.end_mount(client).await;
            }
            // Who is back is looked after like everybody else.
            former.retain(|(client, _)| returning.may_return(*client));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A mount is gone for good: nobody waits for what it has open or locked, nor does the next life for it.
    pub(crate) async fn end_mount(&self, client: ClientId) {
        self.leaves(client).await;
        let ctx = Ctx { client, ..Ctx::new(Cred::root()) };
        if let Err(error) = self.end_client(&ctx, EndClient { client }).await {
            tracing::warn!(%error, "opens and locks of a client that is gone stay");
        }
    }

    /// Lets nobody trust any more, and returns when nobody does.
    pub async fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.distrust(|_| true).await;
        self.clear(|| true).await;
    }

    /// To be called when all heads have ended.
    pub async fn end(&self) {
        if let Err(error) = self.delegating.close().await {
            tracing::warn!(%error, "the next start will look for delegations");
        }
    }

    async fn clear(&self, nobody: impl FnOnce() -> bool) {
        if let Some(former) = &self.former
            && let Err(error) = former.clear(nobody).await
        {
            tracing::warn!(%error, "the next start will wait for mounts that trust nothing");
        }
    }

    fn now(&self) -> u64 {
        millis(self.begun.elapsed())
    }

    /// To be taken before what is read that a lease is asked for.
    pub(crate) fn mark(&self) -> Mark {
        self.leases.lock().mark()
    }

    /// Whether names in `dir` may be trusted.
    pub(crate) fn lets_trust_names(&self, dir: FileId) -> bool {
        !self.shared.has(dir)
    }

    /// Whether `client` may trust what it hears, which was read since `mark`, and as what; `lasts`: for longer, if it may.
    pub(crate) fn grant(&self, client: ClientId, what: Leased, mark: Mark, lasts: bool) -> Option<Granted> {
        if self.closed.load(Ordering::Acquire)
            || !self.listeners.has(client)
            || !self.may_be_trusted(client, what)
        {
            return None;
        }
        // Who delegates a file looks at its leases afterwards.
        let mut leases = self.leases.lock();
        if self.delegating.may_be_written(client, what.file()) {
            return None;
        }
        leases.grant(self.now(), client, what, mark, lasts)
    }

    /// Lets `client` trust that `name` in `dir` leads to `file`, which it has read since `mark`, unless somebody has changed that name
    /// or is about to. `own`: how often it has done so itself.
    pub(crate) fn grant_name(
        &self,
        client: ClientId,
        (dir, name): (FileId, &Name),
        file: FileId,
        (mark, lasts): (Mark, bool),
        own: usize,
    ) -> Option<Granted> {
        let changes = self.leases.lock().changes_since(Leased::missing(dir, name), mark);
        changes.filter(|changes| *changes <= own)?;
        self.grant(client, Leased::Names(file), mark, lasts)
    }

    /// Not what somebody has changed a short while ago while somebody else trusted it: a kernel that is told of a change of attributes
    /// just when it asks leaves the answer aside, and goes on with what it knew; and two that make names wait for each other.
    fn may_be_trusted(&self, client: ClientId, what: Leased) -> bool {
        match what {
            Leased::Attributes(file) => !self.contested.has(file),
            Leased::Names(_) => true,
            Leased::Missing(dir, _) => !self.filling.has(dir) && self.sought.again(client, what),
        }
    }

    /// Whether nobody has gone on yet without what `client` had before this life.
    fn may_return(&self, client: ClientId) -> bool {
        self.returning.as_ref().is_none_or(|returning| returning.may_return(client))
    }

    /// Whether others have gone on without what `client` had before this life. Who does not listen is not waited for, and comes back at its
    /// own risk.
    fn is_too_late(&self, client: ClientId) -> bool {
        self.listeners.has(client) && !self.may_return(client)
    }

    /// Waits until mounts have brought back what they had before this life.
    ///
    /// # Errors
    /// [`FsError::Delay`] for those who ask again.
    async fn all_are_back(&self, ctx: &Ctx) -> FsResult<()> {
        match &self.returning {
            Some(returning) => returning.wait(ctx, BRIEF_WAIT).await,
            None => Ok(()),
        }
    }

    /// The client has not come back: nobody waits for what it has written behind.
    pub(crate) fn away(&self, client: ClientId) {
        self.delegating.give_up(client);
    }

    /// Lets `client` write `file` behind, if nobody is in the way.
    pub(crate) async fn let_write_behind(
        &self,
        client: ClientId,
        file: FileId,
        reclaim: bool,
    ) -> Option<DelegationId> {
        if reclaim {
            if !self.may_return(client) {
                return None;
            }
            // The answer may have been lost with a connection.
            if let Some(held) = self.delegating.held_by(client, file) {
                return Some(held);
            }
        } else if !self.listeners.has(client) || self.closed.load(Ordering::Acquire) {
            return None;
        }
        let ctx = Ctx { client, ..Ctx::new(Cred::root()) };
        let wanted = Delegate { file, kind: Delegation::Behind, reclaim };
        let is_in_use = || {
            self.inner.open_elsewhere(file, client).locks
                || self.leases.lock().is_held_by_others(self.now(), client, Leased::Attributes(file))
        };
        self.delegated(&ctx, wanted, is_in_use).await.ok()
    }

    /// Whether `client` has the delegation, and nobody wants it.
    pub(crate) fn is_left_to(&self, client: ClientId, id: DelegationId) -> bool {
        self.delegating.is_left_to(client, id)
    }

    /// What a mount holds of a file, which it has decided on under this delegation. `false`: others have gone on without it.
    pub(crate) fn holds(&self, client: ClientId, file: FileId, id: DelegationId, held: &[Lock]) -> bool {
        let taking = self.delegating.late(client, file, id);
        if taking.is_some() {
            self.inner.hold(file, client, held);
        }
        taking.is_some()
    }

    /// A mount has done what it was asked for.
    pub(crate) fn answered(&self, question: u64) {
        self.listeners.answered(question);
    }

    /// The client has said farewell: its kernel has nothing of it any more.
    pub(crate) fn left(&self, client: ClientId) {
        self.leases.lock().end_client(client);
        self.back.notify_waiters();
    }

    /// What is mounted at the other end of a connection.
    pub(crate) fn mounts(&self, connection: u64, fs: Option<FsId>) {
        let mut mounted = self.mounted.lock();
        match fs {
            Some(fs) => mounted.insert(connection, fs),
            None => mounted.remove(&connection),
        };
    }

    /// How many connected processes have a filesystem mounted.
    #[must_use]
    pub fn mounts_of(&self, fs: FsId) -> usize {
        self.mounted.lock().values().filter(|mounted| **mounted == fs).count()
    }

    /// Asks for all that is delegated of a filesystem, so that only what somebody has open counts as open. Who does not answer soon
    /// keeps it.
    pub async fn take_back(&self, fs: FsId) {
        self.delegating.take_back(NOBODY, fs).await;
    }

    /// The filesystem is gone: waits until nobody trusts what was heard of it before.
    pub async fn gone(&self, fs: FsId) {
        self.distrust(|file| file.fs == fs).await;
    }

    async fn distrust(&self, which: impl Fn(FileId) -> bool) {
        let all = {
            let mut leases = self.leases.lock();
            // What was read before and is not answered yet is trusted by nobody.
            leases.distrust();
            leases.leased(which)
        };
        drop(self.change(NOBODY, all, &[]).await);
    }

    /// Waits until nobody but the client of `ctx` trusts what is known of what `request` touches, or keeps anything of it.
    ///
    /// # Errors
    /// [`FsError::Delay`] for those who ask again.
    async fn alone(&self, ctx: &Ctx, request: &impl Modifies) -> FsResult<Changing<'_, V>> {
        self.all_are_back(ctx).await?;
        let places = request.touches();
        let hold_names = || self.naming.hold(places.iter().filter_map(Target::name).collect());
        let (mut names, mut tries) = (hold_names().await, 1);
        loop {
            let Touched { leased, used, dirs, led } = self.touched(ctx.client, &places, request.need()).await;
            let mut asking = pin!(async {
                let using = self.delegating.begin(ctx, &used).await?;
                let replacing = self.replace(ctx, &used, request.replaces()).await?;
                let mut changing = self.change(ctx.client, leased, &dirs).await;
                (changing.using, changing.replacing) = (Some(using), replacing);
                FsResult::Ok(changing)
            });
            if let Some(changing) = poll_immediate(&mut asking).await {
                return Ok(changing?.with(names));
            }
            if tries == TRIES {
                return Ok(asking.await?.with(names));
            }
            // A kernel that is changing one of these names itself answers only afterwards.
            drop(names);
            let changing = asking.await?;
            names = hold_names().await;
            if Box::pin(self.lead(&places)).await == led {
                return Ok(changing.with(names));
            }
            tries += 1;
        }
    }

    async fn touched(&self, client: ClientId, places: &[Target], need: Need) -> Touched {
        let (leased, used) = (Vec::with_capacity(4), Vec::with_capacity(3));
        let mut touched = Touched { leased, used, dirs: Vec::new(), led: Vec::new() };
        for place in places {
            match *place {
                Target::Directory(dir) => {
                    touched.leased.push(Leased::Attributes(dir));
                    touched.used.push((dir, Need::Names));
                }
                Target::File(file) => {
                    touched.leased.push(Leased::Attributes(file));
                    touched.used.push((file, need));
                }
                Target::New(dir, ref name) => {
                    let missing = Leased::missing(dir, name);
                    self.sought.made(client, missing);
                    if !touched.leased.contains(&missing) {
                        touched.leased.push(missing);
                    }
                }
                Target::Entry(dir, ref name) => {
                    touched.leased.push(Leased::missing(dir, name));
                    let found = self.found(dir, name.clone()).await;
                    touched.led.push(found.as_ref().map(|attr| attr.file));
                    // Otherwise there is nothing of that name to be changed.
                    if let Some(Attr { file, kind, .. }) = found {
                        touched.leased.extend([Leased::Attributes(file), Leased::Names(file)]);
                        match kind {
                            FileKind::File => touched.used.push((file, need)),
                            FileKind::Directory => touched.used.push((file, Need::Names)),
                            _ => {}
                        }
                        touched.dirs.push(dir);
                    }
                }
            }
        }
        touched
    }

    /// Where the names among these lead.
    async fn lead(&self, places: &[Target]) -> Vec<Option<FileId>> {
        let mut lead = Vec::new();
        for place in places {
            if let Target::Entry(dir, name) = place {
                lead.push(self.found(*dir, name.clone()).await.map(|attr| attr.file));
            }
        }
        lead
    }

    /// What `name` in `dir` leads to.
    async fn found(&self, dir: FileId, name: Name) -> Option<Attr> {
        let found = self.inner.lookup(&Ctx::new(Cred::root()), Lookup { dir, name }).await;
        found.ok().map(|found| found.attr)
    }

    /// Waits until nobody but `client` trusts any of these; names in `dirs`, if any.
    async fn change(&self, client: ClientId, of: Vec<Leased>, dirs: &[FileId]) -> Changing<'_, V> {
        let former = self.begun + LEASE_TTL;
        let trusted = self.former.as_ref().is_none_or(LeaseMarker::is_trusted);
        let may_be_trusted = trusted && !of.is_empty() && Instant::now() < former;
        let (change, holders) = self.leases.lock().begin(self.now(), client, of);
        // What is only remembered is in nobody's way.
        let trusting = || holders.iter().filter(|holder| !holder.only_lasts);
        if trusting().any(|holder| matches!(holder.what, Leased::Names(_))) {
            dirs.iter().for_each(|dir| self.shared.note(*dir));
        }
        for holder in trusting() {
            match holder.what {
                Leased::Attributes(file) => self.contested.note(file),
                Leased::Missing(dir, _) => self.filling.note(dir),
                Leased::Names(_) => {}
            }
        }
        let (change, using, replacing, names) = (Some(change), None, Vec::new(), Vec::new());
        let changing = Changing { coherent: self, change, is_in_doubt: false, using, replacing, names };
        if may_be_trusted {
            Box::pin(tokio::time::sleep_until(former)).await;
        }
        for holder in &holders {
            let told = Invalidation { what: holder.what, lease: holder.lease.0 };
            // Who does not listen any more trusts until that ends.
            let _ = self.listeners.tell(holder.client, Callback::Changes(told));
        }
        for holder in holders {
            let until = self.begun + Duration::from_millis(holder.until);
            loop {
                let back = self.back.notified();
                if !self.leases.lock().holds(self.now(), holder.what, holder.lease) {
                    break;
                }
                let _ = Box::pin(timeout_at(until, back)).await;
            }
        }
        changing
    }
}
