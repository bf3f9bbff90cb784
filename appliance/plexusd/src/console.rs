//! Adds the web console and its file routes to the administration listeners.

use crate::file_store::VfsFileStore;
use crate::interfaces::reachable;
use crate::tenants::servers::TenantHeads;
use admin::{Access, AdminDoors};
use config::Config;
use std::sync::Arc;

/// `servers` returns `None` while the daemon serves no files.
pub(crate) fn add(
    listeners: AdminDoors,
    servers: impl Fn() -> Option<Arc<TenantHeads>> + Send + Sync + 'static,
) -> AdminDoors {
    let vfs =
        move || Some(servers()?.started(&admin::tenant().ok()?)?.heads.files.clone() as Arc<dyn vfs::Vfs>);
    listeners
        .with_routes(Access::Public, web_console::routes())
        .with_tenant_routes(Access::Admin, admin::file_routes(VfsFileStore::new(vfs)))
        .with_openapi(admin::file_openapi())
}

/// The console's lines of the ready message.
pub(crate) fn announce(config: &Config) {
    let secure = config.admin_tls_listen.map(|address| format!(" and https://{}", reachable(address)));
    println!("  Web   http://{}{}", reachable(config.admin_listen), secure.unwrap_or_default());
    let password = config.data.join("first-password");
    if password.exists() {
        println!("        the first login needs the one-time password in {}", password.display());
    }
}
