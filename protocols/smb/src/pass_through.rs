//! NTLM logons of domain users, which a domain controller checks (MS-APDS 3.1).

use crate::config::SmbConfig;
use crate::logon::Failure;
use identity::{DomainLogon, LocalUser, LogonError, NtlmResponse};
use mechs::Acceptor;
use smb_wire::{SmbResult, Status};
use types::Cred;

impl SmbConfig {
    /// A domain controller accepts only responses to a challenge that names the computer account and its domain.
    pub(crate) fn ntlm_acceptor(&self, challenge: [u8; 8], now_filetime: u64) -> Acceptor {
        let directory = self.users.directory();
        match directory.machine_account().zip(directory.domain()) {
            Some((account, domain)) => {
                Acceptor::new(&format!("{}.{}", account.name, domain.name), challenge, now_filetime)
                    .in_domain(&domain.short_name, &domain.name)
            }
            None => Acceptor::new(&self.name, challenge, now_filetime),
        }
    }

    /// If `token` is a domain user's response, has it checked and tells `acceptor`. Returns the session's name for
    /// the user. A local user of the same name comes first, unless the client names a domain that has it.
    pub(crate) async fn pass_through(
        &self,
        acceptor: &mut Acceptor,
        token: &[u8],
    ) -> Result<Option<(String, DomainLogon)>, Failure> {
        let directory = self.users.directory();
        let Some(domain) = directory.domain().filter(|domain| domain.sid.is_some()) else { return Ok(None) };
        let Some(sent) = acceptor.response(token) else { return Ok(None) };
        let mechs::Response { user, domain: sent_domain, workstation, challenge, response } = &sent;
        let names_domain = domain.named(sent_domain).is_some();
        let has_local = self.ntlm_user(user, sent_domain).is_some();
        if (has_local && !names_domain) || user.eq_ignore_ascii_case(crate::admission::GUEST) {
            return Ok(None);
        }
        let response =
            NtlmResponse { user, domain: sent_domain, workstation, challenge: *challenge, response };
        let error = match directory.check_ntlm(response).await {
            Ok((logon, base_key)) => {
                acceptor.vouch(base_key);
                return Ok(Some((domain.qualify(&logon.user.name), logon)));
            }
            Err(error) => error,
        };
        // A client that is given no domain may take it from the challenge, also for a local user.
        if has_local && matches!(directory.user(&format!("{sent_domain}\\{user}")).await, Ok(None)) {
            return Ok(None);
        }
        let why = format!("NTLM of domain user {user:?} at {workstation:?}: {error}");
        let is_ours = names_domain || (sent_domain.is_empty() && domain.key_name(user).is_some());
        Err(match error {
            // A workgroup or a mistyped domain is no outage: the client must ask for other credentials.
            LogonError::Restricted(status, _) if Status(status) == Status::NO_LOGON_SERVERS => {
                if is_ours {
                    Failure::Unavailable(why)
                } else {
                    Failure::Refused(why)
                }
            }
            LogonError::Refused(_) => Failure::Refused(why),
            LogonError::Restricted(status, _) => Failure::Restricted(Status(status), why),
            LogonError::Unavailable(_) => Failure::Unavailable(why),
        })
    }

    /// The local user that an NTLM response names. Some clients send the two parts of `name@example.org` separately.
    pub(crate) fn ntlm_user(&self, name: &str, domain: &str) -> Option<LocalUser> {
        self.users.get(&format!("{name}@{domain}")).or_else(|| self.logon_user(name))
    }

    /// Whether a local user, created before the join, has a directory user's `name@domain`. Shares, home directories
    /// and durable opens go by the name, so it must mean one user.
    pub(crate) fn is_shadowed(&self, user: &str, uid: u32) -> bool {
        user.contains('@') && self.users.get(user).is_some_and(|local| local.uid != uid)
    }

    /// The current ids of a domain user; `None` once it is deleted or disabled.
    pub(crate) async fn domain_cred(&self, logon: &DomainLogon) -> SmbResult<Option<Cred>> {
        let user = self.users.directory().user_of_logon(logon).await.map_err(|_| Status::RETRY)?;
        Ok(user.filter(|user| user.enabled).map(|user| user.cred()))
    }
}
