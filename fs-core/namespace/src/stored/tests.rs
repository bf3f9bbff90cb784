//! Frozen bytes of every variant of commands and replies. Cases are added, never edited.

use super::*;
use crate::command::{
    Action, Appended, Changed, Channels, Create, Exists, Extent, Move, NewStripe, NodeSpec, Put, PutIf,
    PutSource, Seen, Space,
};
use crate::outcome::{DirChange, Failure, Removed, Reply};
use crate::records::{Kept, Scrub, ScrubAt};
use locking::Holds;
use types::{
    Attr, ByteRange, Cred, Device, FileId, FileKind, FsError, FsId, GroupId, Guard, InodeId, Mode, RequestId,
    Retention, SetAttr, SetTime, StripeId, Time,
};

#[track_caller]
fn frozen<T: Stored + std::fmt::Debug>(value: T, expected: &str) {
    let mut bytes = Vec::new();
    value.write(&mut bytes);
    assert_eq!(hex::encode(&bytes), expected);
    let mut input = &bytes[..];
    assert_eq!(format!("{:?}", T::read(&mut input).unwrap()), format!("{value:?}"));
    assert!(input.is_empty() && T::read(&mut &bytes[..bytes.len() - 1]).is_err());
}

mod batch;
mod quotas;
mod recycle;

#[test]
fn actions_are_frozen() {
    frozen(
        Action::MakeFilesystem { name: "n1".into(), hash_key: [2; 16] },
        "00026e3102020202020202020202020202020202",
    );
    frozen(Action::RemoveFilesystem { id: FsId(202), retained: true }, "01ca0101");
    frozen(Action::EmptySlot { slot: Slot(202), from: "n3".into(), inodes: false }, "02ca01026e3300");
    frozen(Action::ForgetFilesystem { id: FsId(202) }, "03ca01");
    frozen(
        Action::Create(Create {
            dir: InodeId(203),
            name: Name::new("n4").unwrap(),
            node: NodeSpec::File,
            mode: Mode(207),
            set: SetAttr {
                mode: Some(Mode(211)),
                uid: Some(213),
                gid: Some(215),
                size: Some(217),
                atime: Some(SetTime::Now),
                mtime: Some(SetTime::Now),
                btime: Some(Time { seconds: -24, nanoseconds: 225 }),
                ..SetAttr::default()
            },
            exists: Exists::Fail,
            verifier: Some([28; 8]),
        }),
        "04cb01026e3400cf0101d30101d50101d70101d90101000100012fe10100011c1c1c1c1c1c1c1c",
    );
    frozen(
        Action::Link { ino: InodeId(202), dir: InodeId(204), name: Name::new("n5").unwrap() },
        "05ca01cc01026e35",
    );
    frozen(
        Action::Remove {
            dir: InodeId(202),
            name: Name::new("n3").unwrap(),
            directory: false,
            seen: InodeId(206),
            keep: true,
        },
        "06ca01026e3300ce0101",
    );
    frozen(
        Action::Rename {
            from_dir: InodeId(202),
            from_name: Name::new("n3").unwrap(),
            to_dir: InodeId(205),
            to_name: Name::new("n6").unwrap(),
            exists: Exists::Fail,
            seen: Some(InodeId(210)),
            keep: true,
        },
        "07ca01026e33cd01026e360001d20101",
    );
    frozen(
        Action::SetAttr {
            ino: InodeId(202),
            set: SetAttr {
                mode: Some(Mode(206)),
                uid: Some(208),
                gid: Some(210),
                size: Some(212),
                atime: Some(SetTime::Now),
                mtime: Some(SetTime::Now),
                btime: Some(Time { seconds: -19, nanoseconds: 220 }),
                ..SetAttr::default()
            },
            may_write: true,
            if_ctime: Some(Time { seconds: -24, nanoseconds: 225 }),
        },
        "08ca0101ce0101d00101d20101d401010001000125dc0101012fe101",
    );
    frozen(
        Action::SetXattr {
            ino: InodeId(202),
            name: XattrName::new("n3").unwrap(),
            value: Some("n5".into()),
            must_exist: Some(true),
        },
        "09ca01026e3301026e350101",
    );
    frozen(Action::Stage { near: InodeId(202), mode: Mode(204) }, "0aca01cc01");
    frozen(
        Action::Put(Put {
            dir: InodeId(203),
            name: Name::new("n4").unwrap(),
            source: PutSource::Staged(InodeId(207)),
            values: vec![(Name::new("n10").unwrap(), "n11".into())],
            only: PutIf::Any,
            seen: Some(InodeId(215)),
            keep: false,
            aside: Some((InodeId(220), Name::new("n21").unwrap())),
            retention: Retention { until: -23, compliance: false, hold: true },
        }),
        "0bcb01026e3400cf0101036e3130036e31310001d7010001dc01036e32312d0001",
    );
    frozen(Action::MakeSystem, "0c");
    frozen(Action::MakeSystemKeepingMtime, "e101");
    frozen(
        Action::SetSystem {
            ino: InodeId(202),
            name: Name::new("n3").unwrap(),
            value: Some("n5".into()),
            if_content: Some(207),
            if_value: Some(Some("n10".into())),
        },
        "0dca01026e3301026e3501cf010101036e3130",
    );
    frozen(
        Action::Retain {
            ino: InodeId(202),
            retention: Retention { until: -4, compliance: true, hold: false },
            bypass: true,
            seen: Some(Retention { until: -10, compliance: true, hold: false }),
        },
        "0eca010701000101130100",
    );
    frozen(
        Action::Guard { ino: InodeId(202), guard: Some(Guard { until: -5, itself: false }) },
        "0fca01010900",
    );
    frozen(
        Action::Commit {
            ino: InodeId(202),
            stripes: vec![NewStripe {
                stripe: StripeId(206),
                group: GroupId(208),
                data_chunks: 137,
                parity_chunks: 138,
                cells: 211,
                length: 212,
                encoding: None,
            }],
            extents: vec![Extent { offset: 215, source: Changed::Inline("n17".into()) }],
            inline: Some("n19".into()),
            size_at_least: 220,
            change_at_least: 221,
            written: Some(Time { seconds: -24, nanoseconds: 225 }),
            drop_privileges: false,
        },
        "10ca0101ce01d001898ad301d40101d70100036e313701036e3139dc01dd01012fe10100",
    );
    frozen(
        Action::Space {
            ino: InodeId(202),
            range: ByteRange { offset: 204, end: 205 },
            space: Space::Reserve,
            extend: true,
        },
        "11ca01cc01cd010001",
    );
    frozen(
        Action::CloneRange {
            from: InodeId(202),
            from_offset: 203,
            to: InodeId(205),
            to_offset: 206,
            length: 207,
        },
        "12ca01cb01cd01ce01cf01",
    );
    frozen(
        Action::Relocate {
            key: [1; 16],
            stripe: StripeId(203),
            new: Some(NewStripe {
                stripe: StripeId(207),
                group: GroupId(209),
                data_chunks: 138,
                parity_chunks: 139,
                cells: 212,
                length: 213,
                encoding: None,
            }),
            moves: vec![Move {
                ino: InodeId(217),
                offset: 218,
                length: 219,
                seen: Seen::Unfolded { digest: [21; 16], extents: 222 },
                at: 223,
            }],
        },
        "1301010101010101010101010101010101cb0101cf01d1018a8bd401d50101d901da01db010015151515151515151515151515151515de01df01",
    );
    frozen(Action::GrantStripes { near: InodeId(202), count: 203 }, "14ca01cb01");
    frozen(Action::DropOrphan { ino: InodeId(202) }, "15ca01");
    frozen(Action::Drain { ino: InodeId(202) }, "16ca01");
    frozen(Action::CreateUnnamed { near: InodeId(1), modes: (Mode(2), Mode(3)), uid: 4 }, "950101020304");
    frozen(Action::NoteRead { ino: InodeId(1) }, "960101");
    frozen(Action::NoteListed { ino: InodeId(1) }, "970101");
    let size = crate::sizes::Size { bytes: 2, used: 3, files: 4, directories: 5, uncounted: 6, entries: 7 };
    frozen(Action::SetSizes { sizes: vec![(InodeId(9), size)] }, "bc010109020304050607");
    let (stripe, group) = (StripeId(203), GroupId(5));
    let new =
        NewStripe { stripe, group, data_chunks: 2, parity_chunks: 1, cells: 7, length: 9, encoding: None };
    frozen(Action::Restripe { from: GroupId(4), new }, "7004cb010502010709");
    frozen(Action::ForgetStripes { stripes: vec![StripeId(203)] }, "1701cb01");
    frozen(Action::Bury { stripes: vec![StripeId(203)] }, "1801cb01");
    frozen(Action::Unbury { stripes: vec![StripeId(203)] }, "1901cb01");
    frozen(
        Action::NoteScrub {
            near: InodeId(202),
            scrub: Scrub {
                whole: Some(Time { seconds: -6, nanoseconds: 207 }),
                now: Some(ScrubAt {
                    begun: Time { seconds: -11, nanoseconds: 212 },
                    fs: FsId(214),
                    stripe: StripeId(216),
                }),
            },
        },
        "1aca01010bcf010115d401d601d801",
    );
    frozen(
        Action::ForgetReplays {
            channels: vec![Channels { client: 203, first: 204, last: 205 }],
            near: InodeId(207),
        },
        "1b01cb01cc01cd01cf01",
    );
    frozen(
        Action::KeepClient {
            client: 201,
            holds: Some(Holds { opens: false, denies: true, locks: false }),
            kept: Some(Kept { head: 137, data: "n10".into() }),
        },
        "1cc901010001000189036e3130",
    );
    frozen(Action::DisownClients { clients: vec![202] }, "1d01ca01");
    frozen(Action::EndClients { clients: vec![202] }, "1e01ca01");
    frozen(Action::DropClients { clients: vec![202] }, "1f01ca01");
    let slot = types::Slot(5);
    frozen(
        Action::PutClients { slot, clients: vec![202], holds: Holds::LOCK, kept: None },
        "e8010501ca0100000100",
    );
    frozen(Action::EndClientsIn { slot, clients: vec![202] }, "e9010501ca01");
    frozen(Action::DropClientsIn { slot, clients: vec![202] }, "ea010501ca01");
    frozen(
        Action::Touch { ino: InodeId(202), at: Time { seconds: -4, nanoseconds: 205 }, change_at_least: 206 },
        "20ca0107cd01ce01",
    );
    frozen(Action::SplitDirectory { dir: InodeId(202) }, "21ca01");
}

#[test]
fn parts_of_actions_are_frozen() {
    frozen(NodeSpec::File, "00");
    frozen(NodeSpec::Directory, "01");
    frozen(NodeSpec::Symlink("n1".into()), "02026e31");
    frozen(NodeSpec::Fifo, "03");
    frozen(NodeSpec::Socket, "04");
    frozen(NodeSpec::CharDevice(Device { major: 202, minor: 203 }), "05ca01cb01");
    frozen(NodeSpec::BlockDevice(Device { major: 202, minor: 203 }), "06ca01cb01");
    frozen(NodeSpec::DirectoryAmong(201), "07c901");
    frozen(NodeSpec::DirectoryIn(Slot(201)), "08c901");
    frozen(Exists::Fail, "00");
    frozen(Exists::Accept, "01");
    frozen(Exists::Exchange, "02");
    frozen(Exists::Whiteout, "40");
    frozen(Exists::Restore, "03");
    frozen(PutSource::Staged(InodeId(202)), "00ca01");
    frozen(PutSource::Content { data: "n1".into(), mode: Mode(203) }, "01026e31cb01");
    frozen(
        PutSource::Laid {
            stripes: vec![NewStripe {
                stripe: StripeId(204),
                group: GroupId(206),
                data_chunks: 135,
                parity_chunks: 136,
                cells: 209,
                length: 210,
                encoding: None,
            }],
            extents: vec![Extent { offset: 213, source: Changed::Inline("n15".into()) }],
            mode: Mode(217),
        },
        "0201cc01ce018788d101d20101d50100036e3135d901",
    );
    frozen(PutIf::Any, "00");
    frozen(PutIf::Absent, "01");
    frozen(PutIf::Is { ino: InodeId(202), content: 203 }, "02ca01cb01");
    frozen(Space::Reserve, "00");
    frozen(Space::Punch, "01");
    frozen(Space::Zero, "02");
    frozen(Changed::Inline("n1".into()), "00026e31");
    frozen(Changed::Stripe { stripe: StripeId(202), at: 203, length: 204 }, "01ca01cb01cc01");
    frozen(Seen::Unfolded { digest: [1; 16], extents: 202 }, "0001010101010101010101010101010101ca01");
    frozen(Seen::Piece { stripe: StripeId(202), piece: 203, within: 204 }, "01ca01cb01cc01");
    frozen(Place::Whole, "00");
    frozen(Place::Base, "01");
    frozen(Place::Part(129), "0281");
    frozen(SetTime::Now, "00");
    frozen(SetTime::At(Time { seconds: -2, nanoseconds: 203 }), "0103cb01");
}

#[test]
fn replies_are_frozen() {
    frozen(Reply::Done, "00");
    frozen(Reply::Filesystem(FsId(202)), "01ca01");
    frozen(
        Reply::Created {
            attr: Attr {
                file: FileId { fs: FsId(204), ino: InodeId(206) },
                kind: FileKind::File,
                mode: Mode(209),
                links: 210,
                uid: 211,
                gid: 212,
                device: Device::default(),
                windows_ctime_ticks: std::num::NonZeroU64::new((214 << 32) | 215),
                size: 216,
                used: 217,
                atime: Time { seconds: -19, nanoseconds: 220 },
                mtime: Time { seconds: -22, nanoseconds: 223 },
                ctime: Time { seconds: -25, nanoseconds: 226 },
                btime: Time { seconds: -28, nanoseconds: 229 },
                change: 230,
                content: 231,
                flags: types::Flags(0),
                project: 0,
                acl: None,
            },
            dir: DirChange::new(32, 300),
            created: true,
        },
        "02cc01ce0100d101d201d301d401d601d701d801d90125dc012bdf0131e20137e501e601e70120ac0201",
    );
    frozen(
        Reply::Removed {
            dir: DirChange::new(1, 300),
            removed: Removed {
                file: FileId { fs: FsId(205), ino: InodeId(207) },
                kind: FileKind::File,
                links: 209,
                kept: false,
                drain: true,
            },
        },
        "0301ac02cd01cf0100d1010001",
    );
    frozen(
        Reply::Renamed {
            from: DirChange::new(1, 300),
            to: DirChange::new(2, 300),
            moved: vec![InodeId(205)],
            removed: Some(Removed {
                file: FileId { fs: FsId(210), ino: InodeId(212) },
                kind: FileKind::File,
                links: 214,
                kept: true,
                drain: false,
            }),
        },
        "0401ac0202ac0201cd0101d201d40100d6010100",
    );
    frozen(
        Reply::Put {
            attr: Attr {
                file: FileId { fs: FsId(204), ino: InodeId(206) },
                kind: FileKind::File,
                mode: Mode(209),
                links: 210,
                uid: 211,
                gid: 212,
                device: Device::default(),
                windows_ctime_ticks: std::num::NonZeroU64::new((214 << 32) | 215),
                size: 216,
                used: 217,
                atime: Time { seconds: -19, nanoseconds: 220 },
                mtime: Time { seconds: -22, nanoseconds: 223 },
                ctime: Time { seconds: -25, nanoseconds: 226 },
                btime: Time { seconds: -28, nanoseconds: 229 },
                change: 230,
                content: 231,
                flags: types::Flags(0),
                project: 0,
                acl: None,
            },
            removed: Some(Removed {
                file: FileId { fs: FsId(236), ino: InodeId(238) },
                kind: FileKind::File,
                links: 240,
                kept: true,
                drain: false,
            }),
        },
        "05cc01ce0100d101d201d301d401d601d701d801d90125dc012bdf0131e20137e501e601e70101ec01ee0100f0010100",
    );
    frozen(
        Reply::Attr {
            attr: Attr {
                file: FileId { fs: FsId(204), ino: InodeId(206) },
                kind: FileKind::File,
                mode: Mode(209),
                links: 210,
                uid: 211,
                gid: 212,
                device: Device::default(),
                windows_ctime_ticks: std::num::NonZeroU64::new((214 << 32) | 215),
                size: 216,
                used: 217,
                atime: Time { seconds: -19, nanoseconds: 220 },
                mtime: Time { seconds: -22, nanoseconds: 223 },
                ctime: Time { seconds: -25, nanoseconds: 226 },
                btime: Time { seconds: -28, nanoseconds: 229 },
                change: 230,
                content: 231,
                flags: types::Flags(0),
                project: 0,
                acl: None,
            },
            before: 232,
            drain: true,
        },
        "06cc01ce0100d101d201d301d401d601d701d801d90125dc012bdf0131e20137e501e601e701e80101",
    );
    frozen(Reply::Granted { first: StripeId(202), count: 203 }, "07ca01cb01");
    frozen(Reply::Relocated { bytes: 201 }, "08c901");
    frozen(Reply::Drained { more: true }, "0901");
    frozen(Reply::Emptied { next: Some("n2".into()) }, "0a01026e32");
    frozen(Reply::Buried(vec![StripeId(203)]), "0b01cb01");
    frozen(Reply::Appended(Appended { offset: 202, bytes: 203, whole: false }), "0cca01cb0100");
    frozen(FileKind::File, "00");
    frozen(FileKind::Directory, "01");
    frozen(FileKind::Symlink, "02");
    frozen(FileKind::Fifo, "03");
    frozen(FileKind::Socket, "04");
    frozen(FileKind::CharDevice, "05");
    frozen(FileKind::BlockDevice, "06");
}

#[test]
fn failures_are_frozen() {
    frozen(Failure::Fs(FsError::NotFound), "0000");
    frozen(Failure::Moved, "01");
    frozen(Failure::DrainFirst, "02");
    frozen(Failure::Split { at: 201 }, "03c901");
    frozen(FsError::NotFound, "00");
    frozen(FsError::Exists, "01");
    frozen(FsError::NotDirectory, "02");
    frozen(FsError::IsDirectory, "03");
    frozen(FsError::IsSymlink, "04");
    frozen(FsError::WrongKind, "05");
    frozen(FsError::NotEmpty, "06");
    frozen(FsError::AccessDenied, "07");
    frozen(FsError::NotPermitted, "08");
    frozen(FsError::Invalid, "09");
    frozen(FsError::NameTooLong, "0a");
    frozen(FsError::NoSpace, "0b");
    frozen(FsError::QuotaExceeded, "0c");
    frozen(FsError::FileTooLarge, "0d");
    frozen(FsError::ReadOnly, "0e");
    frozen(FsError::CrossFilesystem, "0f");
    frozen(FsError::TooManyLinks, "10");
    frozen(FsError::Stale, "11");
    frozen(FsError::BadOpen, "12");
    frozen(FsError::NoAttribute, "13");
    frozen(FsError::AttributeTooLarge, "14");
    frozen(FsError::LockConflict, "15");
    frozen(FsError::Deadlock, "16");
    frozen(FsError::ShareConflict, "17");
    frozen(FsError::Busy, "18");
    frozen(FsError::NothingThere, "19");
    frozen(FsError::NotSupported, "1a");
    frozen(FsError::Grace, "1b");
    frozen(FsError::NoGrace, "1c");
    frozen(FsError::NotDone, "1d");
    frozen(FsError::StaleRequest, "1e");
    frozen(FsError::Delay, "1f");
    frozen(FsError::Interrupted, "20");
    frozen(FsError::Io, "21");
    frozen(FsError::Uncertain, "22");
}

#[test]
fn whole_commands_and_replies_are_frozen() {
    let plain = Command {
        request: Some(RequestId { client: 210, channel: 211, sequence: 212, step: 213 }),
        ..Command::new(
            Time { seconds: -2, nanoseconds: 203 },
            Cred { uid: 205, gid: 206, groups: [7, 8].into() },
            FsId(215),
            Action::MakeSystem,
        )
    };
    let appends = Command {
        appends: vec![Append {
            request: RequestId { client: 219, channel: 220, sequence: 221, step: 222 },
            done: Appended { offset: 224, bytes: 225, whole: false },
        }],
        ..plain.clone()
    };
    let places = Command { places: [Place::Base, Place::Part(9)], ..plain.clone() };
    for (command, tail) in [(plain, ""), (appends, "01db01dc01dd01de01e001e10100"), (places, "00010209")] {
        let bytes = encode_command(&command);
        assert_eq!(hex::encode(&bytes), format!("0303cb01cd01ce0102070801d201d301d401d501d7010c{tail}"));
        assert_eq!(format!("{:?}", decode_command(&bytes).unwrap()), format!("{command:?}"));
    }
    assert_eq!(hex::encode(encode_outcome(&Err(Failure::Moved))), "010101");
    let reply = with_accounts(&encode_outcome(&Ok(Reply::Done)), &[Slot(5)], &[]);
    assert_eq!(hex::encode(&reply), "0100000105");
    assert_eq!(decode_outcome(&reply), Ok((Ok(Reply::Done), vec![Slot(5)], Vec::new())));
}

#[test]
fn a_command_that_does_not_decode_is_an_error_and_not_a_reply() {
    use map::{Machine, MemoryMap};
    let good = encode_command(&Command::new(Time::default(), Cred::root(), FsId(1), Action::MakeSystem));
    let (newer, longer) = ([&[5], &good[1..]].concat(), [&good[..], &[0; 4]].concat());
    let variant = [&good[..good.len() - 1], &[127]].concat();
    for (bytes, why) in [
        (newer, "unknown version 5"),
        (longer, "left over"),
        (variant, "unknown variant 127"),
        (Vec::new(), "empty"),
    ] {
        let (bytes, mut map) = (Bytes::from(bytes), MemoryMap::default());
        assert!(crate::Namespace.required_version(&bytes).unwrap_err().contains(why));
        assert!(crate::Namespace.apply(&mut map, &bytes).unwrap_err().to_string().contains(why));
        assert!(map.is_empty());
    }
    assert!(decode_outcome(&[3, 0, 0]).unwrap_err().contains("unknown version 3"));
}

#[test]
fn the_earliest_time_is_frozen_and_needs_cluster_version_13() {
    use map::Machine;
    let mut command = Command::new(Time::default(), Cred::root(), FsId(1), Action::MakeSystem);
    command.windows_rules = true;
    let plain = encode_command(&command);
    command.earliest = Some(Time { seconds: -2, nanoseconds: 5 });
    let bytes = encode_command(&command);
    assert_eq!(bytes, [&[13, 3, 5], &plain[1..]].concat());
    assert_eq!(decode_command(&bytes).unwrap().earliest, command.earliest);
    assert_eq!(crate::Namespace.required_version(&bytes.into()), Ok(13));
}

#[test]
fn stream_actions_are_frozen() {
    let (ino, seen, name, to) = (InodeId(2), InodeId(3), Name::new("a").unwrap(), Name::new("b").unwrap());
    frozen(Action::CreateStream { ino, name: name.clone() }, "50020161");
    frozen(Action::RemoveStream { ino, name: name.clone(), seen, keep: true }, "510201610301");
    frozen(Action::RenameStream { ino, from: name, to, seen }, "52020161016203");
}

#[test]
fn the_progress_of_a_punch_is_frozen_and_needs_cluster_version_6() {
    use map::Machine;
    let action =
        Action::Space { ino: InodeId(2), range: ByteRange::new(0, 9), space: Space::Punch, extend: false };
    let plain = Command::new(Time::default(), Cred::root(), FsId(1), action);
    let request = RequestId { client: 1, channel: 2, sequence: 3, step: 4 };
    let appends = vec![Append { request, done: Appended { offset: 0, bytes: 9, whole: true } }];
    let recorded = encode_command(&Command { appends, ..plain.clone() });
    assert_eq!(recorded, [encode_command(&plain), vec![1, 1, 2, 3, 4, 0, 9, 1]].concat());
    assert_eq!(crate::Namespace.required_version(&recorded.into()), Ok(6));
}
