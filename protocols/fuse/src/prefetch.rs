//! Fetches ahead in directories that have been listed, so that a walk does not wait for the daemon at every file.
//!
//! - *Attributes.* A listing's entries answer lookups and getattrs while their leases last. A few misses among
//!   neighbours list that part of the directory again.
//! - *Content and labels.* Once a few files of a directory have been opened for reading, the next small files are
//!   read ahead. So is the absence of an SELinux label, for which `ls -l` asks at every file. A result is used only if
//!   the file's attributes from before the request equal its current ones. No file is opened ahead.

mod changes;
mod index;

pub(crate) use changes::Key;

use crate::rights::Rights;
use crate::translate::Numbers;
use crate::trusted::{Asked, Trusted};
use bytes::Bytes;
use changes::OwnChanges;
use index::{CHUNK, Index, Item};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use types::{AccessMask, Attr, Cookie, Cred, FileId, FileKind, FsError, Leased, Name, Time, XattrName};
use vfs::{Ctx, FsResult, GetAttr, GetAttrReply, GetXattr, LookupReply, Read, ReadDir, ReadDirReply, Vfs};

/// The entries of one listing with attributes. More might not fit into a message, since an ACL takes up to 8 KiB.
pub(crate) const ATTRS_MAX: usize = 128;
pub(crate) const LABEL: &str = "security.selinux";

/// Larger files are left to the kernel's readahead.
const FILE_BYTES_MAX: u64 = 256 << 10;
/// The memory for results that have not been used yet, and the share of each beside its data.
const BUDGET_BYTES: usize = 64 << 20;
const OVERHEAD_BYTES: u32 = 1 << 10;
const IN_FLIGHT_MAX: usize = 16;
/// An unused result, or the whole index if nothing uses it, is dropped after one to two times this.
const IDLE: Duration = Duration::from_secs(30);

/// What is fetched ahead for a file.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Content,
    Label,
}

/// A request for a listing, as of just before it was sent.
pub(crate) struct Fetch {
    pub(crate) sent: Instant,
    asked: Asked,
    own_changes: u64,
    cred: Cred,
}

type Version = (u64, u64, Time, Time);

fn version(attr: &Attr) -> Version {
    (attr.change, attr.size, attr.mtime, attr.ctime)
}

/// A request that has been sent ahead.
struct Ahead {
    /// Of the file before the request.
    version: Version,
    since: Instant,
    /// All content, or no bytes for a missing label. `None` for any other outcome.
    result: OnceCell<Option<Bytes>>,
    _memory: OwnedSemaphorePermit,
}

#[derive(Default)]
struct State {
    index: Index,
    ahead: HashMap<(FileId, Kind), Arc<Ahead>>,
    /// The last use. `None` while the state is empty and no task sweeps it.
    used: Option<Instant>,
}

pub(crate) struct Prefetch {
    is_enabled: bool,
    numbers: Numbers,
    trusted: Arc<Trusted>,
    changes: Arc<OwnChanges>,
    state: Mutex<State>,
    memory: Arc<Semaphore>,
    in_flight: Arc<Semaphore>,
}

impl Prefetch {
    pub(crate) fn new(is_enabled: bool, numbers: Numbers, trusted: Arc<Trusted>) -> Prefetch {
        let (memory, in_flight) = (
            Arc::new(Semaphore::new(env::share::budget(BUDGET_BYTES))),
            Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
        );
        let changes = Arc::new(OwnChanges::new());
        Prefetch { is_enabled, numbers, trusted, changes, state: Mutex::default(), memory, in_flight }
    }

    /// Call before a request that changes these, and keep the result until its outcome is known.
    pub(crate) fn change<const N: usize>(&self, keys: [Key; N]) -> changes::Change<N> {
        self.changes.begin(keys)
    }

    /// Lists, and remembers the entries.
    pub(crate) async fn list(
        self: &Arc<Self>,
        rights: &Rights,
        request: ReadDir,
    ) -> FsResult<(ReadDirReply, Arc<Fetch>)> {
        let (dir, after, cred) = (request.dir, request.after, rights.ctx.cred.clone());
        let fetch = Fetch {
            sent: Instant::now(),
            asked: self.trusted.asked(),
            own_changes: self.changes.now(),
            cred,
        };
        let (reply, fetch) = (rights.readdir(request).await?, Arc::new(fetch));
        if self.is_enabled {
            let mut state = self.state.lock();
            state.index.record(dir, after, &reply.entries, &fetch);
            if state.used.replace(fetch.sent).is_none() {
                env::spawn(sweep(Arc::downgrade(self)));
            }
        }
        Ok((reply, fetch))
    }

    /// The kernel lists `dir` from its start.
    pub(crate) fn restart(&self, dir: FileId) {
        self.state.lock().index.forget(dir);
    }

    /// The time for which an entry that `fetch` brought stays valid; `None` if it may have changed. Take the
    /// [`Asked`] for the reply to the kernel before this.
    pub(crate) fn lease(
        &self,
        fetch: &Fetch,
        (dir, name): (FileId, &Name),
        attr: &Attr,
        until: Instant,
    ) -> Option<Duration> {
        let keys =
            [Key::inode(self.numbers.ino(attr.file)), Key::entry(self.numbers.ino(dir), name.as_bytes())];
        // This mount may remove another name of the file, which changes its attributes.
        let is_valid = (attr.links == 1 || attr.kind == FileKind::Directory)
            && keys.into_iter().all(|key| self.changes.is_unchanged(key, fetch.own_changes))
            && self
                .trusted
                .is_unchanged(fetch.asked, [Leased::Attributes(attr.file), Leased::Names(attr.file)]);
        until.checked_duration_since(Instant::now()).filter(|_| is_valid)
    }

    fn leased(&self, dir: FileId, item: &Item) -> Option<GetAttrReply> {
        let (attr, until, fetch) = item.leased.as_ref()?;
        let trust = self.lease(fetch, (dir, &item.name), attr, *until)?;
        Some(GetAttrReply { attr: attr.clone(), trust })
    }

    /// Attributes from a listing, or else from the server.
    pub(crate) async fn getattr(&self, vfs: &dyn Vfs, ctx: &Ctx, file: FileId) -> FsResult<GetAttrReply> {
        let listed = self.state.lock().index.by_file(file).and_then(|(dir, item)| self.leased(dir, item));
        match listed {
            Some(listed) => Ok(listed),
            None => vfs.getattr(ctx, GetAttr { file }).await,
        }
    }

    /// An entry that this caller has listed. The kernel must have checked the right to search `dir`.
    pub(crate) async fn lookup(
        self: &Arc<Self>,
        rights: &Rights,
        dir: FileId,
        name: &Name,
    ) -> Option<LookupReply> {
        let find = |index: &Index| {
            let item = index.by_name(dir, name)?;
            item.leased.as_ref().filter(|(.., fetch)| fetch.cred == rights.ctx.cred)?;
            let GetAttrReply { attr, trust } = self.leased(dir, item)?;
            Some(LookupReply { attr, trust, name_trust: trust })
        };
        let after = {
            let mut state = self.state.lock();
            if let Some(found) = find(&state.index) {
                return Some(found);
            }
            state.index.missed(dir, name, Instant::now())?
        };
        Box::pin(self.list_chunk(rights, dir, after)).await;
        find(&self.state.lock().index)
    }

    async fn list_chunk(self: &Arc<Self>, rights: &Rights, dir: FileId, after: Cookie) {
        // After a failure, the entries are looked up one by one.
        let _ = self.list(rights, ReadDir { dir, after, limit: CHUNK as u32, attrs: true }).await;
    }

    /// The caller is about to read `file`, or asks for its label: sends the same request for the next files.
    pub(crate) fn used(self: &Arc<Self>, rights: &Rights, file: FileId, kind: Kind) {
        let (now, mut jobs, mut state) = (Instant::now(), Vec::new(), self.state.lock());
        let State { index, ahead, used } = &mut *state;
        *used = used.map(|_| now);
        let chunk = index.used((file, kind), now, |attr| {
            let bytes = match kind {
                Kind::Content if !is_worth_reading(&rights.ctx.cred, attr) => return Some(false),
                Kind::Content => attr.size as u32,
                Kind::Label => 0,
            };
            let turn = self.in_flight.clone().try_acquire_owned().ok()?;
            let _memory = self.memory.clone().try_acquire_many_owned(bytes + OVERHEAD_BYTES).ok()?;
            let job =
                Arc::new(Ahead { version: version(attr), since: now, result: OnceCell::new(), _memory });
            ahead.insert((attr.file, kind), job.clone());
            jobs.push((attr.file, job, turn));
            Some(true)
        });
        drop(state);
        for (file, job, turn) in jobs {
            let (vfs, ctx) = (rights.vfs.clone(), rights.ctx.clone());
            env::spawn(async move {
                job.result(&*vfs, &ctx, file, kind).await;
                drop(turn);
            });
        }
        if let Some((dir, after)) = chunk {
            let (prefetch, rights) = (self.clone(), rights.clone());
            env::spawn(async move { prefetch.list_chunk(&rights, dir, after).await });
        }
    }

    /// What was fetched ahead, if the file has not changed since. It is kept unless `is_last` says that the caller
    /// needs no more of so many bytes.
    pub(crate) async fn take(
        &self,
        (vfs, ctx): (&dyn Vfs, &Ctx),
        (file, kind): (FileId, Kind),
        is_last: impl FnOnce(usize) -> bool,
    ) -> Option<Bytes> {
        let job = self.state.lock().ahead.get(&(file, kind))?.clone();
        let current = Box::pin(async {
            let result = job.result(vfs, ctx, file, kind).await?;
            (version(&self.getattr(vfs, ctx, file).await.ok()?.attr) == job.version).then_some(result)
        });
        let current = current.await;
        if current.as_ref().is_none_or(|bytes| is_last(bytes.len())) {
            self.state.lock().ahead.remove(&(file, kind));
        }
        current
    }
}

/// The server checks the read too, but would record a refusal in the audit log.
fn is_worth_reading(cred: &Cred, attr: &Attr) -> bool {
    attr.kind == FileKind::File
        && (1..=FILE_BYTES_MAX).contains(&attr.size)
        && access::granted(cred, &attr.into()).contains(AccessMask::READ)
}

impl Ahead {
    /// Sends the request, or waits for the task that has sent it.
    async fn result(&self, vfs: &dyn Vfs, ctx: &Ctx, file: FileId, kind: Kind) -> Option<Bytes> {
        let size = self.version.1;
        let request = || async move {
            if kind == Kind::Label {
                let name = XattrName::new(LABEL.as_bytes().to_vec()).ok()?;
                let label = vfs.getxattr(ctx, GetXattr { file, name }).await;
                return matches!(label, Err(FsError::NoAttribute)).then(Bytes::new);
            }
            let data =
                vfs.read(ctx, Read { file, open: None, offset: 0, length: size as u32 }).await.ok()?.data;
            // The reply may be part of a larger buffer, which the budget does not count.
            (data.len() as u64 == size).then(|| Bytes::copy_from_slice(&data))
        };
        self.result.get_or_init(request).await.clone()
    }
}

/// Drops what is not used, and ends when nothing is left.
async fn sweep(prefetch: Weak<Prefetch>) {
    loop {
        tokio::time::sleep(IDLE).await;
        let Some(prefetch) = prefetch.upgrade() else { return };
        let mut state = prefetch.state.lock();
        if state.used.is_none_or(|used| used.elapsed() >= IDLE) {
            *state = State::default();
            return;
        }
        state.ahead.retain(|_, job| job.since.elapsed() < IDLE);
    }
}
