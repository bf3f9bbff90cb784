//! Keeps the S3 account of a deleted user from passing to another user.
//!
//! Buckets, ACLs and policies refer to an account by its name, and outlive its keys. So the account of a local or
//! directory user leaves a row without a key, which records the user.

use super::{FILE, Key, Resolver, S3Keys, decode, encode};
use crate::users::{SYSTEM_UIDS, dropped_uids, names_and_uids};
use admin::ControlError;
use admin::errors::{conflict, invalid};
use std::collections::BTreeSet;
use types::Feature;

/// The user was gone before its uid could be recorded.
const UNKNOWN_UID: u32 = u32::MAX;

impl Key {
    /// False for the record of an account.
    pub(super) fn is_key(&self) -> bool {
        self.former_uid.is_none()
    }
}

/// The keys of a backup, with a record of each user's account that only the present table has. Each argument has the
/// texts of the users and the keys. It needs [`Feature::PinnedAccounts`].
pub fn restored_keys(present: [&str; 2], backup: [&str; 2]) -> Result<String, ControlError> {
    let (users, dropped) = (names_and_uids(present[0])?, dropped_uids(present[0], backup[0])?);
    let mut rows = decode(FILE, backup[1]).map_err(invalid)?;
    let mut accounts: BTreeSet<String> = rows.iter().map(|row| row.name.clone()).collect();
    for mut key in decode(FILE, present[1]).map_err(invalid)? {
        // A key that names a dropped user by uid ends with that user, as in a deletion.
        let uid =
            key.user.parse::<u32>().ok().filter(|uid| dropped.contains(uid) && !SYSTEM_UIDS.contains(uid));
        if let Some((name, _)) = users.iter().find(|user| !key.plexus_user && Some(user.1) == uid) {
            (key.user, key.plexus_user) = (name.clone(), true);
        }
        if (key.plexus_user || key.directory_user.is_some()) && accounts.insert(key.name.clone()) {
            let local = users.iter().find(|user| key.plexus_user && identity::same_name(&user.0, &key.user));
            let former_uid = Some(key.former_uid.unwrap_or(local.map_or(UNKNOWN_UID, |user| user.1)));
            rows.push(Key { access_key: String::new(), secret_key: String::new(), former_uid, ..key });
        }
    }
    encode(FILE, &rows)
}

impl Resolver {
    pub(super) fn supports(&self, feature: Feature) -> bool {
        self.cluster_version.get().is_some_and(|version| feature.is_in(version()))
    }

    /// Records the accounts of the keys that are about to end.
    pub(super) fn record_accounts(&self, rows: &mut Vec<Key>, ends: impl Fn(&Key) -> bool) {
        if !self.supports(Feature::PinnedAccounts) {
            return;
        }
        let has_user = |key: &Key| key.plexus_user || key.directory_user.is_some();
        let ending: Vec<Key> = rows.iter().filter(|key| has_user(key) && ends(key)).cloned().collect();
        for key in ending {
            if rows.iter().all(|row| row.is_key() || row.name != key.name) {
                let former_uid = Some(self.cred_of(&key).map_or(UNKNOWN_UID, |cred| cred.uid));
                rows.push(Key { access_key: String::new(), secret_key: String::new(), former_uid, ..key });
            }
        }
    }

    /// Removes the record of a new key's account. Fails if the key would give a deleted user's account to another.
    pub(super) fn reopen_account(
        &self,
        rows: &mut Vec<Key>,
        new: &Key,
        is_uid_given: bool,
    ) -> Result<(), ControlError> {
        let Some(at) = rows.iter().position(|row| !row.is_key() && row.name == new.name) else {
            return Ok(());
        };
        let former = rows.remove(at);
        let uid = |key: &Key| self.cred_of(key).map(|cred| cred.uid);
        if (is_uid_given && !new.plexus_user)
            || [uid(new), uid(&former)].contains(&former.former_uid)
            || (former.directory_user.is_some() && uid(&former).is_some())
        {
            return Ok(());
        }
        Err(conflict(format!(
            "the account {} belonged to the former user {}, and may still have buckets and grants: choose another name, \
             or give the user as a uid to take them over",
            former.name, former.user
        )))
    }
}

impl S3Keys {
    /// Precedes the deletion of a local user. The keys that name it by `uid` end with it too.
    pub async fn retire_user(&self, name: String, uid: Option<u32>) -> Result<(), ControlError> {
        let resolver = self.resolver.clone();
        let uid = uid.filter(|uid| !SYSTEM_UIDS.contains(uid) && resolver.supports(Feature::RetiredUids));
        let retire = move |rows: &mut Vec<Key>| {
            for key in rows
                .iter_mut()
                .filter(|key| !key.plexus_user && uid.is_some() && key.user.parse::<u32>().ok() == uid)
            {
                (key.user, key.plexus_user) = (name.clone(), true);
            }
            resolver.record_accounts(rows, |key| key.plexus_user && identity::same_name(&key.user, &name));
            Ok(())
        };
        self.rows.update(retire).await
    }
}
