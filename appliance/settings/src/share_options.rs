//! The options of an SMB share: their stored form and their validation.

use admin::{ControlError, ErrorKind, SetShare};
use serde::{Deserialize, Serialize};
use serve::{ClientRule, ShareOptions};

/// Entries in each list.
const ENTRIES_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 256;

/// As stored. Format: docs/formats/users-and-shares.md.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredOptions {
    users: Vec<String>,
    groups: Vec<String>,
    clients: Vec<String>,
    hidden: bool,
    require_encryption: bool,
    access_based_enumeration: bool,
    guest: bool,
    time_machine: bool,
    continuously_available: bool,
}

impl StoredOptions {
    pub(crate) fn is_default(&self) -> bool {
        *self == StoredOptions::default()
    }

    /// These options with the changes of `request`.
    pub(crate) fn changed_by(&self, request: &SetShare) -> Result<StoredOptions, ControlError> {
        let invalid = |message: String| ControlError::new(ErrorKind::Invalid, message);
        let list = |what: &str, new: &Option<Vec<String>>, old: &[String]| {
            let entries = new.as_deref().unwrap_or(old);
            let is_bad = |text: &String| {
                !(1..=NAME_BYTES_MAX).contains(&text.len())
                    || text.contains(|c: char| c.is_control() || c == ',')
            };
            if entries.len() > ENTRIES_MAX || entries.iter().any(is_bad) {
                return Err(invalid(format!(
                    "a share has at most {ENTRIES_MAX} {what}, each of 1 to {NAME_BYTES_MAX} bytes without commas or \
                     control characters"
                )));
            }
            Ok(entries.to_vec())
        };
        let clients = list("clients", &request.clients, &self.clients)?;
        if let Some(bad) = clients.iter().find(|rule| rule.parse::<ClientRule>().is_err()) {
            return Err(invalid(format!(
                "{bad:?} is no client: give an address, a network like 10.0.0.0/8, or *"
            )));
        }
        Ok(StoredOptions {
            users: list("users", &request.users, &self.users)?,
            groups: list("groups", &request.groups, &self.groups)?,
            clients,
            hidden: request.hidden.unwrap_or(self.hidden),
            require_encryption: request.require_encryption.unwrap_or(self.require_encryption),
            access_based_enumeration: request
                .access_based_enumeration
                .unwrap_or(self.access_based_enumeration),
            guest: request.guest.unwrap_or(self.guest),
            time_machine: request.time_machine.unwrap_or(self.time_machine),
            continuously_available: request.continuously_available.unwrap_or(self.continuously_available),
        })
    }

    /// `None` if a client rule cannot be read: leaving it out could admit everybody.
    pub(crate) fn in_force(&self) -> Option<ShareOptions> {
        Some(ShareOptions {
            users: self.users.clone(),
            groups: self.groups.clone(),
            clients: self.clients.iter().map(|rule| rule.parse().ok()).collect::<Option<_>>()?,
            hidden: self.hidden,
            require_encryption: self.require_encryption,
            access_based_enumeration: self.access_based_enumeration,
            guest: self.guest,
            time_machine: self.time_machine,
            continuously_available: self.continuously_available,
        })
    }
}
