//! The tenants other than `default`: their stored table, and what this process keeps for each.
//!
//! Every tenant gets the settings and the protocol servers that the tenant `default` has (crate `heads`), with tables
//! of its own ([`storage`]) and a view of only its filesystems ([`vfs::Confined`]). Design: docs/internals/tenants.md.

pub mod limiter;
pub mod row;
pub mod storage;

use crate::table::{Table, TableError};
use crate::table_file;
use admin::{Answer, ControlCall, ControlError, DeleteFilesystem, ErrorKind, Removal};
use control::documents::Documents;
use limiter::Limiter;
use row::Row;
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use vfs::Tenancy;

/// The table's name.
pub const TABLE: &str = "tenants";
/// How long a command waits for the protocol servers, which in a cluster start with the first owner.
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of a call to [`Servers`].
pub type Pending<T> = Pin<Box<dyn Future<Output = Result<T, ControlError>> + Send>>;

/// Revokes the mount tokens of a tenant that act as one of these uids.
pub type RevokeMounts = Box<dyn Fn(String, Vec<u32>) -> Pending<()> + Send + Sync>;

/// One tenant.
#[derive(Clone)]
pub struct Tenant {
    /// Its stored settings.
    pub row: Row,
    /// The same for as long as the tenant exists.
    pub tenancy: Arc<Tenancy>,
    /// Enforces its limits on this node.
    pub limiter: Arc<Limiter>,
}

/// The protocol servers of all tenants.
pub trait Servers: Send + Sync {
    /// Returns when this node's servers match the table, as far as they can be started.
    fn settle(self: Arc<Self>) -> Pending<()>;
    /// Runs a call on a tenant's servers.
    fn run(self: Arc<Self>, tenant: String, call: ControlCall) -> Answer<'static>;
    /// Runs `delete` as `Heads::delete_filesystem` of the filesystem's tenant does.
    fn delete_filesystem(
        self: Arc<Self>,
        request: DeleteFilesystem,
        delete: Pending<Removal>,
    ) -> Pending<Removal>;
    /// Whether the root of the filesystem of this stored name has no entries.
    fn is_empty(self: Arc<Self>, filesystem: String) -> Pending<bool>;
    /// The ports of NFS, SMB and S3.
    fn ports(&self) -> [Option<u16>; 3];
    /// Why no tenant can be served at `ip`.
    fn obstacle(&self, ip: IpAddr) -> Option<String>;
}

/// This node's view of the tenants.
pub struct Tenants {
    /// The stored table.
    pub rows: Arc<Table<Row>>,
    /// `None` while the node waits for its setup.
    documents: Option<Arc<dyn Documents>>,
    current: watch::Sender<Arc<[Tenant]>>,
    default: Arc<Tenancy>,
    servers: watch::Sender<Option<Weak<dyn Servers>>>,
    revoke_mounts: parking_lot::Mutex<Option<RevokeMounts>>,
}

impl Tenants {
    /// From the cluster's `documents`, or without them from the data directory.
    pub fn open(data: &Path, documents: Option<Arc<dyn Documents>>) -> Result<Arc<Tenants>, TableError> {
        let rows = match &documents {
            Some(documents) => Table::replicated(documents.clone(), row::format(), Vec::new())?,
            None => table_file::open_as(data, row::format(), Vec::new())?,
        };
        let current = watch::Sender::new(Arc::default());
        let published = current.clone();
        rows.publish_to(move |rows| published.send_modify(|current| *current = follow(current, rows)));
        let default = Tenancy::new(vfs::tenant::DEFAULT, None);
        Ok(Arc::new(Tenants {
            rows,
            documents,
            current,
            default,
            servers: watch::Sender::new(None),
            revoke_mounts: Default::default(),
        }))
    }

    /// Connects the table of mount tokens, which all tenants share.
    pub fn revoke_mounts_with(&self, revoke: RevokeMounts) {
        *self.revoke_mounts.lock() = Some(revoke);
    }

    /// Revokes the mount tokens that act as deleted users of a tenant.
    pub async fn revoke_mounts(&self, tenant: &str, mut uids: Vec<u32>) -> Result<(), ControlError> {
        uids.retain(|uid| !crate::users::SYSTEM_UIDS.contains(uid));
        let revoking = self
            .revoke_mounts
            .lock()
            .as_ref()
            .filter(|_| !uids.is_empty())
            .map(|revoke| revoke(tenant.to_owned(), uids));
        match revoking {
            Some(revoking) => revoking.await,
            None => Ok(()),
        }
    }

    /// All but `default`, by name.
    pub fn all(&self) -> Arc<[Tenant]> {
        self.rows.refresh();
        self.current.borrow().clone()
    }

    /// The tenant of this name, unless it is `default`.
    pub fn find(&self, name: &str) -> Option<Tenant> {
        self.all().iter().find(|tenant| tenant.row.name == name).cloned()
    }

    /// Changes with the table.
    pub fn changes(&self) -> watch::Receiver<Arc<[Tenant]>> {
        self.current.subscribe()
    }

    /// The tenancy of the tenant `default`.
    pub fn default_tenancy(&self) -> Arc<Tenancy> {
        self.default.clone()
    }

    /// The tenant that NFS and SMB serve at an address of the server.
    pub fn at(&self, ip: IpAddr) -> Arc<Tenancy> {
        let all = self.all();
        let owner = all.iter().find(|tenant| tenant.row.has(ip));
        owner.map_or(&self.default, |tenant| &tenant.tenancy).clone()
    }

    /// Registers this node's protocol servers, once they have started.
    pub fn set_servers(&self, servers: Weak<dyn Servers>) {
        self.servers.send_replace(Some(servers));
    }

    /// The documents of the tenant with this id; `None` while the node waits for its setup.
    pub fn documents_of(&self, id: u64) -> Option<Arc<dyn Documents>> {
        Some(Arc::new(storage::TenantDocuments { all: self.documents.clone()?, id }))
    }

    /// Waits for the protocol servers.
    pub async fn servers(&self) -> Result<Arc<dyn Servers>, ControlError> {
        let mut servers = self.servers.subscribe();
        drop(tokio::time::timeout(START_TIMEOUT, servers.wait_for(Option::is_some)).await);
        let servers = servers.borrow().as_ref().and_then(Weak::upgrade);
        servers.ok_or_else(|| ControlError::new(ErrorKind::Conflict, "this node serves no files yet"))
    }

    /// Empties the cluster's documents of a deleted tenant, which hold secrets. Each node removes its own files.
    pub async fn erase(&self, row: &Row) -> Result<(), ControlError> {
        match &self.documents {
            Some(documents) => storage::erase(&**documents, row.id).await,
            None => Ok(()),
        }
    }
}

/// The tenants of `rows`. Those of `old` that are gone reach no file from now on.
fn follow(old: &[Tenant], rows: &[Row]) -> Arc<[Tenant]> {
    let is_same = |one: &Row, other: &Row| one.id == other.id && one.name == other.name;
    for gone in old.iter().filter(|tenant| !rows.iter().any(|row| is_same(row, &tenant.row))) {
        gone.tenancy.close();
        gone.limiter.set(None, None);
    }
    let tenant = |row: &Row| {
        let (tenancy, limiter) = match old.iter().find(|tenant| is_same(row, &tenant.row)) {
            Some(tenant) => (tenant.tenancy.clone(), tenant.limiter.clone()),
            None => {
                let limiter = Arc::new(Limiter::default());
                // The name is leaked, once for each tenant, so that requests can carry it without counting references.
                (Tenancy::new(row.name.clone().leak(), Some(limiter.clone())), limiter)
            }
        };
        limiter.set(row.bandwidth, row.operations);
        Tenant { row: row.clone(), tenancy, limiter }
    };
    rows.iter().map(tenant).collect()
}

impl admin::TenantServers for Tenants {
    fn exists(&self, tenant: &str) -> bool {
        self.find(tenant).is_some()
    }

    fn run(self: Arc<Self>, tenant: String, call: ControlCall) -> Answer<'static> {
        Box::pin(async move { self.servers().await?.run(tenant, call).await })
    }
}
