//! The document `id-scan`, which says whether the files are yet to be scanned for the ids of deleted accounts.
//!
//! Before cluster version 8, a deleted user or group left no record, and its id could be given out again. No cluster
//! knows its first version, so each that is upgraded scans its files once, unless it has never had a local account.
//! A new cluster has no such document.

use crate::documents::Documents;
use crate::snapshot;
use bytes::Bytes;

/// The document's name.
pub const DOCUMENT: &str = "id-scan";

/// The document's content.
pub fn content(is_due: bool) -> Bytes {
    snapshot::encode(&is_due)
}

/// Whether the scan has been requested and has not ended. A damaged document causes another scan.
pub fn is_due(documents: &dyn Documents) -> bool {
    documents.get(DOCUMENT).is_some_and(|document| document.content != content(false))
}
