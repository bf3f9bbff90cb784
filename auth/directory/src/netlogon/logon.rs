//! The request and reply of NetrLogonSamLogonEx for a network logon (MS-NRPC 3.5.4.5.1, 2.2.1.4.5, 2.2.1.4.13).

use super::malformed;
use dcerpc::ndr::{Reader, Writer};
use identity::{LogonError, NtlmResponse, Token, Unavailable};
use std::io;
use types::Sid;

const NETWORK_TRANSITIVE_INFORMATION: u16 = 6;
const VALIDATION_SAM_INFO_4: u16 = 6;
/// Lets computers log on, as Kerberos does.
const ALLOW_TRUST_ACCOUNTS: u32 = 0x820;
const LOGON_GUEST: u32 = 1;

/// The statuses that the client gets as one logon failure, so that it cannot probe for users.
const REFUSALS: [(u32, &str); 4] = [
    (0xc000_000d, "the response is not valid"),
    (0xc000_0064, "no such user"),
    (0xc000_006a, "wrong password"),
    (0xc000_006d, "wrong name or password"),
];
/// The statuses that say nothing about the user.
const OUTAGES: [(u32, &str); 15] = [
    (0xc000_0017, "the controller lacks memory"),
    (0xc000_009a, "the controller lacks resources"),
    (0xc000_00b5, "the user's domain does not answer in time"),
    (0xc000_00da, "the domain's data cannot be read"),
    (0xc000_00e5, "the controller has an internal error"),
    (0xc000_018a, "the trust with the user's domain has no secret"),
    (0xc000_018b, "the trust with the user's domain has no account"),
    (0xc000_018c, "the trust with the user's domain has failed"),
    (0xc000_018d, "the trust between this server and its domain has failed"),
    (0xc000_020c, "the connection to the user's domain was closed"),
    (0xc000_020d, "the connection to the user's domain was reset"),
    (0xc000_0233, "no controller of the user's domain is found"),
    (0xc000_0236, "the user's domain refuses connections"),
    (0xc000_023c, "the network of the user's domain is unreachable"),
    (0xc000_023d, "the controller of the user's domain is unreachable"),
];
/// The upper half of the statuses of the RPC runtime, which are outages too.
const RPC_FAILURE: u32 = 0xc002;
/// The statuses that the client gets as they are, so that it can show the reason.
const RESTRICTIONS: [(u32, &str); 13] = [
    (0xc000_005e, "no controller of the domain that the client names can be reached"),
    (0xc000_006e, "the account is restricted"),
    (0xc000_006f, "outside the account's logon hours"),
    (0xc000_0070, "the account may not log on at this computer"),
    (0xc000_0071, "the password has expired"),
    (0xc000_0072, "the account is disabled"),
    (0xc000_0193, "the account has expired"),
    (0xc000_0224, "the password must be changed"),
    (0xc000_0234, "the account is locked out"),
    (0xc000_015b, "the account may not log on over the network"),
    (0xc000_02fa, "the account needs a smart card"),
    (0xc000_0413, "the account may not authenticate to this server"),
    (0xc000_0418, "the domain does not allow NTLM"),
];
/// The channel is no longer valid, or the controller is starting, stopping or busy, so another one may do:
/// ACCESS_DENIED, INVALID_SERVER_STATE, NETLOGON_NOT_STARTED, DS_BUSY and DS_UNAVAILABLE. No status that a client can
/// provoke may count as that.
const TRY_ELSEWHERE: [u32; 5] = [0xc000_0022, 0xc000_00dc, 0xc000_0192, 0xc000_02a5, 0xc000_02a6];

/// What the domain controller says about a user whose response is right.
pub(crate) struct Validation {
    name: String,
    user: Sid,
    primary_group: Sid,
    groups: Vec<Sid>,
    pub(crate) session_key: [u8; 16],
    is_guest: bool,
}

impl Validation {
    pub(crate) fn token(&self) -> Token<'_> {
        Token { name: &self.name, user: &self.user, primary_group: &self.primary_group, groups: &self.groups }
    }
}

/// `None` if it is too large for one fragment.
pub(super) fn request(host: &str, computer: &str, response: NtlmResponse<'_>) -> Option<Vec<u8>> {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    // An empty name might pass an account's list of workstations.
    let client = Some(response.workstation).filter(|name| !name.is_empty()).unwrap_or(computer);
    let (domain, user, workstation) = (utf16(response.domain), utf16(response.user), utf16(client));
    let counted = |out: &mut Writer, bytes: &[u8]| {
        out.u16(bytes.len() as u16).u16(bytes.len() as u16).pointer();
    };
    let mut out = Writer::default();
    out.pointer().string(&format!("\\\\{host}")).pointer().string(computer);
    out.u16(NETWORK_TRANSITIVE_INFORMATION).u16(NETWORK_TRANSITIVE_INFORMATION).pointer();
    counted(&mut out, &domain);
    out.u32(ALLOW_TRUST_ACCOUNTS).u32(0).u32(0);
    counted(&mut out, &user);
    counted(&mut out, &workstation);
    out.bytes(&response.challenge);
    counted(&mut out, response.response);
    // No LM response.
    out.u32(0).null();
    for (bytes, unit) in [(&domain[..], 2), (&user[..], 2), (&workstation[..], 2), (response.response, 1)] {
        let count = (bytes.len() / unit) as u32;
        out.u32(count).u32(0).u32(count).bytes(bytes);
    }
    Some(out.u16(VALIDATION_SAM_INFO_4).u32(0).finish())
        .filter(|bytes| bytes.len() <= super::rpc::REQUEST_BYTES_MAX)
}

/// The validation, or why the user is refused.
pub(super) fn reply(stub: &[u8]) -> io::Result<Result<Validation, LogonError>> {
    let status = u32::from_le_bytes(*stub.last_chunk().ok_or_else(malformed)?);
    let mut reader = Reader::new(stub);
    let (level, has_validation) = (reader.u16(), reader.pointer());
    if TRY_ELSEWHERE.contains(&status) {
        return Err(io::Error::other(format!("status {status:#x}")));
    }
    if status != 0 || (level, has_validation) != (Some(VALIDATION_SAM_INFO_4), Some(true)) {
        return Ok(Err(refusal(status)));
    }
    let validation = validation(&mut reader).ok_or_else(malformed)?;
    Ok(if validation.is_guest {
        Err(LogonError::Refused("the domain controller admits the user only as a guest".to_owned()))
    } else {
        Ok(validation)
    })
}

fn refusal(status: u32) -> LogonError {
    let known = REFUSALS.iter().chain(&OUTAGES).chain(&RESTRICTIONS).find(|it| it.0 == status);
    let why =
        format!("{} (status {status:#x} from the domain controller)", known.map_or("refused", |it| it.1));
    match known {
        Some(known) if RESTRICTIONS.contains(known) => LogonError::Restricted(status, why),
        Some(known) if OUTAGES.contains(known) => Unavailable(why).into(),
        None if status >> 16 == RPC_FAILURE => Unavailable(why).into(),
        _ => LogonError::Refused(why),
    }
}

/// The fixed parts of `count` counted strings: whether each has characters.
fn string_headers(reader: &mut Reader<'_>, count: usize) -> Option<Vec<bool>> {
    (0..count).map(|_| reader.u32().and_then(|_| reader.pointer())).collect()
}

fn strings(reader: &mut Reader<'_>, headers: &[bool]) -> Option<Vec<String>> {
    headers.iter().map(|is_present| if *is_present { reader.string() } else { Some(String::new()) }).collect()
}

fn sid(reader: &mut Reader<'_>) -> Option<Sid> {
    let parts = reader.u32().filter(|parts| *parts as usize <= Sid::PARTS_MAX)?;
    Sid::read(&mut reader.bytes(8 + 4 * parts as usize)?)
}

/// The first numbers of a conformant array of pairs, whose second numbers are attributes.
fn firsts(reader: &mut Reader<'_>, is_present: bool) -> Option<Vec<u32>> {
    let count = if is_present { reader.u32()? } else { 0 };
    (0..count).map(|_| reader.u32().zip(reader.u32()).map(|(first, _)| first)).collect()
}

fn validation(reader: &mut Reader<'_>) -> Option<Validation> {
    // Six times.
    reader.bytes(48)?;
    let names = string_headers(reader, 6)?;
    let (_counts, user, primary_group) = (reader.u32()?, reader.u32()?, reader.u32()?);
    let (_group_count, has_groups, flags) = (reader.u32()?, reader.pointer()?, reader.u32()?);
    let session_key = reader.bytes(16)?.try_into().ok()?;
    let server_and_domain = string_headers(reader, 2)?;
    reader.pointer().filter(|has_domain| *has_domain)?;
    // From the LM key to the number of extra SIDs.
    reader.bytes(44)?;
    let has_extra_sids = reader.pointer()?;
    string_headers(reader, 12)?;

    let name = strings(reader, &names)?.swap_remove(0);
    let rids = firsts(reader, has_groups)?;
    strings(reader, &server_and_domain)?;
    let domain = sid(reader).filter(|sid| sid.parts.len() < Sid::PARTS_MAX)?;
    let in_domain = |rid: u32| Sid::new(domain.authority, &[&domain.parts[..], &[rid]].concat());
    let mut groups: Vec<Sid> = rids.into_iter().map(in_domain).collect();
    for _ in firsts(reader, has_extra_sids)?.into_iter().filter(|pointer| *pointer != 0) {
        groups.push(sid(reader)?);
    }
    let (user, primary_group) = (in_domain(user), in_domain(primary_group));
    Some(Validation { name, user, primary_group, groups, session_key, is_guest: flags & LOGON_GUEST != 0 })
}

/// A reply that admits the user "ann" of a domain with this SID, with two groups and an extra SID.
#[cfg(any(test, feature = "fuzz"))]
pub(super) fn sample_reply(domain: &Sid) -> Vec<u8> {
    let write_sid = |out: &mut Writer, sid: &Sid| {
        let mut bytes = Vec::new();
        sid.write(&mut bytes);
        out.u32(sid.parts.len() as u32).bytes(&bytes);
    };
    let mut out = Writer::default();
    // The times, the name and five absent strings.
    out.u16(VALIDATION_SAM_INFO_4).pointer().bytes(&[0; 48]).u16(6).u16(8).pointer().bytes(&[0; 5 * 8]);
    out.u32(0).u32(1104).u32(513).u32(2).pointer().u32(0).bytes(&[7; 16]);
    // No server or domain name, the domain's SID, the extra SIDs, and twelve absent strings.
    out.bytes(&[0; 2 * 8]).pointer().bytes(&[0; 40]).u32(1).pointer().bytes(&[0; 12 * 8]);
    out.string("ann").u32(2).u32(513).u32(7).u32(1200).u32(7);
    write_sid(&mut out, domain);
    write_sid(out.u32(1).pointer().u32(7), &Sid::new(18, &[1]));
    // Authoritative, no flags, and success.
    out.u32(1).u32(0).u32(0).finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_ids_and_extra_sids_become_groups() {
        let validation = reply(&sample_reply(&Sid::new(5, &[21, 1]))).unwrap().unwrap();
        assert_eq!((&*validation.name, &*validation.user.to_string()), ("ann", "S-1-5-21-1-1104"));
        let groups: Vec<String> = validation.groups.iter().map(Sid::to_string).collect();
        assert_eq!(groups, ["S-1-5-21-1-513", "S-1-5-21-1-1200", "S-1-18-1"]);
    }

    #[test]
    fn a_controllers_trouble_is_no_verdict_on_the_user() {
        let verdict = |status: u32| {
            reply(&Writer::default().u16(VALIDATION_SAM_INFO_4).null().u32(1).u32(0).u32(status).finish())
        };
        for status in [0xc000_00b5, 0xc000_0233, 0xc002_0017] {
            assert!(matches!(verdict(status), Ok(Err(LogonError::Unavailable(_)))), "{status:#x}");
        }
        assert!(verdict(0xc000_00dc).is_err() && verdict(0xc000_0192).is_err());
        assert!(matches!(verdict(0xc000_006a), Ok(Err(LogonError::Refused(_)))));
    }

    #[test]
    fn a_domain_sid_must_have_room_for_a_relative_id() {
        assert!(reply(&sample_reply(&Sid::new(5, &[1; Sid::PARTS_MAX - 1]))).is_ok());
        assert!(reply(&sample_reply(&Sid::new(5, &[1; Sid::PARTS_MAX]))).is_err());
    }
}
