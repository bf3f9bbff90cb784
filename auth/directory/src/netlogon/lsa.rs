//! LsarLookupNames4 and LsarLookupSids3 over a secure channel, for one account each (MS-LSAT 3.1.4.5, 3.1.4.9).

use super::rpc::{self, Association};
use super::{ATTEMPTS, Netlogon, in_time, malformed};
use crate::connection::Connection;
use crate::{Error, Machine};
use dcerpc::ndr::{Reader, Writer};
use std::io;
use std::net::IpAddr;
use types::Sid;

const LOOKUP_SIDS_3: u16 = 76;
const LOOKUP_NAMES_4: u16 = 77;
/// LsapLookupPDC: the controller's domain and all that it trusts.
const LEVEL: u16 = 2;
/// The client understands DNS names and forests.
const CLIENT_REVISION: u32 = 2;
/// SOME_NOT_MAPPED and NONE_MAPPED.
const NOT_MAPPED: [u32; 2] = [0x107, 0xc000_0073];

/// Values of SID_NAME_USE: a user or computer; a group or alias; a domain.
pub(crate) const USERS: [u16; 2] = [1, 9];
pub(crate) const GROUPS: [u16; 2] = [2, 4];
pub(crate) const DOMAIN: u16 = 3;

/// A connection that is set up at its first use.
#[derive(Default)]
pub(crate) struct Channel(tokio::sync::Mutex<Option<(IpAddr, Association)>>);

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
                    Err(error) => failure = error,
                }
            }
            Err(failure)
        };
        in_time(server, call).await
    }
}
