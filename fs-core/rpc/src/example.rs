//! What tests make up.

use types::{Attr, Device, FileId, FileKind, Mode, Time};

/// An empty file of root's.
pub fn attr(file: FileId) -> Attr {
    let (time, device) = (Time::default(), Device::default());
    Attr {
        file,
        kind: FileKind::File,
        mode: Mode(0o644),
        links: 1,
        uid: 0,
        gid: 0,
        device,
        size: 0,
        used: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        change: 0,
        content: 0,
    }
}
