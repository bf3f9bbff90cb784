//! The decoders that SMB clients reach besides SMB itself: SPNEGO, NTLM, DCE/RPC and security descriptors.

use crate::parts::{Parts, joined};
use dcerpc::{Account, AccountKind, Accounts, Domain, Host, Pipe, Share};
use mechs::kerberos::Negotiation;
use mechs::{Acceptor, Step};
use smb_wire::security::Descriptor;
use types::Sid;

const NTLM_SIGNATURE: &[u8] = b"NTLMSSP\0";

/// Each part is one NTLM message after its signature.
pub(super) fn ntlmssp(input: &[u8]) {
    logon(Parts(input).map(|part| [NTLM_SIGNATURE, part].concat()));
}

pub(super) fn ntlmssp_seeds() -> Vec<Vec<u8>> {
    // The same without the flag for Unicode.
    let mut oem = ntlm_messages();
    oem[0][4] &= !1;
    oem[1][52] &= !1;
    vec![joined(ntlm_messages()), joined(oem)]
}

/// Each part is one token of a logon, which may also choose Kerberos.
pub(super) fn spnego(input: &[u8]) {
    for token in Parts(input) {
        let carried = Negotiation::start(token).and_then(|(mut negotiation, carried)| {
            negotiation.reply(false, carried.ticket.unwrap_or_default(), carried.mic);
            carried.ticket
        });
        let _ = (mechs::kerberos::initial_request(carried.unwrap_or(token)), Negotiation::next(token));
    }
    logon(Parts(input));
}

pub(super) fn spnego_seeds() -> Vec<Vec<u8>> {
    let response =
        |message: &[u8]| der(0xa1, &der(0x30, &der(0xa2, &der(4, &[NTLM_SIGNATURE, message].concat()))));
    let [negotiate, authenticate] = ntlm_messages().map(|message| response(&message));
    let field = |number: u8, tag, content: &[u8]| der(0xa0 + number, &der(tag, content));
    let ticket = der(0x30, &[field(0, 2, &[5]), field(1, 0x1b, b"REALM")].concat());
    let fields = [field(0, 2, &[5]), field(1, 2, &[14]), field(2, 3, &[0]), field(3, 0x61, &ticket)];
    let kerberos = der(6, &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 1, 2, 2]);
    vec![
        joined([mechs::spnego::initial_token(), negotiate.clone(), authenticate.clone()]),
        joined([mechs::kerberos::initial_token(), negotiate, authenticate]),
        joined([der(0x60, &[kerberos, vec![1, 0], der(0x6e, &der(0x30, &fields.concat()))].concat())]),
    ]
}

/// The fuzzer does not know the password, so no logon may succeed.
fn logon(tokens: impl Iterator<Item = impl AsRef<[u8]>>) {
    let mut acceptor = Acceptor::new("server", [7; 8], 1);
    for token in tokens {
        let _ = acceptor.response(token.as_ref());
        let step = acceptor.step(token.as_ref(), |user| (user == "u").then_some([0x5a; 16]));
        assert!(!matches!(step, Ok(Step::Done { .. })), "logged on without the password");
    }
}

/// NEGOTIATE and AUTHENTICATE, without their signatures.
fn ntlm_messages() -> [Vec<u8>; 2] {
    // No LM response, an NT response of 48 bytes, no domain, the user "u", no workstation, a session key.
    let fields =
        words(&[3, 0, 0, 48 << 16 | 48, 64, 0, 0, 2 << 16 | 2, 112, 0, 0, 16 << 16 | 16, 114, 0xe28a_8233]);
    [words(&[1, 0xe28a_8233]), [&fields[..], &[1; 48], b"u\0", &[2; 16]].concat()]
}

/// A security descriptor that decodes must survive encoding.
pub(super) fn descriptor(input: &[u8]) {
    if let Ok(decoded) = Descriptor::decode(input) {
        let again = decoded.encode().and_then(|bytes| Descriptor::decode(&bytes));
        assert_eq!(again, Ok(Descriptor { has_policies: false, ..decoded }));
    }
}

/// An owner, and a DACL with one entry.
pub(super) fn descriptor_seeds() -> Vec<Vec<u8>> {
    vec![words(&[0x8004_0001, 36, 0, 0, 20, 28 << 16 | 2, 1, 20 << 16, 1, 0x101, 1 << 24, 0])]
}

/// Knows every SID and every name.
#[derive(Debug)]
struct AnyAccount;

impl Accounts for AnyAccount {
    fn caller(&self) -> (&str, &str) {
        ("NAS", "ann")
    }

    fn local(&self, _: AccountKind) -> Vec<(Sid, String)> {
        vec![(Sid::new(5, &[21, 1]), "ann".into())]
    }

    fn members(&self, group: &Sid) -> Vec<Sid> {
        vec![group.clone()]
    }

    fn groups(&self, user: &Sid) -> Vec<Sid> {
        vec![user.clone()]
    }

    fn by_sid(&self, sid: &Sid) -> Option<Account> {
        let kind = match sid.parts.last() {
            Some(2) => AccountKind::Group,
            Some(3) => AccountKind::Alias,
            _ => AccountKind::User,
        };
        Some(Account { sid: sid.clone(), kind, domain: "d".into(), name: "n".into() })
    }

    fn by_name(&self, _: &str) -> Option<Account> {
        self.by_sid(&Sid::new(5, &[21, 1]))
    }
}

/// Each part is one write to the pipe of each service.
pub(super) fn dcerpc(input: &[u8]) {
    let (sid, shares) = (Sid::new(5, &[21]), [Share { name: "a".into(), ..Share::default() }]);
    let domain = Domain { short_name: "D".into(), dns_name: "d.test".into(), sid: sid.clone() };
    for (name, domain) in [("srvsvc", None), ("wkssvc", None), ("lsarpc", None), ("samr", Some(domain))] {
        let host = Host { name: "a".into(), sid: sid.clone(), domain };
        let pipe = Pipe::open(name, host, Some(Box::new(AnyAccount)));
        let Some(mut pipe) = pipe else { panic!("a pipe does not open") };
        for part in Parts(input) {
            let _ = (pipe.lookups(part), pipe.write(part, &shares));
            while let Some((bytes, _)) = pipe.read(100) {
                assert!((1..=100).contains(&bytes.len()));
            }
        }
    }
}

pub(super) fn dcerpc_seeds() -> Vec<Vec<u8>> {
    let pdu = |kind, body: &[u32]| {
        [&[5, 0, kind, 3][..], &words(&[0x10, 16 + 4 * body.len() as u32, 1]), &words(body)].concat()
    };
    let srvsvc = [0x4b32_4fc8, 0x01d3_1670, 0x475a_7812, 0x88e1_6ebf, 3];
    let ndr = [0x8a88_5d04, 0x11c9_1ceb, 0x0008_e89f, 0x6048_102b, 2];
    let bind = [&[4280 << 16 | 4280, 0, 1, 1 << 16][..], &srvsvc, &ndr].concat();
    let lsarpc = [0x1234_5778, 0xabcd_1234, 0x2301_00ef, 0xab89_6745, 0];
    let lookups = joined([
        pdu(11, &[&[4280 << 16 | 4280, 0, 1, 1 << 16][..], &lsarpc, &ndr].concat()),
        pdu(0, &[0, 44 << 16]),
        pdu(0, &[0, 57 << 16, 0, 1, 0, 0, 0, 1, 1, 1, 1, 1, 0x101, 1 << 24, 0]),
        pdu(0, &[0, 68 << 16, 0, 1, 0, 0, 0, 1, 1, 2 << 16 | 2, 1, 1, 0, 1, u32::from(b'a')]),
        pdu(0, &[0, 45 << 16, 0, 1, 0, 0, 1, 0]),
        pdu(0, &[0, 46 << 16, 0, 1, 0, 0, 0, 12]),
    ]);
    let bind_to = |interface: [u32; 5]| pdu(11, &[&bind[..4], &interface, &ndr].concat());
    let on = |handle: u32, operation: u32, arguments: &[u32]| {
        pdu(0, &[&[0, operation << 16, 0, handle, 0, 0, 0][..], arguments].concat())
    };
    // The handles are those of the server, its domain, a user, a group and a built-in group.
    let samr = joined([
        bind_to([0x1234_5778, 0xabcd_1234, 0x2301_00ef, 0xac89_6745, 1]),
        pdu(0, &[0, 64 << 16]),
        on(1, 5, &[0x2_0002, 1, 1, 0, 1, u32::from(b'a')]),
        on(1, 6, &[0]),
        on(1, 7, &[0, 1, 0x101, 5 << 24, 21]),
        on(2, 8, &[2]),
        on(2, 13, &[0, 0]),
        on(2, 16, &[1, 1, 1, 1, 1, 0x101, 1 << 24, 0]),
        on(2, 17, &[1, 1000, 0, 1, 0x2_0002, 1, 1, 0, 1, u32::from(b'a')]),
        on(2, 18, &[1, 1000, 0, 1, 1]),
        on(2, 40, &[1, 0, 9]),
        on(2, 34, &[0, 1]),
        on(2, 19, &[0, 2]),
        on(2, 27, &[0, 3]),
        on(3, 36, &[21]),
        on(3, 39, &[]),
        on(4, 20, &[1]),
        on(4, 25, &[]),
        on(5, 33, &[]),
        on(5, 1, &[]),
    ]);
    let wkssvc = bind_to([0x6bff_d098, 0x3610_a112, 0xc346_3398, 0x5a34_7ef8, 1]);
    let dssetup = bind_to([0x3919_286a, 0x11d0_b10c, 0xc000_a89b, 0xf52e_d94f, 0]);
    vec![
        lookups,
        samr,
        joined([wkssvc, pdu(0, &[0, 0, 0, 102]), pdu(0, &[0, 20 << 16, 0, 0])]),
        joined([dssetup, pdu(0, &[0, 0, 1])]),
        joined([
            pdu(11, &bind),
            pdu(14, &bind),
            pdu(0, &[0, 15 << 16, 0, 1, 1, 1, 0, 0, u32::MAX, 1, 0]),
            pdu(0, &[0, 16 << 16, 0, 2, 0, 2, u32::from(b'a'), 1]),
            pdu(0, &[0, 16 << 16, 0, 2, 0, 2, u32::from(b'a'), 502]),
            pdu(0, &[0, 21 << 16, 0, 101]),
        ]),
    ]
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// A DER element of less than 256 bytes.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag, 0x81, content.len() as u8][..], content].concat()
}
