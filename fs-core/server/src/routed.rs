//! The VFS interface over all owners, for code that runs inside one of them.

use crate::Coherent;
use std::sync::Arc;
use types::{DelegationId, FileId, FsError};
use vfs::Route;
use vfs::*;

/// Runs each request at its owner. One that goes to another owner completes even if its caller is cancelled, so
/// this is not for locks that wait. It grants no leases or delegations. Cheap to clone.
pub struct Routed {
    owner: Arc<Coherent>,
    /// Other owners in this process.
    beside: Vec<Arc<Coherent>>,
}

impl Clone for Routed {
    fn clone(&self) -> Self {
        Routed { owner: self.owner.clone(), beside: self.beside.clone() }
    }
}

impl Routed {
    /// `owner` is any of the owners.
    #[must_use]
    pub fn new(owner: Arc<Coherent>) -> Self {
        Routed { owner, beside: Vec::new() }
    }

    /// Calls these owners directly, as a client does. They are in this process, which only simulations have.
    #[must_use]
    pub fn beside(self, beside: Vec<Arc<Coherent>>) -> Self {
        Routed { beside, ..self }
    }

    #[env::boxed]
    async fn run(&self, ctx: &Ctx, request: Request) -> FsResult<Reply> {
        let (owners, route) = (self.owner.owners(), request.route());
        let again = (route == Route::FirstThenAll).then(|| request.clone());
        let owner = route.owner(owners.map());
        let here = [&self.owner].into_iter().chain(&self.beside).find(|here| here.owners().own() == owner);
        let reply = match here {
            Some(here) => request.run(&**here, ctx).await?,
            None => self.owner.run_at(owner, ctx, request).await?,
        };
        if let Some(request) = again {
            for (owner, _) in owners.map().owners().skip(1) {
                self.owner.run_at(owner, ctx, request.clone()).await?;
            }
        }
        Ok(reply)
    }
}

macro_rules! implement {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $reply:ty;)*) => {
        #[env::boxed]
        impl Vfs for Routed {
            $(async fn $method(&self, ctx: &Ctx, request: $request) -> FsResult<$reply> {
                match self.run(ctx, request.into()).await? {
                    Reply::$request(reply) => Ok(reply),
                    _ => Err(FsError::Io),
                }
            })*

            fn tenant(&self) -> &'static str {
                tenant::DEFAULT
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

            async fn sync_directory(&self, _: FileId) -> FsResult<()> {
                Ok(())
            }

            fn take_loss(&self, _: FileId, _: OpenId) -> FsResult<()> {
                Ok(())
            }
        }
    };
}

with_operations!(implement);
