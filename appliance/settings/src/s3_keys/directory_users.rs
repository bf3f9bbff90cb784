//! S3 keys of directory users. The S3 server reads accounts without waiting, so a task keeps their groups current.

use super::{Key, Resolver};
use crate::table::Table;
use identity::{Directory, DirectoryUser, Lookup};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::{Cred, Feature, Sid};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// What a key remembers of its user, so that a later user of the same name does not get it: the SID, or else the uid.
fn subject(user: &DirectoryUser) -> String {
    user.sid.as_ref().map_or_else(|| user.uid.to_string(), Sid::to_string)
}

/// The directory user of a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Holder {
    /// `name@domain` when the key was created.
    pub(super) name: String,
    pub(super) subject: String,
    /// The unique id of an LDAP entry. A uid alone does not prove a rename, because directories reuse uids.
    pub(super) entry: Option<String>,
}

impl Holder {
    pub(super) fn new(name: String, user: &DirectoryUser, resolver: &Resolver) -> Holder {
        let may_store = resolver.supports(Feature::DirectoryEntryIds);
        Holder { name, subject: subject(user), entry: user.unique_id.clone().filter(|_| may_store) }
    }

    pub(super) fn of(key: &Key) -> Option<Holder> {
        let subject = key.directory_user.clone()?;
        Some(Holder { name: key.user.clone(), subject, entry: key.directory_entry.clone() })
    }

    /// Whether both are the same user, whatever their names.
    pub(super) fn is_same_entry(&self, other: &Holder) -> bool {
        let is_unique = self.entry.is_some() || Sid::parse(&self.subject).is_some();
        is_unique && self.subject == other.subject && self.entry == other.entry
    }

    async fn find(&self, directory: &Directory) -> Lookup<DirectoryUser> {
        if let Some(sid) = Sid::parse(&self.subject) {
            return directory.user_by_sid(&sid).await;
        }
        // Name and uid suffice, since a directory that is imported again has new unique ids.
        let named = directory.user(&self.name).await;
        let named = named.map(|found| found.filter(|found| subject(found) == self.subject));
        let uid = self.subject.parse::<u32>().ok();
        let Some(uid) = uid.filter(|_| self.entry.is_some() && !matches!(named, Ok(Some(_)))) else {
            return named;
        };
        let renamed = directory.user_by_uid(uid).await?.filter(|found| found.unique_id == self.entry);
        if renamed.is_some() { Ok(renamed) } else { named }
    }
}

/// `None` for a user who is disabled or deleted. One about whom the directory has not answered is absent.
pub(super) type Creds = BTreeMap<Holder, Option<Cred>>;

/// Ends when the keys are dropped.
pub(super) async fn follow(rows: Weak<Table<Key>>, resolver: Arc<Resolver>, directory: Arc<Directory>) {
    while let Some(rows) = rows.upgrade() {
        // Only users with a stored key are changed: one whose first key is being stored must stay.
        let wanted: BTreeSet<_> = rows.rows().iter().filter_map(Holder::of).collect();
        let (mut has_changed, mut entries) = (false, BTreeMap::new());
        for user in wanted {
            let Ok(found) = user.find(&directory).await else {
                has_changed |= resolver.directory_users.lock().remove(&user).is_some();
                continue;
            };
            let found = found.filter(|found| found.enabled && found.has_entry());
            let cred = found.as_ref().map(|found| found.cred());
            let current = found.map(|found| Holder::new(user.name.clone(), &found, &resolver));
            if let Some(current) = current.filter(|current| user.entry.is_none() && current.entry.is_some()) {
                entries.insert(user.clone(), current.entry.clone());
                resolver.directory_users.lock().insert(current, cred.clone());
            }
            has_changed |= resolver.directory_users.lock().insert(user, cred.clone()) != Some(cred);
        }
        if has_changed {
            rows.republish();
        }
        if !entries.is_empty() {
            record_entries(&rows, entries).await;
        }
        drop(rows);
        env::ticks::tick(REFRESH_INTERVAL).await;
    }
}

/// Completes the keys of earlier releases.
async fn record_entries(rows: &Arc<Table<Key>>, entries: BTreeMap<Holder, Option<String>>) {
    let record = move |keys: &mut Vec<Key>| {
        for key in keys {
            if let Some(entry) = Holder::of(key).and_then(|user| entries.get(&user)) {
                key.directory_entry.clone_from(entry);
            }
        }
        Ok(())
    };
    if let Err(error) = rows.update(record).await {
        tracing::debug!("cannot record the LDAP entries of S3 keys yet: {error}");
    }
}
