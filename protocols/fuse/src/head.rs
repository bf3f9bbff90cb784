//! The state of a session, which all its requests share.

use crate::acl_cache::AclCache;
use crate::answer::Desk;
use crate::arrivals::Arrivals;
use crate::caller::Callers;
use crate::gone::Gone;
use crate::interrupts::Interrupts;
use crate::killed_callers::KilledCallers;
use crate::late_replies::LateReplies;
use crate::lockers::Lockers;
use crate::moved::MovedDirectories;
use crate::options::MountOptions;
use crate::owners::Owners;
use crate::page_cache::PageCache;
use crate::page_state::PageState;
use crate::pages::Pages;
use crate::pins::Pins;
use crate::prefetch::Prefetch;
use crate::remainders::Remainders;
use crate::rights::Rights;
use crate::translate::Numbers;
use crate::trusted::{Trusted, Trusts};
use crate::wire::{Device, Features, NodeId, Reply, Request};
use std::future::Future;
use std::sync::Arc;
use tokio::runtime::Handle;
use types::{Cred, FileId, FsError};
use vfs::{Ctx, FsResult, Vfs};

/// A user and group without rights of their own.
pub(crate) const NOBODY: u32 = 65_534;

/// One mounted session.
pub(crate) struct Head {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) numbers: Numbers,
    pub(crate) options: MountOptions,
    pub(crate) arrivals: Arc<Arrivals>,
    pub(crate) callers: Callers,
    pub(crate) lockers: Arc<Lockers>,
    pub(crate) interrupts: Arc<Interrupts>,
    pub(crate) killed_callers: Arc<KilledCallers>,
    pub(crate) owners: Arc<Owners>,
    pub(crate) gone: Arc<Gone>,
    pub(crate) late_replies: Arc<LateReplies>,
    pub(crate) moved: Arc<MovedDirectories>,
    pub(crate) pages: Arc<Pages>,
    pub(crate) page_cache: Arc<PageCache>,
    pub(crate) acl_cache: Arc<AclCache>,
    pub(crate) pins: Arc<Pins>,
    pub(crate) trusted: Arc<Trusted>,
    /// `None` unless reads set access times.
    pub(crate) access_times: Option<Arc<crate::access_times::AccessTimes>>,
    pub(crate) prefetch: Arc<Prefetch>,
    pub(crate) remainders: Arc<Remainders>,
    pub(crate) features: Features,
    pub(crate) desk: Desk,
}

impl Head {
    pub(crate) fn new(
        vfs: Arc<dyn Vfs>,
        root: FileId,
        options: MountOptions,
        features: Features,
        device: &Arc<Device>,
        runtime: Handle,
    ) -> Head {
        let (numbers, trusted) = (Numbers { root, idmap: options.idmap }, Arc::<Trusted>::default());
        let (pins, notified) = (Arc::<Pins>::default(), device.clone());
        let invalidate = move |file: FileId| {
            // It fails only if the kernel no longer has the inode or the connection.
            let _ = numbers.each_node(file, |node| notified.invalidate_attributes(node));
        };
        let owners = Arc::new(Owners::new(root, options.idmap, Box::new(invalidate.clone())));
        let pages = Arc::new(Pages::new(owners.clone()));
        let states = pages.clone();
        let drop_acl = move |file: FileId| {
            invalidate(file);
            states.with_state(file, PageState::note_invalidation);
        };
        Head {
            page_cache: Arc::new(PageCache::new(
                pages.clone(),
                &vfs,
                device.clone(),
                numbers,
                options.client,
            )),
            acl_cache: Arc::new(AclCache::new(trusted.clone(), Box::new(drop_acl))),
            vfs,
            numbers,
            prefetch: Arc::new(Prefetch::new(options.prefetch, numbers, trusted.clone())),
            remainders: Arc::default(),
            owners,
            desk: Desk::new(runtime, options.in_flight, pins.clone()),
            pins,
            access_times: (options.relatime && !options.read_only).then(Arc::default),
            options,
            arrivals: Arc::default(),
            callers: Callers::default(),
            lockers: Arc::default(),
            interrupts: Arc::default(),
            killed_callers: Arc::default(),
            gone: Arc::default(),
            late_replies: Arc::new(LateReplies::new(device.clone())),
            moved: Arc::new(MovedDirectories::new(features.names_expire.then(|| device.clone()), numbers)),
            pages,
            trusted,
            features,
        }
    }

    /// What may be trusted of names in `dir` that are asked for now.
    pub(crate) fn trusts(&self, dir: FileId) -> Trusts {
        let trusts = Trusts::new(self.trusted.clone(), dir, self.features.names_expire);
        if self.owners.server_decides(dir) { trusts.without_names() } else { trusts }
    }

    pub(crate) fn ctx(&self, request: &Request) -> Ctx {
        let cred = match (request.ids, self.options.idmap) {
            (Some((uid, gid)), false) => self.callers.cred(uid, gid, request.pid),
            (None, false) => Cred::user(NOBODY, NOBODY),
            // The owner of a new inode. The groups in procfs are not mapped.
            (Some((uid, gid)), true) => Cred::user(uid, gid),
            (None, true) => Cred::root(),
        };
        Ctx { client: self.options.client, ..Ctx::new(cred) }
    }

    /// For a change of data that an open permits. The credential decides whether setuid and setgid bits are
    /// cleared, so an unknown caller must not be root.
    pub(crate) fn writer_ctx(&self, request: &Request) -> Ctx {
        let ctx = self.ctx(request);
        if self.options.idmap { Ctx { cred: Cred::user(NOBODY, NOBODY), ..ctx } } else { ctx }
    }

    pub(crate) fn forget(&self, node: NodeId, lookups: u64) {
        let file = self.numbers.file(node);
        if file.fs != self.numbers.root.fs {
            crate::snapshot_nodes::forget(node, lookups);
        }
        if self.owners.forget(file, lookups) {
            self.moved.forget(file);
        }
        // Inode numbers are the file system's own; the kernel forgets one with all its look-ups.
        self.gone.forget(file);
    }

    /// For a request whose permissions the server checks.
    pub(crate) fn rights(&self, request: &Request) -> Rights {
        Rights { vfs: self.vfs.clone(), ctx: self.ctx(request), owners: self.owners.clone() }
    }

    /// Runs `work` with the file system, replies with `done` or the error. When the process `caller` is
    /// killed meanwhile, it is sent away and the work goes on without it.
    pub(crate) fn serve<T, F>(
        &self,
        caller: u32,
        reply: Reply,
        work: impl FnOnce(Arc<dyn Vfs>) -> FsResult<F>,
        done: impl FnOnce(Reply, T) + Send + 'static,
    ) where
        T: Send + 'static,
        F: Future<Output = FsResult<T>> + Send + 'static,
    {
        match work(self.vfs.clone()) {
            Ok(work) => self.desk.answer(caller, reply, work, done),
            Err(error) => reply.error(vfs::errno(error)),
        }
    }
}

/// In place of a caller that may be sent away, for a request that has none (a release) or must not be overtaken.
pub(crate) const UNTIL_DONE: u32 = 0;

/// For arguments that no kernel sends.
pub(crate) const NONSENSE: FsError = FsError::Invalid;
