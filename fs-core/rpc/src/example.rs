//! Sample values for tests.

use types::{Attr, Device, FileId, FileKind, Mode, Time};

/// The attributes of an empty file owned by root.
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
        windows_ctime_ticks: None,
        btime: time,
        change: 0,
        content: 0,
        flags: types::Flags::default(),
        project: 0,
        acl: None,
    }
}
