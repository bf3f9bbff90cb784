//! Access times.

use serde::{Deserialize, Serialize};
use types::FileId;

/// Sets a regular file's access time to the present, and nothing else: its change time and change attribute stay.
/// Needs the right to read or execute it, and cluster version 3.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NoteRead {
    /// The file.
    pub file: FileId,
}
