//! Kerberos settings: imported keys, mapping rules and the NFSv4 domain.

use crate::table::{Format, Table, TableError};
use crate::table_file;
use admin::errors::invalid;
use admin::{ControlError, ErrorKind, ImportKeytab, KerberosKey, KerberosReport, KerberosRule, SetKerberos};
use control::documents::Documents;
use identity::LocalUsers;
use kerberos::{Kerberos, Rule, ServiceKey};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use types::Feature;

pub(crate) const NAME: &str = "kerberos";
const KEYS_MAX: usize = 1000;
const RULES_MAX: usize = 2000;
const NAME_BYTES_MAX: usize = 255;
/// Values of `nfs_domain` that are no domain.
const AUTO: &str = "auto";
const NONE: &str = "none";

/// Format: docs/formats/kerberos.md.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Row {
    Key {
        realm: String,
        components: Vec<String>,
        version: u32,
        enctype: u16,
        key: Vec<u8>,
    },
    Rule {
        principal: String,
        user: Option<String>,
        /// Only in version 2.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pin: Option<identity::Pin>,
    },
    NfsDomain(String),
}

impl Row {
    fn of_key(key: ServiceKey) -> Row {
        let ServiceKey { realm, components, version, enctype, key } = key;
        Row::Key { realm, components, version, enctype, key }
    }

    fn is_key_of(&self, principal: &str) -> bool {
        matches!(self, Row::Key { realm, components, .. } if format!("{}@{realm}", components.join("/")) == principal)
    }

    fn is_rule_for(&self, wanted: &str) -> bool {
        matches!(self, Row::Rule { principal, .. } if principal == wanted)
    }
}

/// Version 2 is written only while a row needs it.
fn format() -> Format<Row> {
    Format {
        encode: |name, rows: &[Row]| {
            let has_pins = rows.iter().any(|row| matches!(row, Row::Rule { pin: Some(_), .. }));
            table_file::encode_as(name, if has_pins { 2 } else { 1 }, rows)
        },
        decode: |name, text| table_file::decode_up_to(name, 2, text),
        ..table_file::format(NAME)
    }
}

fn settings(rows: &[Row]) -> kerberos::Settings {
    let mut settings = kerberos::Settings::default();
    for row in rows.iter().cloned() {
        match row {
            Row::Key { realm, components, version, enctype, key } => {
                settings.keys.push(ServiceKey { realm, components, version, enctype, key });
            }
            Row::Rule { principal, user, pin } => settings.rules.push(Rule { principal, user, pin }),
            Row::NfsDomain(domain) => settings.nfs_domain = Some(domain),
        }
    }
    settings
}

/// The stored settings, and the service that obeys them.
pub struct KerberosStore {
    rows: Arc<Table<Row>>,
    /// The acceptor of tickets, for the protocol servers.
    pub service: Arc<Kerberos>,
}

impl KerberosStore {
    /// The settings of a single node.
    pub fn open(data: &Path, users: Arc<LocalUsers>) -> Result<KerberosStore, TableError> {
        Ok(KerberosStore::new(table_file::open_as(data, format(), Vec::new())?, users))
    }

    /// The settings of a cluster.
    pub fn replicated(
        documents: Arc<dyn Documents>,
        users: Arc<LocalUsers>,
    ) -> Result<KerberosStore, TableError> {
        Ok(KerberosStore::new(Table::replicated(documents, format(), Vec::new())?, users))
    }

    fn new(rows: Arc<Table<Row>>, users: Arc<LocalUsers>) -> KerberosStore {
        let service = Arc::new(Kerberos::new(users));
        let published = service.clone();
        rows.publish_to(move |rows| published.configure(settings(rows)));
        KerberosStore { rows, service }
    }

    /// Puts the changes of other nodes in force.
    pub fn refresh(&self) {
        self.rows.refresh();
    }

    /// The settings, without secrets.
    pub fn report(&self) -> KerberosReport {
        self.refresh();
        let (settings, account) =
            (self.service.settings(), self.service.users().directory().machine_account());
        let key = |key: &ServiceKey| KerberosKey {
            principal: key.principal(),
            version: key.version,
            encryption_type: key.enctype_name().unwrap_or("unknown").to_owned(),
        };
        let rule = |rule: &Rule| KerberosRule { principal: rule.principal.clone(), user: rule.user.clone() };
        let has_keys = !settings.keys.is_empty() || account.is_some();
        KerberosReport {
            enabled: self.service.is_offered(),
            problem: has_keys.then(Kerberos::check_library).and_then(Result::err),
            machine_principals: account.map(|account| account.principals.clone()).unwrap_or_default(),
            keys: settings.keys.iter().map(key).collect(),
            rules: settings.rules.iter().map(rule).collect(),
            nfs_domain: settings
                .nfs_domain
                .as_deref()
                .map_or(AUTO, |it| if it.is_empty() { NONE } else { it })
                .into(),
            nfs_domain_in_use: self.service.nfs_domain(),
        }
    }

    /// The file's keys replace all earlier ones of the same principals.
    pub async fn import(&self, request: ImportKeytab) -> Result<KerberosReport, ControlError> {
        let file = base64_simd::STANDARD.decode_to_vec(&request.keytab.0).ok();
        let mut keys = file.and_then(|file| kerberos::read_keytab(&file)).ok_or_else(|| {
            invalid("this is no keytab, or a damaged one; `ktadd` of kadmin and `ktpass` write such files")
        })?;
        keys.retain(|key| key.enctype_name().is_some());
        if keys.is_empty() {
            return Err(invalid("the keytab has no AES key, and other types are not accepted"));
        }
        if keys.len() > KEYS_MAX || keys.iter().any(|key| key.principal().len() > NAME_BYTES_MAX) {
            return Err(invalid(format!(
                "a keytab has at most {KEYS_MAX} keys, with names of {NAME_BYTES_MAX} bytes"
            )));
        }
        Kerberos::check_library().map_err(|why| ControlError::new(ErrorKind::Conflict, why))?;
        let principals: Vec<String> = keys.iter().map(ServiceKey::principal).collect();
        let is_replaced = move |row: &Row| principals.iter().any(|principal| row.is_key_of(principal));
        self.replace(is_replaced, keys.into_iter().map(Row::of_key).collect()).await?;
        Ok(self.report())
    }

    /// Removes the imported keys of a principal.
    pub async fn remove_keys(&self, principal: String) -> Result<(), ControlError> {
        let missing = format!("no key of {principal} was imported");
        self.remove(move |row| row.is_key_of(&principal), missing).await
    }

    /// Adds a rule, or replaces the one for the same principal.
    pub async fn map(&self, rule: KerberosRule, cluster_version: u32) -> Result<(), ControlError> {
        let KerberosRule { principal, user } = rule;
        let (name, realm) = principal.split_once('@').unwrap_or_default();
        let is_part =
            |part: &str| !part.is_empty() && !part.contains(|c: char| c.is_control() || "*@\\".contains(c));
        if principal.len() > NAME_BYTES_MAX || !is_part(realm) || !(name == "*" || is_part(name)) {
            return Err(invalid("a principal is NAME@REALM or *@REALM, such as ann@EXAMPLE.COM"));
        }
        let users = self.service.users();
        match &user {
            None if name != "*" => return Err(invalid(format!("specify the user that {principal} is"))),
            None => {}
            Some(user) => {
                let exists = match users.get(user) {
                    None if user.contains('@') => {
                        let found =
                            users.directory().user(user).await.map_err(crate::directories::unavailable)?;
                        found.is_some_and(|found| found.has_entry())
                    }
                    local => local.is_some(),
                };
                if !exists {
                    return Err(ControlError::new(ErrorKind::NotFound, format!("there is no user {user:?}")));
                }
            }
        }
        let pin = match user.as_deref().filter(|_| Feature::PinnedAccounts.is_in(cluster_version)) {
            Some(user) => users.pin(user, false).await.map_err(crate::directories::unavailable)?,
            None => None,
        };
        let row = Row::Rule { principal: principal.clone(), user, pin };
        self.replace(move |row| row.is_rule_for(&principal), vec![row]).await
    }

    /// Pins the directory's users in the rules from before [`Feature::PinnedAccounts`].
    #[env::boxed]
    pub async fn pin_accounts(&self) -> Result<(), ControlError> {
        for old in self.rows.rows() {
            if let Row::Rule { principal, user: Some(user), pin: None } = old.clone()
                && let Ok(pin @ Some(_)) = self.service.users().pin(&user, false).await
            {
                self.rows.replace_row(old, Row::Rule { principal, user: Some(user), pin }).await?;
            }
        }
        Ok(())
    }

    /// Makes the rules for a local user map to no user. Without its rule, a principal could match that of its realm.
    pub async fn retire_user(&self, name: String) -> Result<(), ControlError> {
        let retire = move |row: &mut Row| {
            if let Row::Rule { user: Some(user), pin: None, .. } = row
                && identity::same_name(user, &name)
            {
                *user = identity::tombstone(user);
            }
        };
        self.rows.update_each(retire).await
    }

    /// Removes the rule for a principal.
    pub async fn unmap(&self, principal: String) -> Result<(), ControlError> {
        let missing = format!("there is no rule for {principal}");
        self.remove(move |row| row.is_rule_for(&principal), missing).await
    }

    /// Sets the NFSv4 domain.
    pub async fn set(&self, request: SetKerberos) -> Result<(), ControlError> {
        let domain = request.nfs_domain.to_ascii_lowercase();
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
        if !(1..=NAME_BYTES_MAX).contains(&domain.len()) || !domain.chars().all(is_allowed) {
            return Err(invalid(format!("the NFS domain is a name such as example.com, {AUTO} or {NONE}")));
        }
        let rows = match &*domain {
            AUTO => Vec::new(),
            NONE => vec![Row::NfsDomain(String::new())],
            _ => vec![Row::NfsDomain(domain)],
        };
        self.replace(|row| matches!(row, Row::NfsDomain(_)), rows).await
    }

    async fn replace(
        &self,
        is_old: impl Fn(&Row) -> bool + Send + 'static,
        new: Vec<Row>,
    ) -> Result<(), ControlError> {
        let change = move |rows: &mut Vec<Row>| {
            rows.retain(|row| !is_old(row));
            rows.extend_from_slice(&new);
            rows.sort();
            rows.dedup();
            let settings = settings(rows);
            if settings.keys.len() > KEYS_MAX || settings.rules.len() > RULES_MAX {
                let why = format!("there can be at most {KEYS_MAX} keys and {RULES_MAX} rules");
                return Err(ControlError::new(ErrorKind::Conflict, why));
            }
            Ok(())
        };
        self.rows.update(change).await
    }

    async fn remove(
        &self,
        is_old: impl Fn(&Row) -> bool + Send + 'static,
        missing: String,
    ) -> Result<(), ControlError> {
        let change = move |rows: &mut Vec<Row>| match rows.extract_if(.., |row| is_old(row)).count() {
            0 => Err(ControlError::new(ErrorKind::NotFound, missing.clone())),
            _ => Ok(()),
        };
        self.rows.update(change).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_frozen() {
        const TEXT: &str = concat!(
            "plexus-kerberos 1 7c7691fd\n",
            r#"[{"key":{"realm":"R","components":["nfs","nas"],"version":2,"enctype":17,"key":[1,2]}},"#,
            r#"{"rule":{"principal":"*@R","user":null}},{"rule":{"principal":"a@R","user":"ann"}},"#,
            r#"{"nfs_domain":"example.com"}]"#,
            "\n"
        );
        let format = table_file::format::<Row>(NAME);
        let rows = (format.decode)(NAME, TEXT).unwrap();
        assert_eq!((format.encode)(NAME, &rows).unwrap(), TEXT);
        let read = settings(&rows);
        assert_eq!((read.keys[0].principal(), read.rules.len()), ("nfs/nas@R".to_owned(), 2));
        assert_eq!(read.nfs_domain.as_deref(), Some("example.com"));
    }
}
