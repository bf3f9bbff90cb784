//! The logon information in the PAC of an Active Directory ticket: KERB_VALIDATION_INFO (MS-PAC 2.5), in NDR.

use types::Sid;

/// Version 1, little-endian (MS-RPCE 2.2.6.1).
const SERIALIZATION: [u8; 2] = [1, 0x10];
const GROUP_ENABLED: u32 = 4;

/// The account that a ticket was issued to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LogonInfo {
    /// Its `sAMAccountName`.
    pub(crate) name: String,
    /// Its SID.
    pub(crate) user: Sid,
    /// Its primary group.
    pub(crate) primary_group: Sid,
    /// All its groups, sorted: those of its domain, the extra SIDs and the resource groups.
    pub(crate) groups: Vec<Sid>,
}

/// Every item that is read is a multiple of four bytes long, so alignment needs no position.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    /// Whether a pointer has a referent, which follows the structure.
    fn pointer(&mut self) -> Option<bool> {
        Some(self.u32()? != 0)
    }

    /// The pointer of a counted string or array.
    fn counted_pointer(&mut self) -> Option<bool> {
        self.u32()?;
        self.pointer()
    }

    fn text(&mut self, is_present: bool) -> Option<String> {
        if !is_present {
            return Some(String::new());
        }
        self.take(8)?;
        let bytes = (self.u32()? as usize).checked_mul(2)?;
        let units = self.take(bytes.checked_next_multiple_of(4)?)?[..bytes].as_chunks::<2>().0;
        Some(String::from_utf16_lossy(
            &units.iter().map(|unit| u16::from_le_bytes(*unit)).collect::<Vec<_>>(),
        ))
    }

    fn sid(&mut self) -> Option<Sid> {
        self.u32()?;
        Sid::read(&mut self.0)
    }

    /// A SID to which a relative id can be appended.
    fn domain_sid(&mut self) -> Option<Sid> {
        self.sid().filter(|sid| sid.parts.len() < Sid::PARTS_MAX)
    }

    /// An array of relative ids or pointers, each with its attributes.
    fn pairs(&mut self, is_present: bool) -> Option<Vec<(u32, u32)>> {
        let count = if is_present { self.u32()? } else { 0 };
        (0..count).map(|_| Some((self.u32()?, self.u32()?))).collect()
    }
}

fn member(domain: &Sid, rid: u32) -> Sid {
    Sid::new(domain.authority, &[&domain.parts[..], &[rid]].concat())
}

fn enabled(domain: &Sid, groups: Vec<(u32, u32)>) -> impl Iterator<Item = Sid> {
    groups
        .into_iter()
        .filter(|(_, attributes)| attributes & GROUP_ENABLED != 0)
        .map(|(rid, _)| member(domain, rid))
}

impl LogonInfo {
    pub(crate) fn decode(buffer: &[u8]) -> Option<LogonInfo> {
        let mut r = Reader(buffer);
        // Two headers, the pointer to the structure, and six times.
        r.take(16 + 4 + 48).filter(|head| head.starts_with(&SERIALIZATION))?;
        // The account's name, the full name, and four paths.
        let texts = (0..6).map(|_| r.counted_pointer()).collect::<Option<Vec<_>>>()?;
        r.take(4)?;
        let (user, primary_group, has_groups) = (r.u32()?, r.u32()?, r.counted_pointer()?);
        // Flags and a session key.
        r.take(4 + 16)?;
        let (has_server, has_domain, has_domain_sid) =
            (r.counted_pointer()?, r.counted_pointer()?, r.pointer()?);
        // Account control and logon statistics.
        r.take(40)?;
        let (has_extra, has_resource_sid, has_resources) =
            (r.counted_pointer()?, r.pointer()?, r.counted_pointer()?);

        let texts = texts.into_iter().map(|is_present| r.text(is_present)).collect::<Option<Vec<_>>>()?;
        let rids = r.pairs(has_groups)?;
        r.text(has_server)?;
        r.text(has_domain)?;
        let domain_sid = has_domain_sid.then(|| r.domain_sid())??;
        let mut groups: Vec<Sid> = enabled(&domain_sid, rids).collect();
        let mut first_extra = None;
        for (_, attributes) in r.pairs(has_extra)?.into_iter().filter(|(pointer, _)| *pointer != 0) {
            let sid = r.sid()?;
            if user == 0 && first_extra.is_none() {
                first_extra = Some(sid);
            } else if attributes & GROUP_ENABLED != 0 {
                groups.push(sid);
            }
        }
        if has_resource_sid {
            let resource_domain = r.domain_sid()?;
            groups.extend(enabled(&resource_domain, r.pairs(has_resources)?));
        }
        // Without a relative id, the first extra SID is the account's.
        let user = if user == 0 { first_extra? } else { member(&domain_sid, user) };
        let primary_group = member(&domain_sid, primary_group);
        groups.push(primary_group.clone());
        groups.sort();
        groups.dedup();
        let name = texts.into_iter().next().filter(|name| !name.is_empty())?;
        Some(LogonInfo { name, user, primary_group, groups })
    }
}

/// Encoded by Samba 4.17, with a group that is for denial only, an extra SID and a resource group.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) const SAMPLE: &str = "\
    01100800cccccccca001000000000000000002000000000000000000000000000000000000000000000000000000000000000000\
    0000000000000000000000000000000006000600040002000a000a00080002000000000000000000000000000000000000000000\
    000000000000000000000000000000005004000001020000020000000c0002000000000000000000000000000000000000000000\
    040006001000020008000a0014000200180002000000000000000000000000000000000000000000000000000000000000000000\
    0000000000000000010000001c00020020000200010000002400020003000000000000000300000061006e006e00000005000000\
    000000000500000041006e006e0020004200000002000000b004000007000000b104000010000000030000000000000002000000\
    4400430005000000000000000400000043004f005200500004000000010400000000000515000000010000000200000003000000\
    01000000280002000700000001000000010100000000001201000000040000000104000000000005150000000400000005000000\
    06000000010000001405000007000020";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_kinds_of_groups_are_merged_and_damage_causes_no_panic() {
        let buffer = hex::decode(SAMPLE).unwrap();
        let info = LogonInfo::decode(&buffer).unwrap();
        assert_eq!((&*info.name, &*info.user.to_string()), ("ann", "S-1-5-21-1-2-3-1104"));
        let groups: Vec<String> = info.groups.iter().map(Sid::to_string).collect();
        assert_eq!(groups, ["S-1-5-21-1-2-3-513", "S-1-5-21-1-2-3-1200", "S-1-5-21-4-5-6-1300", "S-1-18-1"]);
        // The last bytes may be padding.
        for at in 0..buffer.len() - 8 {
            assert_eq!(LogonInfo::decode(&buffer[..at]), None);
            LogonInfo::decode(&[&buffer[..at], &[0xff], &buffer[at + 1..]].concat());
        }
    }

    #[test]
    fn a_domain_sid_must_have_room_for_a_relative_id() {
        for domain in ["010000000200000003000000", "040000000500000006000000"] {
            let with_parts = |parts: usize| {
                let longer = format!("01{parts:02x}00000000000515000000{}", "07000000".repeat(parts - 1));
                let sample = SAMPLE.replace(&format!("010400000000000515000000{domain}"), &longer);
                LogonInfo::decode(&hex::decode(sample).unwrap())
            };
            assert!(with_parts(Sid::PARTS_MAX - 1).is_some());
            assert_eq!(with_parts(Sid::PARTS_MAX), None);
        }
    }
}
