//! The decoders that SMB clients reach besides SMB itself: SPNEGO, NTLM, DCE/RPC and security descriptors.

use crate::parts::{Parts, joined};
use dcerpc::{Account, AccountKind, Accounts, Pipe};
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
    vec![joined(ntlm_messages())]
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
    fn domain(&self) -> (&str, Sid) {
        ("server", Sid::new(5, &[21]))
    }

    fn by_sid(&self, sid: &Sid) -> Option<Account> {
        Some(Account { sid: sid.clone(), kind: AccountKind::User, domain: "d".into(), name: "n".into() })
    }

    fn by_name(&self, _: &str) -> Option<Account> {
        self.by_sid(&Sid::new(5, &[21, 1]))
    }
}

/// Each part is one write to the pipe of each service.
pub(super) fn dcerpc(input: &[u8]) {
    for pipe in [Pipe::open("srvsvc", "server"), Pipe::open_lsa("lsarpc", Box::new(AnyAccount))] {
        let Some(mut pipe) = pipe else { panic!("a pipe does not open") };
        for part in Parts(input) {
            let _ = pipe.write(part, &["a".to_owned()]);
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
    ]);
    vec![
        lookups,
        joined([
            pdu(11, &bind),
            pdu(14, &bind),
            pdu(0, &[0, 15 << 16, 0, 1, 1, 1, 0, 0, u32::MAX, 1, 0]),
            pdu(0, &[0, 16 << 16, 0, 2, 0, 2, u32::from(b'a'), 1]),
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
