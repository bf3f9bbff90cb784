//! Capacity and counts of a filesystem.

use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{FileId, FsId};

/// Which filesystem.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatFs {
    /// The filesystem.
    pub fs: FsId,
    /// The file or directory whose directory quotas are to be shown.
    pub at: Option<FileId>,
}

/// What it has, or what the tightest of the caller's quotas allows; bytes are net of protection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatFsReply {
    /// Bytes in all.
    pub total: u64,
    /// Bytes that nobody uses.
    pub free: u64,
    /// Bytes that callers may still use.
    pub available: u64,
    /// Inodes that exist.
    pub files: u64,
    /// Inodes that may still be made.
    pub files_free: u64,
    /// The filesystem or its tenant has a quota, which need not apply to the caller.
    pub has_quotas: bool,
    /// If the filesystem is encrypted: the key server that wraps its key, or `key-file`.
    pub key_server: Option<String>,
}

operation! {
    it: StatFs -> StatFsReply,
    read_only: true,
    cancellation: Allowed,
    retry: Answered,
    route: it.at.map_or(Route::First, Route::File),
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: false,
    token: TokenRule::Any(it.at.as_mut().map(Names::file).unwrap_or_default()),
}
