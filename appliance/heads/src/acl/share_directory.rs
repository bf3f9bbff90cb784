//! Creates the directory of a new share, with an ACL for its writers and readers.

use super::{Acls, BOTH_INHERIT, check_entry, principals};
use crate::file_path::{FilePath, root};
use admin::errors::invalid;
use admin::{AclEntry, ControlError, ErrorKind, SetShare, ShareDirectory, ShareReport};
use settings::shares::ShareStore;
use std::sync::Arc;
use types::{Ace, Acl, AclChange, Feature, FileKind, FsError, Mode, SetAttr, Who, right};
use vfs::{Lookup, Mkdir, RemoveIf};

const MODE: Mode = Mode(0o755);
const NAMES_MAX: usize = 64;

impl Acls<'_> {
    /// Creates the directory with its missing parents and sets the share. A refusal removes them again.
    pub(crate) async fn share_new_directory(
        &self,
        shares: &ShareStore,
        mut request: SetShare,
        directory: ShareDirectory,
    ) -> Result<ShareReport, ControlError> {
        let (Some(filesystem), Some(path)) = (request.filesystem.clone(), request.path.clone()) else {
            return Err(invalid("creating the directory needs a filesystem and a path"));
        };
        if !directory.depositors.is_empty() {
            request.access_based_enumeration.get_or_insert(true);
        }
        let acl = self.acl_for(directory).await?;
        if shares.table.get(&request.name).is_none()
            && let Some(AclChange { acl: Some(acl), .. }) = &acl
        {
            self.admit(&mut request, acl).await;
        }
        let mut created = Vec::new();
        let result = match self.create(&filesystem, &path, acl, &mut created).await {
            Ok(()) => shares.set(self.files, self.users, self.cluster_version, request).await,
            Err(error) => Err(error),
        };
        // After other errors the share may have been stored.
        let refusals = [ErrorKind::Invalid, ErrorKind::NotFound, ErrorKind::Conflict];
        if result.as_ref().is_err_and(|error| refusals.contains(&error.kind)) {
            while let Some(remove) = created.pop() {
                if let Err(error) = self.files.remove_if(&root(), remove).await {
                    tracing::warn!("the new directory {path:?} of a refused share stays: {error}");
                }
            }
        }
        result
    }

    /// A share without users and groups admits only local users. So it gets the names in its directory's ACL, if one
    /// of them is of the directory service.
    async fn admit(&self, request: &mut SetShare, acl: &Acl) {
        if request.users.iter().chain(&request.groups).any(|list| !list.is_empty()) {
            return;
        }
        let (mut users, mut groups, mut is_needed) = (Vec::new(), Vec::new(), false);
        for ace in &acl.entries {
            if !ace.allow {
                continue;
            }
            let name = principals::name(self.users, &ace.who).await;
            let is_qualified = name.as_ref().is_some_and(|name| name.contains('@'));
            match ace.who {
                Who::User(uid) => {
                    is_needed |= is_qualified && self.users.user_name(uid).is_none();
                    users.extend(name);
                }
                Who::Group(gid) => {
                    is_needed |= is_qualified && self.users.group_name(gid).is_none();
                    groups.push(name.unwrap_or_else(|| format!("+{gid}")));
                }
                _ => {}
            }
        }
        if is_needed {
            (request.users, request.groups) = (Some(users), Some(groups));
        }
    }

    async fn acl_for(&self, directory: ShareDirectory) -> Result<Option<AclChange>, ControlError> {
        let mut entries = Vec::new();
        for AclEntry { who: name, allow, mask, flags, .. } in directory.entries() {
            let ace = Ace { allow, flags, mask, who: principals::resolve(self.users, &name).await? };
            check_entry(&ace, FileKind::Directory, &[]).map_err(|why| invalid(format!("{name:?}: {why}")))?;
            entries.push(ace);
        }
        if entries.is_empty() {
            return Ok(None);
        }
        Feature::AclCommand.require(self.cluster_version)?;
        entries
            .push(Ace { flags: BOTH_INHERIT, ..Ace::allow(Who::Group(smb::ADMINISTRATORS_GID), right::ALL) });
        let acl = Acl { entries, control: Acl::AUTO_INHERIT | Acl::PROTECTED, ..Acl::default() };
        if !acl.fits() {
            return Err(invalid("there are too many writers and readers for one ACL; use groups"));
        }
        Ok(Some(AclChange { acl: Some(Arc::new(acl)), mode: MODE }))
    }

    async fn create(
        &self,
        filesystem: &str,
        path: &str,
        acl: Option<AclChange>,
        created: &mut Vec<RemoveIf>,
    ) -> Result<(), ControlError> {
        let mut dir = settings::shares::resolve(self.files, filesystem, "/").await?.1;
        let path = FilePath::parse(&format!("{filesystem}/{path}"))?;
        let names = path.names().to_vec();
        let count = names.len();
        if count > NAMES_MAX {
            return Err(invalid(format!("the path of a new directory has at most {NAMES_MAX} names")));
        }
        for (at, name) in names.into_iter().enumerate() {
            dir = match self.files.lookup(&root(), Lookup { dir, name: name.clone() }).await {
                Ok(found) if found.attr.kind == FileKind::Directory => found.attr.file,
                Ok(_) => return Err(path.error(FsError::NotDirectory)),
                Err(FsError::NotFound) => {
                    let is_last = at + 1 == count;
                    let set = SetAttr { acl: acl.clone().filter(|_| is_last), ..SetAttr::default() };
                    let made =
                        self.files.mkdir(&root(), Mkdir { dir, name: name.clone(), mode: MODE, set }).await;
                    let file = made.map_err(|error| path.error(error))?.attr.file;
                    created.push(RemoveIf { dir, name, file });
                    if is_last {
                        return Ok(());
                    }
                    file
                }
                Err(error) => return Err(path.error(error)),
            };
        }
        Err(path.refusal(
            ErrorKind::Conflict,
            "the directory exists; share it as it is, and edit its permissions",
        ))
    }
}
