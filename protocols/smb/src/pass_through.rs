//! NTLM logons of domain users, which a domain controller checks (MS-APDS 3.1).

use crate::config::SmbConfig;
use crate::logon::Failure;
use identity::{DirectoryUser, LogonError, NtlmResponse};
use mechs::Acceptor;
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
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
    /// the user. A local user of the same name comes first, unless the client names the domain.
    pub(crate) async fn pass_through(
        &self,
        acceptor: &mut Acceptor,
        token: &[u8],
    ) -> Result<Option<(String, Arc<DirectoryUser>)>, Failure> {
        let directory = self.users.directory();
        let Some(domain) = directory.domain().filter(|domain| domain.sid.is_some()) else { return Ok(None) };
        let Some(sent) = acceptor.response(token) else { return Ok(None) };
        let names_domain =
            [&domain.short_name, &domain.name].iter().any(|own| own.eq_ignore_ascii_case(&sent.domain));
        let is_local = self.logon_user(&sent.user).is_some() && !names_domain;
        if is_local || sent.user.eq_ignore_ascii_case(crate::admission::GUEST) {
            return Ok(None);
        }
        let mechs::Response { user, domain: sent_domain, challenge, response } = &sent;
        match directory
            .check_ntlm(NtlmResponse { user, domain: sent_domain, challenge: *challenge, response })
            .await
        {
            Ok((user, base_key)) => {
                acceptor.vouch(base_key);
                Ok(Some((domain.qualify(&user.name), user)))
            }
            Err(LogonError::Refused(why)) => {
                Err(Failure::Refused(format!("NTLM of domain user {user:?}: {why}")))
            }
            Err(error) => Err(Failure::Unavailable(format!("NTLM of domain user {user:?}: {error}"))),
        }
    }

    /// The current ids of a domain user; `None` once it is deleted or disabled.
    pub(crate) async fn domain_cred(&self, at_logon: &DirectoryUser) -> SmbResult<Option<Cred>> {
        let Some(sid) = &at_logon.sid else { return Ok(None) };
        let user = self.users.directory().user_by_sid(sid).await.map_err(|_| Status::RETRY)?;
        // Where the directory does not reveal groups, those of the logon count.
        let cred =
            |user: Arc<DirectoryUser>| if user.groups.is_empty() { at_logon.cred() } else { user.cred() };
        Ok(user.filter(|user| user.enabled).map(cred))
    }
}
