//! The arguments of NFSv3 and its side protocols. The first byte chooses the program, the second the procedure.

use bytes::Bytes;
use nfs_wire::{mount, nlm, nsm, rpcbind, v3};
use std::fmt::Debug;
use xdr::{Decode, Decoder, Encode, Encoder, XdrError};

/// What is understood has one form: written and read again it is the same.
fn round_trip<A: Encode + PartialEq + Debug>(
    bytes: Bytes,
    decode: impl Fn(&mut Decoder) -> Result<Option<A>, XdrError>,
) {
    let Ok(Some(args)) = decode(&mut Decoder::new(bytes)) else { return };
    let mut e = Encoder::new();
    args.encode(&mut e);
    let mut again = Decoder::new(e.into_bytes());
    assert_eq!((decode(&mut again), again.remaining()), (Ok(Some(args)), 0));
}

pub(crate) fn run(bytes: &[u8]) {
    let [program, procedure, rest @ ..] = bytes else { return };
    let (procedure, bytes) = (u32::from(*procedure), Bytes::copy_from_slice(rest));
    match program % 6 {
        0 => round_trip(bytes, |d| v3::Args::decode(procedure, d)),
        1 => round_trip(bytes, |d| mount::Args::decode(procedure, d)),
        2 => round_trip(bytes, |d| nlm::Args::decode(procedure, d)),
        3 => round_trip(bytes, |d| nsm::Args::decode(procedure, d)),
        4 => round_trip(bytes, |d| rpcbind::Rpcb::decode(d).map(Some)),
        _ => drop(rpcbind::port_of(rest)),
    }
}

/// Words of 0 and of 1 are valid as every length, boolean and discriminant but a few.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let calls = (0..5).flat_map(|program| (0..24).map(move |procedure| [program, procedure]));
    let seeds = calls.flat_map(|call| [0, 1].map(|word| [&call[..], &[0, 0, 0, word].repeat(32)].concat()));
    seeds.chain([b"\x05\x00192.0.2.1.8.1".to_vec()]).collect()
}
