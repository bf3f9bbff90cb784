//! Kernel numbers to contract values and back.

use crate::snapshot_nodes::{self, Place};
use crate::wire::{NodeId, Stat};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use types::{Attr, Device, FileId, FileKind, FsError, InodeId, Mode, Name, NameError, XattrName};
use vfs::NodeKind;

/// Inode numbers as the kernel sees them: those of the file system, only that the mount's root is 1.
#[derive(Clone, Copy)]
pub(crate) struct Numbers {
    pub(crate) root: FileId,
    /// Modes grant no more than the ACL; see `idmap`.
    pub(crate) idmap: bool,
}

impl Numbers {
    pub(crate) fn file(self, ino: NodeId) -> FileId {
        let ino = if ino == NodeId::ROOT { self.root.ino } else { InodeId(ino.0) };
        snapshot_nodes::place(NodeId(ino.0)).map_or(FileId { fs: self.root.fs, ino }, |(file, _)| file)
    }

    /// The number that programs see. It is also the node ID, except below `.snapshots`.
    pub(crate) fn ino(self, file: FileId) -> NodeId {
        if file.fs != self.root.fs {
            return NodeId(file.number());
        }
        if file.ino == self.root.ino { NodeId::ROOT } else { NodeId(file.ino.0) }
    }

    /// Calls `notify` with each node of `file`, and returns the last error.
    pub(crate) fn each_node(self, file: FileId, notify: impl Fn(NodeId) -> io::Result<()>) -> io::Result<()> {
        if file.fs == self.root.fs {
            return notify(self.ino(file));
        }
        let mut result = Ok(());
        for node in snapshot_nodes::nodes(file) {
            result = notify(node).and(result);
        }
        result
    }

    fn place(self, attr: &Attr, parent: Option<NodeId>) -> Option<Place> {
        (attr.file.fs != self.root.fs)
            .then(|| (attr.file, parent.filter(|_| attr.kind == FileKind::Directory)))
    }

    /// Records a reply that raises the kernel's lookup count of an entry of `parent`.
    pub(crate) fn looked_up(self, attr: &Attr, parent: Option<NodeId>) {
        self.place(attr, parent).into_iter().for_each(snapshot_nodes::looked_up);
    }

    /// The attributes and the node of an entry of `parent`.
    pub(crate) fn entry(self, attr: &Attr, parent: Option<NodeId>) -> Stat {
        let stat = self.attr(attr);
        Stat { node: self.place(attr, parent).map_or(stat.node, snapshot_nodes::node), ..stat }
    }

    pub(crate) fn attr(self, attr: &Attr) -> Stat {
        let Attr { size, atime, mtime, ctime, btime, links, uid, gid, .. } = *attr;
        let narrow = self.idmap.then(|| access::narrow_posix_acl(&attr.into())).flatten();
        let bits = narrow.map_or(attr.mode.0, |acl| attr.mode.0 & !0o777 | acl.mode().0);
        let (node, mode) = (self.ino(attr.file), type_bits(attr.kind) | u32::from(bits));
        Stat {
            node,
            ino: node.0,
            size,
            blocks: attr.used.div_ceil(512),
            atime,
            mtime,
            ctime,
            btime,
            mode,
            links,
            uid,
            gid,
            device: attr.device,
        }
    }
}

/// The `S_IFMT` bits of a mode.
pub(crate) fn type_bits(kind: FileKind) -> u32 {
    match kind {
        FileKind::File => 0o100_000,
        FileKind::Directory => 0o040_000,
        FileKind::Symlink => 0o120_000,
        FileKind::Fifo => 0o010_000,
        FileKind::Socket => 0o140_000,
        FileKind::CharDevice => 0o020_000,
        FileKind::BlockDevice => 0o060_000,
    }
}

/// What mknod(2) asks for, by the type bits of its mode.
pub(crate) fn node_kind(mode: u32, device: u32) -> Result<NodeKind, FsError> {
    match mode & 0o170_000 {
        0 | 0o100_000 => Ok(NodeKind::File),
        0o010_000 => Ok(NodeKind::Fifo),
        0o140_000 => Ok(NodeKind::Socket),
        0o020_000 => Ok(NodeKind::CharDevice(decode_device(device))),
        0o060_000 => Ok(NodeKind::BlockDevice(decode_device(device))),
        _ => Err(FsError::Invalid),
    }
}

pub(crate) fn mode(mode: u32) -> Mode {
    Mode((mode & 0o7777) as u16)
}

pub(crate) fn name(name: &OsStr) -> Result<Name, FsError> {
    Name::new(name.as_bytes().to_vec()).map_err(no_name)
}

pub(crate) fn xattr_name(name: &OsStr) -> Result<XattrName, FsError> {
    XattrName::new(name.as_bytes().to_vec()).map_err(no_name)
}

fn no_name(error: NameError) -> FsError {
    match error {
        NameError::TooLong => FsError::NameTooLong,
        NameError::Empty | NameError::Reserved => FsError::Invalid,
    }
}

/// The kernel's 32 bits of a device number: 12 of the major, 20 of the minor.
fn decode_device(device: u32) -> Device {
    Device { major: device >> 8 & 0xfff, minor: device & 0xff | device >> 12 & 0xf_ff00 }
}

pub(crate) fn encode_device(device: Device) -> u32 {
    device.minor & 0xff | (device.major & 0xfff) << 8 | (device.minor & 0xf_ff00) << 12
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_numbers_go_both_ways() {
        for device in [(0, 0), (8, 1), (259, 70_000), (4095, 0xf_ffff)] {
            let device = Device { major: device.0, minor: device.1 };
            assert_eq!(decode_device(encode_device(device)), device);
        }
        assert_eq!(encode_device(Device { major: 8, minor: 1 }), 0x801);
    }

    #[test]
    fn the_root_of_the_mount_is_one() {
        let root = FileId { fs: types::FsId(3), ino: InodeId(77) };
        let numbers = Numbers { root, idmap: false };
        assert_eq!(numbers.file(NodeId::ROOT), root);
        assert_eq!(numbers.ino(root), NodeId::ROOT);
        assert_eq!(numbers.file(NodeId(5)).ino, InodeId(5));
    }
}
