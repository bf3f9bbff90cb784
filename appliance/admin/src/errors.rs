//! The commonest errors of administration requests.

use crate::{ControlError, ErrorKind};
use types::FsError;

/// The request is wrong in itself.
pub fn invalid(why: impl Into<String>) -> ControlError {
    ControlError::new(ErrorKind::Invalid, why)
}

/// The request does not fit the current state.
pub fn conflict(why: impl Into<String>) -> ControlError {
    ControlError::new(ErrorKind::Conflict, why)
}

/// An error of the file system while working on `what`.
pub fn failed(what: &str, error: FsError) -> ControlError {
    let kind = match error {
        FsError::NotFound | FsError::NotDirectory => ErrorKind::NotFound,
        FsError::Invalid | FsError::WrongKind | FsError::IsDirectory => ErrorKind::Invalid,
        _ => ErrorKind::Failed,
    };
    ControlError::new(kind, format!("{what}: {error}"))
}
