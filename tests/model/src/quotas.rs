//! The reference for quotas: usage is a walk of the tree, and a change is refused if it makes a usage grow beyond
//! its limit. It works on any [`Vfs`], and knows nothing of projects, slots or reservations.

use std::collections::{BTreeMap, BTreeSet};
use types::{Cookie, Cred, FileId, FileKind, FsError, InodeId};
use vfs::{Ctx, FsResult, GetAttr, ReadDir, Vfs};

/// What a quota can limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scope {
    /// A directory and all below it; the root stands for the filesystem.
    Directory(InodeId),
    /// The files of a user.
    User(u32),
    /// The files of a group.
    Group(u32),
}

/// Bytes and files.
pub type Amount = [u64; 2];
/// Hard limits.
pub type Limits = BTreeMap<Scope, Amount>;

/// The result of a walk.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// Of every directory, user and group.
    pub used: BTreeMap<Scope, Amount>,
    /// The path of each name, with its inode and kind. Parents come first.
    pub paths: Vec<(Vec<String>, FileId, FileKind)>,
    /// For each name of an inode, the directories above it.
    places: BTreeMap<InodeId, Vec<Vec<InodeId>>>,
}

impl Usage {
    /// Walks the tree below `root`, which must stand still. An inode counts once in each scope.
    ///
    /// # Errors
    /// Those of `vfs`.
    pub async fn of(vfs: &dyn Vfs, root: FileId) -> FsResult<Usage> {
        let (ctx, mut usage, mut counted) = (Ctx::new(Cred::root()), Usage::default(), BTreeSet::new());
        let mut left = vec![(root, Vec::new(), Vec::new())];
        while let Some((file, path, mut above)) = left.pop() {
            let attr = vfs.getattr(&ctx, GetAttr { file }).await?.attr;
            usage.places.entry(file.ino).or_default().push(above.clone());
            above.extend((attr.kind == FileKind::Directory).then_some(file.ino));
            let owners = [Scope::User(attr.uid), Scope::Group(attr.gid)];
            for scope in above.iter().map(|dir| Scope::Directory(*dir)).chain(owners) {
                if counted.insert((scope, file.ino)) {
                    let [bytes, files] = usage.used.entry(scope).or_default();
                    (*bytes, *files) = (*bytes + attr.used, *files + 1);
                }
            }
            let mut next = (attr.kind == FileKind::Directory).then_some(Cookie::START);
            while let Some(after) = next {
                let page = vfs.readdir(&ctx, ReadDir { dir: file, after, limit: 100, attrs: false }).await?;
                next = page.entries.last().filter(|_| !page.end).map(|last| last.cookie);
                for entry in page.entries {
                    left.push((entry.file, [&path[..], &[entry.name.to_string()]].concat(), above.clone()));
                }
            }
            usage.paths.push((path, file, attr.kind));
        }
        usage.paths.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(usage)
    }

    /// The usage of one scope.
    #[must_use]
    pub fn get(&self, scope: Scope) -> Amount {
        self.used.get(&scope).copied().unwrap_or_default()
    }

    /// Whether a file has names under different directory quotas.
    #[must_use]
    pub fn has_links_across(&self, limits: &Limits) -> bool {
        let innermost = |above: &Vec<InodeId>| {
            let has_quota = |dir: &&InodeId| limits.contains_key(&Scope::Directory(**dir));
            above.iter().skip(1).rfind(has_quota).copied()
        };
        self.places.values().any(|names| names.iter().map(innermost).collect::<BTreeSet<_>>().len() > 1)
    }

    /// The error for a change from `self` to `after`, if quotas refuse it.
    #[must_use]
    pub fn refusal(&self, after: &Usage, limits: &Limits) -> Option<FsError> {
        let exceeds = |(scope, limit): (&Scope, &Amount)| {
            (0..2).any(|at| after.get(*scope)[at] > self.get(*scope)[at].max(limit[at]))
        };
        if after.has_links_across(limits) {
            return Some(FsError::CrossFilesystem);
        }
        limits.iter().any(exceeds).then_some(FsError::QuotaExceeded)
    }
}
