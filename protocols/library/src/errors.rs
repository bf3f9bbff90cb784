//! The errors that callers see.

use client::ConnectError;
use rustix::io::Errno;
use std::io::{self, ErrorKind};
use types::FsError;

/// The library takes no locks, so another client's lock is no reason to try again.
pub(crate) fn errno(error: FsError) -> Errno {
    if error == FsError::LockConflict { Errno::BUSY } else { vfs::errno(error) }
}

pub(crate) fn of_connect(error: ConnectError) -> io::Error {
    let kind = match error {
        ConnectError::TokenRefused => ErrorKind::PermissionDenied,
        ConnectError::Limit(_) => ErrorKind::ConnectionRefused,
        _ => ErrorKind::HostUnreachable,
    };
    io::Error::new(kind, error.to_string())
}

/// The negative `errno` that C gets.
pub(crate) fn code(error: &io::Error) -> i32 {
    let of_kind = match error.kind() {
        ErrorKind::InvalidInput => Errno::INVAL,
        ErrorKind::PermissionDenied => Errno::ACCESS,
        ErrorKind::HostUnreachable => Errno::HOSTUNREACH,
        ErrorKind::ConnectionRefused => Errno::CONNREFUSED,
        ErrorKind::TimedOut => Errno::TIMEDOUT,
        _ => Errno::IO,
    };
    -error.raw_os_error().unwrap_or(of_kind.raw_os_error())
}
