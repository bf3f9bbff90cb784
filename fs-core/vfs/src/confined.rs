//! One tenant's view of the file system.
//!
//! [`Confined`] stands between a tenant's protocol servers and the file system. It turns the tenant's filesystem names
//! into stored ones, and remembers the IDs that it has handed out. A request that holds any other [`FsId`] is refused
//! as stale. It also charges clients' requests to the tenant's [`Throttle`].

mod mentions;

use crate::*;
use mentions::Mentions;
use std::any::Any;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use types::{Cred, DelegationId, FileId, FsError, FsId};

/// Snapshots come and go, so their IDs are forgotten beyond this number and looked up again.
const KNOWN_MAX: usize = 65_536;

/// The wait of a request that exceeds a limit.
pub type Pause = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Limits the rate of a tenant's requests.
pub trait Throttle: Send + Sync {
    /// Charges a request, which has to wait if that exceeds a limit.
    fn charge(&self, operations: u32, bytes: u64) -> Option<Pause>;
    /// Whether there is a limit on bytes.
    fn limits_bandwidth(&self) -> bool;
    /// Whether there is a limit on operations.
    fn limits_operations(&self) -> bool;
}

/// What all views of one tenant in a process share.
pub struct Tenancy {
    name: &'static str,
    /// The filesystems and snapshots that are known to be the tenant's; `None` once it is deleted.
    known: RwLock<Option<BTreeSet<FsId>>>,
    throttle: Option<Arc<dyn Throttle>>,
}

impl Tenancy {
    /// For the tenant `name`.
    #[must_use]
    pub fn new(name: &'static str, throttle: Option<Arc<dyn Throttle>>) -> Arc<Tenancy> {
        Arc::new(Tenancy { name, known: RwLock::new(Some(BTreeSet::new())), throttle })
    }

    /// The tenant's name.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Refuses all files from now on, so that no remaining connection reaches a later tenant of this name.
    pub fn close(&self) {
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn knows(&self, fs: FsId) -> bool {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.as_ref().is_some_and(|known| known.contains(&fs.listed().unwrap_or(fs)))
    }

    fn learn(&self, fs: FsId) -> FsResult<()> {
        if self.knows(fs) {
            return Ok(());
        }
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let known = known.as_mut().ok_or(FsError::Stale)?;
        if known.len() >= KNOWN_MAX {
            known.retain(|fs| fs.is_live());
        }
        known.insert(fs);
        Ok(())
    }

    fn charge(&self, ctx: &Ctx, operations: u32, bytes: u64) -> Option<Pause> {
        self.throttle.as_ref().filter(|_| ctx.origin.is_some())?.charge(operations, bytes)
    }
}

/// The filesystems of one tenant, under the names that it knows.
pub struct Confined {
    inner: Arc<dyn Vfs>,
    tenancy: Arc<Tenancy>,
}

impl Confined {
    /// The part of `inner` that belongs to `tenancy`.
    pub fn new(inner: Arc<dyn Vfs>, tenancy: Arc<Tenancy>) -> Confined {
        Confined { inner, tenancy }
    }

    /// All filesystems, under their stored names. Only for the cluster's own administration.
    pub fn unconfined(&self) -> &Arc<dyn Vfs> {
        &self.inner
    }

    /// Refuses a request that names another tenant's file, and delays one that exceeds a limit.
    async fn admit(&self, ctx: &Ctx, request: &mut dyn Mentions) -> FsResult<()> {
        if let Some(Filesystem { name }) = (&mut *request as &mut dyn Any).downcast_mut() {
            if name.contains(':') {
                return Err(FsError::NotFound);
            }
            *name = tenant::qualified(self.tenancy.name, name);
        }
        let (mut unknown, mut names_a_file) = (Vec::new(), false);
        let visited = request.visit(&mut |fs| {
            names_a_file = true;
            unknown.extend((!self.tenancy.knows(fs)).then_some(fs));
        });
        visited.map_err(|_| FsError::Invalid)?;
        let bytes = data_bytes(&*request);
        for fs in unknown {
            Box::pin(self.admit_snapshot(fs)).await?;
        }
        // Requests without a file end opens and clients, which others may be waiting for.
        if names_a_file && let Some(pause) = self.tenancy.charge(ctx, 1, bytes) {
            pause.await;
        }
        Ok(())
    }

    /// Succeeds if `fs` is a snapshot of one of the tenant's filesystems.
    async fn admit_snapshot(&self, fs: FsId) -> FsResult<()> {
        fs.snapshot_number().ok_or(FsError::Stale)?;
        // The parent of a snapshot's root is its filesystem's `.snapshots`.
        let (ctx, dir) = (Ctx::new(Cred::root()), FileId::root(fs));
        let parent = self.inner.lookup_parent(&ctx, LookupParent { dir }).await?.attr.file;
        parent.fs.listed().filter(|origin| self.tenancy.knows(*origin)).ok_or(FsError::Stale)?;
        self.tenancy.learn(fs)
    }

    /// Notes a filesystem that was found by name, and charges the data that were read.
    fn observe(&self, ctx: &Ctx, reply: &dyn Any) -> FsResult<Option<Pause>> {
        if let Some(FilesystemReply { root }) = reply.downcast_ref() {
            self.tenancy.learn(root.fs).map_err(|_| FsError::NotFound)?;
        }
        let read = reply.downcast_ref::<ReadReply>();
        Ok(read.and_then(|read| self.tenancy.charge(ctx, 0, read.data.len() as u64)))
    }
}

/// The file data that a request carries.
fn data_bytes(request: &dyn Any) -> u64 {
    match (request.downcast_ref(), request.downcast_ref()) {
        (Some(Write { data, .. }), _) | (_, Some(Put { source: PutSource::Content { data, .. }, .. })) => {
            data.len() as u64
        }
        _ => 0,
    }
}

macro_rules! implement {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $reply:ty;)*) => {
        #[env::boxed]
        impl Vfs for Confined {
            $(async fn $method(&self, ctx: &Ctx, mut request: $request) -> FsResult<$reply> {
                self.admit(ctx, &mut request).await?;
                let reply = self.inner.$method(ctx, request).await?;
                let pause = self.observe(ctx, &reply)?;
                if let Some(pause) = pause {
                    pause.await;
                }
                Ok(reply)
            })*

            // The files that the other methods name come from replies that this view has passed.
            fn tenant(&self) -> &'static str {
                self.tenancy.name
            }

            fn lend_open(&self, open: OpenId) -> Option<OpenId> {
                self.inner.lend_open(open)
            }

            fn revoked_opens(&self) -> Vec<(ClientId, OpenId)> {
                self.inner.revoked_opens()
            }

            async fn connected(&self) {
                self.inner.connected().await;
            }

            async fn settle(&self, file: FileId, open: OpenId) -> FsResult<()> {
                self.inner.settle(file, open).await
            }

            async fn sync_directory(&self, dir: FileId) -> FsResult<()> {
                self.inner.sync_directory(dir).await
            }

            fn take_loss(&self, file: FileId, open: OpenId) -> FsResult<()> {
                self.inner.take_loss(file, open)
            }

            fn subscribe(&self, subscription: Subscription, handler: CallbackHandler) {
                self.inner.subscribe(subscription, handler);
            }

            async fn delegate(&self, ctx: &Ctx, request: Delegate) -> Result<DelegationId, NotDelegated> {
                if !self.tenancy.knows(request.file.fs) {
                    return Err(NotDelegated::NotSupported);
                }
                self.inner.delegate(ctx, request).await
            }

            fn give_back(&self, id: DelegationId) {
                self.inner.give_back(id);
            }
        }
    };
}

with_operations!(implement);
