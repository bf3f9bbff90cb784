//! The decoders that SMB clients reach besides SMB itself: SPNEGO, NTLM and DCE/RPC.

use crate::parts::{Parts, joined};
use mechs::{Acceptor, Step};

/// Each part is one token of a logon. The fuzzer does not know the password, so none may succeed.
pub(super) fn logon(input: &[u8]) {
    let mut acceptor = Acceptor::new("server", [7; 8], 1);
    for token in Parts(input) {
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

/// Each part is one write to the pipe.
pub(super) fn dcerpc(input: &[u8]) {
    let Some(mut pipe) = dcerpc::Pipe::open("srvsvc", "server") else { panic!("srvsvc does not open") };
    for part in Parts(input) {
        let _ = pipe.write(part, &["a".to_owned()]);
        while let Some((bytes, _)) = pipe.read(100) {
            assert!((1..=100).contains(&bytes.len()));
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
    vec![joined([
        pdu(11, &bind),
        pdu(14, &bind),
        pdu(0, &[0, 15 << 16, 0, 1, 1, 1, 0, 0, u32::MAX, 1, 0]),
        pdu(0, &[0, 16 << 16, 0, 2, 0, 2, u32::from(b'a'), 1]),
        pdu(0, &[0, 21 << 16, 0, 101]),
    ])]
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// A DER element of less than 256 bytes.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag, 0x81, content.len() as u8][..], content].concat()
}
