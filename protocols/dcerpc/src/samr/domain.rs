//! The calls on a domain handle, which list accounts and translate their names.

use super::{ENTRIES_MAX, GROUP_ATTRIBUTES, USER_FLAGS, enumerate, page, rid};
use crate::dtyp::domain_of;
use crate::lsarpc::kind;
use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;
use crate::status::{self, INVALID_INFO_CLASS, SUCCESS};
use crate::{Account, AccountKind, Accounts};
use types::Sid;

const QUERY: u16 = 8;
const ENUMERATE_GROUPS: u16 = 11;
const ENUMERATE_USERS: u16 = 13;
const ENUMERATE_ALIASES: u16 = 15;
const GET_ALIAS_MEMBERSHIP: u16 = 16;
const LOOKUP_NAMES: u16 = 17;
const LOOKUP_IDS: u16 = 18;
const DISPLAY: u16 = 40;
const QUERY_2: u16 = 46;
const DISPLAY_2: u16 = 48;
const DISPLAY_3: u16 = 51;

/// A time span without end.
const FOREVER: [u8; 8] = i64::MIN.to_le_bytes();
const SERVER_ENABLED: u32 = 1;
const ROLE_PRIMARY: u32 = 3;

/// The server's own domain, or `Builtin`.
#[derive(Clone, Debug)]
pub(super) struct AccountDomain {
    pub(super) name: String,
    pub(super) sid: Sid,
}

impl AccountDomain {
    /// Writes the results of a call, and returns its status.
    pub(super) fn call(
        &self,
        operation: u16,
        accounts: &dyn Accounts,
        request: &mut Reader<'_>,
        reply: &mut Writer,
    ) -> Result<u32, Fault> {
        let list = |kind| self.list(accounts, kind);
        let status = match operation {
            QUERY | QUERY_2 => request.u16().map(|level| self.query(accounts, level, reply)),
            ENUMERATE_USERS => request.u32().zip(request.u32()).map(|(start, filter)| {
                let matches = filter == 0 || filter & USER_FLAGS != 0;
                let users = if matches { list(AccountKind::User) } else { Vec::new() };
                enumerate(&users, start, reply)
            }),
            ENUMERATE_GROUPS => request.u32().map(|start| enumerate(&list(AccountKind::Group), start, reply)),
            ENUMERATE_ALIASES => {
                request.u32().map(|start| enumerate(&list(AccountKind::Alias), start, reply))
            }
            GET_ALIAS_MEMBERSHIP => request.sids().map(|sids| {
                let mut aliases = list(AccountKind::Alias);
                aliases.retain(|(rid, _)| {
                    accounts.members(&self.sid_of(*rid)).iter().any(|it| sids.contains(it))
                });
                write_numbers(aliases.iter().map(|(rid, _)| *rid), reply);
                SUCCESS
            }),
            LOOKUP_NAMES => self.lookup_names(accounts, request, reply),
            LOOKUP_IDS => self.lookup_ids(accounts, request, reply),
            DISPLAY | DISPLAY_2 | DISPLAY_3 => self.display(accounts, request, reply),
            _ => return Err(Fault::UnknownOperation),
        };
        status.ok_or(Fault::BadStubData)
    }

    fn sid_of(&self, rid: u32) -> Sid {
        Sid::new(self.sid.authority, &[&self.sid.parts[..], &[rid]].concat())
    }

    pub(super) fn by_rid(&self, accounts: &dyn Accounts, rid: u32) -> Option<Account> {
        accounts.by_sid(&self.sid_of(rid))
    }

    /// The relative ids and names of its accounts of one kind.
    fn list(&self, accounts: &dyn Accounts, kind: AccountKind) -> Vec<(u32, String)> {
        let own = accounts.local(kind).into_iter().filter(|(sid, _)| domain_of(sid) == self.sid);
        own.map(|(sid, name)| (rid(&sid), name)).collect()
    }

    /// SamrQueryInformationDomain.
    fn query(&self, accounts: &dyn Accounts, level: u16, reply: &mut Writer) -> u32 {
        match level {
            // A password has at least one character, no history and no rules, and does not expire.
            1 => reply.pointer().u32(1).u16(1).u16(0).u32(0).bytes(&FOREVER).bytes(&[0; 8]),
            2 => {
                reply.pointer().u32(2).bytes(&FOREVER).no_texts(1).text_header(&self.name).no_texts(1);
                reply.bytes(&[0; 8]).u32(SERVER_ENABLED).u32(ROLE_PRIMARY).u32(0);
                for kind in [AccountKind::User, AccountKind::Group, AccountKind::Alias] {
                    reply.u32(self.list(accounts, kind).len() as u32);
                }
                reply.text(&self.name)
            }
            5 => reply.pointer().u32(5).text_header(&self.name).text(&self.name),
            _ => {
                reply.null();
                return INVALID_INFO_CLASS;
            }
        };
        SUCCESS
    }

    /// SamrLookupNamesInDomain.
    fn lookup_names(
        &self,
        accounts: &dyn Accounts,
        request: &mut Reader<'_>,
        reply: &mut Writer,
    ) -> Option<u32> {
        let count = read_count(request)?;
        let find = |name: Option<String>| {
            accounts.by_name(&format!("{}\\{}", self.name, name?)).filter(|it| domain_of(&it.sid) == self.sid)
        };
        let found: Vec<Option<Account>> = request.texts(count)?.into_iter().map(find).collect();
        write_numbers(found.iter().map(|account| account.as_ref().map_or(0, |it| rid(&it.sid))), reply);
        write_numbers(found.iter().map(|account| kind(account.as_ref())), reply);
        Some(status::of_lookup(&found))
    }

    /// SamrLookupIdsInDomain.
    fn lookup_ids(
        &self,
        accounts: &dyn Accounts,
        request: &mut Reader<'_>,
        reply: &mut Writer,
    ) -> Option<u32> {
        let count = read_count(request)?;
        let found: Vec<Option<Account>> =
            (0..count).map(|_| request.u32().map(|rid| self.by_rid(accounts, rid))).collect::<Option<_>>()?;
        reply.array_header(found.len());
        for account in &found {
            match account {
                Some(account) => reply.text_header(&account.name),
                None => reply.no_texts(1),
            };
        }
        found.iter().flatten().fold(&mut *reply, |reply, account| reply.text(&account.name));
        write_numbers(found.iter().map(|account| kind(account.as_ref())), reply);
        Some(status::of_lookup(&found))
    }

    /// SamrQueryDisplayInformation. Accounts have no descriptions or full names, and there are no machines.
    fn display(&self, accounts: &dyn Accounts, request: &mut Reader<'_>, reply: &mut Writer) -> Option<u32> {
        let (level, start, wanted) = (request.u16()?, request.u32()?, request.u32()?);
        let (all, flags, absent_texts) = match level {
            1 => (self.list(accounts, AccountKind::User), USER_FLAGS, 2),
            3 => (self.list(accounts, AccountKind::Group), GROUP_ATTRIBUTES, 1),
            2 | 4 | 5 => (Vec::new(), 0, 0),
            _ => return None,
        };
        let (entries, status) = page(&all, start, wanted as usize);
        let bytes =
            |entries: &[(u32, String)]| entries.iter().map(|it| 36 + 2 * it.1.len() as u32).sum::<u32>();
        reply.u32(bytes(&all)).u32(bytes(entries)).u32(level.into()).array_header(entries.len());
        for (at, (rid, name)) in entries.iter().enumerate() {
            reply.u32(start + at as u32 + 1).u32(*rid).u32(flags).text_header(name).no_texts(absent_texts);
        }
        entries.iter().fold(reply, |reply, (_, name)| reply.text(name));
        // The last two levels are for names in an OEM code page.
        Some(if level <= 3 { status } else { INVALID_INFO_CLASS })
    }
}

/// Reads a count, and the header of a varying array of that length.
fn read_count(request: &mut Reader<'_>) -> Option<u32> {
    let (count, _capacity, offset, length) = (request.u32()?, request.u32()?, request.u32()?, request.u32()?);
    (count as usize <= ENTRIES_MAX && offset == 0 && length == count).then_some(count)
}

/// SAMPR_ULONG_ARRAY.
fn write_numbers(numbers: impl ExactSizeIterator<Item = u32>, reply: &mut Writer) {
    reply.array_header(numbers.len());
    numbers.fold(reply, Writer::u32);
}
