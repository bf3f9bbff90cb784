//! The two commonest errors of administration requests.

use admin::{ControlError, ErrorKind};

/// The request is wrong in itself.
pub(crate) fn invalid(why: impl Into<String>) -> ControlError {
    ControlError::new(ErrorKind::Invalid, why)
}

/// The request does not fit the current state.
pub(crate) fn conflict(why: impl Into<String>) -> ControlError {
    ControlError::new(ErrorKind::Conflict, why)
}
