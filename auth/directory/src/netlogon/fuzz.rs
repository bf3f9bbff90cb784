//! The decoders of a domain controller's replies, for a fuzzer.

use super::logon;
use super::lsa::Question;
use super::rpc::{self, BIND_ACK, FAULT, Fragment, HEADER_BYTES, RESPONSE};
use super::seal::{FROM_SERVER, SIGNATURE_BYTES, Sealer};
use dcerpc::ndr::Writer;
use env::SeededRandom;
use std::sync::Arc;
use types::Sid;

const CALL_ID: u32 = 1;

fn sealer() -> Sealer {
    Sealer::new([7; 16], Arc::new(SeededRandom::new(1)), "DOMAIN", "NAS")
}

/// Reads `bytes` as an RPC fragment, with and without sealing, and as what is inside one.
pub fn decode(bytes: &[u8]) {
    if let Some(fragment) = fragment(bytes) {
        let _ = (fragment.accepts_bind(), fragment.stub(None), fragment.stub(Some(&mut sealer())));
    }
    let _ = (Question::Name(String::new()).reply(bytes), Question::Sid(Sid::new(5, &[])).reply(bytes));
    rpc::tcp_port(bytes);
    crate::kdc::fuzz(bytes);
    if let Ok(Ok(validation)) = logon::reply(bytes) {
        let token = validation.token();
        assert!([token.user, token.primary_group].into_iter().chain(token.groups).all(Sid::is_valid));
    }
}

fn fragment(bytes: &[u8]) -> Option<Fragment> {
    let (header, rest) = bytes.split_first_chunk()?;
    let mut fragment = Fragment::with_header(*header, CALL_ID).ok()?;
    let body = rest.get(..fragment.body.len())?;
    fragment.body.copy_from_slice(body);
    Some(fragment)
}

/// Valid inputs.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let pdu = |kind, body: &[u8], signature_bytes: usize| {
        let mut out = Writer::default();
        out.bytes(&[5, 0, kind, 3, 0x10, 0, 0, 0]).u16((HEADER_BYTES + body.len()) as u16);
        out.u16(signature_bytes as u16).u32(CALL_ID).bytes(body).finish()
    };
    let admitted = logon::sample_reply(&Sid::new(5, &[21, 1, 2, 3]));
    let wrong_password = Writer::default().u16(6).null().u32(1).u32(0).u32(0xc000_006a).finish();
    let tower = [&[0; 50][..], &[1, 0, 0x0b, 2, 0, 0, 0], &[1, 0, 7, 2, 0, 0xc0, 0]].concat();
    let bound =
        pdu(BIND_ACK, &Writer::default().bytes(&[0; 8]).u16(4).bytes(b"135\0").u32(1).u32(0).finish(), 0);
    let mut padded = [1; 16];
    let signature = sealer().seal_as(FROM_SERVER, &mut padded).unwrap_or_default();
    let sealed =
        pdu(RESPONSE, &[&[0; 8][..], &padded, &rpc::trailer(3), &signature].concat(), SIGNATURE_BYTES);

    assert!(
        matches!(logon::reply(&admitted), Ok(Ok(_))) && matches!(logon::reply(&wrong_password), Ok(Err(_)))
    );
    assert_eq!(rpc::tcp_port(&tower), Some(0xc000));
    assert!(fragment(&bound).is_some_and(|it| it.accepts_bind()));
    assert_eq!(fragment(&sealed).and_then(|it| it.stub(Some(&mut sealer())).ok()), Some(vec![1; 13]));
    vec![admitted, wrong_password, tower, bound, sealed, pdu(FAULT, &[5; 12], 0)]
}
