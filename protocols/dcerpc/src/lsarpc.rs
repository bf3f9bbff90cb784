//! The local security authority (MS-LSAD, MS-LSAT), as far as clients need it to translate SIDs and names.

use crate::bind::SYNTAX_BYTES;
use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;
use std::fmt::Debug;
use types::Sid;

/// 12345778-1234-abcd-ef00-0123456789ab, version 0.0.
pub(crate) const INTERFACE: &[u8; SYNTAX_BYTES] =
    b"\x78\x57\x34\x12\x34\x12\xcd\xab\xef\x00\x01\x23\x45\x67\x89\xab\0\0\0\0";
/// The secondary address in a bind_ack.
pub(crate) const ADDRESS: &[u8] = b"\\PIPE\\lsass\0";

const CLOSE: u16 = 0;
const OPEN_POLICY: u16 = 6;
const QUERY_POLICY: u16 = 7;
const LOOKUP_NAMES: u16 = 14;
const LOOKUP_SIDS: u16 = 15;
const OPEN_POLICY_2: u16 = 44;
const LOOKUP_SIDS_2: u16 = 57;
const LOOKUP_NAMES_2: u16 = 58;
const LOOKUP_NAMES_3: u16 = 68;
const OPEN_POLICY_3: u16 = 130;

const SUCCESS: u32 = 0;
const SOME_NOT_MAPPED: u32 = 0x107;
const INVALID_PARAMETER: u32 = 0xc000_000d;
const NONE_MAPPED: u32 = 0xc000_0073;
const INSUFFICIENT_RESOURCES: u32 = 0xc000_009a;

const PRIMARY_DOMAIN: u16 = 3;
const ACCOUNT_DOMAIN: u16 = 5;
const WORKGROUP: &str = "WORKGROUP";
const SID_TYPE_UNKNOWN: u32 = 8;
const NO_DOMAIN: u32 = u32::MAX;
const HANDLE_BYTES: usize = 20;
const HANDLES_MAX: usize = 64;

/// SID_NAME_USE.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccountKind {
    /// A user.
    User = 1,
    /// A group.
    Group = 2,
    /// A built-in group.
    Alias = 4,
    /// A well-known group.
    WellKnownGroup = 5,
}

/// A SID with its name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    /// The SID; all but its last part is the SID of the domain.
    pub sid: Sid,
    /// What it stands for.
    pub kind: AccountKind,
    /// The name of the domain.
    pub domain: String,
    /// The name in the domain.
    pub name: String,
}

/// The accounts that the service knows.
pub trait Accounts: Debug + Send + Sync {
    /// The name and SID of the server's own domain.
    fn domain(&self) -> (&str, Sid);
    /// The account with this SID.
    fn by_sid(&self, sid: &Sid) -> Option<Account>;
    /// The account `NAME` or `DOMAIN\NAME`.
    fn by_name(&self, name: &str) -> Option<Account>;
}

/// The service on one pipe.
#[derive(Debug)]
pub(crate) struct Lsa {
    accounts: Box<dyn Accounts>,
    /// The open policy handles. They all allow look-ups and nothing else.
    handles: Vec<[u8; HANDLE_BYTES]>,
    opened: u64,
}

impl Lsa {
    pub(crate) fn new(accounts: Box<dyn Accounts>) -> Lsa {
        Lsa { accounts, handles: Vec::new(), opened: 0 }
    }

    /// Executes one call and returns the stub data of its response.
    pub(crate) fn call(&mut self, operation: u16, stub: &[u8]) -> Result<Vec<u8>, Fault> {
        let (mut request, mut reply) = (Reader::new(stub), Writer::default());
        let status = match operation {
            OPEN_POLICY | OPEN_POLICY_2 => Some(self.open(&mut reply)),
            // Version 1 of the revision information: revision 1, no features.
            OPEN_POLICY_3 => Some(self.open(reply.u32(1).u32(1).u32(1).u32(0))),
            CLOSE => {
                let at = self.handle(&mut request)?;
                self.handles.swap_remove(at);
                reply.bytes(&[0; HANDLE_BYTES]);
                Some(SUCCESS)
            }
            // Like a standalone Samba server, this one lacks the newer form; smbcacls crashes on a workgroup in it.
            QUERY_POLICY => {
                self.handle(&mut request)?;
                request.u16().map(|level| self.query(level, &mut reply))
            }
            LOOKUP_SIDS | LOOKUP_SIDS_2 => {
                self.handle(&mut request)?;
                self.lookup_sids(operation, request, &mut reply)
            }
            LOOKUP_NAMES | LOOKUP_NAMES_2 | LOOKUP_NAMES_3 => {
                self.handle(&mut request)?;
                self.lookup_names(operation, request, &mut reply)
            }
            _ => return Err(Fault::UnknownOperation),
        };
        Ok(reply.u32(status.ok_or(Fault::BadStubData)?).finish())
    }

    fn handle(&self, request: &mut Reader<'_>) -> Result<usize, Fault> {
        let handle = request.bytes(HANDLE_BYTES).ok_or(Fault::BadStubData)?;
        self.handles.iter().position(|open| open == handle).ok_or(Fault::ContextMismatch)
    }

    fn open(&mut self, reply: &mut Writer) -> u32 {
        let mut handle = [0; HANDLE_BYTES];
        let has_room = self.handles.len() < HANDLES_MAX;
        if has_room {
            self.opened += 1;
            handle[4..12].copy_from_slice(&self.opened.to_le_bytes());
            self.handles.push(handle);
        }
        reply.bytes(&handle);
        if has_room { SUCCESS } else { INSUFFICIENT_RESOURCES }
    }

    fn query(&self, level: u16, reply: &mut Writer) -> u32 {
        let (name, sid) = self.accounts.domain();
        match level {
            ACCOUNT_DOMAIN => {
                reply.pointer().u32(level.into()).text_header(name).pointer().text(name).sid(&sid)
            }
            PRIMARY_DOMAIN => reply.pointer().u32(level.into()).text_header(WORKGROUP).null().text(WORKGROUP),
            _ => {
                reply.null();
                return INVALID_PARAMETER;
            }
        };
        SUCCESS
    }

    /// MS-LSAT 3.1.4.10 and 3.1.4.11. The name of an unknown SID is its text form.
    fn lookup_sids(&self, operation: u16, mut request: Reader<'_>, reply: &mut Writer) -> Option<u32> {
        let sids = read_sids(&mut request)?;
        let count = sids.len() as u32;
        let found: Vec<Option<Account>> = sids.iter().map(|sid| self.accounts.by_sid(sid)).collect();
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
        Some(write_count(&found, reply))
    }

    /// MS-LSAT 3.1.4.6 to 3.1.4.8.
    fn lookup_names(&self, operation: u16, mut request: Reader<'_>, reply: &mut Writer) -> Option<u32> {
        let names = read_names(&mut request)?;
        let found: Vec<_> = names.iter().map(|name| self.accounts.by_name(name.as_ref()?)).collect();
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
        Some(write_count(&found, reply))
    }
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
        LOOKUP_SIDS | LOOKUP_SIDS_2 => lookups.sids = read_sids(&mut request)?,
        LOOKUP_NAMES | LOOKUP_NAMES_2 | LOOKUP_NAMES_3 => {
            lookups.names.extend(read_names(&mut request)?.into_iter().flatten())
        }
        _ => {}
    }
    Some(lookups)
}

fn read_sids(request: &mut Reader<'_>) -> Option<Vec<Sid>> {
    let (count, has_array) = (request.u32()?, request.pointer()?);
    if (has_array && request.u32()? != count) || (!has_array && count != 0) {
        return None;
    }
    (0..count).try_for_each(|_| request.pointer()?.then_some(()))?;
    (0..count).map(|_| request.sid()).collect()
}

fn read_names(request: &mut Reader<'_>) -> Option<Vec<Option<String>>> {
    let count = request.u32()?;
    if request.u32()? != count {
        return None;
    }
    // Each name has its two lengths, then a pointer.
    let present = (0..count).map(|_| request.u32().and(request.pointer())).collect::<Option<Vec<_>>>()?;
    present
        .into_iter()
        .map(|is_present| if is_present { request.string().map(Some) } else { Some(None) })
        .collect()
}

fn kind(account: Option<&Account>) -> u32 {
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
        let sid = Sid::new(sid.authority, sid.parts.split_last().map_or(&[], |(_, domain)| domain));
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
fn write_count(found: &[Option<Account>], reply: &mut Writer) -> u32 {
    let mapped = found.iter().flatten().count();
    reply.u32(mapped as u32);
    match mapped {
        _ if mapped == found.len() => SUCCESS,
        0 => NONE_MAPPED,
        _ => SOME_NOT_MAPPED,
    }
}

impl Reader<'_> {
    fn sid(&mut self) -> Option<Sid> {
        let parts = usize::try_from(self.u32()?).ok().filter(|parts| *parts <= Sid::PARTS_MAX)?;
        let mut bytes = self.bytes(8 + 4 * parts)?;
        Sid::read(&mut bytes).filter(|_| bytes.is_empty())
    }
}

impl Writer {
    fn sid(&mut self, sid: &Sid) -> &mut Writer {
        let mut bytes = Vec::new();
        sid.write(&mut bytes);
        self.u32(sid.parts.len() as u32).bytes(&bytes)
    }

    /// An RPC_UNICODE_STRING; [`Self::text`] writes its referent.
    fn text_header(&mut self, text: &str) -> &mut Writer {
        let bytes = 2 * text.encode_utf16().count() as u32;
        self.u32(bytes | (bytes + 2) << 16).pointer()
    }

    fn text(&mut self, text: &str) -> &mut Writer {
        let count = text.encode_utf16().count() as u32;
        text.encode_utf16().fold(self.u32(count + 1).u32(0).u32(count), Writer::u16)
    }
}
