//! Adds the web console and its file routes to the administration listeners.

use crate::file_store::VfsFileStore;
use admin::{Access, AdminDoors};
use std::sync::Arc;
use vfs::Vfs;

/// `vfs` returns `None` while the daemon serves no files.
pub(crate) fn add<V: Vfs>(
    listeners: AdminDoors,
    vfs: impl Fn() -> Option<Arc<V>> + Send + Sync + 'static,
) -> AdminDoors {
    listeners
        .with_routes(Access::Public, web_console::routes())
        .with_routes(Access::Admin, admin::file_routes(VfsFileStore::new(vfs)))
        .with_openapi(admin::file_openapi())
}
