//! A folder of names, and what is done to them.

use super::history::Outcome;
use super::models::NAMES;
use rustix::fs::{AtFlags, Dir, Mode, OFlags};
use rustix::io::{Errno, Result};
use std::os::fd::{AsRawFd, OwnedFd};

/// The folder.
pub(super) struct Names(pub(super) OwnedFd);

/// What a name is called.
fn called(name: u8) -> String {
    char::from(b'a' + name).to_string()
}

impl Names {
    pub(super) fn create(&self, name: u8) -> Result<Outcome> {
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        let made = rustix::fs::openat(&self.0, called(name), flags, Mode::from_bits_truncate(0o644))?;
        Ok(Outcome::Number(rustix::fs::fstat(made)?.st_ino))
    }

    pub(super) fn unlink(&self, name: u8) -> Result<Outcome> {
        rustix::fs::unlinkat(&self.0, called(name), AtFlags::empty()).map(|()| Outcome::Done)
    }

    pub(super) fn rename(&self, from: u8, to: u8) -> Result<Outcome> {
        rustix::fs::renameat(&self.0, called(from), &self.0, called(to)).map(|()| Outcome::Done)
    }

    /// The inode that a name leads to, and its number.
    pub(super) fn find(&self, name: u8) -> Result<(OwnedFd, u64)> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let found = rustix::fs::openat(&self.0, called(name), flags, Mode::empty())?;
        let number = rustix::fs::fstat(&found)?.st_ino;
        Ok((found, number))
    }

    pub(super) fn link(&self, found: &OwnedFd, to: u8) -> Result<Outcome> {
        let path = format!("/proc/self/fd/{}", found.as_raw_fd());
        rustix::fs::linkat(rustix::fs::CWD, path, &self.0, called(to), AtFlags::SYMLINK_FOLLOW)
            .map(|()| Outcome::Done)
    }

    pub(super) fn lookup(&self, name: u8) -> Result<Outcome> {
        match rustix::fs::statat(&self.0, called(name), AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Outcome::Number(stat.st_ino)),
            Err(Errno::NOENT) => Ok(Outcome::Number(0)),
            Err(error) => Err(error),
        }
    }

    pub(super) fn list(&self) -> Result<Outcome> {
        let mut found = Vec::new();
        for entry in Dir::read_from(&self.0)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy();
            match name.as_bytes() {
                [one] if (b'a'..b'a' + NAMES as u8).contains(one) => found.push((one - b'a', entry.ino())),
                // An NFS client keeps what it has open under such a name when it is removed.
                other if other.starts_with(b".") => {}
                _ => return Ok(Outcome::Torn(format!("the name {name}"))),
            }
        }
        found.sort_unstable();
        Ok(Outcome::Names(found))
    }
}
