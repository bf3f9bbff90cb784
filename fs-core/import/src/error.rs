//! The errors of an import, by what the pass does about them.

use types::FsError;

/// A value, or why there is none.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an entry was not copied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The entry is listed, and the pass goes on.
    #[error("{0}")]
    Refused(String),
    /// The same, for an entry that no longer leads to its inode.
    #[error("it is missing at the source, or was replaced during the import")]
    Vanished,
    /// The entry is tried once more.
    #[error("it changed during the import")]
    Changed,
    /// The entry is tried several times. If the source's root then fails too, the pass ends.
    #[error("the source is unavailable: {0}")]
    Unavailable(String),
    /// The pass ends.
    #[error("{0}")]
    Fatal(String),
    /// An error of the target. The pass waits for a fail-over, and stops copying for lack of space.
    #[error("at the target: {0}")]
    Target(#[from] FsError),
}

impl Error {
    /// Makes an [`Error::Refused`].
    pub fn refused(why: impl std::fmt::Display) -> Error {
        Error::Refused(why.to_string())
    }

    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, Error::Fatal(_) | Error::Target(FsError::ReadOnly))
    }
}
