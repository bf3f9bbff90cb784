//! Looking up the names of a path in one request.

use crate::operation::prelude::*;
use crate::{BoxFuture, Ctx, FsResult, GetAttr, LookupFolded, LookupFoldedReply, Vfs};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{Attr, FileId, FileKind, FsError, Name};

/// The most names in one [`LookupPath`].
pub const PATH_NAMES_MAX: usize = 64;

/// A [`LookupFolded`] of each name, in the directory that the name before it leads to. It ends at the last name, or at
/// one that does not lead to a directory of the same filesystem. It fails as the first lookup that fails, unless that
/// name is only missing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LookupPath {
    /// The directory of the first name.
    pub dir: FileId,
    /// From 1 to [`PATH_NAMES_MAX`] names, in any case.
    pub names: Vec<Name>,
}

/// How far a path has led.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LookupPathReply {
    /// The directories of the leading names. The last name is never among them.
    pub passed: Vec<PassedDirectory>,
    /// The lookup of the next name. `None` if another owner has its directory.
    pub end: Option<Box<PathEnd>>,
}

/// A directory on the way.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PassedDirectory {
    /// Its name as it is stored.
    pub name: Name,
    /// Its inode.
    pub file: FileId,
    /// The lease on the attributes of its parent, counted from the request. It covers the parent's entries and
    /// permissions, and thus the result of this lookup for this user.
    pub lease: Duration,
}

/// The lookup at which a [`LookupPath`] has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PathEnd {
    /// `None` if the name is missing.
    pub found: Option<LookupFoldedReply>,
    /// The attributes of the directory, which bear on the right to delete. Only if the last name was found.
    pub parent: Option<Attr>,
}

impl LookupPath {
    /// Runs the lookups on `vfs`, until one leads to a directory that `is_foreign`.
    pub fn run<'a>(
        self,
        vfs: &'a dyn Vfs,
        ctx: &'a Ctx,
        is_foreign: &'a (dyn Fn(FileId) -> bool + Sync),
    ) -> BoxFuture<'a, FsResult<LookupPathReply>> {
        Box::pin(async move {
            let (mut dir, count, mut passed) = (self.dir, self.names.len(), Vec::new());
            if !(1..=PATH_NAMES_MAX).contains(&count) {
                return Err(FsError::Invalid);
            }
            for name in self.names {
                let is_last = passed.len() + 1 == count;
                let found = match vfs.lookup_folded(ctx, LookupFolded { dir, name }).await {
                    Err(FsError::NotFound) => None,
                    found => Some(found?),
                };
                match found {
                    Some(LookupFoldedReply { name, attr })
                        if !is_last && attr.kind == FileKind::Directory && attr.file.fs == dir.fs =>
                    {
                        dir = attr.file;
                        passed.push(PassedDirectory { name, file: dir, lease: Duration::ZERO });
                    }
                    found => {
                        let mut parent = None;
                        if is_last && found.is_some() {
                            parent = Some(vfs.getattr(ctx, GetAttr { file: dir }).await?.attr);
                        }
                        return Ok(LookupPathReply {
                            passed,
                            end: Some(Box::new(PathEnd { found, parent })),
                        });
                    }
                }
                if is_foreign(dir) {
                    break;
                }
            }
            Ok(LookupPathReply { passed, end: None })
        })
    }
}

// Each lookup is audited by itself.
operation! {
    it: LookupPath -> LookupPathReply,
    read_only: true,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.dir),
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: true,
    token: TokenRule::Refused,
}
