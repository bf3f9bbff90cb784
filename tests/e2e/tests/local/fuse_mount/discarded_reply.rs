//! The kernel discards the reply to a getattr if the inode was invalidated since the request (`attr_version` in
//! `fs/fuse/inode.c`). The read that has asked then goes on with its cached pages, so a lock must have dropped them.

use crate::local::fuse_mount::mounted::Mounted;
use fuse::MountOptions;
use model::Model;
use rustix::fs::{FlockOperation, fcntl_lock};
use std::any::Any;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use types::{Cred, DelegationId, FileId, Leased, Name};
use vfs::*;

const LEASE: Duration = Duration::from_millis(10);

/// A file system that leases attributes, and can let an invalidation overtake a reply.
struct Racing {
    model: Arc<Model>,
    handler: OnceLock<CallbackHandler>,
    /// The next reply with attributes waits until the mount has invalidated them.
    is_armed: AtomicBool,
}

impl Racing {
    /// Returns the invalidation that must precede `reply`.
    fn lease(&self, reply: &mut dyn Any) -> Option<BoxFuture<'static, bool>> {
        let reply = reply.downcast_mut::<FsResult<GetAttrReply>>()?.as_mut().ok()?;
        reply.trust = LEASE;
        let handler = self.handler.get().filter(|_| self.is_armed.swap(false, Ordering::SeqCst))?;
        Some(handler(HeadCallback::Invalidate(Leased::Attributes(reply.attr.file))))
    }
}

macro_rules! implement {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $reply:ty;)*) => {
        #[env::boxed]
        impl Vfs for Racing {
            $(async fn $method(&self, ctx: &Ctx, request: $request) -> FsResult<$reply> {
                let mut reply = self.model.$method(ctx, request).await;
                let invalidation = self.lease(&mut reply);
                if let Some(invalidation) = invalidation {
                    invalidation.await;
                }
                reply
            })*

            fn subscribe(&self, _: Subscription, handler: CallbackHandler) {
                assert!(self.handler.set(handler).is_ok());
            }

            fn tenant(&self) -> &'static str {
                self.model.tenant()
            }

            async fn connected(&self) {}

            async fn delegate(&self, _: &Ctx, _: Delegate) -> Result<DelegationId, NotDelegated> {
                Err(NotDelegated::NotSupported)
            }

            fn give_back(&self, _: DelegationId) {}

            async fn settle(&self, _: FileId, _: OpenId) -> FsResult<()> {
                Ok(())
            }

            fn take_loss(&self, _: FileId, _: OpenId) -> FsResult<()> {
                Ok(())
            }

            async fn sync_directory(&self, _: FileId) -> FsResult<()> {
                Ok(())
            }
        }
    };
}

vfs::with_operations!(implement);

#[test]
fn a_read_under_a_lock_is_current_although_the_kernel_discards_its_attributes() {
    let model = Arc::new(Model::of_today());
    let racing =
        Arc::new(Racing { model: model.clone(), handler: OnceLock::new(), is_armed: AtomicBool::new(false) });
    let mounted = Mounted::through(racing.clone(), model.clone(), MountOptions::default());
    fs::write(mounted.path("counter"), [1]).unwrap();
    let counter = OpenOptions::new().read(true).write(true).open(mounted.path("counter")).unwrap();
    let read = || {
        // The kernel asks for the attributes only after their lease.
        std::thread::sleep(LEASE * 5);
        let mut byte = [0];
        counter.read_exact_at(&mut byte, 0).unwrap();
        byte[0]
    };
    assert_eq!(read(), 1);

    // Another client increments the counter.
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (ctx, name) = (Ctx::new(Cred::root()), Name::new(&b"counter"[..]).unwrap());
        let file = model.lookup(&ctx, Lookup { dir: model.root(), name }).await.unwrap().attr.file;
        let (offset, data, durability) = (WriteOffset::At(0), vec![2].into(), Durability::File);
        model.write(&ctx, Write { file, open: None, offset, data, durability }).await.unwrap();
    });

    fcntl_lock(&counter, FlockOperation::NonBlockingLockExclusive).unwrap();
    racing.is_armed.store(true, Ordering::SeqCst);
    assert_eq!(read(), 2);
    assert!(!racing.is_armed.load(Ordering::SeqCst), "the read has asked for the attributes");
}
