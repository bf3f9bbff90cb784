//! Keeps a name in a setting bound to one user or group.
//!
//! A local account is never renamed, so its name identifies it until its deletion replaces the name by a
//! [`tombstone`]. A directory does not report renames and deletions, so its names are stored with a [`Pin`].

use crate::{Directory, Key, LocalUsers, Unavailable};
use types::Sid;

/// No account's name has a colon.
const TOMBSTONE_PREFIX: &str = "absent:";
/// Keeps a tombstone within the 256 bytes of a list's entry.
const TOMBSTONE_CHARS_MAX: usize = 60;

/// The uid or gid of a directory's account, and its SID or the unique id of its LDAP entry.
pub type Pin = (u32, Option<String>);

/// A name that matches no account. Removing an entry instead could widen access: an empty list admits all users.
#[must_use]
pub fn tombstone(name: &str) -> String {
    let name: String = name.replace(['@', '\\'], "/").chars().take(TOMBSTONE_CHARS_MAX).collect();
    format!("{TOMBSTONE_PREFIX}{name}")
}

/// Whether `name` is a [`tombstone`].
#[must_use]
pub fn is_tombstone(name: &str) -> bool {
    name.starts_with(TOMBSTONE_PREFIX)
}

impl LocalUsers {
    /// The gid of a local group's name, or else of a number. As for `chown`, `+5000` is always a number.
    #[must_use]
    pub fn gid(&self, group: &str) -> Option<u32> {
        let number = group.parse().ok();
        number.filter(|_| group.starts_with('+')).or_else(|| self.group(group).map(|it| it.gid)).or(number)
    }

    /// The pin for a name in a setting, if the name means an account of the directory.
    pub async fn pin(&self, name: &str, is_group: bool) -> Result<Option<Pin>, Unavailable> {
        let is_local = if is_group { self.group(name).is_some() } else { self.get(name).is_some() };
        if is_local || !name.contains(['@', '\\']) {
            return Ok(None);
        }
        Ok(self.directory().account(self.directory().name_key(name), is_group).await?.map(|(_, pin)| pin))
    }
}

impl Directory {
    /// The name and pin of an account.
    async fn account(&self, key: Option<Key>, is_group: bool) -> Result<Option<(String, Pin)>, Unavailable> {
        let text = |sid: &Option<Sid>| sid.as_ref().map(Sid::to_string);
        Ok(if is_group {
            self.find_group(key).await?.map(|it| (it.name.clone(), (it.gid, text(&it.sid))))
        } else {
            let found = self.find_user(key).await?;
            found.map(|it| (it.name.clone(), (it.uid, text(&it.sid).or_else(|| it.unique_id.clone()))))
        })
    }

    /// The present `name@domain` and id of the account that was pinned under `name`.
    pub async fn pinned(
        &self,
        name: &str,
        pin: &Pin,
        is_group: bool,
    ) -> Result<Option<(String, u32)>, Unavailable> {
        let Some(domain) = self.domain() else { return Ok(None) };
        for key in [self.name_key(name), Some(Key::Id(pin.0))] {
            let Some((found, (id, unique))) = self.account(key, is_group).await? else { continue };
            let found = domain.qualify(&found);
            // Name and id suffice, since a directory that is imported again has new unique ids.
            if (unique.is_some() && unique == pin.1)
                || (id == pin.0 && domain.key_name(&found) == domain.key_name(name))
            {
                return Ok(Some((found, id)));
            }
        }
        Ok(None)
    }
}
