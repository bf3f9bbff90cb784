//! The calls on the handle of a user, a group or a built-in group.

use super::{GROUP_ATTRIBUTES, USER_FLAGS, rid};
use crate::dtyp::domain_of;
use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;
use crate::status::{INVALID_INFO_CLASS, SUCCESS};
use crate::{Account, AccountKind, Accounts};
use types::Sid;

const QUERY_GROUP: u16 = 20;
const GET_MEMBERS_IN_GROUP: u16 = 25;
const QUERY_ALIAS: u16 = 28;
const GET_MEMBERS_IN_ALIAS: u16 = 33;
const QUERY_USER: u16 = 36;
const GET_GROUPS_FOR_USER: u16 = 39;
const QUERY_USER_2: u16 = 47;

const NEVER: [u8; 8] = i64::MAX.to_le_bytes();
/// The fields of SAMPR_USER_ALL_INFORMATION up to the code page, which leaves out all secrets.
const PUBLIC_FIELDS: u32 = 0xff_ffff;
const HOURS_PER_WEEK: u16 = 168;

/// Writes the results of a call, and returns its status.
pub(super) fn call(
    operation: u16,
    account: &Account,
    accounts: &dyn Accounts,
    request: &mut Reader<'_>,
    reply: &mut Writer,
) -> Result<u32, Fault> {
    let domain = domain_of(&account.sid);
    let rids =
        |sids: Vec<Sid>| sids.iter().filter(|sid| domain_of(sid) == domain).map(rid).collect::<Vec<u32>>();
    match (account.kind, operation) {
        (AccountKind::User, QUERY_USER | QUERY_USER_2)
        | (AccountKind::Group, QUERY_GROUP)
        | (AccountKind::Alias, QUERY_ALIAS) => {
            let level = request.u16().ok_or(Fault::BadStubData)?;
            if describe(account, accounts, level, reply.pointer().u32(level.into())).is_none() {
                *reply = Writer::default();
                reply.null();
                return Ok(INVALID_INFO_CLASS);
            }
        }
        (AccountKind::User, GET_GROUPS_FOR_USER) => {
            let groups = rids(accounts.groups(&account.sid));
            reply.pointer().array_header(groups.len());
            groups.into_iter().fold(reply, |reply, rid| reply.u32(rid).u32(GROUP_ATTRIBUTES));
        }
        (AccountKind::Group, GET_MEMBERS_IN_GROUP) => {
            let members = rids(accounts.members(&account.sid));
            let count = members.len() as u32;
            reply.pointer().u32(count).pointer().pointer();
            members.into_iter().fold(reply.u32(count), Writer::u32);
            (0..count).fold(reply.u32(count), |reply, _| reply.u32(GROUP_ATTRIBUTES));
        }
        (AccountKind::Alias, GET_MEMBERS_IN_ALIAS) => {
            let members = accounts.members(&account.sid);
            members.iter().fold(reply.array_header(members.len()), |reply, _| reply.pointer());
            members.iter().fold(reply, Writer::sid);
        }
        _ => return Err(Fault::UnknownOperation),
    }
    Ok(SUCCESS)
}

/// Writes the information of one level; `None` if the level is not supported.
fn describe(account: &Account, accounts: &dyn Accounts, level: u16, reply: &mut Writer) -> Option<()> {
    use AccountKind::{Alias, Group, User};
    let name = account.name.as_str();
    let members = || accounts.members(&account.sid).len() as u32;
    let primary_group = || accounts.groups(&account.sid).first().map_or(0, rid);
    match (account.kind, level) {
        (User, 7) | (Group | Alias, 2) => reply.text_header(name).text(name),
        // The full name and the description.
        (User, 8 | 13) | (Group, 4) | (Alias, 3) => reply.no_texts(1),
        (User, 1) => reply.text_header(name).no_texts(1).u32(primary_group()).no_texts(2).text(name),
        (User, 6) => reply.text_header(name).no_texts(1).text(name),
        (User, 9) => reply.u32(primary_group()),
        (User, 16) => reply.u32(USER_FLAGS),
        (User, 21) => {
            // Of the six times, only the expiry of the account and of the password are known.
            reply.bytes(&[0; 24]).bytes(&NEVER).bytes(&[0; 8]).bytes(&NEVER);
            reply.text_header(name).no_texts(12).u32(0).null();
            reply.u32(rid(&account.sid)).u32(primary_group()).u32(USER_FLAGS).u32(PUBLIC_FIELDS);
            reply.u16(HOURS_PER_WEEK).pointer().bytes(&[0; 12]).text(name);
            // One bit for each hour at which the user may log on.
            reply.u32(1260).u32(0).u32(21).bytes(&[0xff; 21])
        }
        (Group, 1 | 5) => reply.text_header(name).u32(GROUP_ATTRIBUTES).u32(members()).no_texts(1).text(name),
        (Group, 3) => reply.u32(GROUP_ATTRIBUTES),
        (Alias, 1) => reply.text_header(name).u32(members()).no_texts(1).text(name),
        _ => return None,
    };
    Some(())
}
