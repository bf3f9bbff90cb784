//! Decodes the kernel's requests, as linux/fuse.h lays them out.

use super::reply::Reply;
use bytes::Bytes;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// The size of `struct fuse_in_header`.
pub(crate) const HEADER_BYTES: usize = 40;

/// `enum fuse_opcode`, as far as the head implements it.
pub(crate) mod opcode {
    pub(crate) const LOOKUP: u32 = 1;
    pub(crate) const FORGET: u32 = 2;
    pub(crate) const GETATTR: u32 = 3;
    pub(crate) const SETATTR: u32 = 4;
    pub(crate) const READLINK: u32 = 5;
    pub(crate) const SYMLINK: u32 = 6;
    pub(crate) const MKNOD: u32 = 8;
    pub(crate) const MKDIR: u32 = 9;
    pub(crate) const UNLINK: u32 = 10;
    pub(crate) const RMDIR: u32 = 11;
    pub(crate) const RENAME: u32 = 12;
    pub(crate) const LINK: u32 = 13;
    pub(crate) const OPEN: u32 = 14;
    pub(crate) const READ: u32 = 15;
    pub(crate) const WRITE: u32 = 16;
    pub(crate) const STATFS: u32 = 17;
    pub(crate) const RELEASE: u32 = 18;
    pub(crate) const FSYNC: u32 = 20;
    pub(crate) const SETXATTR: u32 = 21;
    pub(crate) const GETXATTR: u32 = 22;
    pub(crate) const LISTXATTR: u32 = 23;
    pub(crate) const REMOVEXATTR: u32 = 24;
    pub(crate) const FLUSH: u32 = 25;
    pub(crate) const INIT: u32 = 26;
    pub(crate) const OPENDIR: u32 = 27;
    pub(crate) const READDIR: u32 = 28;
    pub(crate) const RELEASEDIR: u32 = 29;
    pub(crate) const FSYNCDIR: u32 = 30;
    pub(crate) const GETLK: u32 = 31;
    pub(crate) const SETLK: u32 = 32;
    pub(crate) const SETLKW: u32 = 33;
    pub(crate) const ACCESS: u32 = 34;
    pub(crate) const CREATE: u32 = 35;
    pub(crate) const INTERRUPT: u32 = 36;
    pub(crate) const DESTROY: u32 = 38;
    pub(crate) const IOCTL: u32 = 39;
    pub(crate) const NOTIFY_REPLY: u32 = 41;
    pub(crate) const BATCH_FORGET: u32 = 42;
    pub(crate) const FALLOCATE: u32 = 43;
    pub(crate) const READDIRPLUS: u32 = 44;
    pub(crate) const RENAME2: u32 = 45;
    pub(crate) const LSEEK: u32 = 46;
    pub(crate) const COPY_FILE_RANGE: u32 = 47;
    pub(crate) const TMPFILE: u32 = 51;
    pub(crate) const STATX: u32 = 52;
}

/// Serves requests, on the thread that received them. It must not wait for the file system.
pub(crate) trait Handler: Send + Sync + 'static {
    fn handle(&self, request: &Request, args: Args<'_>, reply: Reply);
}

/// The number by which the kernel knows an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct NodeId(pub(crate) u64);

impl NodeId {
    pub(crate) const ROOT: NodeId = NodeId(1);
}

/// The header of a request.
pub(crate) struct Request {
    pub(crate) opcode: u32,
    /// The kernel uses each number once.
    pub(crate) unique: u64,
    pub(crate) node: NodeId,
    /// The caller's user and group. With idmapped mounts, only a request that creates an inode has them.
    pub(crate) ids: Option<(u32, u32)>,
    /// The calling thread; 0 for the kernel itself, and outside the mount's PID namespace.
    pub(crate) pid: u32,
}

impl Request {
    pub(crate) fn decode(header: &[u8]) -> Option<Request> {
        let mut fields = Args::contiguous(header);
        fields.skip(4)?;
        let (opcode, unique, node) = (fields.u32()?, fields.u64()?, NodeId(fields.u64()?));
        let (uid, gid, pid) = (fields.u32()?, fields.u32()?, fields.u32()?);
        let ids = (uid != u32::MAX && gid != u32::MAX).then_some((uid, gid));
        Some(Request { opcode, unique, node, ids, pid })
    }
}

/// A cursor over the arguments: the opcode's fixed structure, then names and data. Each method returns `None` if
/// the request is too short.
pub(crate) struct Args<'a> {
    /// The fixed structure, if it has a buffer of its own, as with io_uring.
    fixed: Option<&'a [u8]>,
    rest: &'a [u8],
    /// The data of a write, if they already have a buffer of their own.
    data: Option<Bytes>,
}

impl<'a> Args<'a> {
    pub(crate) fn contiguous(bytes: &'a [u8]) -> Args<'a> {
        Args { fixed: None, rest: bytes, data: None }
    }

    pub(crate) fn split(fixed: &'a [u8], rest: &'a [u8], data: Option<Bytes>) -> Args<'a> {
        Args { fixed: Some(fixed), rest, data }
    }

    fn field(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.fixed.as_mut().unwrap_or(&mut self.rest).split_off(..bytes)
    }

    pub(crate) fn skip(&mut self, bytes: usize) -> Option<()> {
        self.field(bytes).map(drop)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        Some(u32::from_ne_bytes(self.field(4)?.try_into().ok()?))
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        Some(u64::from_ne_bytes(self.field(8)?.try_into().ok()?))
    }

    /// The next string. The fixed structure must have been read to its end, as for the methods below.
    pub(crate) fn name(&mut self) -> Option<&'a OsStr> {
        let length = self.rest.iter().position(|byte| *byte == 0)?;
        Some(OsStr::from_bytes(&self.rest.split_off(..=length)?[..length]))
    }

    pub(crate) fn bytes(&mut self, length: u32) -> Option<&'a [u8]> {
        self.rest.split_off(..length as usize)
    }

    /// The data of a write.
    pub(crate) fn into_data(mut self, length: u32) -> Option<Bytes> {
        match self.data {
            Some(data) => (data.len() == length as usize).then_some(data),
            None => Some(env::aligned::copy_of(&[self.bytes(length)?])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_layouts_give_the_same_arguments() {
        let (fixed, rest) = (7_u32.to_ne_bytes(), b"old\0\0xy");
        let (whole, padded) = ([&fixed[..], rest].concat(), [&fixed[..], &[9; 124]].concat());
        for mut args in [Args::contiguous(&whole), Args::split(&padded, rest, None)] {
            assert_eq!(args.u32(), Some(7));
            assert_eq!((args.name(), args.name()), (Some(OsStr::new("old")), Some(OsStr::new(""))));
            assert_eq!((args.name(), args.bytes(3)), (None, None));
            assert_eq!(args.into_data(2).as_deref(), Some(&b"xy"[..]));
        }
        assert!(Request::decode(&[0; 35]).is_none());
    }
}
