//! The joined LDAP or Active Directory domain: its stored settings, and the service that puts them in force.

mod cache_file;
mod join;
mod keeper;
mod policy;
mod users;

use crate::table::{Table, TableError};
use crate::table_file;
use admin::errors::invalid;
use admin::{
    ControlError, DirectoryKind, DirectoryReport, DirectoryStatus, DirectoryTest, ErrorKind, GroupRole, Role,
};
use control::documents::Documents;
use directory::{Account, Membership, Service};
use env::SystemRandom;
use identity::{Directory, DirectorySource};
use keeper::Keeper;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use tokio::runtime::Handle;

/// The table's name.
pub const NAME: &str = "directory";

/// The table has at most one. Format: docs/formats/directory.md.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    membership: Membership,
    roles: Vec<RoleRow>,
}

/// The role goes by the id, so a group that takes over the name gets nothing.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RoleRow {
    group: String,
    gid: u32,
    role: Role,
    /// Needs `Feature::PinnedAccounts`. Without it the gid alone decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pin: Option<identity::Pin>,
}

/// The directory of one tenant.
pub struct DirectoryStore {
    rows: Arc<Table<Row>>,
    directory: Arc<Directory>,
    running: Arc<Mutex<Option<Keeper>>>,
    /// Held during a join or leave on this node.
    changing: tokio::sync::Mutex<()>,
}

fn not_joined() -> ControlError {
    ControlError::new(ErrorKind::Conflict, "no directory is joined; see `plexus directory join`")
}

fn failure(error: directory::Error) -> ControlError {
    let kind = match error {
        // Not `Denied`, which would say that the administrator's own login has ended.
        directory::Error::Invalid(_) | directory::Error::Credentials(_) => ErrorKind::Invalid,
        directory::Error::Refused(_) | directory::Error::Unreachable(_) => ErrorKind::Conflict,
    };
    ControlError::new(kind, error.to_string())
}

/// For a lookup that cannot be answered.
pub fn unavailable(error: identity::Unavailable) -> ControlError {
    ControlError::new(ErrorKind::Unavailable, error.to_string())
}

/// The table of a backup, with the present passwords if it has the present computer account: the domain accepts no
/// older ones.
pub fn restored(present: &str, backup: &str) -> Result<String, ControlError> {
    let format = table_file::format::<Row>(NAME);
    let decode =
        |text: &str| (format.decode)(NAME, text).map_err(|_| invalid("the directory's table is damaged"));
    let (present, mut rows) = (decode(present)?, decode(backup)?);
    if let Some(newer) = present.first().and_then(|row| row.membership.machine())
        && let Some(Account::Machine(older)) = rows.first_mut().map(|row| &mut row.membership.account)
        && older.domain_sid == newer.domain_sid
        && older.name == newer.name
    {
        older.clone_from(newer);
    }
    (format.encode)(NAME, &rows)
}

impl DirectoryStore {
    pub(crate) fn open(data: &Path, directory: Arc<Directory>) -> Result<DirectoryStore, TableError> {
        Ok(DirectoryStore::new(table_file::open(data, NAME, Vec::new())?, directory))
    }

    pub(crate) fn replicated(
        documents: Arc<dyn Documents>,
        directory: Arc<Directory>,
    ) -> Result<DirectoryStore, TableError> {
        Ok(DirectoryStore::new(
            Table::replicated(documents, table_file::format(NAME), Vec::new())?,
            directory,
        ))
    }

    fn new(rows: Arc<Table<Row>>, directory: Arc<Directory>) -> DirectoryStore {
        let store = DirectoryStore {
            rows,
            directory,
            running: Arc::default(),
            changing: tokio::sync::Mutex::default(),
        };
        let (table, directory, running) =
            (Arc::downgrade(&store.rows), store.directory.clone(), store.running.clone());
        let (runtime, place) = (Handle::try_current().ok(), store.rows.stored_name());
        store.rows.publish_to(move |rows| {
            let (membership, mut running) = (rows.first().map(|row| &row.membership), running.lock());
            if running.as_ref().zip(membership).is_some_and(|(keeper, new)| keeper.service.update(new)) {
                return;
            }
            let service = membership.and_then(|membership| {
                let service = Service::new(membership.clone(), Arc::new(SystemRandom));
                service
                    .inspect_err(|error| tracing::error!("the directory's settings cannot be used: {error}"))
                    .ok()
            });
            directory.replace(service.clone().map(|service| Arc::new(service) as Arc<dyn DirectorySource>));
            // The old keeper clears its alerts first.
            *running = None;
            *running = service
                .zip(runtime.as_ref())
                .map(|(service, runtime)| Keeper::start(service, table.clone(), &place, runtime));
        });
        store
    }

    /// Puts the changes of other nodes in force.
    pub(crate) fn refresh(&self) {
        self.rows.refresh();
    }

    fn row(&self) -> Option<Row> {
        self.rows.rows().into_iter().next()
    }

    fn service(&self) -> Result<Service, ControlError> {
        self.refresh();
        self.running.lock().as_ref().map(|keeper| keeper.service.clone()).ok_or_else(not_joined)
    }

    /// The joined domain, and whether this node reaches it.
    pub fn status(&self) -> DirectoryStatus {
        let report = |Row { membership, roles }: Row| {
            let health = self.service().map(|service| service.health());
            let (machine, site) = (membership.machine(), &membership.site);
            DirectoryReport {
                domain: site.domain.clone(),
                kind: if machine.is_some() { DirectoryKind::ActiveDirectory } else { DirectoryKind::Ldap },
                base: site.base.clone(),
                servers: site.servers.clone(),
                transport: if site.sealed {
                    admin::DirectoryTransport::Kerberos
                } else {
                    admin::DirectoryTransport::Tls
                },
                follow_referrals: site.referrals,
                id_mapping: join::mapping_text(membership.mapping),
                cache_seconds: membership.cache_seconds,
                account: match &membership.account {
                    Account::Anonymous => None,
                    Account::Reader { dn, .. } => Some(dn.clone()),
                    Account::Machine(machine) => Some(format!("{}$", machine.name)),
                },
                hosts: machine.map(|machine| machine.hosts.clone()).unwrap_or_default(),
                password_changed: machine.map(|machine| machine.rotated),
                server: health.as_ref().ok().and_then(|health| health.server.clone()),
                outage: health
                    .map_or(Some("its settings cannot be used; see the log".to_owned()), |health| {
                        health.outage
                    }),
                roles: roles
                    .into_iter()
                    .map(|RoleRow { group, role, .. }| GroupRole { group, role })
                    .collect(),
            }
        };
        DirectoryStatus { directory: self.row().map(report), warnings: Vec::new() }
    }

    /// Connects to each server of the domain.
    #[env::boxed]
    pub async fn test(&self) -> Result<DirectoryTest, ControlError> {
        let checks = self.service()?.test().await.map_err(failure)?;
        let report = |check: directory::ServerCheck| admin::DirectoryServerTest {
            server: check.server,
            error: check.error,
        };
        Ok(DirectoryTest { servers: checks.into_iter().map(report).collect() })
    }

    /// Changes the password of the computer account.
    #[env::boxed]
    pub async fn rotate(&self) -> Result<(), ControlError> {
        keeper::rotate(&self.service()?, &self.rows, true).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_site_of_format_8_is_frozen() {
        let text = r#"{"domain":"a","base":"dc=a","servers":[],"dns_servers":[],"authorities":null,"sealed":true,"referrals":true}"#;
        let site: directory::Site = serde_json::from_str(text).unwrap();
        assert!(site.sealed && site.referrals);
        assert_eq!(serde_json::to_string(&site).unwrap(), text);
    }

    #[test]
    fn the_rows_of_version_1_are_frozen() {
        let site = r#"{"domain":"corp.test","base":"dc=corp,dc=test","servers":["ldaps://dc"],"dns_servers":["192.0.2.1"],"authorities":null}"#;
        let machine = r#"{"machine":{"name":"NAS","hosts":["nas.corp.test"],"short_domain":"CORP","domain_sid":[1,2,3],"passwords":[[2,"new"],[1,"old"]],"rotating":true,"rotated":9}}"#;
        for (account, mapping) in [
            (machine, r#"{"rid":{"first":10000,"last":999999}}"#),
            (machine, r#""sssd""#),
            (r#"{"reader":{"dn":"uid=a","password":"b"}}"#, r#""rfc2307""#),
            (r#""anonymous""#, r#""rfc2307""#),
        ] {
            let row = format!(
                r#"{{"membership":{{"site":{site},"account":{account},"mapping":{mapping},"cache_seconds":60}},"roles":[{{"group":"it@corp.test","gid":7000,"role":"read_only"}}]}}"#
            );
            assert_eq!(serde_json::to_string(&serde_json::from_str::<Row>(&row).unwrap()).unwrap(), row);
        }
    }
}
