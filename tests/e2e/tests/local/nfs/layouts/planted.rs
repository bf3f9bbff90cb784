//! A planted bug: a data server that writes with the caller's rights instead of the layout's open.

use std::any::Any;
use std::sync::Arc;
use types::{DelegationId, FileId};
use vfs::*;

pub(super) struct StatelessWrites(pub(super) Arc<dyn Vfs>);

fn drop_open(request: &mut dyn Any) {
    if let Some(write) = request.downcast_mut::<Write>() {
        write.open = None;
    }
}

macro_rules! implement {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $reply:ty;)*) => {
        #[env::boxed]
        impl Vfs for StatelessWrites {
            $(async fn $method(&self, ctx: &Ctx, mut request: $request) -> FsResult<$reply> {
                drop_open(&mut request);
                self.0.$method(ctx, request).await
            })*

            fn tenant(&self) -> &'static str {
                self.0.tenant()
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
