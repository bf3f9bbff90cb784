//! The local security authority (MS-LSAD, MS-LSAT): the server's domains, the caller, and SIDs and names.

use crate::dtyp::domain_of;
use crate::handles::{HANDLE_BYTES, Handles};
use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;
use crate::status::{self, INVALID_PARAMETER, NO_LOGON_SERVERS, NO_MORE_ENTRIES, NONE_MAPPED, SUCCESS};
use crate::{Account, Accounts, Domain, Host};
use types::Sid;

const CLOSE: u16 = 0;
const OPEN_POLICY: u16 = 6;
const QUERY_POLICY: u16 = 7;
const ENUMERATE_TRUSTED_DOMAINS: u16 = 13;
const LOOKUP_NAMES: u16 = 14;
const LOOKUP_SIDS: u16 = 15;
const OPEN_POLICY_2: u16 = 44;
const GET_USER_NAME: u16 = 45;
const QUERY_POLICY_2: u16 = 46;
const LOOKUP_SIDS_2: u16 = 57;
const LOOKUP_NAMES_2: u16 = 58;
const LOOKUP_NAMES_3: u16 = 68;
const OPEN_POLICY_3: u16 = 130;

const PRIMARY_DOMAIN: u16 = 3;
const ACCOUNT_DOMAIN: u16 = 5;
const DNS_DOMAIN: u16 = 12;
const SID_TYPE_UNKNOWN: u32 = 8;
const NO_DOMAIN: u32 = u32::MAX;

/// The service on one pipe.
#[derive(Debug, Default)]
pub(crate) struct Lsa {
    /// The open policy handles. They all allow look-ups and nothing else.
    handles: Handles<()>,
}

impl Lsa {
    /// Executes one call and returns the stub data of its response.
    pub(crate) fn call(
        &mut self,
        operation: u16,
        stub: &[u8],
        host: &Host,
        accounts: &dyn Accounts,
    ) -> Result<Vec<u8>, Fault> {
        let (mut request, mut reply) = (Reader::new(stub), Writer::default());
        let status = match operation {
            OPEN_POLICY | OPEN_POLICY_2 => Some(self.handles.open(Ok(()), &mut reply)),
            // Version 1 of the revision information: revision 1, no features.
            OPEN_POLICY_3 => Some(self.handles.open(Ok(()), reply.u32(1).u32(1).u32(1).u32(0))),
            CLOSE => Some(self.handles.close(&mut request, &mut reply)?),
            // Like Samba, a standalone server lacks the newer form; smbcacls crashes on a workgroup in it.
            QUERY_POLICY_2 if host.domain.is_none() => return Err(Fault::UnknownOperation),
            QUERY_POLICY | QUERY_POLICY_2 => {
                self.handles.get(&mut request)?;
                request.u16().map(|level| query(host, level, &mut reply))
            }
            // Only domain controllers have trusts of their own.
            ENUMERATE_TRUSTED_DOMAINS => {
                self.handles.get(&mut request)?;
                reply.u32(0).u32(0).null();
                Some(NO_MORE_ENTRIES)
            }
            GET_USER_NAME => get_user_name(accounts, stub, &mut reply),
            LOOKUP_SIDS | LOOKUP_SIDS_2 => {
                self.handles.get(&mut request)?;
                lookup_sids(accounts, operation, request, &mut reply)
            }
            LOOKUP_NAMES | LOOKUP_NAMES_2 | LOOKUP_NAMES_3 => {
                self.handles.get(&mut request)?;
                lookup_names(accounts, operation, request, &mut reply)
            }
            _ => return Err(Fault::UnknownOperation),
        };
        Ok(reply.u32(status.ok_or(Fault::BadStubData)?).finish())
    }
}

fn query(host: &Host, level: u16, reply: &mut Writer) -> u32 {
    let (name, workgroup) = (host.name.as_str(), host.workgroup());
    match (level, &host.domain) {
        (ACCOUNT_DOMAIN, _) => {
            reply.pointer().u32(level.into()).text_header(name).pointer().text(name).sid(&host.sid)
        }
        (PRIMARY_DOMAIN, None) => {
            reply.pointer().u32(level.into()).text_header(workgroup).null().text(workgroup)
        }
        (PRIMARY_DOMAIN, Some(Domain { sid, .. })) => {
            reply.pointer().u32(level.into()).text_header(workgroup).pointer().text(workgroup).sid(sid)
        }
        // The domain's name stands in for the forest's, and its GUID is not known.
        (DNS_DOMAIN, Some(Domain { dns_name, sid, .. })) => {
            reply
                .pointer()
                .u32(level.into())
                .text_header(workgroup)
                .text_header(dns_name)
                .text_header(dns_name);
            reply.bytes(&[0; 16]).pointer().text(workgroup).text(dns_name).text(dns_name).sid(sid)
        }
        _ => {
            reply.null();
            return INVALID_PARAMETER;
        }
    };
    SUCCESS
}

/// LsarGetUserName. The domain is returned only if the client passes a place for it.
fn get_user_name(accounts: &dyn Accounts, stub: &[u8], reply: &mut Writer) -> Option<u32> {
    let mut request = Reader::after_server_name(stub)?;
    if request.pointer()? {
        request.texts(1)?;
    }
    let (domain, name) = accounts.caller();
    reply.pointer().text_header(name).text(name);
    if request.pointer()? {
        reply.pointer().pointer().text_header(domain).text(domain);
    } else {
        reply.null();
    }
    Some(SUCCESS)
}

/// MS-LSAT 3.1.4.10 and 3.1.4.11. The name of an unknown SID is its text form.
fn lookup_sids(
    accounts: &dyn Accounts,
    operation: u16,
    mut request: Reader<'_>,
    reply: &mut Writer,
) -> Option<u32> {
    let sids = request.sids()?;
    let count = sids.len() as u32;
    let found: Vec<Option<Account>> = sids.iter().map(|sid| accounts.by_sid(sid)).collect();
    let name = |(account, sid): (&Option<Account>, &Sid)| {
        account.as_ref().map_or_else(|| sid.to_string(), |account| account.name.clone())
    };
    let names: Vec<String> = found.iter().zip(&sids).map(name).collect();
    let domains = write_domains(&found, reply);
    reply.u32(count).pointer().u32(count);
    for ((account, domain), name) in found.iter().zip(domains).zip(&names) {
        reply.u32(kind(account.as_ref())).text_header(name).u32(domain);
        if operation == LOOKUP_SIDS_2 {
            reply.u32(0);
        }
    }
    names.iter().fold(&mut *reply, |reply, name| reply.text(name));
    Some(write_count(accounts, &found, reply))
}

/// MS-LSAT 3.1.4.6 to 3.1.4.8.
fn lookup_names(
    accounts: &dyn Accounts,
    operation: u16,
    mut request: Reader<'_>,
    reply: &mut Writer,
) -> Option<u32> {
    let names = read_names(&mut request)?;
    let found: Vec<_> = names.iter().map(|name| accounts.by_name(name.as_ref()?)).collect();
    let count = found.len() as u32;
    let domains = write_domains(&found, reply);
    reply.u32(count).pointer().u32(count);
    for (account, domain) in found.iter().zip(domains) {
        reply.u32(kind(account.as_ref()));
        match account {
            Some(_) if operation == LOOKUP_NAMES_3 => reply.pointer(),
            Some(account) => reply.u32(account.sid.parts.last().copied().unwrap_or(0)),
            None => reply.null(),
        };
        reply.u32(domain);
        if operation != LOOKUP_NAMES {
            reply.u32(0);
        }
    }
    if operation == LOOKUP_NAMES_3 {
        found.iter().flatten().fold(&mut *reply, |reply, account| reply.sid(&account.sid));
    }
    Some(write_count(accounts, &found, reply))
}

/// The SIDs and names that a request asks for.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lookups {
    /// For [`Accounts::by_sid`].
    pub sids: Vec<Sid>,
    /// For [`Accounts::by_name`].
    pub names: Vec<String>,
}

pub(crate) fn lookups(operation: u16, stub: &[u8]) -> Option<Lookups> {
    let (mut request, mut lookups) = (Reader::new(stub), Lookups::default());
    request.bytes(HANDLE_BYTES)?;
    match operation {
        LOOKUP_SIDS | LOOKUP_SIDS_2 => lookups.sids = request.sids()?,
        LOOKUP_NAMES | LOOKUP_NAMES_2 | LOOKUP_NAMES_3 => {
            lookups.names.extend(read_names(&mut request)?.into_iter().flatten())
        }
        _ => {}
    }
    Some(lookups)
}

fn read_names(request: &mut Reader<'_>) -> Option<Vec<Option<String>>> {
    let count = request.u32()?;
    if request.u32()? != count {
        return None;
    }
    request.texts(count)
}

pub(crate) fn kind(account: Option<&Account>) -> u32 {
    account.map_or(SID_TYPE_UNKNOWN, |account| account.kind as u32)
}

/// Writes the list of referenced domains, and returns the index in it of each account.
fn write_domains(found: &[Option<Account>], reply: &mut Writer) -> Vec<u32> {
    let mut domains: Vec<(&str, Sid)> = Vec::new();
    let mut indexes = Vec::new();
    for account in found {
        let Some(Account { sid, domain, .. }) = account else {
            indexes.push(NO_DOMAIN);
            continue;
        };
        let sid = domain_of(sid);
        let at = domains.iter().position(|(_, known)| *known == sid).unwrap_or(domains.len());
        if at == domains.len() {
            domains.push((domain, sid));
        }
        indexes.push(at as u32);
    }
    let count = domains.len() as u32;
    reply.pointer().u32(count).pointer().u32(count.max(32)).u32(count);
    domains.iter().fold(&mut *reply, |reply, (name, _)| reply.text_header(name).pointer());
    domains.iter().fold(reply, |reply, (name, sid)| reply.text(name).sid(sid));
    indexes
}

/// Writes how many accounts were found, and returns the status.
fn write_count(accounts: &dyn Accounts, found: &[Option<Account>], reply: &mut Writer) -> u32 {
    reply.u32(found.iter().flatten().count() as u32);
    match status::of_lookup(found) {
        NONE_MAPPED if accounts.is_incomplete() => NO_LOGON_SERVERS,
        status => status,
    }
}
