//! Keeps the settings that name local and directory accounts in step with those accounts.
//!
//! A deletion changes the settings first and the account last. If it is interrupted, the name is still taken, and the
//! deletion can be repeated.

use crate::Heads;
use admin::errors::conflict;
use admin::{ControlError, CreateGroup};
use settings::users::UserStore;
use std::sync::Arc;
use std::time::Duration;
use types::Feature;

const PIN_INTERVAL: Duration = Duration::from_secs(10);

impl Heads {
    /// The local users and groups.
    pub fn user_store(&self) -> &UserStore {
        &self.users
    }

    /// Ends what the settings give to a local user who is about to be deleted.
    pub(crate) async fn retire_user(&self, name: &str) -> Result<(), ControlError> {
        self.users.refresh();
        let Some(user) = self.users.table.get(name) else { return Ok(()) };
        let is_shared =
            self.users.table.list().iter().any(|other| other.uid == user.uid && other.name != user.name);
        let uid = (!is_shared).then_some(user.uid);
        self.tenants.revoke_mounts(self.tenant, Vec::from_iter(uid)).await?;
        self.keys.retire_user(user.name.clone(), uid).await?;
        self.kerberos.retire_user(user.name.clone()).await?;
        self.shares.retire(move |entry, is_group| !is_group && identity::same_name(entry, &user.name)).await
    }

    /// Ends what the settings give to a local group that is about to be deleted.
    pub(crate) async fn retire_group(&self, name: &str) -> Result<(), ControlError> {
        let (gid, users) = (self.users.deletable_group(name)?, self.users.table.clone());
        self.shares.retire(move |entry, is_group| is_group && users.gid(entry) == Some(gid)).await
    }

    /// Retires a name that an earlier release has left in the shares at a deletion. Only the read and write lists and
    /// the forced group show that, because the other lists may name future accounts.
    pub(crate) async fn clear_share_entries(&self, name: &str, is_group: bool) -> Result<(), ControlError> {
        self.users.refresh();
        let table = &self.users.table;
        let exists = if is_group {
            table.gid(name).is_some() || table.names_administrators(name)
        } else {
            table.get(name).is_some()
        };
        if exists || name.is_empty() || name.contains(['@', '\\', ':']) {
            return Ok(());
        }
        let entry = if is_group { format!("@{name}") } else { name.to_owned() };
        let has_existed = self.shares.list().iter().any(|share| {
            share.read_list.iter().chain(&share.write_list).any(|it| identity::same_name(it, &entry))
                || (is_group && identity::same_name(&share.force_group, name))
        });
        if !has_existed {
            return Ok(());
        }
        let name = name.to_owned();
        self.shares.retire(move |it, of_group| of_group == is_group && identity::same_name(it, &name)).await
    }

    /// Removes the keys, share entries and rules that a former user has left under the name of a new one.
    pub(crate) async fn clear_user_name(&self, name: &str) -> Result<(), ControlError> {
        self.keys.delete_orphans(&self.users, name).await?;
        self.clear_share_entries(name, false).await?;
        let is_named =
            |rule: &admin::KerberosRule| rule.user.as_ref().is_some_and(|it| identity::same_name(it, name));
        if !name.contains('@')
            && self.users.table.get(name).is_none()
            && self.kerberos.report().rules.iter().any(is_named)
        {
            self.kerberos.retire_user(name.to_owned()).await?;
        }
        Ok(())
    }

    /// Refuses a name of digits that would change the meaning of a group id in a share.
    pub(crate) fn check_group_name(
        &self,
        CreateGroup { name, gid }: &CreateGroup,
    ) -> Result<(), ControlError> {
        self.users.refresh();
        if name.parse::<u32>().is_ok_and(|number| Some(number) != *gid)
            && self.users.table.group(name).is_none()
            && let Some(share) = self.shares.with_group(name)
        {
            return Err(conflict(format!(
                "share {share} has {name} as a group id: first remove it there, or write it as +{name}"
            )));
        }
        Ok(())
    }

    /// Pins the directory's names that were stored before the upgrade or the join, until the tables are dropped.
    pub(crate) fn keep_accounts_pinned(&self) {
        let (shares, kerberos) = (Arc::downgrade(&self.shares), Arc::downgrade(&self.kerberos));
        let version = Arc::downgrade(&self.cluster_version);
        env::spawn(async move {
            loop {
                tokio::time::sleep(PIN_INTERVAL).await;
                let Some((shares, kerberos)) = shares.upgrade().zip(kerberos.upgrade()) else { return };
                let users = kerberos.service.users();
                if version.upgrade().is_some_and(|version| Feature::PinnedAccounts.is_in(version()))
                    && let Err(error) = shares.pin_accounts(users).await.and(kerberos.pin_accounts().await)
                {
                    tracing::debug!(%error, "cannot pin the directory's accounts yet");
                }
            }
        });
    }
}
