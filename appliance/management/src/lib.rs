//! The part of the administration that needs no file system: logins, events, alerts, metrics and backups.
//!
//! [`Management`] stands in front of the daemon's [`Control`] and passes on all other operations. It works with any
//! `Control`, also one that implements nothing.

mod accounts;
mod backup;
mod backup_schedules;
mod bundle;
mod certificate;
mod conditions;
mod directory_logins;
mod event_log;
mod gauges;
mod logins;
mod monitor;
mod network;
mod passwords;
mod peers;
mod performance;
mod quota_gauges;
mod sinks;
mod tenant_capacity;
mod tenants;
mod version_gate;

pub(crate) use gauges::drive_health;

use crate::errors::{conflict, invalid};
use crate::table::{Table, TableError};
use crate::table_file;
use crate::tenants::Tenants;
use accounts::Accounts;
use admin::{AdminDoors, Answer, Control, ControlCall, ControlError, ErrorKind, Event, Gate, Session};
use certificate::AdminCertificate;
use config::Config;
use event_log::EventLog;
use logins::Logins;
use node::cluster_node::ClusterNode;
use peers::{Peers, Question};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sinks::Sinks;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// The tables that are files on a single node and documents in a cluster.
pub(crate) const TABLES: [&str; 5] = [
    accounts::ADMINISTRATORS,
    accounts::TOKENS,
    sinks::TABLE,
    crate::tenants::TABLE,
    crate::object_stores::TABLE,
];
const NAME_BYTES_MAX: usize = 64;

/// The state of the management, before it is served.
pub(crate) struct Management {
    state: Arc<State>,
    tls: Option<TcpListener>,
}

struct State {
    config: Config,
    accounts: Arc<Accounts>,
    tenants: Arc<Tenants>,
    /// Held while this node creates or deletes a tenant.
    changing_tenants: tokio::sync::Mutex<()>,
    logins: Logins,
    directory_logins: directory_logins::DirectoryLogins,
    events: EventLog,
    sinks: Sinks,
    certificate: Option<AdminCertificate>,
    alerts: monitor::Active,
    history: performance::History,
    /// `None` on a single node.
    peers: Option<Peers>,
}

/// The daemon's `Control` without its type.
#[derive(Clone)]
struct Daemon(Arc<dyn Fn(ControlCall) -> Answer<'static> + Send + Sync>);

impl Control for Daemon {
    fn otherwise(&self, call: ControlCall) -> Answer<'_> {
        (self.0)(call)
    }
}

/// The `Control` that the listeners serve.
#[derive(Clone)]
struct Front {
    state: Arc<State>,
    daemon: Daemon,
}

impl Management {
    /// Loads the tables, from the cluster of `node` if there is one, and opens the HTTPS port. The data directory
    /// must exist.
    pub(crate) async fn open(
        config: &Config,
        node: Option<Arc<ClusterNode>>,
    ) -> Result<Management, Box<dyn Error>> {
        let tls = match config.admin_tls_listen {
            Some(address) => Some(TcpListener::bind(address).await.map_err(|error| {
                format!("admin.tls_listen = {address}: {error}; another program may have the port")
            })?),
            None => None,
        };
        let certificate = tls.as_ref().map(|_| AdminCertificate::open(config)).transpose()?;
        let (administrators, tokens) = (table(config, &node, TABLES[0])?, table(config, &node, TABLES[1])?);
        let accounts = Arc::new(Accounts::new(administrators, tokens));
        let state = State {
            config: config.clone(),
            logins: Logins::open(&config.data, accounts.clone())?,
            accounts,
            directory_logins: Default::default(),
            tenants: Tenants::open(&config.data, node.clone().map(|node| node as _))?,
            changing_tenants: tokio::sync::Mutex::default(),
            events: EventLog::new(&config.data),
            sinks: Sinks::new(table(config, &node, sinks::TABLE)?),
            certificate,
            alerts: monitor::Active::default(),
            history: performance::History::default(),
            peers: node.map(Peers::new),
        };
        if let (Some(listener), Some(certificate)) = (&tls, &state.certificate) {
            let (address, fingerprint) =
                (crate::interfaces::reachable(listener.local_addr()?), certificate.fingerprint());
            tracing::info!("administration at https://{address}, certificate SHA-256 {fingerprint}");
        }
        telemetry::record_metrics();
        Ok(Management { state: Arc::new(state), tls })
    }

    pub(crate) fn tenants(&self) -> Arc<Tenants> {
        self.state.tenants.clone()
    }

    /// Serves `control` on `doors` and runs the monitor, until `stop`.
    pub(crate) async fn serve<C: Control>(
        self,
        doors: AdminDoors,
        control: Arc<C>,
        stop: impl Future<Output = ()> + Send,
    ) -> io::Result<()> {
        let Management { state, tls } = self;
        let daemon = Daemon(Arc::new(move |call: ControlCall| {
            let control = control.clone();
            Box::pin(async move { call.run(&*control).await })
        }));
        let mut doors = doors.with_gate(state.clone()).with_tenants(state.tenants.clone());
        if let Some((listener, certificate)) = tls.zip(state.certificate.as_ref()) {
            let in_force = certificate.in_force.clone();
            doors = doors.with_tls(listener, move || in_force.acceptor());
        }
        let _service = state.peers.as_ref().map(|peers| peers.serve(state.clone()));
        let front = Front { state: state.clone(), daemon };
        let mut background = JoinSet::new();
        background.spawn(monitor::run(front.clone()));
        background.spawn(directory_logins::review(front.clone()));
        background.spawn(performance::run(state.clone()));
        background.spawn(async move { state.sinks.deliver().await });
        let stop = async move {
            stop.await;
            // Before the file system closes, which would look like a failure.
            background.shutdown().await;
        };
        doors.serve(Arc::new(front), stop).await
    }
}

fn table<R: Clone + PartialEq + Serialize + DeserializeOwned + Send + 'static>(
    config: &Config,
    node: &Option<Arc<ClusterNode>>,
    name: &'static str,
) -> Result<Arc<Table<R>>, TableError> {
    match node {
        Some(node) => Table::replicated(node.clone(), table_file::format(name), Vec::new()),
        None => table_file::open(&config.data, name, Vec::new()),
    }
}

fn not_found(what: &str, name: &str) -> ControlError {
    ControlError::new(ErrorKind::NotFound, format!("there is no {what} {name:?}"))
}

fn failed(why: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::Failed, why.to_string())
}

/// The rule for the names of administrators, tokens and sinks.
pub(crate) fn check_name(name: &str) -> Result<(), ControlError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    if name.len() <= NAME_BYTES_MAX && name.chars().all(is_allowed) && name.starts_with(char::is_alphanumeric)
    {
        return Ok(());
    }
    Err(invalid(format!(
        "a name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, \".\", \"_\", \"-\" or \"@\", and begins with a letter or digit"
    )))
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

impl State {
    fn node(&self) -> Option<&Arc<ClusterNode>> {
        self.peers.as_ref().map(|peers| &peers.node)
    }

    /// Seconds since 1970, by the cluster's clock.
    fn now(&self) -> i64 {
        self.now_us().div_euclid(1_000_000)
    }

    fn now_us(&self) -> i64 {
        use env::Clock;
        let time = self.node().map_or_else(|| env::SystemClock::new().now(), |node| node.clock().now());
        time.seconds * 1_000_000 + i64::from(time.nanoseconds / 1000)
    }

    async fn log(&self, event: Event) {
        let event = Event { node: self.node().map(|node| node.id()), time: self.now(), ..event };
        self.events.append(self.now_us(), event).await;
    }

    /// The answers of the other nodes, and the nodes that gave none.
    async fn ask_others<T: DeserializeOwned>(&self, question: Question) -> (Vec<T>, Vec<u32>) {
        match &self.peers {
            Some(peers) => peers.ask_all(question).await,
            None => (Vec::new(), Vec::new()),
        }
    }
}

impl Gate for State {
    fn token(&self, secret: &str) -> Option<Session> {
        self.accounts.token_holder(secret, admin::unix_now())
    }

    fn session(&self, secret: &str) -> Option<Session> {
        let now = admin::unix_now();
        self.logins
            .session_holder(secret, now)
            .or_else(|| self.directory_logins.session_holder(secret, now, &self.tenants))
    }

    fn record(&self, mut event: Event) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        // People type their password into the name field.
        if event.action.ends_with("login")
            && self.accounts.find(&event.actor).is_none()
            && !self.directory_logins.knows(&event.actor)
        {
            event.actor = "(unknown)".to_owned();
        }
        if event.error.is_none() {
            self.alerts.check_soon();
        }
        Box::pin(self.log(event))
    }
}

impl Control for Front {
    fn otherwise(&self, call: ControlCall) -> Answer<'_> {
        Box::pin(async move {
            version_gate::check(&self.daemon, &call).await?;
            if let ControlCall::filesystem_create { request: admin::CreateFilesystem { name, .. } }
            | ControlCall::snapshot_clone { name, .. } = &call
            {
                self.check_filesystem_count(name).await?;
            }
            if let ControlCall::snapshot_clone { name, .. } = &call {
                self.check_room_for_clone(name).await?;
            }
            self.daemon.otherwise(call).await
        })
    }

    async fn status(&self) -> Result<admin::Status, ControlError> {
        let status = self.daemon.status().await?;
        self.state.alerts.observe(status.health);
        Ok(admin::Status { alerts: self.state.alerts.list(), ..status })
    }

    async fn login_state(&self) -> Result<admin::LoginState, ControlError> {
        Ok(admin::LoginState { first_login: !self.state.accounts.has_admin() })
    }

    async fn login(&self, request: admin::Login) -> Result<Session, ControlError> {
        if request.name.contains(['@', '\\']) && self.state.accounts.find(&request.name).is_none() {
            return self.state.directory_logins.login(self, request).await;
        }
        self.state.logins.login(request).await
    }

    async fn first_login(&self, request: admin::FirstLogin) -> Result<Session, ControlError> {
        self.state.logins.first_login(request).await
    }

    async fn logout(&self) -> Result<(), ControlError> {
        match admin::caller().and_then(|caller| caller.cookie) {
            Some(secret) => {
                self.state.directory_logins.logout(&secret);
                self.state.logins.logout(&secret).await
            }
            None => Ok(()),
        }
    }

    async fn session(&self) -> Result<Session, ControlError> {
        admin::caller()
            .map(|caller| Session { cookie: None, ..caller })
            .ok_or_else(|| failed("there is no caller"))
    }

    async fn session_set_password(&self, request: admin::ChangePassword) -> Result<(), ControlError> {
        let caller = admin::caller().filter(|caller| caller.cookie.is_some());
        let caller = caller.ok_or_else(|| conflict("a token has no password; use `plexus admin set`"))?;
        if self
            .state
            .directory_logins
            .session_holder(
                caller.cookie.as_deref().unwrap_or_default(),
                admin::unix_now(),
                &self.state.tenants,
            )
            .is_some()
        {
            return Err(conflict("the password of a directory user is changed in the directory"));
        }
        self.state.logins.change_password(caller.name, request).await
    }

    async fn tenants(&self) -> Result<admin::Tenants, ControlError> {
        Ok(admin::Tenants { tenants: self.list_tenants().await? })
    }

    async fn tenant(&self) -> Result<admin::TenantReport, ControlError> {
        self.describe_tenant(&admin::tenant()?).await
    }

    async fn tenant_create(&self, request: admin::CreateTenant) -> Result<admin::TenantReport, ControlError> {
        self.create_tenant(request).await
    }

    async fn tenant_set(
        &self,
        name: String,
        request: admin::SetTenant,
    ) -> Result<admin::TenantReport, ControlError> {
        self.set_tenant(name, request).await
    }

    async fn tenant_delete(&self, name: String, force: bool, retained: bool) -> Result<(), ControlError> {
        self.delete_tenant(name, force, retained).await
    }

    async fn filesystem_delete(
        &self,
        request: admin::DeleteFilesystem,
    ) -> Result<admin::Removal, ControlError> {
        self.delete_filesystem(request).await
    }

    async fn all_quotas(&self) -> Result<admin::AllQuotas, ControlError> {
        self.visible_quotas().await
    }

    async fn addresses(&self) -> Result<admin::Addresses, ControlError> {
        self.list_addresses().await
    }

    async fn address_add(&self, request: admin::AddAddress) -> Result<admin::AddressReport, ControlError> {
        self.add_address(request).await
    }

    async fn address_remove(&self, ip: String) -> Result<(), ControlError> {
        self.remove_address(ip).await
    }

    async fn network(&self) -> Result<admin::NetworkReport, ControlError> {
        network::call(network::Request::Show).await
    }

    async fn network_set(&self, request: admin::SetNetwork) -> Result<admin::NetworkReport, ControlError> {
        network::set(self, request).await
    }

    async fn network_confirm(&self) -> Result<admin::NetworkReport, ControlError> {
        network::call(network::Request::Confirm).await
    }

    async fn network_undo(&self) -> Result<admin::NetworkReport, ControlError> {
        network::call(network::Request::Undo).await
    }

    async fn administrators(&self) -> Result<admin::Administrators, ControlError> {
        let mut administrators = self.state.accounts.list();
        administrators.iter_mut().for_each(|it| it.locked = self.state.logins.is_locked(&it.name));
        Ok(admin::Administrators { administrators })
    }

    async fn administrator_create(
        &self,
        request: admin::CreateAdministrator,
    ) -> Result<admin::Administrator, ControlError> {
        let created = self.state.accounts.create(request, false).await?;
        drop(self.state.logins.keep_first_password());
        self.state.logins.unlock(&created.name);
        Ok(created.report())
    }

    async fn administrator_set(
        &self,
        name: String,
        request: admin::SetAdministrator,
    ) -> Result<(), ControlError> {
        self.state.accounts.set(name.clone(), request).await?;
        self.state.logins.unlock(&name);
        Ok(())
    }

    async fn administrator_delete(&self, name: String) -> Result<(), ControlError> {
        self.state.accounts.delete(name).await
    }

    async fn api_tokens(&self) -> Result<admin::ApiTokens, ControlError> {
        Ok(admin::ApiTokens { tokens: self.state.accounts.tokens() })
    }

    async fn api_token_create(
        &self,
        request: admin::CreateApiToken,
    ) -> Result<admin::ApiToken, ControlError> {
        self.state.accounts.create_token(request).await
    }

    async fn api_token_revoke(&self, name: String) -> Result<(), ControlError> {
        self.state.accounts.revoke_token(name).await
    }

    async fn events(&self, limit: Option<u32>) -> Result<admin::Events, ControlError> {
        let limit = limit.unwrap_or(event_log::LIMIT_DEFAULT).min(event_log::LIMIT_MAX) as usize;
        let (mut all, unreachable) = self.state.ask_others(Question::Events { limit }).await;
        all.push(self.state.events.newest(limit).await?);
        let events = event_log::merge(all, limit).into_iter().map(|entry| entry.event).collect();
        Ok(admin::Events { events, unreachable })
    }

    async fn alerts(&self) -> Result<admin::Alerts, ControlError> {
        Ok(admin::Alerts { alerts: self.state.alerts.list() })
    }

    async fn alert_sinks(&self) -> Result<admin::AlertSinks, ControlError> {
        Ok(admin::AlertSinks { sinks: self.state.sinks.list() })
    }

    async fn alert_sink_set(&self, request: admin::SetAlertSink) -> Result<(), ControlError> {
        self.state.sinks.set(request).await
    }

    async fn alert_sink_remove(&self, name: String) -> Result<(), ControlError> {
        self.state.sinks.remove(name).await
    }

    async fn alert_sink_test(&self, name: String) -> Result<admin::Delivery, ControlError> {
        self.state.sinks.test(&name).await
    }

    async fn performance(&self, seconds: Option<u32>) -> Result<admin::Performance, ControlError> {
        let seconds = seconds.unwrap_or(performance::SECONDS_DEFAULT);
        let (others, unreachable) = self.state.ask_others(Question::Performance { seconds }).await;
        Ok(admin::Performance {
            unreachable,
            ..performance::merge(self.state.history.recent(seconds), others)
        })
    }

    async fn metrics(&self) -> Result<admin::Download, ControlError> {
        let content_type = "text/plain; version=0.0.4; charset=utf-8".to_owned();
        Ok(admin::Download { file_name: None, content_type, content: gauges::render(self).await })
    }

    async fn backup(&self) -> Result<admin::Backup, ControlError> {
        backup::create(self).await
    }

    async fn restore(&self, backup: admin::Backup) -> Result<admin::Restored, ControlError> {
        backup::restore(self, backup).await
    }

    async fn support_bundle(&self) -> Result<admin::Download, ControlError> {
        bundle::create(self).await
    }
}
