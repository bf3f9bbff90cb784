//! S3 keys of directory users. The S3 server reads accounts without waiting, so a task keeps their groups current.

use super::{Key, Resolver};
use crate::table::Table;
use identity::{Directory, DirectoryUser};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::{Cred, Sid};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// What a key remembers of its user, so that a later user of the same name does not get it: the SID, or else the uid.
pub(super) fn subject(user: &DirectoryUser) -> String {
    user.sid.as_ref().map_or_else(|| user.uid.to_string(), Sid::to_string)
}

/// The credentials of enabled users, by name and subject.
pub(super) type Creds = BTreeMap<(String, String), Cred>;

/// Ends when the keys are dropped.
pub(super) async fn follow(rows: Weak<Table<Key>>, resolver: Arc<Resolver>, directory: Arc<Directory>) {
    while let Some(rows) = rows.upgrade() {
        // Only users with a stored key are changed: one whose first key is being stored must stay.
        let wanted: BTreeSet<_> =
            rows.rows().into_iter().filter_map(|key| Some((key.user, key.directory_user?))).collect();
        let mut has_changed = false;
        for user in wanted {
            let found = match Sid::parse(&user.1) {
                Some(sid) => directory.user_by_sid(&sid).await,
                None => directory.user(&user.0).await,
            };
            let found = found.ok().flatten().filter(|found| found.enabled && subject(found) == user.1);
            let new = found.map(|found| found.cred());
            let old = match new.clone() {
                Some(cred) => resolver.directory_users.lock().insert(user, cred),
                None => resolver.directory_users.lock().remove(&user),
            };
            has_changed |= old != new;
        }
        if has_changed {
            rows.republish();
        }
        drop(rows);
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}
