//! `plexus tenant`, and the operations of the cluster whose effect depends on a tenant.

use super::{Front, conflict, invalid, tenant_capacity};
use admin::{
    AddAddress, AddressReport, Addresses, ControlError, CreateFilesystem, CreateTenant, DeleteFilesystem,
    ErrorKind, FilesystemReport, Removal, SetTenant, TenantReport,
};
use env::{Random, SystemRandom};
use settings::tenants::row::{self, Row};
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use telemetry::Scrape;
use types::FsId;
use vfs::tenant::{self, DEFAULT};

/// Of each tenant but `default`.
const FILESYSTEMS_MAX: usize = 256;

fn report(row: &Row, filesystems: &[FilesystemReport]) -> TenantReport {
    let own = || filesystems.iter().filter(|filesystem| tenant::of(&filesystem.name) == row.name);
    TenantReport {
        name: row.name.clone(),
        addresses: row.ips().map(|ip| ip.to_string()).collect(),
        filesystems: own().count() as u64,
        used: own().filter_map(|filesystem| filesystem.used).sum(),
        bandwidth: row.bandwidth,
        operations: row.operations,
        ..TenantReport::default()
    }
}

/// The address in `IP` or `IP/PREFIX`.
fn ip_of(text: &str) -> Result<IpAddr, ControlError> {
    row::parse_ip(text.split('/').next().unwrap_or_default())
}

impl Front {
    pub(super) async fn list_tenants(&self) -> Result<Vec<TenantReport>, ControlError> {
        let filesystems = self.daemon.filesystems().await?.filesystems;
        let rows = [Row::new(DEFAULT.to_owned(), 0)].into_iter().chain(self.state.tenants.rows.rows());
        let [nfs_port, smb_port, s3_port] = self.state.tenants.servers().await?.ports();
        let topology = self.state.node().map(|node| node.topology());
        let nodes: Vec<_> = match topology {
            Some(topology) => topology.members().map(|it| it.address.to_string()).collect(),
            None => self.state.config.cluster_listen.iter().map(ToString::to_string).collect(),
        };
        let capacities = self.capacities().await?;
        let report = |row: Row| TenantReport {
            capacity: capacities.get(&row.name).copied(),
            nfs_port,
            smb_port,
            s3_port,
            nodes: nodes.clone(),
            ..report(&row, &filesystems)
        };
        Ok(rows.map(report).collect())
    }

    pub(super) async fn describe_tenant(&self, name: &str) -> Result<TenantReport, ControlError> {
        let found = self.list_tenants().await?.into_iter().find(|tenant| tenant.name == name);
        found.ok_or_else(|| super::not_found("tenant", name))
    }

    /// The stored names of a tenant's filesystems.
    async fn filesystems_of(&self, name: &str) -> Result<Vec<FilesystemReport>, ControlError> {
        let mut all = self.daemon.filesystems().await?.filesystems;
        all.retain(|filesystem| tenant::of(&filesystem.name) == name);
        Ok(all)
    }

    /// The removals in progress, without those of an earlier tenant whose name another has taken.
    pub(super) async fn removals_of_present_tenants(&self) -> Result<Vec<Removal>, ControlError> {
        let mut removals = self.daemon.status().await?.removing;
        let filesystems = self.daemon.filesystems().await?.filesystems;
        // The numbers of filesystems only grow, and a tenant keeps its first filesystem, which is no clone.
        let is_older = |first: u32, removed: u32| match FsId(removed).is_clone() {
            true => FsId::of_clone(first).is_some_and(|id| id.0 < removed),
            false => first < removed,
        };
        removals.retain(|removal| {
            let tenant = tenant::of(&removal.name);
            tenant == DEFAULT
                || filesystems.iter().any(|it| tenant::of(&it.name) == tenant && is_older(it.id, removal.id))
        });
        Ok(removals)
    }

    async fn check_addresses(&self, addresses: &[String]) -> Result<(), ControlError> {
        for text in addresses {
            let ip = row::parse_ip(text)?;
            if let Some(why) = self.state.tenants.servers().await?.obstacle(ip) {
                return Err(conflict(why));
            }
            let topology = self.state.node().map(|node| node.topology());
            if let Some(node) = topology.iter().flat_map(|it| it.members()).find(|it| it.address.ip() == ip) {
                return Err(conflict(format!("{ip} is the address of node {}", node.id)));
            }
        }
        Ok(())
    }

    /// Changes the table, and waits for the servers of all nodes that answer.
    pub(super) async fn change_tenants(
        &self,
        change: impl FnMut(&mut Vec<Row>) -> Result<(), ControlError> + Send + 'static,
    ) -> Result<(), ControlError> {
        let servers = self.state.tenants.servers().await?;
        self.state.tenants.rows.update(change).await?;
        self.state.ask_others::<bool>(crate::Question::Settle).await;
        servers.settle().await
    }

    pub(super) async fn create_tenant(&self, request: CreateTenant) -> Result<TenantReport, ControlError> {
        let CreateTenant { name, settings } = request;
        row::check_name(&name)?;
        let capacity = settings.capacity;
        tenant_capacity::check(capacity)?;
        self.check_addresses(settings.addresses.as_deref().unwrap_or_default()).await?;
        let _changing = self.state.changing_tenants.lock().await;
        let remains = self.filesystems_of(&name).await?;
        if self.state.tenants.find(&name).is_some() {
            return Err(conflict(format!("tenant {name} already exists")));
        }
        if !remains.is_empty() {
            return Err(conflict(format!(
                "filesystems of an earlier tenant {name} remain: restore a backup, or `plexus tenant delete {name} --force`"
            )));
        }
        let key_servers = self.daemon.encryption().await?.key_servers;
        if let Some(server) = key_servers.iter().find(|server| server.default_for.as_ref() == Some(&name)) {
            return Err(conflict(format!(
                "the key server {} may be that of an earlier tenant {name}: remove it, and set it again afterwards",
                server.name
            )));
        }
        self.state.accounts.remove_tenant(&name).await?;
        self.remove_quota_and_audits(&name).await?;
        let new = Row::new(name.clone(), SystemRandom.next().max(1));
        let add = move |rows: &mut Vec<Row>| {
            // An earlier attempt may have taken effect without being confirmed.
            rows.retain(|row| row.id != new.id);
            let at = rows.partition_point(|row| row.name < new.name);
            rows.insert(at, new.clone());
            row::change(rows, at, &settings)
        };
        self.change_tenants(add).await?;
        let first = CreateFilesystem {
            name: tenant::qualified(&name, settings::DEFAULT_FILESYSTEM),
            ..Default::default()
        };
        if let Err(error) = self.daemon.filesystem_create(first).await {
            let repair = format!("plexus --tenant {name} filesystem create default");
            let why =
                format!("tenant {name} has no filesystem ({error}); run `{repair}`, or delete the tenant");
            return Err(ControlError::new(error.kind, why));
        }
        if let Some(capacity) = capacity {
            self.set_capacity(&name, capacity).await?;
        }
        self.describe_tenant(&name).await
    }

    pub(super) async fn set_tenant(
        &self,
        name: String,
        request: SetTenant,
    ) -> Result<TenantReport, ControlError> {
        if name == DEFAULT {
            return Err(invalid(
                "the tenant default has no limits, and all addresses that no other tenant has",
            ));
        }
        self.check_addresses(request.addresses.as_deref().unwrap_or_default()).await?;
        if let (Some(tenant), Some(kept)) = (self.state.tenants.find(&name), &request.addresses) {
            let is_dropped = |ip: &IpAddr| !kept.iter().any(|text| row::parse_ip(text) == Ok(*ip));
            self.check_not_floating(tenant.row.ips().filter(is_dropped).collect()).await?;
        }
        let (wanted, capacity) = (name.clone(), request.capacity);
        tenant_capacity::check(capacity)?;
        let change = move |rows: &mut Vec<Row>| {
            let at = row::position(rows, &wanted)?;
            row::change(rows, at, &request)
        };
        // Either step can be refused, so the second is tried on a copy before the first is taken.
        change(&mut self.state.tenants.rows.rows())?;
        if let Some(capacity) = capacity {
            self.set_capacity(&name, capacity).await?;
        }
        self.change_tenants(change).await?;
        self.describe_tenant(&name).await
    }

    /// A floating address that lost its tenant would serve the tenant `default` to that tenant's network.
    async fn check_not_floating(&self, ips: Vec<IpAddr>) -> Result<(), ControlError> {
        let floating = self.daemon.addresses().await?.addresses;
        match floating.iter().filter_map(|report| ip_of(&report.address).ok()).find(|ip| ips.contains(ip)) {
            Some(ip) => {
                Err(conflict(format!("{ip} is a floating address: run `plexus address remove {ip}` first")))
            }
            None => Ok(()),
        }
    }

    /// Can be repeated after a failure, and also removes what a lost tenant has left.
    pub(super) async fn delete_tenant(
        &self,
        name: String,
        force: bool,
        retained: bool,
    ) -> Result<(), ControlError> {
        if name == DEFAULT {
            return Err(conflict("the tenant default cannot be deleted"));
        }
        let _changing = self.state.changing_tenants.lock().await;
        let (tenant, filesystems) = (self.state.tenants.find(&name), self.filesystems_of(&name).await?);
        if tenant.is_none() && filesystems.is_empty() {
            return Err(super::not_found("tenant", &name));
        }
        self.check_not_floating(tenant.iter().flat_map(|tenant| tenant.row.ips()).collect()).await?;
        let servers = self.state.tenants.servers().await?;
        for filesystem in filesystems.iter().filter(|_| !force) {
            if filesystem.snapshots > 0 || !servers.clone().is_empty(filesystem.name.clone()).await? {
                return Err(conflict(format!(
                    "the filesystem {} of tenant {name} has files or snapshots: delete them first, or use --force",
                    tenant::local(&filesystem.name)
                )));
            }
        }
        for filesystem in &filesystems {
            self.check_deletable(filesystem, retained).await?;
        }
        self.delete_filesystems_of(&name, force, retained).await?;
        self.state.accounts.remove_tenant(&name).await?;
        let gone = name.clone();
        self.change_tenants(move |rows| {
            rows.retain(|row| row.name != gone);
            Ok(())
        })
        .await?;
        // Its administrators may have created more meanwhile.
        self.delete_filesystems_of(&name, force, retained).await?;
        self.remove_quota_and_audits(&name).await?;
        match tenant {
            Some(tenant) => self.state.tenants.erase(&tenant.row).await,
            None => Ok(()),
        }
    }

    /// Refuses a filesystem that even a forced deletion would leave.
    async fn check_deletable(
        &self,
        filesystem: &FilesystemReport,
        retained: bool,
    ) -> Result<(), ControlError> {
        let name = &filesystem.name;
        let snapshots = self.daemon.snapshots(name.clone()).await?.snapshots;
        if snapshots
            .iter()
            .any(|snapshot| snapshot.locked_until > Some(env::steady::earliest(env::steady::wall())))
        {
            return Err(conflict(format!(
                "{name} has a locked snapshot, and cannot be deleted before its date"
            )));
        }
        if filesystem.retained && !retained {
            return Err(conflict(format!(
                "objects in {name} are retained or on hold: use --retained to remove them anyway"
            )));
        }
        Ok(())
    }

    /// These are kept by name, so they would apply to a later tenant.
    async fn remove_quota_and_audits(&self, name: &str) -> Result<(), ControlError> {
        for audit in
            self.daemon.audits().await?.audits.into_iter().filter(|it| tenant::of(&it.filesystem) == name)
        {
            self.daemon.audit_remove(audit.filesystem).await?;
        }
        self.remove_tenant_quota(name).await
    }

    async fn delete_filesystems_of(
        &self,
        tenant: &str,
        force: bool,
        retained: bool,
    ) -> Result<(), ControlError> {
        let mut names: Vec<_> = self.filesystems_of(tenant).await?.into_iter().map(|it| it.name).collect();
        // The tenant needs that one for as long as it stays.
        names.sort_by_key(|name| tenant::local(name) == settings::DEFAULT_FILESYSTEM);
        for (done, name) in names.iter().enumerate() {
            let request = DeleteFilesystem { name: name.clone(), force, retained };
            let deleted = match self.state.tenants.find(tenant) {
                // As `filesystem delete` does it, with the exports and shares, in case a later one is refused.
                Some(_) if force && tenant::local(name) != settings::DEFAULT_FILESYSTEM => {
                    self.delete_filesystem(request).await
                }
                _ => self.daemon.filesystem_delete(request).await,
            };
            deleted.map_err(|error| match &names[..done] {
                [] => error,
                gone => {
                    ControlError::new(error.kind, format!("{error}; already deleted: {}", gone.join(", ")))
                }
            })?;
        }
        Ok(())
    }

    /// Refuses a further filesystem of a tenant that has too many.
    pub(super) async fn check_filesystem_count(&self, stored: &str) -> Result<(), ControlError> {
        let tenant = tenant::of(stored);
        if tenant != DEFAULT && self.filesystems_of(tenant).await?.len() >= FILESYSTEMS_MAX {
            return Err(conflict(format!("the limit of {FILESYSTEMS_MAX} filesystems is reached")));
        }
        Ok(())
    }

    /// The daemon looks only at the exports and shares of the tenant `default`.
    pub(super) async fn delete_filesystem(&self, request: DeleteFilesystem) -> Result<Removal, ControlError> {
        let (daemon, stored) = (self.daemon.clone(), request.clone());
        let delete = Box::pin(async move { daemon.filesystem_delete(stored).await });
        if tenant::of(&request.name) == DEFAULT {
            return delete.await;
        }
        self.state.tenants.servers().await?.delete_filesystem(request, delete).await
    }

    fn with_tenant(&self, report: AddressReport) -> AddressReport {
        let tenant = ip_of(&report.address).ok().map(|ip| self.state.tenants.at(ip).name());
        AddressReport { tenant: tenant.filter(|name| *name != DEFAULT).map(str::to_owned), ..report }
    }

    /// The floating addresses: all, or those of the tenant that the request names.
    pub(super) async fn list_addresses(&self) -> Result<Addresses, ControlError> {
        let asked = admin::tenant().ok().filter(|name| name != DEFAULT);
        let all = self.daemon.addresses().await?.addresses.into_iter().map(|report| self.with_tenant(report));
        Ok(Addresses { addresses: all.filter(|report| asked.is_none() || report.tenant == asked).collect() })
    }

    /// Gives the address to the request's tenant before any node serves it.
    pub(super) async fn add_address(&self, request: AddAddress) -> Result<AddressReport, ControlError> {
        let name = admin::tenant()?;
        // The daemon refuses the last two.
        let (false, Ok(ip), Some(_)) = (name == DEFAULT, ip_of(&request.address), self.state.node()) else {
            return Ok(self.with_tenant(self.daemon.address_add(request).await?));
        };
        let is_new = self.state.tenants.at(ip).name() != name;
        if is_new {
            self.check_addresses(&[ip.to_string()]).await?;
            self.check_not_floating(vec![ip]).await?;
            let name = name.clone();
            self.change_tenants(move |rows| {
                row::position(rows, &name).and_then(|at| row::assign(rows, at, ip))
            })
            .await?;
        }
        let added = self.daemon.address_add(request).await;
        // After any other failure the address may still appear.
        if is_new
            && added
                .as_ref()
                .is_err_and(|error| matches!(error.kind, ErrorKind::Invalid | ErrorKind::Conflict))
        {
            self.release_address(ip).await?;
        }
        Ok(self.with_tenant(added?))
    }

    pub(super) async fn remove_address(&self, text: String) -> Result<(), ControlError> {
        let (asked, ip) = (admin::tenant()?, ip_of(&text).ok());
        let owner = ip.map_or(DEFAULT, |ip| self.state.tenants.at(ip).name());
        if asked != DEFAULT && asked != owner {
            return Err(ControlError::new(
                ErrorKind::NotFound,
                format!("{text:?} is no address of tenant {asked}"),
            ));
        }
        self.daemon.address_remove(text).await?;
        match ip.filter(|_| owner != DEFAULT) {
            Some(ip) => self.release_address(ip).await,
            None => Ok(()),
        }
    }

    async fn release_address(&self, ip: IpAddr) -> Result<(), ControlError> {
        self.change_tenants(move |rows| {
            rows.iter_mut().for_each(|row| row.addresses.retain(|address| address.ip != ip));
            Ok(())
        })
        .await
    }
}

/// The metrics of the tenants other than `default`.
pub(super) fn gauges(scrape: &Scrape, state: &super::State, filesystems: &[FilesystemReport]) {
    for tenant in state.tenants.all().iter() {
        let used = report(&tenant.row, filesystems).used as f64;
        let labels = [("tenant", tenant.row.name.as_str())];
        scrape.add("plexus_tenant_used_bytes", "File data, before protection.", &labels, used);
        counters(scrape, tenant);
    }
}

/// What this process has served of a tenant.
pub(super) fn counters(scrape: &Scrape, tenant: &settings::tenants::Tenant) {
    let (labels, limiter) = ([("tenant", tenant.row.name.as_str())], &tenant.limiter);
    let [operations, bytes, delay_us] =
        [&limiter.operations, &limiter.bytes, &limiter.delay_us].map(|it| it.load(Ordering::Relaxed) as f64);
    for (name, help, value) in [
        ("plexus_tenant_operations_total", "File operations through this node.", operations),
        ("plexus_tenant_bytes_total", "Data read and written through this node.", bytes),
        ("plexus_tenant_delay_seconds_total", "Time that requests waited for the limits.", delay_us / 1e6),
    ] {
        scrape.add(name, help, &labels, value);
    }
}
