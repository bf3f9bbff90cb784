//! Who can use a share: the SMB server's admission, and then the access decision on the share's directory.
//!
//! A group is represented by a member who is in no other group. The same decision for the shares above the directory
//! shows which of them give more access.

use super::edit::Permissions;
use super::preview::{CREATOR, GUEST, STRANGER, credentials};
use super::{Acls, principals};
use crate::file_path::FilePath;
use admin::{AclPrincipal, ControlError, ErrorKind, ShareAccess, ShareLevel, ShareUser};
use serve::{Share, Shares};
use smb::{ADMINISTRATORS_GID, Admission, Admitted};
use std::collections::BTreeSet;
use types::{Attr, Cred, FileKind, Mode, Who, right};

/// Each user and group is evaluated in each share above, so both are bounded.
const SUBJECTS_MAX: usize = 2000;
const SHARES_ABOVE_MAX: usize = 32;
/// Logon names that no account has.
const LOCAL_STRANGER: &str = "";
const DIRECTORY_STRANGER: &str = "*@*";

/// A user, or the representative of a group.
struct Subject {
    principal: AclPrincipal,
    /// `None` if the account cannot be found.
    logon: Option<String>,
    cred: Cred,
}

impl Subject {
    fn new(who: &Who, name: &str, logon: &str, cred: Cred) -> Subject {
        let principal = AclPrincipal { who: principals::text(who), name: name.to_owned() };
        Subject { principal, logon: Some(logon.to_owned()), cred }
    }
}

impl Acls<'_> {
    /// `administrators` are the members of the built-in group. With `only`, the report has that user or group alone.
    pub(crate) async fn share_access(
        &self,
        shares: &Shares,
        name: &str,
        administrators: Vec<String>,
        only: Option<String>,
    ) -> Result<ShareAccess, ControlError> {
        let missing = || ControlError::new(ErrorKind::NotFound, format!("there is no share {name:?}"));
        let share = shares.get(name).ok_or_else(missing)?;
        let mut report = ShareAccess::default();
        let way = match self.directories_to(&share).await {
            Ok(way) => way,
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Invalid) => {
                report.broken = Some(error.message);
                return Ok(report);
            }
            Err(error) => return Err(error),
        };
        let root = &way[way.len() - 1..];
        let mut named = self.listed(&share, &mut report.warnings).await;
        let subjects = if let Some(only) = &only {
            let who = principals::resolve(self.users, only).await?;
            named.insert(who.clone());
            let refusal = || admin::errors::invalid(format!("{only:?} is neither a user nor a group"));
            vec![self.subject(&who).await.ok_or_else(refusal)?]
        } else {
            named.extend(root.iter().filter(|_| !share.options.homes).flat_map(permitted));
            for member in &administrators {
                for sign in ["", "@"] {
                    if sign.is_empty() || self.users.get(member).is_none() {
                        let given = format!("{sign}{member}");
                        named.extend(principals::resolve(self.users, &given).await.ok());
                    }
                }
            }
            self.subjects(&share, &named, &mut report.warnings).await
        };
        // A disabled member has the level of other users, but the row of its group would claim more.
        for subject in subjects.iter().filter(|subject| self.is_disabled(subject)) {
            if named.iter().any(|who| matches!(who, Who::Group(gid) if subject.cred.in_group(*gid))) {
                named.insert(Who::User(subject.cred.uid));
            }
        }
        let named: BTreeSet<String> = named.iter().map(principals::text).collect();
        let mut above = shares.list();
        above.retain(|other| leads_to(other, &share));
        if above.len() > SHARES_ABOVE_MAX {
            above.truncate(SHARES_ABOVE_MAX);
            report.warnings.push(format!("only {SHARES_ABOVE_MAX} of the shares above it were examined"));
        }
        let mut of_others = None;
        for subject in &subjects {
            let user = self.decide(&share, root, subject).await;
            for other in &above {
                let start = components(other).len();
                if !report.bypassed_by.contains(&other.name)
                    && let Some(below) = way.get(start..)
                    && exceeds(self.decide(other, below, subject).await.level, user.level)
                {
                    report.bypassed_by.push(other.name.clone());
                    report.warnings.push(format!(
                        "share {} reaches this directory too, and gives more access to: {}",
                        other.name, subject.principal.name
                    ));
                }
            }
            let is_guest = subject.cred.uid == GUEST;
            if is_guest || named.contains(&user.principal.who) || of_others != Some(user.level) {
                of_others = of_others.or(Some(user.level));
                report.users.push(user);
            }
            tokio::task::yield_now().await;
        }
        Ok(report)
    }

    /// The directories from the filesystem's root to the share's; at least one.
    async fn directories_to(&self, share: &Share) -> Result<Vec<Attr>, ControlError> {
        let path = FilePath::parse(&format!("{}{}", share.filesystem, share.path))?;
        let mut dir = FilePath::parse(&share.filesystem)?.find(self.files).await?;
        let mut way = Vec::new();
        for name in path.names() {
            let next = path.lookup(self.files, &dir, name).await?;
            way.push(std::mem::replace(&mut dir, next));
        }
        if dir.kind != FileKind::Directory {
            return Err(path.error(types::FsError::NotDirectory));
        }
        way.push(dir);
        Ok(way)
    }

    /// The accounts in the share's options. Those that cannot be found become warnings.
    async fn listed(&self, share: &Share, warnings: &mut Vec<String>) -> BTreeSet<Who> {
        let options = &share.options;
        let mut entries = BTreeSet::new();
        entries.extend(options.users.iter().chain(&options.read_list).chain(&options.write_list).cloned());
        for group in options.groups.iter().chain([&options.force_group]) {
            entries.extend((!group.is_empty()).then(|| format!("@{group}")));
        }
        let mut found = BTreeSet::new();
        for entry in entries {
            let group = entry.strip_prefix('@');
            let pinned = options.pins.get(&entry).map(|pin| pin.0);
            if identity::is_tombstone(group.unwrap_or(&entry)) {
                warnings.push(format!("it names a deleted account: {entry}"));
            } else if let Some(id) = pinned.or_else(|| self.users.gid(group?)) {
                found.insert(if group.is_some() { Who::Group(id) } else { Who::User(id) });
            } else if entry != "guest" {
                match principals::resolve(self.users, &entry).await {
                    Ok(who) => found.extend([who]),
                    Err(error) if error.kind == ErrorKind::NotFound => {
                        warnings.push(format!("it names {entry}, which does not exist"));
                    }
                    Err(error) => warnings.push(format!("cannot look up {entry}: {}", error.message)),
                }
            }
        }
        found
    }

    /// First the other local users, then the named groups and users, the guest, and all local users.
    async fn subjects(
        &self,
        share: &Share,
        named: &BTreeSet<Who>,
        warnings: &mut Vec<String>,
    ) -> Vec<Subject> {
        let local: BTreeSet<Who> = self.users.list().into_iter().map(|user| Who::User(user.uid)).collect();
        // Root owns most directories and has no logon. The administrators are named one by one.
        let built_in = [Who::User(0), Who::Group(0), Who::Group(ADMINISTRATORS_GID)];
        let mut all: Vec<Who> = named.iter().filter(|who| !built_in.contains(who)).cloned().collect();
        all.sort_by_key(|who| matches!(who, Who::User(_)));
        all.extend(local.into_iter().filter(|who| built_in.contains(who) || !named.contains(who)));
        if all.len() > SUBJECTS_MAX {
            all.truncate(SUBJECTS_MAX);
            warnings.push(format!("only {SUBJECTS_MAX} users and groups were examined"));
        }
        let stranger = Cred::user(STRANGER, STRANGER);
        let mut subjects = vec![Subject::new(&Who::Everyone, "Other local users", LOCAL_STRANGER, stranger)];
        for who in all {
            subjects.extend(self.subject(&who).await);
        }
        // Without a directory service, a uid that has no account cannot log on.
        subjects.retain(|subject| subject.logon.is_some() || self.users.directory().domain().is_some());
        if share.options.guest && self.users.get("guest").is_none() {
            subjects.push(Subject::new(&Who::User(GUEST), "guest", "guest", Cred::user(GUEST, GUEST)));
        }
        subjects
    }

    async fn subject(&self, who: &Who) -> Option<Subject> {
        let name = principals::name(self.users, who).await;
        let principal = AclPrincipal {
            who: principals::text(who),
            name: name.clone().unwrap_or_else(|| principals::text(who)),
        };
        let (logon, cred) = match *who {
            Who::User(uid) => (name, credentials(self.users, uid).await),
            Who::Group(gid) => {
                let is_local = self.users.group_name(gid).is_some() || !principal.name.contains('@');
                let mut cred = Cred::user(STRANGER, gid);
                if self.users.is_administrator(&cred).await {
                    cred.groups = cred.groups.iter().copied().chain([ADMINISTRATORS_GID]).collect();
                }
                (Some(if is_local { LOCAL_STRANGER } else { DIRECTORY_STRANGER }.to_owned()), cred)
            }
            _ => return None,
        };
        Some(Subject { principal, logon, cred })
    }

    /// The report goes by uid, which an enabled user may share.
    fn is_disabled(&self, subject: &Subject) -> bool {
        subject.logon.as_deref().is_some_and(|logon| self.users.is_disabled(logon))
            && self.users.is_uid_disabled(subject.cred.uid)
    }

    /// The access through `share` to the last directory of `way`, which begins at the share's root.
    async fn decide(&self, share: &Share, way: &[Attr], subject: &Subject) -> ShareUser {
        if self.is_disabled(subject) {
            let (principal, reason) = (subject.principal.clone(), "the user is disabled".to_owned());
            return ShareUser { principal, level: ShareLevel::None, reason, needs_admission: false };
        }
        let admission = Admission { users: self.users };
        let admitted = match &subject.logon {
            Some(logon) => Box::pin(admission.check(share, logon, &subject.cred)).await,
            None => Admitted::Unknown,
        };
        let needs_admission = matches!(admitted, Admitted::No)
            && !share.options.homes
            && level_in(&subject.cred, way) != ShareLevel::None;
        let (level, reason) = match admitted {
            Admitted::Unknown => (ShareLevel::Unknown, "an account cannot be looked up"),
            Admitted::No => (ShareLevel::None, "the share does not admit this account"),
            Admitted::Yes { view, cred } => {
                let level = if share.options.homes {
                    self.level_at_home(&view, &cred).await
                } else {
                    level_in(&cred, way)
                };
                match level {
                    ShareLevel::Write if view.read_only => (ShareLevel::Read, "the share refuses changes"),
                    ShareLevel::OwnFiles if view.read_only => (ShareLevel::None, "the share refuses changes"),
                    _ if share.options.homes => (level, "the user's home directory"),
                    ShareLevel::OwnFiles if way.last().is_some_and(|dir| deletes_others(&cred, dir)) => (
                        level,
                        "the directory's permissions, which also allow renaming and deleting others' files",
                    ),
                    _ => (level, "the directory's permissions"),
                }
            }
        };
        ShareUser { principal: subject.principal.clone(), level, reason: reason.to_owned(), needs_admission }
    }

    /// The first connection creates a missing home directory. One that belongs to another user is refused.
    async fn level_at_home(&self, view: &Share, cred: &Cred) -> ShareLevel {
        if cred.uid == STRANGER {
            return ShareLevel::Write;
        }
        match self.directories_to(view).await.map(|mut way| way.pop()) {
            Ok(Some(home)) if home.uid == cred.uid || home.uid == 0 => level_in(cred, &[home]),
            Err(error) if error.kind == ErrorKind::NotFound => ShareLevel::Write,
            Err(error) if error.kind != ErrorKind::Invalid => ShareLevel::Unknown,
            _ => ShareLevel::None,
        }
    }
}

/// The users and groups that the permissions of a directory name.
fn permitted(dir: &Attr) -> Vec<Who> {
    let named = |ace: types::Ace| match ace.who {
        Who::Owner => Some(Who::User(dir.uid)),
        Who::OwningGroup => Some(Who::Group(dir.gid)),
        who @ (Who::User(_) | Who::Group(_)) => Some(who),
        _ => None,
    };
    Permissions::of(dir).entries().into_iter().filter_map(named).collect()
}

fn components(share: &Share) -> Vec<&str> {
    share.path.split('/').filter(|part| !part.is_empty()).collect()
}

/// Whether the directory of `share` is in `other` too. Home directories are private in every share.
fn leads_to(other: &Share, share: &Share) -> bool {
    other.name != share.name
        && other.filesystem == share.filesystem
        && !other.options.homes
        && !share.options.homes
        && components(share).starts_with(&components(other))
}

fn exceeds(level: ShareLevel, limit: ShareLevel) -> bool {
    use ShareLevel as L;
    !matches!(level, L::None | L::Unknown) && !matches!(limit, L::Write | L::Unknown) && level != limit
}

/// A file that another user creates in the directory.
fn file_of_another(dir: &Attr) -> Permissions {
    let plain =
        Permissions { uid: CREATOR, gid: dir.gid, kind: FileKind::File, mode: Mode(0o644), acl: None };
    let inherited =
        dir.acl.as_deref().and_then(|acl| access::inherit_permissions(acl, &plain.object(), Mode(0o666)));
    plain.with(inherited)
}

fn deletes_others(cred: &Cred, dir: &Attr) -> bool {
    let (parent, file) = (access::Object::from(dir), file_of_another(dir));
    let is_sticky = dir.mode.0 & 0o1000 != 0;
    (!is_sticky || cred.uid == dir.uid) && access::may_delete(cred, &parent, &file.object())
}

/// What the permissions allow in the last directory of `way`, after passing through all of them.
fn level_in(cred: &Cred, way: &[Attr]) -> ShareLevel {
    let may_enter = |dir: &Attr| {
        let object = access::Object::from(dir);
        access::rights(cred, &object) & right::EXECUTE != 0 || access::may_bypass_traverse(cred, &object)
    };
    let Some(dir) = way.last().filter(|_| way.iter().all(may_enter)) else { return ShareLevel::None };
    let rights = access::rights(cred, &access::Object::from(dir));
    let reads_files = access::rights(cred, &file_of_another(dir).object()) & right::READ_DATA != 0;
    match (rights & right::READ_DATA != 0, rights & right::WRITE_DATA != 0) {
        (true, true) if reads_files => ShareLevel::Write,
        (_, true) => ShareLevel::OwnFiles,
        (true, false) => ShareLevel::Read,
        (false, false) => ShareLevel::None,
    }
}
