//! Stores the new permissions of a file, and passes them on to everything below it.
//!
//! A directory changes before it is listed, so a file that a client creates meanwhile inherits the new entries.
//! Each inode changes atomically, and a second walk completes one that was interrupted.

use super::Acls;
use super::edit::Permissions;
use super::preview::Sample;
use crate::file_path::root;
use crate::tree_walk::TreeWalk;
use admin::errors::conflict;
use admin::{AclBelow, AclOutcome, ControlError, SetAcl};
use futures_util::future::join_all;
use std::sync::Arc;
use types::{Ace, AclChange, Attr, FileKind, Flags, FsError, SetAttr};
use vfs::{FsResult, GetAttr, ListEntry, SetAttrOf, Vfs};

pub(super) const CHANGED_MEANWHILE: &str = "its permissions were changed meanwhile; load them again";
/// Files that are changed concurrently, so that they share the syncs of the log.
const BATCH: usize = 32;
const FAILURES_LISTED: usize = 20;
const PREVIEW_INODES_MAX: u64 = 100_000;

/// An inode as it was read, and its new permissions.
#[derive(Clone)]
pub(super) struct Change {
    pub(super) path: String,
    pub(super) attr: Attr,
    pub(super) new: Permissions,
}

impl Change {
    /// Whether anything changes. Without `files` it only checks.
    async fn store(&self, files: Option<&dyn Vfs>) -> FsResult<bool> {
        let (old, file) = (Permissions::of(&self.attr), self.attr.file);
        if old == self.new {
            return Ok(false);
        }
        if self.attr.flags.has(Flags::PROTECTING) {
            return Err(FsError::NotPermitted);
        }
        if self.new.acl.as_ref().is_some_and(|acl| !acl.fits()) {
            return Err(FsError::AttributeTooLarge);
        }
        let Some(files) = files else { return Ok(true) };
        let acl = Some(AclChange { acl: self.new.acl.clone(), mode: self.new.mode });
        let uid = (self.new.uid != old.uid).then_some(self.new.uid);
        let request =
            SetAttrOf { file, open: None, set: SetAttr { acl, uid, ..SetAttr::default() }, if_ctime: None };
        let guarded = SetAttrOf { if_ctime: Some(self.attr.ctime), ..request.clone() };
        match files.setattr(&root(), guarded).await {
            Err(FsError::Busy) => {}
            result => return result.map(|_| true),
        }
        // Writes move the ctime too, and a client that keeps writing must not hold the change up.
        let now = files.getattr(&root(), GetAttr { file }).await?.attr;
        let now = Permissions::of(&now);
        if now == old {
            files.setattr(&root(), request).await.map(|_| true)
        } else if now.uid == self.new.uid
            && now.entries() == self.new.entries()
            && now.is_protected() == self.new.is_protected()
        {
            // The walk has already met another name of the file.
            Ok(false)
        } else {
            Err(FsError::Busy)
        }
    }

    fn failure(&self, error: FsError) -> String {
        let why = match error {
            FsError::Busy => CHANGED_MEANWHILE.to_owned(),
            FsError::AttributeTooLarge => "the ACL would have too many entries".to_owned(),
            FsError::NameTooLong => "the directory is nested too deeply".to_owned(),
            FsError::NotPermitted => "it is immutable, append-only or locked".to_owned(),
            error => error.to_string(),
        };
        format!("{}: {why}", self.path)
    }
}

/// One change of a tree, or its preview.
pub(super) struct Run<'a> {
    files: &'a dyn Vfs,
    /// A preview collects the changes below here, and stores nothing.
    pub(super) sample: Option<Sample>,
    pub(super) outcome: AclOutcome,
}

impl<'a> Run<'a> {
    pub(super) fn new(acls: &Acls<'a>, sample: Option<Sample>) -> Run<'a> {
        Run { files: acls.files, sample, outcome: AclOutcome::default() }
    }

    fn target(&self) -> Option<&'a dyn Vfs> {
        self.sample.is_none().then_some(self.files)
    }

    /// Returns false if a preview has stopped early. Only a failure of `top` itself is an error.
    pub(super) async fn change_tree(&mut self, top: Change, request: &SetAcl) -> Result<bool, ControlError> {
        let is_changed = top.store(self.target()).await.map_err(|error| conflict(top.failure(error)))?;
        self.outcome.examined += 1;
        if is_changed {
            self.count(&top);
        }
        let Some(below) = request.below else { return Ok(true) };
        let owner = request.owner.is_some().then_some(top.new.uid);
        let keeps_own = below == AclBelow::Inherit;
        let mut walk = TreeWalk::new(top.attr.file, Arc::new(top));
        let mut batch = Vec::new();
        while let Some((dir, entry)) = walk.next_entry(self.files).await {
            if self
                .sample
                .as_ref()
                .is_some_and(|it| it.is_full() || self.outcome.examined >= PREVIEW_INODES_MAX)
            {
                self.store(batch).await;
                return Ok(false);
            }
            let ListEntry { name, attr, .. } = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    self.fail(&dir, error);
                    continue;
                }
            };
            self.outcome.examined += 1;
            let old = Permissions::of(&attr).owned_by(owner);
            if keeps_own && old.is_protected() {
                self.outcome.protected += 1;
            } else if attr.kind != FileKind::Symlink {
                let path = format!("{}/{}", dir.path, String::from_utf8_lossy(name.as_bytes()));
                let change = Change { path, attr, new: old.inheriting(&dir.new, keeps_own) };
                let has_own = change.new.entries().iter().any(|ace| ace.flags & Ace::INHERITED == 0);
                self.outcome.with_own_entries += u64::from(has_own);
                if old.kind == FileKind::Directory {
                    let result = change.store(self.target()).await;
                    if self.record(&change, result) {
                        walk.enter(change.attr.file, Arc::new(change));
                    }
                } else {
                    batch.push(change);
                }
            }
            if batch.len() >= BATCH {
                self.store(std::mem::take(&mut batch)).await;
            }
        }
        self.store(batch).await;
        Ok(true)
    }

    async fn store(&mut self, batch: Vec<Change>) {
        let mut pending = Vec::new();
        for change in &batch {
            pending.push(change.store(self.target()));
        }
        let results = join_all(pending).await;
        for (change, result) in batch.iter().zip(results) {
            self.record(change, result);
        }
        // A preview of cached metadata never waits for anything else.
        tokio::task::yield_now().await;
    }

    /// Returns whether the inode has its new permissions.
    fn record(&mut self, change: &Change, result: FsResult<bool>) -> bool {
        match result {
            Ok(true) => {
                self.count(change);
                if let Some(sample) = &mut self.sample {
                    sample.add(Permissions::of(&change.attr), change.new.clone());
                }
            }
            Ok(false) | Err(FsError::Stale | FsError::NotFound) => {}
            Err(error) => self.fail(change, error),
        }
        result.is_ok()
    }

    fn count(&mut self, change: &Change) {
        self.outcome.changed += 1;
        self.outcome.hard_linked +=
            u64::from(change.attr.kind != FileKind::Directory && change.attr.links > 1);
    }

    fn fail(&mut self, change: &Change, error: FsError) {
        self.outcome.failed += 1;
        if self.outcome.failures.len() < FAILURES_LISTED {
            self.outcome.failures.push(change.failure(error));
        }
    }
}
