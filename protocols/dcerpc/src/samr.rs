//! The security account manager (MS-SAMR), read-only: the local users and groups, for Windows' account picker.
//!
//! There are two domains: the server's own, and `Builtin`. Clients ask a domain controller for the directory's accounts.

mod account;
mod domain;

use crate::dtyp::descriptor_for_everyone;
use crate::handles::Handles;
use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;
use crate::status::{MORE_ENTRIES, NO_SUCH_ALIAS, NO_SUCH_DOMAIN, NO_SUCH_GROUP, NO_SUCH_USER, SUCCESS};
use crate::{Account, AccountKind, Accounts, Host};
use domain::AccountDomain;
use types::Sid;

const CONNECT: u16 = 0;
const CLOSE: u16 = 1;
const QUERY_SECURITY: u16 = 3;
const LOOKUP_DOMAIN: u16 = 5;
const ENUMERATE_DOMAINS: u16 = 6;
const OPEN_DOMAIN: u16 = 7;
const OPEN_GROUP: u16 = 19;
const OPEN_ALIAS: u16 = 27;
const OPEN_USER: u16 = 34;
const CONNECT_2: u16 = 57;
const CONNECT_4: u16 = 62;
const CONNECT_5: u16 = 64;

const READ_CONTROL: u32 = 0x2_0000;
/// USER_NORMAL_ACCOUNT and USER_DONT_EXPIRE_PASSWORD.
const USER_FLAGS: u32 = 0x210;
/// Mandatory, enabled by default, and enabled.
const GROUP_ATTRIBUTES: u32 = 7;
/// Entries in one reply, and names or ids in one request.
const ENTRIES_MAX: usize = 1000;

/// What a handle stands for.
#[derive(Clone, Debug)]
enum Object {
    Server,
    Domain(AccountDomain),
    Account(Account),
}

/// The service on one pipe.
#[derive(Debug, Default)]
pub(crate) struct Sam {
    handles: Handles<Object>,
}

impl Sam {
    /// Executes one call and returns the stub data of its response.
    pub(crate) fn call(
        &mut self,
        operation: u16,
        stub: &[u8],
        host: &Host,
        accounts: &dyn Accounts,
    ) -> Result<Vec<u8>, Fault> {
        let (request, reply) = (&mut Reader::new(stub), &mut Writer::default());
        let status = match operation {
            CONNECT | CONNECT_2 | CONNECT_4 => Some(self.handles.open(Ok(Object::Server), reply)),
            // Version 1 of the revision information: revision 3, no features.
            CONNECT_5 => Some(self.handles.open(Ok(Object::Server), reply.u32(1).u32(1).u32(3).u32(0))),
            CLOSE => Some(self.handles.close(request, reply)?),
            _ => match (self.handles.get(request)?.clone(), operation) {
                (_, QUERY_SECURITY) => {
                    let descriptor = descriptor_for_everyone(READ_CONTROL);
                    let length = descriptor.len() as u32;
                    reply.pointer().u32(length).pointer().u32(length).bytes(&descriptor);
                    Some(SUCCESS)
                }
                (Object::Server, LOOKUP_DOMAIN) => lookup_domain(host, request, reply),
                (Object::Server, ENUMERATE_DOMAINS) => {
                    let names: Vec<(u32, String)> = (0..).zip(domains(host).map(|it| it.name)).collect();
                    request.u32().map(|start| enumerate(&names, start, reply))
                }
                (Object::Server, OPEN_DOMAIN) => request.u32().and(request.sid()).map(|sid| {
                    let found = domains(host).into_iter().find(|domain| domain.sid == sid);
                    self.handles.open(found.map(Object::Domain).ok_or(NO_SUCH_DOMAIN), reply)
                }),
                (Object::Server, _) => return Err(Fault::UnknownOperation),
                (Object::Domain(domain), OPEN_USER | OPEN_GROUP | OPEN_ALIAS) => {
                    let (kind, missing) = match operation {
                        OPEN_USER => (AccountKind::User, NO_SUCH_USER),
                        OPEN_GROUP => (AccountKind::Group, NO_SUCH_GROUP),
                        _ => (AccountKind::Alias, NO_SUCH_ALIAS),
                    };
                    request.u32().and(request.u32()).map(|rid| {
                        let found = domain.by_rid(accounts, rid).filter(|account| account.kind == kind);
                        self.handles.open(found.map(Object::Account).ok_or(missing), reply)
                    })
                }
                (Object::Domain(domain), _) => Some(domain.call(operation, accounts, request, reply)?),
                (Object::Account(account), _) => {
                    Some(account::call(operation, &account, accounts, request, reply)?)
                }
            },
        };
        Ok(reply.u32(status.ok_or(Fault::BadStubData)?).finish())
    }
}

fn domains(host: &Host) -> [AccountDomain; 2] {
    [
        AccountDomain { name: host.name.clone(), sid: host.sid.clone() },
        AccountDomain { name: "Builtin".to_owned(), sid: Sid::new(5, &[32]) },
    ]
}

fn lookup_domain(host: &Host, request: &mut Reader<'_>, reply: &mut Writer) -> Option<u32> {
    let name = request.texts(1)?.pop()?.unwrap_or_default();
    let Some(domain) = domains(host).into_iter().find(|domain| domain.name.eq_ignore_ascii_case(&name))
    else {
        reply.null();
        return Some(NO_SUCH_DOMAIN);
    };
    reply.pointer().sid(&domain.sid);
    Some(SUCCESS)
}

/// Up to `wanted` entries from `start` on, and the status that says whether more follow.
fn page<T>(all: &[T], start: u32, wanted: usize) -> (&[T], u32) {
    let rest = all.get(start as usize..).unwrap_or_default();
    let count = rest.len().min(wanted.clamp(1, ENTRIES_MAX));
    (&rest[..count], if count < rest.len() { MORE_ENTRIES } else { SUCCESS })
}

/// Writes a page of relative ids with their names, whatever length the client prefers.
fn enumerate(all: &[(u32, String)], start: u32, reply: &mut Writer) -> u32 {
    let (entries, status) = page(all, start, ENTRIES_MAX);
    let count = entries.len() as u32;
    reply.u32(start + count).pointer().array_header(entries.len());
    entries.iter().fold(&mut *reply, |reply, (rid, name)| reply.u32(*rid).text_header(name));
    entries.iter().fold(reply, |reply, (_, name)| reply.text(name)).u32(count);
    status
}

/// The relative id of a SID.
fn rid(sid: &Sid) -> u32 {
    sid.parts.last().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_bounded_and_always_advance() {
        let all = [0u8; 1500];
        let size = |start, wanted| {
            let (entries, status) = page(&all, start, wanted);
            (entries.len(), status)
        };
        assert_eq!(size(0, usize::MAX), (1000, MORE_ENTRIES));
        assert_eq!(size(1000, 500), (500, SUCCESS));
        assert_eq!(size(7, 0), (1, MORE_ENTRIES));
        assert_eq!(size(u32::MAX, 9), (0, SUCCESS));
    }
}
