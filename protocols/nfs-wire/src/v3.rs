//! NFS version 3 (RFC 1813).
#![expect(missing_docs, reason = "types and fields are named and explained in RFC 1813 sections 2 and 3")]

use crate::{Component, FileType, IO_BYTES_MAX, SpecData, StableHow, Verifier};
use xdr::{Decode, Decoder, Encode, Encoder, Opaque, XdrError, xdr_struct, xdr_union};

/// The version of [`crate::PROGRAM`] that this is.
pub const VERSION: u32 = 3;

/// nfs_fh3.
pub type Handle = Opaque<64>;
/// post_op_attr.
pub type PostOp = Option<Fattr>;

xdr_struct! {
    pub struct Time { pub seconds: u32, pub nseconds: u32 }
    pub struct Fattr {
        pub kind: FileType,
        pub mode: u32,
        pub nlink: u32,
        pub uid: u32,
        pub gid: u32,
        pub size: u64,
        pub used: u64,
        pub rdev: SpecData,
        pub fsid: u64,
        pub fileid: u64,
        pub atime: Time,
        pub mtime: Time,
        pub ctime: Time,
    }
    pub struct WccAttr { pub size: u64, pub mtime: Time, pub ctime: Time }
    pub struct Wcc { pub before: Option<WccAttr>, pub after: PostOp }
    pub struct Sattr {
        pub mode: Option<u32>,
        pub uid: Option<u32>,
        pub gid: Option<u32>,
        pub size: Option<u64>,
        pub atime: SetTime,
        pub mtime: SetTime,
    }
    pub struct DirOp { pub dir: Handle, pub name: Component }
    pub struct DeviceData { pub attrs: Sattr, pub spec: SpecData }

    pub struct SetattrArgs { pub object: Handle, pub attrs: Sattr, pub guard: Option<Time> }
    pub struct AccessArgs { pub object: Handle, pub access: u32 }
    /// The arguments of READ and of COMMIT.
    pub struct RangeArgs { pub file: Handle, pub offset: u64, pub count: u32 }
    pub struct WriteArgs {
        pub file: Handle,
        pub offset: u64,
        pub count: u32,
        pub stable: StableHow,
        pub data: Opaque<IO_BYTES_MAX>,
    }
    pub struct CreateArgs { pub at: DirOp, pub how: CreateHow }
    pub struct MkdirArgs { pub at: DirOp, pub attrs: Sattr }
    pub struct SymlinkArgs { pub at: DirOp, pub attrs: Sattr, pub target: Component }
    pub struct MknodArgs { pub at: DirOp, pub what: MknodData }
    pub struct RenameArgs { pub from: DirOp, pub to: DirOp }
    pub struct LinkArgs { pub file: Handle, pub link: DirOp }
    pub struct ReaddirArgs { pub dir: Handle, pub cookie: u64, pub cookieverf: Verifier, pub count: u32 }
    /// The `count` of `list` is RFC 1813's dircount.
    pub struct ReaddirplusArgs { pub list: ReaddirArgs, pub maxcount: u32 }

    pub struct LookupOk { pub object: Handle, pub attrs: PostOp, pub dir: PostOp }
    pub struct AccessOk { pub attrs: PostOp, pub access: u32 }
    pub struct ReadlinkOk { pub attrs: PostOp, pub target: Component }
    pub struct ReadOk { pub attrs: PostOp, pub count: u32, pub eof: bool, pub data: Opaque<IO_BYTES_MAX> }
    pub struct WriteOk { pub wcc: Wcc, pub count: u32, pub committed: StableHow, pub verifier: Verifier }
    pub struct CreateOk { pub object: Option<Handle>, pub attrs: PostOp, pub dir: Wcc }
    pub struct RenameOk { pub from: Wcc, pub to: Wcc }
    pub struct LinkOk { pub attrs: PostOp, pub dir: Wcc }
    pub struct CommitOk { pub wcc: Wcc, pub verifier: Verifier }
    pub struct FsstatOk {
        pub attrs: PostOp,
        pub tbytes: u64,
        pub fbytes: u64,
        pub abytes: u64,
        pub tfiles: u64,
        pub ffiles: u64,
        pub afiles: u64,
        pub invarsec: u32,
    }
    /// The maximum, the preferred size and the preferred multiple of a READ or WRITE.
    pub struct IoSizes { pub max: u32, pub preferred: u32, pub multiple: u32 }
    pub struct FsinfoOk {
        pub attrs: PostOp,
        pub read: IoSizes,
        pub write: IoSizes,
        pub dtpref: u32,
        pub maxfilesize: u64,
        pub time_delta: Time,
        pub properties: u32,
    }
    pub struct PathconfOk {
        pub attrs: PostOp,
        pub linkmax: u32,
        pub name_max: u32,
        pub no_trunc: bool,
        pub chown_restricted: bool,
        pub case_insensitive: bool,
        pub case_preserving: bool,
    }
}

xdr_union! {
    pub enum SetTime { 0 => Keep(()), 1 => Server(()), 2 => Client(Time) }
    pub enum CreateHow { 0 => Unchecked(Sattr), 1 => Guarded(Sattr), 2 => Exclusive(Verifier) }
    pub enum MknodData {
        1 => Reg(()), 2 => Dir(()), 3 => Blk(DeviceData), 4 => Chr(DeviceData), 5 => Lnk(()),
        6 => Sock(Sattr), 7 => Fifo(Sattr),
    }
}

procedures! {
    0 => Null(()), 1 => Getattr(Handle), 2 => Setattr(SetattrArgs), 3 => Lookup(DirOp), 4 => Access(AccessArgs),
    5 => Readlink(Handle), 6 => Read(RangeArgs), 7 => Write(WriteArgs), 8 => Create(CreateArgs),
    9 => Mkdir(MkdirArgs), 10 => Symlink(SymlinkArgs), 11 => Mknod(MknodArgs), 12 => Remove(DirOp),
    13 => Rmdir(DirOp), 14 => Rename(RenameArgs), 15 => Link(LinkArgs), 16 => Readdir(ReaddirArgs),
    17 => Readdirplus(ReaddirplusArgs), 18 => Fsstat(Handle), 19 => Fsinfo(Handle), 20 => Pathconf(Handle),
    21 => Commit(RangeArgs),
}

impl Args {
    /// Whether the procedure must not run twice.
    #[must_use]
    pub fn is_change(&self) -> bool {
        matches!(self.procedure(), 2 | 7..=15)
    }

    /// Appends the results of a failure: the nfsstat3, and the procedure's optional attributes, all absent.
    pub fn encode_failure(&self, status: u32, e: &mut Encoder) {
        let absent = match self {
            Args::Null(()) | Args::Getattr(_) => 0,
            Args::Rename(_) => 4,
            Args::Link(_) => 3,
            Args::Commit(_) => 2,
            change if change.is_change() => 2,
            _ => 1,
        };
        e.u32(status);
        e.words(&[0; 4][..absent]);
    }
}
