//! Lets the queries and the CLOSE that directly follow a CREATE in a compound use its results.
//!
//! They were received before the CREATE ran, and change nothing, so they may take effect at the same moment.

use smb_wire::file_info::{self, FileInfo};
use smb_wire::flags::info_type;
use smb_wire::request::QueryInfo;
use std::sync::OnceLock;

/// What a CREATE and the related queries and CLOSE after it know of each other.
#[derive(Default)]
pub(crate) struct Related {
    /// A CLOSE follows, and before it only queries that [`needs_only_open`] accepts.
    pub(crate) closes: bool,
    /// Set if the CREATE has opened an existing file or directory.
    pub(crate) opened: OnceLock<OpenedInfo>,
}

/// A file as its open found it.
#[derive(Clone, Copy)]
pub(crate) struct OpenedInfo {
    pub(crate) info: FileInfo,
    pub(crate) delete_pending: bool,
}

/// Whether [`OpenedInfo`] is enough to answer a query.
pub(crate) fn needs_only_open(query: &QueryInfo) -> bool {
    query.info_type == info_type::FILE
        && ![file_info::EA, file_info::FULL_EA, file_info::STREAM].contains(&query.class)
}
