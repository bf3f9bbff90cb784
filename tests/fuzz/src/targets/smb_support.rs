//! The decoders that SMB clients reach besides SMB itself: SPNEGO, NTLM, DCE/RPC and security descriptors.

use crate::parts::{Parts, joined};
use dcerpc::{Account, AccountKind, Accounts, Pipe};
use mechs::{Acceptor, Step};
use smb_wire::security::Descriptor;
use types::Sid;

/// Each part is one token of a logon. The fuzzer does not know the password, so none may succeed.
pub(super) fn logon(input: &[u8]) {
    let mut acceptor = Acceptor::new("server", [7; 8], 1);
    for token in Parts(input) {
        let carried = mechs::kerberos::Negotiation::start(token).and_then(|(_, carried)| carried.ticket);
        let _ = mechs::kerberos::initial_request(carried.unwrap_or(token));
        let step = acceptor.step(token, |user| (user == "u").then_some([0x5a; 16]));
        assert!(!matches!(step, Ok(Step::Done { .. })), "logged on without the password");
    }
}

pub(super) fn logon_seeds() -> Vec<Vec<u8>> {
    let negotiate = [&b"NTLMSSP\0"[..], &words(&[1, 0xe28a_8233])].concat();
    // No LM response, an NT response of 48 bytes, no domain, the user "u", no workstation, a session key.
    let fields =
        words(&[3, 0, 0, 48 << 16 | 48, 64, 0, 0, 2 << 16 | 2, 112, 0, 0, 16 << 16 | 16, 114, 0xe28a_8233]);
    let authenticate = [&b"NTLMSSP\0"[..], &fields, &[1; 48], b"u\0", &[2; 16]].concat();
    let response = |token: &[u8]| der(0xa1, &der(0x30, &der(0xa2, &der(4, token))));
    vec![
        joined([&negotiate, &authenticate]),
        joined([mechs::spnego::initial_token(), response(&negotiate), response(&authenticate)]),
    ]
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

/// Each part is one write to the pipe of each service, and a security descriptor.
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
    for decoded in Parts(input).filter_map(|part| Descriptor::decode(part).ok()) {
        let again = decoded.encode().and_then(|bytes| Descriptor::decode(&bytes));
        assert_eq!(again, Ok(Descriptor { has_sacl: false, ..decoded }));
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
    // An owner, and a DACL with one entry.
    let descriptor = words(&[0x8004_0001, 36, 0, 0, 20, 28 << 16 | 2, 1, 20 << 16, 1, 0x101, 1 << 24, 0]);
    vec![
        lookups,
        joined([descriptor]),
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
