//! The options of one node: its configuration file together with the cluster's table of settings.
//!
//! The parts of the daemon that can change while it runs register as a [`Follower`]. The management calls
//! [`NodeOptions::apply`] after each change, and periodically, which retries what has failed and ends a trial.

mod row;

pub use config::setting::Problems;
pub use row::{Certificate, Row, TRIAL_SECONDS_MAX, Trial, Values};

use crate::table::{Table, TableError};
use crate::table_file;
use admin::{NodeSetting, SettingSource, TlsService};
use config::{Config, setting};
use control::documents::Documents;
use env::Clock;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// The name of the table.
pub const TABLE: &str = "settings";

/// What a node is to run with.
pub struct Effective {
    /// Its options.
    pub config: Config,
    /// The uploaded certificates that its file does not override.
    pub certificates: BTreeMap<TlsService, Certificate>,
}

/// A part of the daemon that obeys settings while it runs.
#[env::boxed]
pub trait Follower: Send + Sync {
    /// What [`Follower::apply`] would fail to do. It changes nothing.
    fn check(&self, wanted: &Effective) -> Problems;
    /// Puts in force what differs from `wanted`, and returns what has failed.
    async fn apply(&self, wanted: &Effective) -> Problems;
}

/// The file, the table and the followers.
pub struct NodeOptions {
    /// It has one row, or none.
    pub table: Arc<Table<Row>>,
    /// The configuration without the settings.
    file: Mutex<Config>,
    /// The options with which the file overrides settings.
    given: Vec<&'static str>,
    /// The configuration with the settings, as the daemon was started.
    started: Config,
    clock: Arc<dyn Clock>,
    followers: Mutex<Vec<Weak<dyn Follower>>>,
    applying: tokio::sync::Mutex<()>,
    /// Those of the last [`NodeOptions::apply`].
    problems: Mutex<Problems>,
    restart: Notify,
}

impl NodeOptions {
    /// Loads the table, from `documents` or else from the data directory, and adds the settings to `config`.
    pub fn open(
        config: &mut Config,
        given: Vec<&'static str>,
        documents: Option<Arc<dyn Documents>>,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<NodeOptions>, TableError> {
        let table: Arc<Table<Row>> = match documents {
            Some(documents) => Table::replicated(documents, table_file::format(TABLE), Vec::new())?,
            None => table_file::open(&config.data, TABLE, Vec::new())?,
        };
        let row = table.rows().pop().unwrap_or_default();
        let (started, _) = config.with_settings(&row.values_at(clock.latest().seconds).options, &given);
        Ok(Arc::new(NodeOptions {
            table,
            file: Mutex::new(std::mem::replace(config, started.clone())),
            given,
            started,
            clock,
            followers: Mutex::default(),
            applying: tokio::sync::Mutex::default(),
            problems: Mutex::default(),
            restart: Notify::new(),
        }))
    }

    /// The stored settings.
    pub fn row(&self) -> Row {
        self.table.rows().pop().unwrap_or_default()
    }

    /// The time by which trials end, in seconds since 1970. After an outage, the nodes' steady times differ.
    pub fn now(&self) -> i64 {
        self.clock.latest().seconds
    }

    /// The settings that apply now.
    pub fn values(&self) -> Values {
        self.row().values_at(self.now()).clone()
    }

    /// The configuration without the settings.
    pub fn file(&self) -> Config {
        self.file.lock().clone()
    }

    /// Takes over the paths of the S3 certificate from a file that was read again.
    pub fn reload(&self, read: &Config) {
        let mut file = self.file.lock();
        file.s3_tls_certificate.clone_from(&read.s3_tls_certificate);
        file.s3_tls_key.clone_from(&read.s3_tls_key);
    }

    /// What this node is to run with now.
    pub fn effective(&self) -> Effective {
        self.combine(&self.values()).0
    }

    fn combine(&self, values: &Values) -> (Effective, Problems) {
        let (config, problems) = self.file.lock().with_settings(&values.options, &self.given);
        let mut certificates = values.certificates.clone();
        certificates.retain(|service, _| certificate_file(&config, *service).is_none());
        (Effective { config, certificates }, problems)
    }

    /// Where this node takes an option from.
    pub fn source(&self, name: &str) -> SettingSource {
        if self.given.contains(&name) {
            SettingSource::File
        } else if self.values().options.contains_key(name) {
            SettingSource::Cluster
        } else {
            SettingSource::Default
        }
    }

    /// Keeps `follower` up to date for as long as it exists.
    pub fn add_follower(&self, follower: &Arc<dyn Follower>) {
        self.followers.lock().push(Arc::downgrade(follower));
    }

    fn followers(&self) -> Vec<Arc<dyn Follower>> {
        self.followers.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Why this node could not run with these settings. Problems that it has already do not count, so that they
    /// block no other change.
    pub fn objection(&self, options: BTreeMap<String, String>) -> Option<String> {
        let problems_of = |values: &Values| {
            let (wanted, mut problems) = self.combine(values);
            self.followers().iter().for_each(|follower| problems.extend(follower.check(&wanted)));
            problems
        };
        let (old, new) = (problems_of(&self.values()), problems_of(&Values { options, ..Values::default() }));
        new.into_iter().find(|(name, why)| old.get(name) != Some(why)).map(|(_, why)| why)
    }

    /// Puts the current settings in force, and returns what has failed.
    #[env::boxed]
    pub async fn apply(&self) -> Problems {
        let _applying = self.applying.lock().await;
        let (wanted, mut problems) = self.combine(&self.values());
        for follower in self.followers() {
            problems.extend(follower.apply(&wanted).await);
        }
        let old = std::mem::replace(&mut *self.problems.lock(), problems.clone());
        for (name, why) in &problems {
            if old.get(name) != Some(why) {
                tracing::error!("a setting is not in force, and is tried again: {why}");
            }
        }
        problems
    }

    /// What failed when the settings were last applied.
    pub fn problems(&self) -> Problems {
        self.problems.lock().clone()
    }

    /// The state of each setting on this node, whose id is `node`.
    pub fn report(&self, node: Option<u32>) -> BTreeMap<String, NodeSetting> {
        let (config, problems, mut report) = (self.effective().config, self.problems(), BTreeMap::new());
        for spec in setting::all() {
            let value = spec.text(if spec.is_live() { &config } else { &self.started });
            let after_restart = Some(spec.text(&config)).filter(|wanted| *wanted != value);
            let (source, problem) = (self.source(spec.key), problems.get(spec.key).cloned());
            report.insert(spec.key.to_owned(), NodeSetting { node, value, source, after_restart, problem });
        }
        report
    }

    /// Asks the daemon to drain and start again.
    pub fn request_restart(&self) {
        self.restart.notify_one();
    }

    /// Completes after [`NodeOptions::request_restart`].
    pub async fn restart_requested(&self) {
        self.restart.notified().await;
    }
}

/// The certificate that a node's file names for `service`.
pub fn certificate_file(config: &Config, service: TlsService) -> Option<&std::path::Path> {
    match service {
        TlsService::Admin => config.admin_tls_certificate.as_deref(),
        TlsService::S3 => config.s3_tls_certificate.as_deref(),
    }
}

/// The entry of [`Problems`] for a listener that could not be opened, if `outcome` is an error.
pub fn listen_problem(
    name: &str,
    address: Option<std::net::SocketAddr>,
    outcome: std::io::Result<()>,
) -> Option<(String, String)> {
    let (address, error) = (address?, outcome.err()?);
    let hint = match error.kind() {
        std::io::ErrorKind::AddrNotAvailable => "the node has no such address, and 0.0.0.0 stands for all",
        std::io::ErrorKind::PermissionDenied => "a port below 1024 needs CAP_NET_BIND_SERVICE",
        _ => "another program may have the port",
    };
    Some((name.to_owned(), format!("{name} = {address}: {error}; {hint}")))
}
