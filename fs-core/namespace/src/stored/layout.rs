//! The layout of every type in a logged command or a stored reply, as of format 1.
//!
//! Nothing here is edited or reordered. If this file stops compiling because a type gained a field, either leave
//! the field out of the log explicitly, as `DirChange` does, or add a variant that carries it and needs a higher
//! cluster version (`docs/formats/README.md`). New variants get new numbers.

use super::{Decoded, Stored};
use crate::command::{
    Action, Append, Appended, Changed, Channels, Create, Exists, Extent, Move, NewStripe, NodeSpec, Put,
    PutIf, PutSource, Seen, Space,
};
use crate::outcome::{DirChange, Failure, Outcome, Removed, Reply};
use crate::records::{Kept, Scrub, ScrubAt};
use crate::sizes::Size;
use crate::split::Place;
use bytes::Bytes;
use locking::Holds;
use std::sync::Arc;
use types::{
    Attr, ByteRange, Cred, Device, FileId, FileKind, FsError, FsId, GroupId, Guard, InodeId, Mode, Name,
    RequestId, Retention, SetAttr, SetTime, Slot, StripeId, Time, XattrName,
};

macro_rules! numbers {
    ($($name:ident($type:ty)),*) => {$(
        impl Stored for $name {
            fn write(&self, out: &mut Vec<u8>) {
                <$type>::write(&self.0, out);
            }

            fn read(input: &mut &[u8]) -> Decoded<Self> {
                <$type>::read(input).map($name)
            }
        }
    )*};
}

/// The fields in the order given. The pattern names all of them, so that a new one does not compile. Those after
/// `later` are stored by `permissions.rs`, which lists the actions and replies that have them. A type that is
/// marked `as pack, unpack` is converted by these methods.
macro_rules! structs {
    ($(
        $name:ident $(as $pack:ident, $unpack:ident)?
        { $($field:ident: $type:ty),* $(,)? $(; later $($later:ident),*)? }
    )*) => {$(
        impl Stored for $name {
            fn write(&self, out: &mut Vec<u8>) {
                let value = self;
                $(let packed = value.$pack(); let value = &*packed;)?
                let $name { $($field,)* $($($later: _),*)? } = value;
                $(<$type as Stored>::write($field, out);)*
            }

            fn read(input: &mut &[u8]) -> Decoded<Self> {
                Ok($name { $($field: <$type as Stored>::read(input)?,)* $($($later: Default::default()),*)? }
                    $(.$unpack())?)
            }
        }
    )*};
}

/// The variant's number, then its fields. The match has no wildcard, so that a new variant does not compile.
macro_rules! enums {
    ($($name:ident {$(
        $number:literal => $variant:ident
            $(($value:ident: $inner:ty))?
            $({ $($field:ident: $type:ty),* $(,)? })?,
    )*})*) => {$(
        impl Stored for $name {
            fn write(&self, out: &mut Vec<u8>) {
                match self {$(
                    Self::$variant $(($value))? $({ $($field),* })? => {
                        <u32 as Stored>::write(&$number, out);
                        $(<$inner as Stored>::write($value, out);)?
                        $($(<$type as Stored>::write($field, out);)*)?
                    }
                )*}
            }

            fn read(input: &mut &[u8]) -> Decoded<Self> {
                match u32::read(input)? {
                    $($number => Ok(Self::$variant
                        $((<$inner as Stored>::read(input)?))?
                        $({ $($field: <$type as Stored>::read(input)?),* })?),)*
                    other => Err(format!("unknown variant {other} of {}", stringify!($name))),
                }
            }
        }
    )*};
}

mod arrival;
mod batch;
mod clones;
mod encoding;
mod quotas;
mod recycle;
mod repair;
mod replica;
mod snapshots;
mod tier;

numbers!(Slot(u16), InodeId(u64), FsId(u32), GroupId(u16), StripeId(u64), Mode(u16));

structs! {
    Time { seconds: i64, nanoseconds: u32 }
    Cred { uid: u32, gid: u32, groups: Arc<[u32]> }
    RequestId { client: u128, channel: u32, sequence: u64, step: u16 }
    FileId { fs: FsId, ino: InodeId }
    Device { major: u32, minor: u32 }
    Attr as pack, unpack {
        file: FileId,
        kind: FileKind,
        mode: Mode,
        links: u32,
        uid: u32,
        gid: u32,
        device: Device,
        size: u64,
        used: u64,
        atime: Time,
        mtime: Time,
        ctime: Time,
        btime: Time,
        change: u64,
        content: u64;
        later flags, project, acl, windows_ctime_ticks
    }
    SetAttr {
        mode: Option<Mode>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<SetTime>,
        mtime: Option<SetTime>,
        btime: Option<Time>;
        later flags, project, acl, mode_before_umask, windows_ctime
    }
    ByteRange { offset: u64, end: u64 }
    Retention { until: i64, compliance: bool, hold: bool }
    Guard { until: i64, itself: bool }
    Holds { opens: bool, denies: bool, locks: bool }
    Kept { head: u8, data: Bytes }
    Scrub { whole: Option<Time>, now: Option<ScrubAt> }
    ScrubAt { begun: Time, fs: FsId, stripe: StripeId }
    Append { request: RequestId, done: Appended }
    Appended { offset: u64, bytes: u64, whole: bool }
    Channels { client: u128, first: u32, last: u32 }
    Create {
        dir: InodeId,
        name: Name,
        node: NodeSpec,
        mode: Mode,
        set: SetAttr,
        exists: Exists,
        verifier: Option<[u8; 8]>,
    }
    Put {
        dir: InodeId,
        name: Name,
        source: PutSource,
        values: Vec<(Name, Bytes)>,
        only: PutIf,
        seen: Option<InodeId>,
        keep: bool,
        aside: Option<(InodeId, Name)>,
        retention: Retention,
    }
    Extent { offset: u64, source: Changed }
    Move { ino: InodeId, offset: u64, length: u32, seen: Seen, at: u32 }
    Size { bytes: u64, used: u64, files: u64, directories: u64, uncounted: u64, entries: u64 }
    Removed { file: FileId, kind: FileKind, links: u32, kept: bool, drain: bool }
}

enums! {
    Action {
        0 => MakeFilesystem { name: String, hash_key: [u8; 16] },
        1 => RemoveFilesystem { id: FsId, retained: bool },
        2 => EmptySlot { slot: Slot, from: Bytes, inodes: bool },
        3 => ForgetFilesystem { id: FsId },
        129 => SetArchive { revision: u64, value: Bytes },
        176 => Arrival(value: crate::arrival::ArrivalAction),
        224 => Replica { epoch: u64, action: crate::replica::ReplicaAction },
        128 => Clone(value: crate::clones::CloneAction),
        96 => Snapshot(value: crate::snapshots::SnapshotAction),
        4 => Create(value: Create),
        120 => Quota(value: crate::quotas::QuotaAction),
        5 => Link { ino: InodeId, dir: InodeId, name: Name },
        6 => Remove { dir: InodeId, name: Name, directory: bool, seen: InodeId, keep: bool },
        216 => Recycle(value: crate::recycle::Recycle),
        218 => RefreshOrSealBin { index: InodeId, dir: InodeId },
        219 => RefreshBinBelow { index: InodeId, dir: InodeId, above: Vec<crate::recycle::barriers::Barrier> },
        217 => RefreshBin { index: InodeId, dir: InodeId },
        7 => Rename {
            from_dir: InodeId,
            from_name: Name,
            to_dir: InodeId,
            to_name: Name,
            exists: Exists,
            seen: Option<InodeId>,
            keep: bool,
        },
        8 => SetAttr { ino: InodeId, set: SetAttr, may_write: bool, if_ctime: Option<Time> },
        9 => SetXattr { ino: InodeId, name: XattrName, value: Option<Bytes>, must_exist: Option<bool> },
        10 => Stage { near: InodeId, mode: Mode },
        11 => Put(value: Put),
        12 => MakeSystem,
        225 => MakeSystemKeepingMtime,
        13 => SetSystem {
            ino: InodeId,
            name: Name,
            value: Option<Bytes>,
            if_content: Option<u64>,
            if_value: Option<Option<Bytes>>,
        },
        14 => Retain { ino: InodeId, retention: Retention, bypass: bool, seen: Option<Retention> },
        15 => Guard { ino: InodeId, guard: Option<Guard> },
        16 => Commit {
            ino: InodeId,
            stripes: Vec<NewStripe>,
            extents: Vec<Extent>,
            inline: Option<Bytes>,
            size_at_least: u64,
            change_at_least: u64,
            written: Option<Time>,
            drop_privileges: bool,
        },
        17 => Space { ino: InodeId, range: ByteRange, space: Space, extend: bool },
        18 => CloneRange { from: InodeId, from_offset: u64, to: InodeId, to_offset: u64, length: u64 },
        19 => Relocate { key: [u8; 16], stripe: StripeId, new: Option<NewStripe>, moves: Vec<Move> },
        136 => Encoding(value: crate::encoding::EncodingAction),
        20 => GrantStripes { near: InodeId, count: u32 },
        21 => DropOrphan { ino: InodeId },
        22 => Drain { ino: InodeId },
        23 => ForgetStripes { stripes: Vec<StripeId> },
        112 => Restripe { from: GroupId, new: NewStripe },
        24 => Bury { stripes: Vec<StripeId> },
        25 => Unbury { stripes: Vec<StripeId> },
        148 => Tier(value: crate::tier::TierAction),
        244 => Repair(value: crate::repair::Patch),
        149 => CreateUnnamed { near: InodeId, modes: (Mode, Mode), uid: u32 },
        150 => NoteRead { ino: InodeId },
        151 => NoteListed { ino: InodeId },
        200 => SkipIds { slot: Slot, floor: u64 },
        26 => NoteScrub { near: InodeId, scrub: Scrub },
        27 => ForgetReplays { channels: Vec<Channels>, near: InodeId },
        28 => KeepClient { client: u128, holds: Option<Holds>, kept: Option<Kept> },
        29 => DisownClients { clients: Vec<u128> },
        30 => EndClients { clients: Vec<u128> },
        31 => DropClients { clients: Vec<u128> },
        232 => PutClients { slot: Slot, clients: Vec<u128>, holds: Holds, kept: Option<Kept> },
        233 => EndClientsIn { slot: Slot, clients: Vec<u128> },
        234 => DropClientsIn { slot: Slot, clients: Vec<u128> },
        32 => Touch { ino: InodeId, at: Time, change_at_least: u64 },
        33 => SplitDirectory { dir: InodeId },
        188 => SetSizes { sizes: Vec<(InodeId, Size)> },
        168 => ReserveInodes { root: InodeId, extends: bool },
        169 => Batch { root: InodeId, steps: Vec<(Time, crate::BatchStep)> },
        170 => ReserveInExisting { root: InodeId },
        80 => CreateStream { ino: InodeId, name: Name },
        81 => RemoveStream { ino: InodeId, name: Name, seen: InodeId, keep: bool },
        82 => RenameStream { ino: InodeId, from: Name, to: Name, seen: InodeId },
    }
    NodeSpec {
        0 => File,
        1 => Directory,
        2 => Symlink(value: Bytes),
        3 => Fifo,
        4 => Socket,
        5 => CharDevice(value: Device),
        6 => BlockDevice(value: Device),
        7 => DirectoryAmong(value: u32),
        8 => DirectoryIn(value: Slot),
    }
    Exists {
        0 => Fail,
        1 => Accept,
        2 => Exchange,
        3 => Restore,
        64 => Whiteout,
    }
    PutSource {
        0 => Staged(value: InodeId),
        1 => Content { data: Bytes, mode: Mode },
        2 => Laid { stripes: Vec<NewStripe>, extents: Vec<Extent>, mode: Mode },
    }
    PutIf {
        0 => Any,
        1 => Absent,
        2 => Is { ino: InodeId, content: u64 },
    }
    Space {
        0 => Reserve,
        1 => Punch,
        2 => Zero,
    }
    Changed {
        0 => Inline(value: Bytes),
        1 => Stripe { stripe: StripeId, at: u32, length: u32 },
    }
    Seen {
        0 => Unfolded { digest: [u8; 16], extents: u32 },
        1 => Piece { stripe: StripeId, piece: u32, within: u32 },
        2 => Archived,
    }
    Place {
        0 => Whole,
        1 => Base,
        2 => Part(value: u8),
    }
    SetTime {
        0 => Now,
        1 => At(value: Time),
    }
    FileKind {
        0 => File,
        1 => Directory,
        2 => Symlink,
        3 => Fifo,
        4 => Socket,
        5 => CharDevice,
        6 => BlockDevice,
    }
    Reply {
        0 => Done,
        1 => Filesystem(value: FsId),
        2 => Created { attr: Attr, dir: DirChange, created: bool },
        3 => Removed { dir: DirChange, removed: Removed },
        4 => Renamed { from: DirChange, to: DirChange, moved: Vec<InodeId>, removed: Option<Removed> },
        5 => Put { attr: Attr, removed: Option<Removed> },
        6 => Attr { attr: Attr, before: u64, drain: bool },
        7 => Granted { first: StripeId, count: u32 },
        8 => Relocated { bytes: u64 },
        9 => Drained { more: bool },
        10 => Emptied { next: Option<Bytes> },
        11 => Buried(value: Vec<StripeId>),
        12 => Appended(value: Appended),
        13 => Reserved { reservation: crate::Reservation, drain: bool },
        14 => Received { changes: u32 },
    }
    Failure {
        0 => Fs(value: FsError),
        1 => Moved,
        2 => DrainFirst,
        3 => Split { at: u64 },
    }
    FsError {
        0 => NotFound,
        1 => Exists,
        2 => NotDirectory,
        3 => IsDirectory,
        4 => IsSymlink,
        5 => WrongKind,
        6 => NotEmpty,
        7 => AccessDenied,
        8 => NotPermitted,
        9 => Invalid,
        10 => NameTooLong,
        11 => NoSpace,
        12 => QuotaExceeded,
        13 => FileTooLarge,
        14 => ReadOnly,
        15 => CrossFilesystem,
        16 => TooManyLinks,
        17 => Stale,
        18 => BadOpen,
        19 => NoAttribute,
        20 => AttributeTooLarge,
        21 => LockConflict,
        22 => Deadlock,
        23 => ShareConflict,
        24 => Busy,
        25 => NothingThere,
        26 => NotSupported,
        27 => Grace,
        28 => NoGrace,
        29 => NotDone,
        30 => StaleRequest,
        31 => Delay,
        32 => Interrupted,
        33 => Io,
        34 => Uncertain,
    }
    Outcome {
        0 => Ok(reply: Reply),
        1 => Err(failure: Failure),
    }
}

impl Stored for DirChange {
    fn write(&self, out: &mut Vec<u8>) {
        // The flags are never set in a command's reply.
        let DirChange { before, after, with_others: _, is_replayed: _ } = self;
        (*before, *after).write(out);
    }

    fn read(input: &mut &[u8]) -> Decoded<Self> {
        let (before, after) = Stored::read(input)?;
        Ok(DirChange::new(before, after))
    }
}
