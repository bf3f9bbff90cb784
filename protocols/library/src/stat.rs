//! The identity and attributes of a file as callers see them. C has the same layouts.

use rustix::fs::FileType;
use rustix::io::Errno;
use siphasher::sip::SipHasher24;
use types::{Attr, FileKind, FsId, InodeId};

/// Names a file for all clients of one token, in any process, until the file is removed. Then, and with any other
/// token, it gives `ESTALE`. The bytes are opaque.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct FileId(pub [u8; 24]);

/// The attributes of a file.
#[repr(C)]
#[non_exhaustive]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stat {
    /// The file.
    pub id: FileId,
    /// Its length in bytes.
    pub size: u64,
    /// The last modification, since 1970.
    pub mtime_seconds: i64,
    /// The fraction of that second.
    pub mtime_nanoseconds: u32,
    /// The type and permissions, as in `st_mode`.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

const _: () = assert!(size_of::<Stat>() == 56, "the C interface must not change");

/// Adds a checksum to the IDs of a token. An owner takes a wrong ID for a forgery, and delays all clients of the
/// token, so a caller's mistake must not get there.
#[derive(Clone, Copy)]
pub(crate) struct IdKey(SipHasher24);

impl IdKey {
    pub(crate) fn of(secret: &[u8; 32]) -> IdKey {
        let hash = fabric::fingerprint(secret);
        IdKey(SipHasher24::new_with_key(&std::array::from_fn(|at| hash[at])))
    }

    pub(crate) fn encode(&self, file: types::FileId) -> FileId {
        let mut id = [0; 24];
        id[..8].copy_from_slice(&file.ino.0.to_le_bytes());
        id[8..12].copy_from_slice(&file.fs.0.to_le_bytes());
        let checksum = self.0.hash(&id[..16]);
        id[16..].copy_from_slice(&checksum.to_le_bytes());
        FileId(id)
    }

    pub(crate) fn decode(&self, id: FileId) -> Result<types::FileId, Errno> {
        let ino = InodeId(u64::from_le_bytes(std::array::from_fn(|at| id.0[at])));
        let fs = FsId(u32::from_le_bytes(std::array::from_fn(|at| id.0[8 + at])));
        let file = types::FileId { fs, ino };
        if self.encode(file) == id { Ok(file) } else { Err(Errno::STALE) }
    }

    pub(crate) fn stat(&self, attr: &Attr) -> Stat {
        let kind = match attr.kind {
            FileKind::File => FileType::RegularFile,
            FileKind::Directory => FileType::Directory,
            FileKind::Symlink => FileType::Symlink,
            FileKind::Fifo => FileType::Fifo,
            FileKind::Socket => FileType::Socket,
            FileKind::CharDevice => FileType::CharacterDevice,
            FileKind::BlockDevice => FileType::BlockDevice,
        };
        Stat {
            id: self.encode(attr.file),
            size: attr.size,
            mtime_seconds: attr.mtime.seconds,
            mtime_nanoseconds: attr.mtime.nanoseconds,
            mode: kind.as_raw_mode() | u32::from(attr.mode.0),
            uid: attr.uid,
            gid: attr.gid,
        }
    }
}
