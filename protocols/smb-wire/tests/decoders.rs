//! No input makes a decoder panic, and replies respect the client's buffer.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use smb_wire::file_info::{self, FileInfo, OpenInfo};
use smb_wire::fs_info::{self, Volume};
use smb_wire::header::{HEADER_BYTES, Transform, split_compound};
use smb_wire::negotiate::{Offer, SMB1_MAGIC, smb1_offers_smb2};
use smb_wire::set_info::FileChange;
use smb_wire::{FileTime, Header, Request, Status};
use types::Time;

const STRUCTURE_SIZES: [u16; 18] = [36, 25, 4, 9, 4, 57, 24, 24, 49, 49, 48, 57, 4, 4, 33, 32, 41, 33];

/// Mostly zeros and small numbers, so that offsets and counts often point inside the message.
fn plausible_bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(prop_oneof![12 => Just(0), 3 => 0..8_u8, 2 => 64..160_u8, 1 => any::<u8>()], 0..300)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn a_request_never_holds_more_than_its_message(command in 0..20_u16, body in plausible_bytes()) {
        let mut message = Vec::new();
        Header { command, ..Header::default() }.encode(&mut message);
        message.extend(STRUCTURE_SIZES.get(usize::from(command)).unwrap_or(&24).to_le_bytes());
        message.extend(body);
        let length = message.len();
        if let Ok(Request::OnHandle(_, smb_wire::request::HandleRequest::Write(write))) =
            Request::decode(command, &message.into())
        {
            prop_assert!(write.data.len() <= length);
        }
    }

    #[test]
    fn a_compound_splits_into_all_of_its_bytes(next in 0..400_u32, rest in plausible_bytes()) {
        let mut frame = Vec::new();
        Header { next_command: next, ..Header::default() }.encode(&mut frame);
        frame.resize(frame.len().max(next as usize & !7), 0);
        Header::default().encode(&mut frame);
        frame.extend(rest);
        if let Ok(messages) = split_compound(Bytes::from(frame.clone())) {
            prop_assert!(messages.iter().all(|(_, message)| message.len() >= HEADER_BYTES));
            prop_assert_eq!(messages.into_iter().flat_map(|(_, message)| message).collect::<Vec<u8>>(), frame);
        }
    }

    #[test]
    fn other_decoders_accept_or_refuse_any_bytes(class in 0..64_u8, bytes in plausible_bytes()) {
        let _ = (FileChange::decode(class, &bytes), Offer::decode_validation(&bytes), Header::decode(&bytes));
        let _ = (smb_wire::fsctl::decode_copy(&bytes), smb_wire::fsctl::decode_duplicate(&bytes));
        let _ = smb_wire::chain::decode_ea_names(&bytes);
        let _ = smb_wire::symlink::decode(&[&smb_wire::symlink::TAG.to_le_bytes(), &bytes[..]].concat());
        let _ = Transform::decode(&[&Transform::MAGIC, &bytes[..]].concat());
        let opening = [&SMB1_MAGIC, &[0x72][..], &bytes].concat();
        prop_assert!(!smb1_offers_smb2(&opening));
    }

    #[test]
    fn file_times_make_a_round_trip(ticks in 1..=i64::MAX as u64) {
        prop_assert_eq!(FileTime::from(Time::from(FileTime(ticks))), FileTime(ticks));
    }
}

#[test]
fn every_class_fits_every_buffer_or_is_refused() {
    let open = OpenInfo { access: u32::MAX, path: r"directory\file", ..OpenInfo::default() };
    let volume = Volume { label: "a long label", ..Volume::default() };
    let files = (0..=u8::MAX).flat_map(|class| file_info::encode(class, &FileInfo::default(), &open));
    for output in files.chain((0..=u8::MAX).flat_map(|class| fs_info::encode(class, &volume))) {
        let (_, whole) = output.clone().fit(usize::MAX).unwrap();
        for size in 0..200 {
            match output.clone().fit(size) {
                Ok((Status::SUCCESS, bytes)) => assert!(bytes == whole && bytes.len() <= size),
                Ok((status, bytes)) => {
                    assert_eq!((status, &bytes[..]), (Status::BUFFER_OVERFLOW, &whole[..size]))
                }
                Err(status) => assert!(status == Status::INFO_LENGTH_MISMATCH && size < whole.len()),
            }
        }
    }
    // Windows asks for the volume with 24 bytes.
    assert_eq!(fs_info::encode(1, &volume).unwrap().fit(24).unwrap().0, Status::BUFFER_OVERFLOW);
}
