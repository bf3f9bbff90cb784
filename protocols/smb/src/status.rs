//! The status for each error of the VFS interface.

use smb_wire::Status;
use types::FsError;

/// The status for an error of a request on handles.
pub(crate) fn handle_status(error: FsError) -> Status {
    if error == FsError::Busy { Status::DELETE_PENDING } else { status(error) }
}

/// The status for an error of a read or write.
pub(crate) fn io_status(error: FsError) -> Status {
    if error == FsError::LockConflict { Status::FILE_LOCK_CONFLICT } else { status(error) }
}

/// Whether the status says nothing about the file, because the server or the client repeats the request.
pub(crate) fn is_repeated(status: &Status) -> bool {
    [Status::RETRY, Status::CONNECTION_DISCONNECTED].contains(status)
}

/// A request that fails with `RETRY` is run again by the server; the client never sees that status.
pub(crate) fn status(error: FsError) -> Status {
    match error {
        FsError::NotFound => Status::OBJECT_NAME_NOT_FOUND,
        FsError::Exists => Status::OBJECT_NAME_COLLISION,
        FsError::NotDirectory => Status::NOT_A_DIRECTORY,
        FsError::IsDirectory => Status::FILE_IS_A_DIRECTORY,
        FsError::IsSymlink | FsError::WrongKind | FsError::AccessDenied | FsError::NotPermitted => {
            Status::ACCESS_DENIED
        }
        FsError::NotEmpty => Status::DIRECTORY_NOT_EMPTY,
        FsError::Invalid | FsError::FileTooLarge => Status::INVALID_PARAMETER,
        FsError::NameTooLong => Status::OBJECT_NAME_INVALID,
        FsError::NoSpace | FsError::QuotaExceeded => Status::DISK_FULL,
        FsError::ReadOnly => Status::MEDIA_WRITE_PROTECTED,
        FsError::CrossFilesystem => Status::NOT_SAME_DEVICE,
        FsError::TooManyLinks => Status::TOO_MANY_LINKS,
        FsError::Stale => Status::FILE_DELETED,
        FsError::BadOpen => Status::FILE_CLOSED,
        FsError::NoAttribute => Status::NO_EAS_ON_FILE,
        FsError::AttributeTooLarge => Status::EA_TOO_LARGE,
        FsError::LockConflict => Status::LOCK_NOT_GRANTED,
        FsError::Deadlock => Status::POSSIBLE_DEADLOCK,
        FsError::ShareConflict | FsError::Busy => Status::SHARING_VIOLATION,
        FsError::NothingThere => Status::END_OF_FILE,
        FsError::NotSupported => Status::NOT_SUPPORTED,
        FsError::Grace | FsError::Delay => Status::RETRY,
        FsError::Interrupted => Status::CANCELLED,
        FsError::Io => Status::UNEXPECTED_IO_ERROR,
        // Never sent: the connection is dropped, so that the client reconnects and replays the request.
        FsError::Uncertain => Status::CONNECTION_DISCONNECTED,
        FsError::NoGrace | FsError::NotDone | FsError::StaleRequest => Status::INTERNAL_ERROR,
    }
}
