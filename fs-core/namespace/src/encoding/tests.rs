//! The stored forms of encodings and settings, and the rules for changing a key.

use super::*;
use crate::records::Account;
use crate::{Command, Failure, Namespace, Outcome, reply_of};
use map::{Machine, MemoryMap};
use types::{Cred, GroupId, Time};

fn command(action: Action) -> Bytes {
    Command::new(Time { seconds: 0, nanoseconds: 0 }, Cred::root(), FsId(0), action).encode().unwrap()
}

fn apply(map: &mut MemoryMap, action: Action) -> Outcome {
    reply_of(&Namespace.apply(map, &command(action)).unwrap()).unwrap()
}

fn with_key(id: u64) -> Settings {
    let key = WrappedKey { id, server: "s".into(), wrapped: Bytes::from_static(b"w") };
    Settings { compression: Codec::Zstd, key: Some(key), is_converting: true }
}

#[test]
fn records_and_commands_are_frozen() {
    assert_eq!(settings_key(FsId(2)), b"\0\0\0\0\0\0\0\0\0\0\xb0\0\0\0\x02\xff\xff\xff\xff");
    assert_eq!(with_key(7).encode(), b"\x01\x02\x01\x07\x01s\x01w\x01"[..]);
    assert_eq!(KeyServers { table: "t".into() }.encode(), b"\x01\x01t"[..]);
    let set = command(Action::Encoding(EncodingAction::Set { id: FsId(2), settings: with_key(7) }));
    assert!(set.ends_with(b"\x88\x01\x01\x02\x02\x01\x07\x01s\x01w\x01"));
    let account = Account { held: 1, saved: 2, ..Account::default() };
    assert_eq!(account.encode(), b"\x04\0\0\0\0\0\0\0\0\0\0\x01\x02"[..]);
    assert_eq!(Account::decode(&account.encode()).unwrap(), account);

    let (lengths, tags) = (Bytes::from_static(b"\0\x05"), Bytes::from_static(b"t"));
    let encoding = Encoding { stored_length: 5, codec: Codec::Lz4, lengths, key: 7, salt: [b's'; 16], tags };
    let (encoding, tail) = (Some(Box::new(encoding)), b"\x05\x01\x02\0\x05\x07ssssssssssssssss\x01t");
    let (group, data_chunks, parity_chunks, cells, length) = (GroupId(1), 2, 1, 7, 9);
    let stripe = Stripe { group, data_chunks, parity_chunks, cells, length, pieces: 1, live: 9, encoding };
    assert_eq!(stripe.encode(), [&b"\x02\x01\x02\x01\x07\x09\x01\x09"[..], tail].concat());
    assert_eq!(Stripe::decode(&stripe.encode()).unwrap(), stripe);
    let encoding = stripe.encoding;
    let new = NewStripe { stripe: StripeId(3), group, data_chunks, parity_chunks, cells, length, encoding };
    let restripe = command(Action::Restripe { from: GroupId(0), new });
    assert!(restripe.ends_with(&[&b"\x03\x01\x00\xff\x02\x01\x07\x09"[..], tail].concat()));
    for logged in [set, restripe] {
        assert_eq!(Namespace.required_version(&logged), Ok(3));
    }
}

#[test]
fn a_key_is_never_replaced_and_goes_with_its_filesystem() {
    let mut map = MemoryMap::default();
    let make = EncodingAction::MakeFilesystem { name: "a".into(), hash_key: [0; 16], settings: with_key(7) };
    let Ok(Reply::Filesystem(id)) = apply(&mut map, Action::Encoding(make.clone())) else {
        panic!("not made")
    };
    assert_eq!(apply(&mut map, Action::Encoding(make)), Err(Failure::Fs(FsError::Exists)));
    for settings in [with_key(8), Settings::default()] {
        let refused = apply(&mut map, Action::Encoding(EncodingAction::Set { id, settings }));
        assert_eq!(refused, Err(Failure::Fs(FsError::Invalid)));
    }
    assert_eq!(all_settings(&map).unwrap(), [(id, with_key(7))]);
    assert_eq!(apply(&mut map, Action::RemoveFilesystem { id, retained: false }), Ok(Reply::Done));
    assert_eq!(all_settings(&map).unwrap(), []);
}
