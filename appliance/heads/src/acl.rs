//! Shows and changes ACLs for administrators, as root.
//!
//! `edit` computes new permissions, `tree` takes them through a directory's contents, and `preview` compares
//! the rights before and after. A preview and a change run the same walk.

mod edit;
mod preview;
pub(crate) mod principals;
mod share_access;
mod share_directory;
mod tree;

use crate::file_path::FilePath;
use admin::errors::invalid;
use admin::{AclBelow, AclEntry, AclOutcome, AclPreview, AclReport, ControlError, ErrorKind, SetAcl};
use edit::Permissions;
use identity::LocalUsers;
use std::hash::{DefaultHasher, Hash, Hasher};
use tree::{Change, Run};
use types::{Ace, Attr, FileKind, FsError, Who, right};
use vfs::Vfs;

const FURTHER_WALKS_MAX: usize = 3;
const BOTH_INHERIT: u8 = Ace::FILE_INHERIT | Ace::DIRECTORY_INHERIT;

/// The ACLs of one tenant's files.
pub(crate) struct Acls<'a> {
    pub(crate) files: &'a dyn Vfs,
    pub(crate) users: &'a LocalUsers,
    pub(crate) cluster_version: u32,
}

fn version(attr: &Attr) -> String {
    let mut hasher = DefaultHasher::new();
    (attr.file, Permissions::of(attr)).hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

impl Acls<'_> {
    pub(crate) async fn show(&self, path: &str) -> Result<AclReport, ControlError> {
        let (attr, inheritable) = self.find(&FilePath::parse(path)?).await?;
        let permissions = Permissions::of(&attr);
        Ok(AclReport {
            directory: attr.kind == FileKind::Directory,
            owner: principals::describe(self.users, &Who::User(attr.uid)).await,
            group: principals::describe(self.users, &Who::Group(attr.gid)).await,
            mode: attr.mode.0,
            stored: attr.acl.is_some(),
            entries: self.describe(permissions.entries()).await,
            inherit: !permissions.is_protected(),
            inheritable: self.describe(inheritable).await,
            version: version(&attr),
        })
    }

    pub(crate) async fn set(&self, request: SetAcl) -> Result<AclOutcome, ControlError> {
        let top = self.plan(&request).await?;
        let mut run = Run::new(self, None);
        run.change_tree(top.clone(), &request).await?;
        let mut outcome = run.outcome;
        // A rename can move an item into the part that a walk has passed, so walk until nothing is left to change.
        let attr =
            Attr { acl: top.new.acl.clone(), mode: top.new.mode, uid: top.new.uid, ..top.attr.clone() };
        let stored = Change { attr, ..top };
        for _ in 0..FURTHER_WALKS_MAX {
            let mut run = Run::new(self, None);
            run.change_tree(stored.clone(), &request).await?;
            // A file with names in two directories may inherit from each in turn.
            let missed = run.outcome.changed - run.outcome.hard_linked;
            outcome = AclOutcome {
                changed: outcome.changed + missed,
                hard_linked: outcome.hard_linked,
                ..run.outcome
            };
            if missed == 0 {
                return Ok(outcome);
            }
        }
        outcome.failed += 1;
        outcome.failures.push(format!("{}: clients keep changing its contents; apply it again", stored.path));
        Ok(outcome)
    }

    pub(crate) async fn preview(&self, request: SetAcl) -> Result<AclPreview, ControlError> {
        let top = self.plan(&request).await?;
        let (before, after) = (Permissions::of(&top.attr), top.new.clone());
        let mut run = Run::new(self, Some(preview::Sample::default()));
        let complete = run.change_tree(top, &request).await?;
        let changes = run.sample.unwrap_or_default().compare(self.users, &before, &after).await;
        Ok(AclPreview {
            entries: self.describe(after.entries()).await,
            changes,
            outcome: run.outcome,
            complete,
        })
    }

    /// The file, and the entries that its directory passes on to it.
    async fn find(&self, path: &FilePath) -> Result<(Attr, Vec<Ace>), ControlError> {
        if path.names().is_empty() {
            return Ok((path.find(self.files).await?, Vec::new()));
        }
        let (dir, name) = path.parent(self.files).await?;
        let attr = path.lookup(self.files, &dir, &name).await?;
        if attr.kind == FileKind::Symlink {
            return Err(path.error(FsError::IsSymlink));
        }
        let inheritable = Permissions::of(&dir).passed_to(&Permissions::of(&attr));
        Ok((attr, inheritable))
    }

    async fn describe(&self, list: Vec<Ace>) -> Vec<AclEntry> {
        let mut entries = Vec::new();
        for Ace { allow, flags, mask, who } in list {
            let principal = principals::describe(self.users, &who).await;
            entries.push(AclEntry { who: principal.who, name: principal.name, allow, mask, flags });
        }
        entries
    }

    /// Checks a request, and computes the new permissions of the file that it names.
    async fn plan(&self, request: &SetAcl) -> Result<Change, ControlError> {
        let path = FilePath::parse(&request.path)?;
        let (attr, inheritable) = self.find(&path).await?;
        if request.if_version.as_ref().is_some_and(|expected| *expected != version(&attr)) {
            return Err(path.refusal(ErrorKind::Conflict, tree::CHANGED_MEANWHILE));
        }
        if !attr.file.fs.is_live() {
            return Err(path.error(FsError::ReadOnly));
        }
        if request.below.is_some() && attr.kind != FileKind::Directory {
            return Err(path.error(FsError::NotDirectory));
        }
        let owner = match &request.owner {
            Some(name) => match principals::resolve(self.users, name).await? {
                Who::User(uid) => Some(uid),
                _ => return Err(invalid(format!("the owner must be a user, and {name:?} is not one"))),
            },
            None => None,
        };
        let old = Permissions::of(&attr).owned_by(owner);
        let (known, mut list) = ([old.entries(), inheritable.clone()].concat(), Vec::new());
        for entry in &request.entries {
            let who = principals::resolve(self.users, &entry.who).await?;
            let ace = Ace { allow: entry.allow, flags: entry.flags, mask: entry.mask, who };
            check_entry(&ace, attr.kind, &known).map_err(|why| invalid(format!("{:?}: {why}", entry.who)))?;
            list.push(ace);
        }
        let new = old.edited(list, request.inherit, inheritable);
        let reaches_all =
            |ace: &Ace| ace.allow && ace.flags & (BOTH_INHERIT | Ace::NO_PROPAGATE) == BOTH_INHERIT;
        if request.below == Some(AclBelow::Replace) && !new.entries().iter().any(reaches_all) {
            return Err(invalid(
                "no entry allows access to everything below, so nobody could use it; add one first",
            ));
        }
        Ok(Change { path: path.to_string(), attr, new })
    }
}

/// Refuses a new entry that would have no effect. What a client has stored may stay.
fn check_entry(ace: &Ace, kind: FileKind, known: &[Ace]) -> Result<(), &'static str> {
    let unmarked = |it: &Ace| Ace { flags: it.flags & !Ace::INHERITED, ..it.clone() };
    let inheritance = ace.flags & !Ace::INHERITED;
    if known.iter().any(|it| unmarked(it) == unmarked(ace)) {
        Ok(())
    } else if ace.mask == 0 || ace.mask & !right::ALL != 0 || ace.flags > Ace::FLAGS {
        Err("an entry needs at least one right, and only known rights and flags")
    } else if inheritance != 0 && kind != FileKind::Directory {
        Err("only the entries of a directory can be inherited")
    } else if inheritance != 0 && !ace.is_inheritable() {
        Err("these flags need an entry that files or directories inherit")
    } else if principals::is_unknown_sid(&ace.who) && !known.iter().any(|it| it.who == ace.who) {
        Err("give the name of the user or group, not a SID")
    } else {
        Ok(())
    }
}
