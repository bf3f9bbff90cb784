//! Joining and leaving a directory. Nothing is stored unless the directory has accepted the settings.

use super::{DirectoryStore, Row, failure, invalid, not_joined};
use admin::{
    ControlError, DirectoryKind, DirectoryStatus, DirectoryTransport, DnsRegistration, ErrorKind,
    JoinDirectory, LeaveDirectory, Password,
};
use directory::{Account, Credentials, Enrolment, Machine, Mapping, Membership, Secret, Service, Site};
use env::SystemRandom;
use std::net::IpAddr;
use std::sync::Arc;

const DEFAULT_COMPUTER: &str = "PLEXUS";
const DEFAULT_CACHE_SECONDS: u32 = 60;
const CACHE_SECONDS_MAX: u32 = 3600;
const ADDRESSES_MAX: usize = 256;
const TEXT_BYTES_MAX: usize = 1024;

pub(super) fn mapping_text(mapping: Mapping) -> String {
    match mapping {
        Mapping::Rfc2307 => "rfc2307".to_owned(),
        Mapping::Sssd => "sssd".to_owned(),
        Mapping::Rid { first, last } => format!("rid:{first}-{last}"),
    }
}

pub(super) fn parse_mapping(text: &str) -> Result<Mapping, ControlError> {
    let range = || {
        let (first, last) = text.strip_prefix("rid:")?.split_once('-')?;
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (1000 <= first && first < last).then_some(Mapping::Rid { first, last })
    };
    match text {
        "rfc2307" => Ok(Mapping::Rfc2307),
        "sssd" => Ok(Mapping::Sssd),
        _ => range().ok_or_else(|| {
            invalid("the id mapping is sssd, rfc2307 or rid:FIRST-LAST, with FIRST at least 1000")
        }),
    }
}

fn credentials(
    user: Option<String>,
    password: Option<Password>,
) -> Result<Option<Credentials>, ControlError> {
    match (user, password) {
        (None, None) => Ok(None),
        (Some(user), Some(Password(password))) if user.len().max(password.len()) <= TEXT_BYTES_MAX => {
            Ok(Some(Credentials { user, password: Secret(password) }))
        }
        _ => Err(invalid(format!("give a user and a password, of at most {TEXT_BYTES_MAX} bytes each"))),
    }
}

fn parse_addresses(texts: &[String]) -> Result<Vec<IpAddr>, ControlError> {
    if texts.len() > ADDRESSES_MAX {
        return Err(invalid(format!("give at most {ADDRESSES_MAX} addresses")));
    }
    let parse = |text: &String| {
        let address = text.parse::<IpAddr>().ok().filter(|it| !it.is_unspecified() && !it.is_multicast());
        address.ok_or_else(|| invalid(format!("{text:?} is no IP address of a host")))
    };
    texts.iter().map(parse).collect()
}

/// Whether Kerberos seals the connections. Only an explicit request moves a member away from TLS.
fn is_sealed(request: &JoinDirectory, old: Option<&Membership>) -> Result<bool, ControlError> {
    let needs_tls = request.kind == DirectoryKind::Ldap
        || request.ca_content.is_some()
        || request.servers.iter().any(|server| server.starts_with("ldaps:"))
        || request.user.as_ref().is_some_and(|user| user.contains('='));
    match request.transport {
        Some(DirectoryTransport::Kerberos) if needs_tls => Err(invalid(
            "an LDAP directory, a CA file, an ldaps server and a user's distinguished name need the transport tls",
        )),
        Some(transport) => Ok(transport == DirectoryTransport::Kerberos),
        None => Ok(!needs_tls && old.is_none_or(|old| old.site.sealed)),
    }
}

fn site(request: &JoinDirectory, old: Option<&Membership>) -> Result<Site, ControlError> {
    let domain = request.domain.trim_end_matches('.').to_ascii_lowercase();
    if request.follow_referrals && request.kind != DirectoryKind::Ldap {
        return Err(invalid("the referrals of Active Directory lead to other domains, and are not followed"));
    }
    if request.base.iter().chain(&request.container).any(|dn| !(1..=TEXT_BYTES_MAX).contains(&dn.len())) {
        return Err(invalid(format!("a distinguished name has 1 to {TEXT_BYTES_MAX} bytes")));
    }
    Ok(Site {
        base: request.base.clone().unwrap_or_else(|| Site::base_of(&domain)),
        servers: request.servers.clone(),
        dns_servers: parse_addresses(&request.dns_servers)?,
        authorities: request
            .ca_content
            .as_deref()
            .map(directory::authorities_in_pem)
            .transpose()
            .map_err(failure)?,
        sealed: is_sealed(request, old)?,
        referrals: request.follow_referrals,
        domain,
    })
}

/// The computer account, and warnings. One that was ours keeps its earlier passwords, so that issued tickets stay valid.
async fn enrol(
    site: &Site,
    request: JoinDirectory,
    old: Option<&Machine>,
) -> Result<(Machine, Vec<String>), ControlError> {
    let credentials = credentials(request.user, request.password)?;
    let credentials =
        credentials.ok_or_else(|| invalid("joining Active Directory needs a user and a password"))?;
    let name =
        request.name.or(old.map(|old| old.name.clone())).unwrap_or_else(|| DEFAULT_COMPUTER.to_owned());
    let own = old.filter(|old| old.name.eq_ignore_ascii_case(&name));
    let reuse = request.reuse_account || own.is_some();
    let addresses = request.addresses.as_deref().map(parse_addresses).transpose()?;
    let enrolment = Enrolment {
        name,
        aliases: request.aliases,
        container: request.container,
        reuse,
        earlier: own.cloned(),
        addresses,
    };
    let (mut machine, warnings) =
        directory::join(site, credentials, enrolment, &SystemRandom).await.map_err(failure)?;
    machine.passwords.extend(own.iter().flat_map(|old| old.passwords.iter().take(2).cloned()));
    Ok((machine, warnings))
}

impl DirectoryStore {
    /// Joins a domain, or replaces the settings of the joined one.
    #[env::boxed]
    pub async fn join(&self, request: JoinDirectory) -> Result<DirectoryStatus, ControlError> {
        let _changing = self.changing.lock().await;
        let old = self.row().map(|row| row.membership);
        let (site, is_ldap) = (site(&request, old.as_ref())?, request.kind == DirectoryKind::Ldap);
        let default_mapping = if is_ldap { Mapping::Rfc2307 } else { Mapping::Sssd };
        let mapping = request.id_mapping.as_deref().map(parse_mapping).transpose()?;
        let mapping = mapping.or(old.as_ref().map(|old| old.mapping)).unwrap_or(default_mapping);
        let cache_seconds = request.cache_seconds.unwrap_or(DEFAULT_CACHE_SECONDS);
        if !(1..=CACHE_SECONDS_MAX).contains(&cache_seconds) {
            return Err(invalid(format!("answers are cached for 1 to {CACHE_SECONDS_MAX} seconds")));
        }
        let identity = (site.domain.clone(), is_ldap, mapping);
        let refuse_other = move |old: &Membership| {
            if (old.site.domain.clone(), old.machine().is_none(), old.mapping) == identity {
                return Ok(());
            }
            let (domain, mapping) = (&old.site.domain, mapping_text(old.mapping));
            let why = format!(
                "{domain} is joined, with the id mapping {mapping}; run `plexus directory leave` first"
            );
            Err(ControlError::new(ErrorKind::Conflict, why))
        };
        old.iter().try_for_each(&refuse_other)?;
        let mut warnings = directory::check_servers(&site, !is_ldap).await.map_err(failure)?;

        let account = if is_ldap {
            let names_computer =
                request.name.is_some() || request.container.is_some() || !request.aliases.is_empty();
            if mapping != Mapping::Rfc2307 || names_computer || request.reuse_account {
                return Err(invalid(
                    "an LDAP directory has no computer account, and its id mapping is rfc2307",
                ));
            }
            let reader = |Credentials { user, password }| Account::Reader { dn: user, password };
            credentials(request.user, request.password)?.map_or(Account::Anonymous, reader)
        } else {
            let (machine, more) = enrol(&site, request, old.as_ref().and_then(Membership::machine)).await?;
            warnings.extend(more);
            Account::Machine(machine)
        };
        let membership = Membership { site, account, mapping, cache_seconds, policy: Default::default() };
        if is_ldap {
            Service::new(membership.clone(), Arc::new(SystemRandom))
                .map_err(failure)?
                .probe()
                .await
                .map_err(failure)?;
        }
        let store = move |rows: &mut Vec<Row>| {
            rows.iter().try_for_each(|row| refuse_other(&row.membership))?;
            // A domain that was created again under the old name has other groups.
            let sid = |membership: &Membership| membership.machine().map(|machine| machine.domain_sid);
            let kept = rows.pop().filter(|row| sid(&row.membership) == sid(&membership));
            let policy = kept.as_ref().map(|row| row.membership.policy.clone()).unwrap_or_default();
            *rows = vec![Row {
                membership: Membership { policy, ..membership.clone() },
                roles: kept.map(|row| row.roles).unwrap_or_default(),
            }];
            Ok(())
        };
        self.rows.update(store).await?;
        // The status reports a failure.
        drop(self.service()?.probe().await);
        Ok(DirectoryStatus { warnings, ..self.status() })
    }

    /// Replaces the addresses of the computer's name in DNS; `None` stands for the node's.
    #[env::boxed]
    pub async fn register(&self, addresses: Option<Vec<String>>) -> Result<DnsRegistration, ControlError> {
        let addresses = addresses.as_deref().map(parse_addresses).transpose()?;
        if addresses.as_ref().is_some_and(Vec::is_empty) {
            return Err(invalid("there is no address to register; give --address"));
        }
        let membership = self.row().ok_or_else(not_joined)?.membership;
        let machine =
            membership.machine().ok_or_else(|| invalid("an LDAP directory has no computer account"))?;
        let registered = directory::register(&membership.site, machine, addresses).await.map_err(failure)?;
        Ok(DnsRegistration { addresses: Some(registered.iter().map(ToString::to_string).collect()) })
    }

    /// Returns the directory that was left.
    #[env::boxed]
    pub async fn leave(&self, request: LeaveDirectory) -> Result<DirectoryStatus, ControlError> {
        let _changing = self.changing.lock().await;
        let (status, membership) = (self.status(), self.row().ok_or_else(not_joined)?.membership);
        if let Some(credentials) = credentials(request.user, request.password)? {
            let machine = membership
                .machine()
                .ok_or_else(|| invalid("an LDAP directory has no computer account to delete"))?;
            directory::delete_account(&membership.site, credentials, machine).await.map_err(failure)?;
        }
        let clear = |rows: &mut Vec<Row>| {
            rows.clear();
            Ok(())
        };
        self.rows.update(clear).await?;
        Ok(status)
    }
}
