//! SMB has no status for a request whose outcome is unknown, so the server drops the connection.

use super::driver::READ_WRITE;
use super::two_servers::with_layer;
use serde_json::json;
use smb_wire::Status;
use std::sync::Arc;
use std::time::Duration;
use types::{DelegationId, FileId, FsError};
use vfs::*;

/// Loses the reply to each write, as a session does that no longer reaches its owner.
struct WritesInDoubt(Arc<dyn Vfs>);

macro_rules! implement {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $reply:ty;)*) => {
        #[env::boxed]
        impl Vfs for WritesInDoubt {
            $(async fn $method(&self, ctx: &Ctx, request: $request) -> FsResult<$reply> {
                let reply = self.0.$method(ctx, request).await;
                if stringify!($method) == "write" { Err(FsError::Uncertain) } else { reply }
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

fn lose_replies(files: Arc<dyn Vfs>) -> Arc<dyn Vfs> {
    Arc::new(WritesInDoubt(files))
}

#[test]
fn a_write_in_doubt_ends_the_connection_and_its_opens() {
    with_layer(lose_replies, |mut a, mut b| {
        let held = a.open("file", READ_WRITE, 0).unwrap();
        assert_eq!(b.open("file", READ_WRITE, 0), Err(Status::SHARING_VIOLATION));
        // After an error status, this client would stay connected and keep its open.
        a.send(&json!(["write", held, 0, "text"]));
        let is_closed = || b.open("file", READ_WRITE, 0).is_ok();
        assert!(harness::holds_within(Duration::from_secs(60), Duration::from_millis(20), is_closed));
    });
}
