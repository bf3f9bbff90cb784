//! LsarLookupNames4 and LsarLookupSids3 over a secure channel, for one account each (MS-LSAT 3.1.4.5, 3.1.4.9).

use super::rpc::{self, Fault};
use super::{ATTEMPTS, Channel, Netlogon, in_time, malformed};
use crate::connection::Connection;
use crate::{Error, Machine};
use dcerpc::ndr::{Reader, Writer};
use std::io;
use types::Sid;

const LOOKUP_SIDS_3: u16 = 76;
const LOOKUP_NAMES_4: u16 = 77;
/// LsapLookupPDC: the controller's domain and all that it trusts.
const LEVEL: u16 = 2;
/// The client understands DNS names and forests.
const CLIENT_REVISION: u32 = 2;
/// SOME_NOT_MAPPED and NONE_MAPPED.
const NOT_MAPPED: [u32; 2] = [0x107, 0xc000_0073];
/// What Samba answers if a trusted domain lacks a name, and also if it cannot reach that domain.
const CANNOT_PERFORM: Fault = Fault(0x6d8);

/// Values of SID_NAME_USE: a user or computer; a group or alias; a domain.
pub(crate) const USERS: [u16; 2] = [1, 9];
pub(crate) const GROUPS: [u16; 2] = [2, 4];
pub(crate) const DOMAIN: u16 = 3;

pub(crate) enum Question {
    Name(String),
    Sid(Sid),
}

/// An account. Its name or its SID is that of the question.
#[derive(PartialEq, Debug)]
pub(crate) struct Translation {
    pub(crate) kind: u16,
    pub(crate) name: String,
    pub(crate) sid: Sid,
    /// The NetBIOS name.
    pub(crate) domain: String,
    pub(crate) domain_sid: Sid,
}

fn sid(reader: &mut Reader<'_>) -> Option<Sid> {
    let parts = reader.u32().filter(|parts| *parts as usize <= Sid::PARTS_MAX)?;
    Sid::read(&mut reader.bytes(8 + 4 * parts as usize)?)
}

fn text(reader: &mut Reader<'_>, is_present: bool) -> Option<String> {
    if is_present { reader.string() } else { Some(String::new()) }
}

impl Question {
    fn request(&self) -> (u16, Vec<u8>) {
        let mut out = Writer::default();
        let operation = match self {
            Question::Name(name) => {
                let units = name.encode_utf16().count() as u32;
                let bytes = (2 * units) as u16;
                out.u32(1).u32(1).u16(bytes).u16(bytes).pointer().u32(units).u32(0).u32(units);
                name.encode_utf16().fold(&mut out, Writer::u16);
                LOOKUP_NAMES_4
            }
            Question::Sid(sid) => {
                let mut bytes = Vec::new();
                sid.write(&mut bytes);
                out.u32(1).pointer().u32(1).pointer().u32(sid.parts.len() as u32).bytes(&bytes);
                LOOKUP_SIDS_3
            }
        };
        // No translations, the level, none mapped, and no options.
        (operation, out.u32(0).null().u16(LEVEL).u32(0).u32(0).u32(CLIENT_REVISION).finish())
    }

    pub(super) fn reply(&self, stub: &[u8]) -> io::Result<Option<Translation>> {
        match u32::from_le_bytes(*stub.last_chunk().ok_or_else(malformed)?) {
            0 => self.translation(&mut Reader::new(stub)).map(Some).ok_or_else(malformed),
            status if NOT_MAPPED.contains(&status) => Ok(None),
            status => {
                Err(io::Error::other(format!("a lookup in a trusted domain has the status {status:#x}")))
            }
        }
    }

    fn translation(&self, reader: &mut Reader<'_>) -> Option<Translation> {
        // The pointer to the list of domains, its length, the pointer to its array, and its capacity.
        reader.bytes(16)?;
        let mut headers = Vec::new();
        for _ in 0..reader.u32()? {
            headers.push((reader.u32()?, reader.pointer()?, reader.pointer()?));
        }
        let mut domains = Vec::new();
        for (_, has_name, has_sid) in headers {
            domains.push((text(reader, has_name)?, if has_sid { Some(sid(reader)?) } else { None }));
        }
        let (1, true, 1, kind) = (reader.u32()?, reader.pointer()?, reader.u32()?, reader.u16()?) else {
            return None;
        };
        if matches!(self, Question::Sid(_)) {
            // The lengths of the name.
            reader.u32()?;
        }
        let (is_present, index, _flags) = (reader.pointer()?, reader.u32()?, reader.u32()?);
        let (name, sid) = match self {
            Question::Name(name) => (name.clone(), sid(reader).filter(|_| is_present)?),
            Question::Sid(sid) => (text(reader, is_present)?, sid.clone()),
        };
        let (domain, domain_sid) = domains.into_iter().nth(index as usize)?;
        Some(Translation { kind, name, sid, domain, domain_sid: domain_sid? })
    }
}

fn cannot_perform(error: &io::Error) -> bool {
    error.get_ref().and_then(|cause| cause.downcast_ref::<Fault>()) == Some(&CANNOT_PERFORM)
}

impl Netlogon {
    /// Asks the domain controller of this LDAP connection.
    pub(crate) async fn translate(
        &self,
        channel: &Channel,
        server: &Connection,
        machine: &Machine,
        question: Question,
    ) -> Result<Option<Translation>, Error> {
        let (operation, request) = question.request();
        let call = async {
            let mut kept = channel.0.lock().await;
            let mut failure = malformed();
            for _ in 0..ATTEMPTS {
                let mut association = match kept.take() {
                    Some((address, association)) if address == server.address => association,
                    _ => self.open(server, machine, rpc::LSA).await?,
                };
                match association.call(operation, &request).await {
                    Ok(reply) => {
                        *kept = Some((server.address, association));
                        return question.reply(&reply);
                    }
                    Err(error) if operation == LOOKUP_NAMES_4 && cannot_perform(&error) => return Ok(None),
                    Err(error) => failure = error,
                }
            }
            Err(failure)
        };
        in_time(server, call).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replies of Samba 4.17.
    const TO_NAME: &str = "\
        04000200010000000800020020000000010000000a000c000c000200100002000600000000000000050000004f0054004800\
        4500520000000400000001040000000000051500000036c2455fc04efec430aed40301000000140002000100000001000000\
        1800020000000000000000000500000001050000000000051500000036c2455fc04efec430aed40350040000010000000000\
        0000";
    const TO_SID: &str = "\
        08000200010000000c00020020000000010000000a000c0010000200140002000600000000000000050000004f0054004800\
        4500520000000400000001040000000000051500000036c2455fc04efec430aed40301000000180002000100000002000000\
        0a000a001c0002000000000000000000050000000000000005000000730061006c006500730000000100000000000000";

    #[test]
    fn replies_are_decoded_and_damage_causes_no_panic() {
        let account = |rid| Sid::new(5, &[21, 1_598_407_222, 3_305_000_640, 64_269_872, rid]);
        for (question, reply, expected) in [
            (Question::Name("tom".into()), TO_NAME, (1, "OTHER", "tom", account(1104))),
            (Question::Sid(account(1106)), TO_SID, (2, "OTHER", "sales", account(1106))),
        ] {
            let reply = hex::decode(reply).unwrap();
            let found = question.reply(&reply).unwrap().unwrap();
            assert_eq!((found.kind, &*found.domain, &*found.name, found.sid), expected);
            for at in 0..reply.len() {
                drop(question.reply(&reply[..at]));
                drop(question.reply(&[&reply[..at], &[0xff], &reply[at + 1..]].concat()));
            }
        }
    }
}
