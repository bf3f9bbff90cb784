//! Finding a filesystem by its name.

use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::FileId;

/// Which filesystem.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Filesystem {
    /// Its name in the cluster.
    pub name: String,
}

/// Where it begins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FilesystemReply {
    /// Its root directory.
    pub root: FileId,
}

operation! {
    it: Filesystem -> FilesystemReply,
    read_only: true,
    cancellation: Allowed,
    retry: Answered,
    route: Route::First,
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: false,
    token: TokenRule::Any(Names::default()),
}
