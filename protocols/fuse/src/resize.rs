//! Lowers the kernel's size of a file that another client has truncated while a program here uses it.
//!
//! No notification lowers the size, and the kernel ignores attributes and short reads that overlap a write or a
//! notification. Only the reply to a setattr always counts. So the mount touches the file through a descriptor of the
//! process that uses it, and answers its own request with the current attributes, or with an error if these would raise
//! the size.

use rustix::fs::{AtFlags, CWD, Mode, OFlags, Statx, StatxFlags, Timespec, Timestamps, UTIME_NOW};
use std::os::fd::{AsRawFd, OwnedFd};
use std::{fs, io};

/// Returns an `O_PATH` descriptor of inode `ino` of `device` (`major:minor`), which `thread` has open.
pub(crate) fn find(thread: u32, device: &str, ino: u64) -> io::Result<OwnedFd> {
    let is_wanted = |found: rustix::io::Result<Statx>| {
        found.is_ok_and(|it| {
            it.stx_ino == ino && format!("{}:{}", it.stx_dev_major, it.stx_dev_minor) == device
        })
    };
    let cached = AtFlags::STATX_DONT_SYNC;
    for descriptor in fs::read_dir(format!("/proc/{thread}/fd"))? {
        let path = descriptor?.path();
        if !is_wanted(rustix::fs::statx(CWD, &path, cached, StatxFlags::INO)) {
            continue;
        }
        // The process may have reused the descriptor since.
        let file = rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        if is_wanted(rustix::fs::statx(&file, "", cached | AtFlags::EMPTY_PATH, StatxFlags::INO)) {
            return Ok(file);
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// Sends a setattr, and blocks until the reply.
pub(crate) fn touch(file: &OwnedFd) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let times = Timestamps { last_access: now, last_modification: now };
    let own = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok(rustix::fs::utimensat(CWD, own, &times, AtFlags::empty())?)
}

/// The size that the kernel has now. This sends no request.
pub(crate) fn kernel_size(file: &OwnedFd) -> io::Result<u64> {
    Ok(rustix::fs::statx(file, "", AtFlags::STATX_DONT_SYNC | AtFlags::EMPTY_PATH, StatxFlags::SIZE)?
        .stx_size)
}
