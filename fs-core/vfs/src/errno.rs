//! The one table from errors of the file system to `errno`, for FUSE and the client library.

use rustix::io::Errno;
use types::FsError;

/// What the caller's system call fails with.
#[must_use]
pub fn errno(error: FsError) -> Errno {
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
        FsError::BadOpen => Errno::BADF,
        FsError::NoAttribute => Errno::NODATA,
        FsError::AttributeTooLarge => Errno::TOOBIG,
        FsError::LockConflict | FsError::Delay | FsError::Grace => Errno::AGAIN,
        FsError::Deadlock => Errno::DEADLK,
        FsError::ShareConflict | FsError::Busy => Errno::BUSY,
        FsError::NothingThere => Errno::NXIO,
        FsError::NotSupported => Errno::OPNOTSUPP,
        FsError::Interrupted => Errno::INTR,
        FsError::NoGrace | FsError::NotDone | FsError::StaleRequest | FsError::Uncertain | FsError::Io => {
            Errno::IO
        }
    }
}
