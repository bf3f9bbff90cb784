//! A file system that reports lost locks on demand, as a head session does after a cut.

use std::any::Any;
use std::sync::{Arc, Mutex};
use types::{DelegationId, FileId};
use vfs::*;

pub(super) struct LosesLocks {
    inner: Arc<dyn Vfs>,
    locked: Mutex<Vec<(ClientId, OpenId)>>,
    revoked: Mutex<Vec<(ClientId, OpenId)>>,
}

impl LosesLocks {
    pub(super) fn new(inner: Arc<impl Vfs>) -> LosesLocks {
        LosesLocks { inner, locked: Mutex::default(), revoked: Mutex::default() }
    }

    /// Reports the opens of all locks so far, until they are closed.
    pub(super) fn lose(&self) {
        self.revoked.lock().unwrap().append(&mut self.locked.lock().unwrap());
    }

    fn note(&self, request: &dyn Any) {
        if let Some(lock) = request.downcast_ref::<Lock>() {
            self.locked.lock().unwrap().extend(lock.open.map(|open| (lock.owner.client, open)));
        }
        if let Some(close) = request.downcast_ref::<Close>() {
            self.revoked.lock().unwrap().retain(|(_, open)| *open != close.open);
        }
    }
}

macro_rules! implement {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $reply:ty;)*) => {
        #[env::boxed]
        impl Vfs for LosesLocks {
            $(async fn $method(&self, ctx: &Ctx, request: $request) -> FsResult<$reply> {
                self.note(&request);
                self.inner.$method(ctx, request).await
            })*

            fn revoked_opens(&self) -> Vec<(ClientId, OpenId)> {
                self.revoked.lock().unwrap().clone()
            }

            fn tenant(&self) -> &'static str {
                self.inner.tenant()
            }

            async fn connected(&self) {}

            fn subscribe(&self, _: Subscription, _: CallbackHandler) {}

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
