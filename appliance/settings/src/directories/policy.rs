//! The settings for trusted domains, SID history and low group ids.

use super::join::{mapping_text, parse_mapping};
use super::{DirectoryStore, Row, failure, invalid, not_joined};
use admin::{AddTrust, ControlError, DirectoryPolicy, ErrorKind, SetDirectoryPolicy, TrustReport};
use directory::{Mapping, Membership, Policy, Trust};

const TRUSTS_MAX: usize = 64;
/// Accounts have relative ids from 1000, so a much smaller range is a mistake, which could not be corrected.
const RANGE_IDS_MIN: u32 = 10_000;

fn dns_name(text: &str) -> String {
    text.trim_end_matches('.').to_ascii_lowercase()
}

impl DirectoryStore {
    /// The settings in force.
    pub fn policy(&self) -> Result<DirectoryPolicy, ControlError> {
        let Policy { trusts, sid_history, lowest_gid } = self.row().ok_or_else(not_joined)?.membership.policy;
        let report = |trust: Trust| TrustReport {
            sid: trust.sid().to_string(),
            domain: trust.name,
            short_name: trust.short_name,
            id_mapping: mapping_text(trust.mapping),
            enabled: trust.enabled,
        };
        let lowest_gid = lowest_gid.unwrap_or(Policy::DEFAULT_LOWEST_GID);
        Ok(DirectoryPolicy { trusts: trusts.into_iter().map(report).collect(), sid_history, lowest_gid })
    }

    async fn change_policy(
        &self,
        change: impl Fn(&mut Membership) -> Result<(), ControlError> + Send + 'static,
    ) -> Result<DirectoryPolicy, ControlError> {
        let change =
            move |rows: &mut Vec<Row>| change(&mut rows.first_mut().ok_or_else(not_joined)?.membership);
        self.rows.update(change).await?;
        self.policy()
    }

    /// Changes the fields that are given.
    #[env::boxed]
    pub async fn set_policy(&self, request: SetDirectoryPolicy) -> Result<DirectoryPolicy, ControlError> {
        let SetDirectoryPolicy { sid_history, lowest_gid } = request;
        if lowest_gid.is_some_and(|gid| !(1..=Policy::DEFAULT_LOWEST_GID).contains(&gid)) {
            return Err(invalid(format!("the lowest gid is 1 to {}", Policy::DEFAULT_LOWEST_GID)));
        }
        let set = move |membership: &mut Membership| {
            if sid_history == Some(true) && membership.machine().is_none() {
                return Err(invalid("an LDAP directory has no SID history"));
            }
            let policy = &mut membership.policy;
            policy.sid_history = sid_history.unwrap_or(policy.sid_history);
            policy.lowest_gid = lowest_gid.or(policy.lowest_gid);
            Ok(())
        };
        self.change_policy(set).await
    }

    /// Accepts the users and groups of a domain that the joined one trusts.
    #[env::boxed]
    pub async fn add_trust(&self, request: AddTrust) -> Result<DirectoryPolicy, ControlError> {
        let mapping = request.id_mapping.as_deref().map(parse_mapping).transpose()?;
        match mapping {
            None | Some(Mapping::Sssd) => {}
            Some(Mapping::Rid { first, last }) if last - first >= RANGE_IDS_MIN - 1 => {}
            _ => {
                return Err(invalid(format!(
                    "the id mapping of a trust is sssd, or rid:FIRST-LAST with at least {RANGE_IDS_MIN} ids"
                )));
            }
        }
        let checked = self.row().ok_or_else(not_joined)?.membership;
        let trusts =
            self.service()?.trusts_with(&dns_name(&request.domain), mapping).await.map_err(failure)?;
        if trusts.len() > TRUSTS_MAX {
            return Err(invalid(format!("at most {TRUSTS_MAX} domains can be trusted")));
        }
        let add = move |membership: &mut Membership| {
            if *membership != checked {
                return Err(ControlError::new(
                    ErrorKind::Conflict,
                    "the directory's settings have just changed; try again",
                ));
            }
            membership.policy.trusts.clone_from(&trusts);
            Ok(())
        };
        self.change_policy(add).await
    }

    /// Does not ask the directory, which may be down or have ended the trust.
    #[env::boxed]
    pub async fn remove_trust(&self, domain: String) -> Result<DirectoryPolicy, ControlError> {
        let remove = move |membership: &mut Membership| {
            let trust =
                membership.policy.trusts.iter_mut().find(|it| it.enabled && it.name == dns_name(&domain));
            let missing = || ControlError::new(ErrorKind::NotFound, format!("{domain:?} is not trusted"));
            trust.ok_or_else(missing)?.enabled = false;
            Ok(())
        };
        self.change_policy(remove).await
    }
}
