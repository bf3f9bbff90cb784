//! The errors that callers see.

use client::ConnectError;
use rustix::io::Errno;
use std::io::{self, ErrorKind};
use types::FsError;

pub(crate) fn errno(error: FsError) -> Errno {
    match error {
        FsError::NotFound => Errno::NOENT,
        FsError::Exists => Errno::EXIST,
        FsError::NotDirectory => Errno::NOTDIR,
        FsError::IsDirectory => Errno::ISDIR,
        FsError::IsSymlink => Errno::LOOP,
        FsError::WrongKind | FsError::Invalid => Errno::INVAL,
        FsError::NotEmpty => Errno::NOTEMPTY,
        FsError::AccessDenied => Errno::ACCESS,
        FsError::NotPermitted => Errno::PERM,
        FsError::NameTooLong => Errno::NAMETOOLONG,
        FsError::NoSpace => Errno::NOSPC,
        FsError::QuotaExceeded => Errno::DQUOT,
        FsError::FileTooLarge => Errno::FBIG,
        FsError::ReadOnly => Errno::ROFS,
        FsError::CrossFilesystem => Errno::XDEV,
        FsError::TooManyLinks => Errno::MLINK,
        FsError::Stale => Errno::STALE,
        FsError::LockConflict | FsError::ShareConflict | FsError::Busy => Errno::BUSY,
        FsError::NotSupported => Errno::OPNOTSUPP,
        // The others are retried, or belong to requests that the library does not send.
        _ => Errno::IO,
    }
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
