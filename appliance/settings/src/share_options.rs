//! The options of an SMB share: their stored form and their validation.

use admin::errors::invalid;
use admin::{ControlError, ErrorKind, SetShare};
use identity::{LocalUsers, Pin, Unavailable, is_tombstone, tombstone};
use serde::{Deserialize, Serialize};
use serve::{ClientRule, ShareOptions};
use std::collections::{BTreeMap, BTreeSet};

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
    /// Only in version 3 of the table.
    #[serde(default, skip_serializing_if = "Extended::is_default")]
    extended: Extended,
    /// Only in version 4. See [`pin_key`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pins: BTreeMap<String, Pin>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Extended {
    comment: String,
    read_list: Vec<String>,
    write_list: Vec<String>,
    force_group: String,
    create_mask: Option<u16>,
    directory_mask: Option<u16>,
    veto: Vec<String>,
    homes: bool,
    follow_links: bool,
    bypass_traverse: bool,
}

fn pin_key(name: &str, is_group: bool) -> String {
    if is_group { format!("@{name}") } else { name.to_owned() }
}

fn list(what: &str, new: &Option<Vec<String>>, old: &[String]) -> Result<Vec<String>, ControlError> {
    let entries = new.as_deref().unwrap_or(old);
    let is_bad = |text: &String| {
        !(1..=NAME_BYTES_MAX).contains(&text.len()) || text.contains(|c: char| c.is_control() || c == ',')
    };
    if entries.len() > ENTRIES_MAX || entries.iter().any(is_bad) {
        return Err(invalid(format!(
            "a share has at most {ENTRIES_MAX} {what}, each of 1 to {NAME_BYTES_MAX} bytes without commas or \
             control characters"
        )));
    }
    Ok(entries.to_vec())
}

fn text(what: &str, new: Option<&str>, old: &str) -> Result<String, ControlError> {
    let text = new.unwrap_or(old);
    if text.len() > NAME_BYTES_MAX || text.contains(char::is_control) {
        return Err(invalid(format!("{what} has at most {NAME_BYTES_MAX} bytes and no control characters")));
    }
    Ok(text.to_owned())
}

/// A mask must leave the bits `owner`, or users could not use what they create.
fn mask(new: Option<&str>, old: Option<u16>, owner: u16) -> Result<Option<u16>, ControlError> {
    match new {
        None => Ok(old),
        Some("") => Ok(None),
        Some(text) => match u16::from_str_radix(text, 8) {
            Ok(mask) if (owner..=0o777).contains(&mask) => Ok(Some(mask)),
            _ => Err(invalid(format!("{text:?} is no mask: give an octal number from {owner:04o} to 0777"))),
        },
    }
}

/// Fails unless the users and groups in the read list, write list and forced group of `request` exist. A mistyped name
/// in a read list would leave its user free to write. The names in `pins` are bound already, and may have been renamed.
pub(crate) async fn check_accounts(
    users: &LocalUsers,
    request: &SetShare,
    pins: &BTreeMap<String, Pin>,
) -> Result<(), ControlError> {
    for entries in [&request.read_list, &request.write_list] {
        for entry in entries.as_deref().unwrap_or_default() {
            match entry.strip_prefix('@') {
                _ if pins.contains_key(entry) => {}
                Some(group) if users.names_administrators(group) => {}
                Some(group) => check_account(users, group, true).await?,
                None => check_account(users, entry, false).await?,
            }
        }
    }
    match request.force_group.as_deref() {
        None | Some("") => Ok(()),
        Some(group) if pins.contains_key(&pin_key(group, true)) => Ok(()),
        Some(group) => check_account(users, group, true).await,
    }
}

async fn check_account(users: &LocalUsers, name: &str, is_group: bool) -> Result<(), ControlError> {
    let exists = match is_group {
        _ if is_tombstone(name) => Ok(true),
        true if users.group(name).is_some() || name.parse::<u32>().is_ok_and(|gid| gid != u32::MAX) => {
            Ok(true)
        }
        false if users.get(name).is_some() || name == "guest" => Ok(true),
        _ if !name.contains(['@', '\\']) => Ok(false),
        true => users.directory().group(name).await.map(|group| group.is_some()),
        false => users.directory().user(name).await.map(|user| user.is_some()),
    };
    let what = if is_group { "group" } else { "user" };
    match exists {
        Ok(true) => Ok(()),
        Ok(false) => {
            Err(invalid(format!("there is no {what} {name:?}; one of a directory needs its domain")))
        }
        Err(error) => {
            Err(ControlError::new(ErrorKind::Failed, format!("cannot look up {what} {name:?}: {error}")))
        }
    }
}

impl Extended {
    fn is_default(&self) -> bool {
        *self == Extended::default()
    }

    fn changed_by(&self, request: &SetShare) -> Result<Extended, ControlError> {
        let veto = list("veto patterns", &request.veto, &self.veto)?;
        if let Some(bad) = veto.iter().find(|pattern| pattern.contains(['/', '\\'])) {
            return Err(invalid(format!("{bad:?} is no veto pattern: give names, separated by commas")));
        }
        Ok(Extended {
            comment: text("a comment", request.comment.as_deref(), &self.comment)?,
            read_list: list("entries in its read list", &request.read_list, &self.read_list)?,
            write_list: list("entries in its write list", &request.write_list, &self.write_list)?,
            force_group: text("a group's name", request.force_group.as_deref(), &self.force_group)?,
            create_mask: mask(request.create_mask.as_deref(), self.create_mask, 0o600)?,
            directory_mask: mask(request.directory_mask.as_deref(), self.directory_mask, 0o700)?,
            veto,
            homes: request.homes.unwrap_or(self.homes),
            follow_links: request.follow_links.unwrap_or(self.follow_links),
            bypass_traverse: request.bypass_traverse.unwrap_or(self.bypass_traverse),
        })
    }
}

impl StoredOptions {
    pub(crate) fn is_default(&self) -> bool {
        *self == StoredOptions::default()
    }

    /// The lowest version of the table that can hold these options.
    pub(crate) fn table_version(&self) -> u32 {
        match (self.is_default(), self.extended.is_default()) {
            (true, _) => 1,
            _ if !self.pins.is_empty() => 4,
            (false, true) => 2,
            (false, false) => 3,
        }
    }

    /// These options with the changes of `request`.
    pub(crate) fn changed_by(&self, request: &SetShare) -> Result<StoredOptions, ControlError> {
        let clients = list("clients", &request.clients, &self.clients)?;
        if let Some(bad) = clients.iter().find(|rule| rule.parse::<ClientRule>().is_err()) {
            return Err(invalid(format!(
                "{bad:?} is no client: give an address, a network like 10.0.0.0/8, or *"
            )));
        }
        let mut changed = StoredOptions {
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
            extended: self.extended.changed_by(request)?,
            pins: self.pins.clone(),
        };
        let keys: Vec<_> =
            changed.accounts().iter().map(|(name, is_group)| pin_key(name, *is_group)).collect();
        changed.pins.retain(|key, _| keys.contains(key));
        Ok(changed)
    }

    /// Passes each name of an account to `new_name`, with whether it is a group's, and stores the name that is returned.
    pub(crate) fn rename(&mut self, mut new_name: impl FnMut(&str, bool) -> Option<String>) {
        let Extended { read_list, write_list, force_group, .. } = &mut self.extended;
        let users = self.users.iter_mut().map(|entry| (entry, 0, false));
        let groups = self.groups.iter_mut().chain([force_group]).map(|entry| (entry, 0, true));
        let mixed = read_list.iter_mut().chain(write_list).map(|entry| {
            let is_group = entry.starts_with('@');
            (entry, usize::from(is_group), is_group)
        });
        for (entry, start, is_group) in users.chain(groups).chain(mixed) {
            if !entry.is_empty()
                && let Some(name) = new_name(&entry[start..], is_group)
            {
                entry.replace_range(start.., &name);
            }
        }
    }

    /// All names of accounts, each with whether it is a group's.
    pub(crate) fn accounts(&self) -> BTreeSet<(String, bool)> {
        let mut all = BTreeSet::new();
        self.clone().rename(|name, is_group| {
            all.insert((name.to_owned(), is_group));
            None
        });
        all
    }

    /// Pins the directory's accounts, as far as the directory answers.
    pub(crate) async fn pin_accounts(&mut self, users: &LocalUsers) {
        for (name, is_group) in self.accounts() {
            if let Err(error) = self.pin_account(users, &name, is_group).await {
                tracing::debug!(name, %error, "cannot look up an account of a share");
            }
        }
    }

    /// A name that has passed to another account leaves the lists, so that the administrator can add that account.
    async fn pin_account(
        &mut self,
        users: &LocalUsers,
        name: &str,
        is_group: bool,
    ) -> Result<(), Unavailable> {
        // After the directory has been left, a local account can have the name.
        let is_local = if is_group { users.group(name).is_some() } else { users.get(name).is_some() };
        if is_local && self.pins.remove(&pin_key(name, is_group)).is_some() {
            self.rename(|other, of_group| (other == name && of_group == is_group).then(|| tombstone(name)));
        }
        let Some(present) = users.pin(name, is_group).await? else { return Ok(()) };
        let pin = self.pins.entry(pin_key(name, is_group)).or_insert_with(|| present.clone()).clone();
        if pin == present {
            return Ok(());
        }
        let new_name = match users.directory().pinned(name, &pin, is_group).await? {
            Some((_, id)) if id == present.0 => return Ok(()),
            Some((renamed, _)) if self.pins.contains_key(&pin_key(&renamed, is_group)) => return Ok(()),
            Some((renamed, _)) => {
                self.pins.insert(pin_key(&renamed, is_group), pin);
                renamed
            }
            None => tombstone(name),
        };
        self.pins.remove(&pin_key(name, is_group));
        self.rename(|other, of_group| (other == name && of_group == is_group).then(|| new_name.clone()));
        Ok(())
    }

    /// `None` if a client rule cannot be read: leaving it out could admit everybody.
    pub(crate) fn in_force(&self) -> Option<ShareOptions> {
        let extended = self.extended.clone();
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
            comment: extended.comment,
            read_list: extended.read_list,
            write_list: extended.write_list,
            force_group: extended.force_group,
            create_mask: extended.create_mask,
            directory_mask: extended.directory_mask,
            veto: extended.veto,
            homes: extended.homes,
            follow_links: extended.follow_links,
            bypass_traverse: extended.bypass_traverse,
            pins: self.pins.clone(),
        })
    }
}
