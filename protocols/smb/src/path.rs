//! Resolves a client's path inside its share.
//!
//! A path cannot leave the share: it is walked down from the share's root one stored name at a time, with the user's
//! rights, and `..` only returns to a directory that the walk has passed. Only the step into a snapshot needs a check.

use crate::call::Call;
use crate::config::{PATH_BYTES_MAX, PATH_DEPTH_MAX};
use crate::names::{self, Forms};
use crate::status::status;
use smb_wire::flags::{access, option};
use smb_wire::request::{Create, Disposition};
use smb_wire::{SmbResult, Status};
use std::borrow::Cow;
use std::sync::atomic::Ordering;
use types::{Attr, Cred, FileId, FileKind, FsError, Name};
use vfs::{Ctx, EntryPath, LookupFolded, LookupParent, LookupPath, PATH_NAMES_MAX, PathEnd};

mod links;

pub(crate) use links::shown_in_listing;

/// The path of an entry as clients spell it.
pub(crate) fn spelled(entry: &EntryPath) -> String {
    entry.prefix.clone() + &names::spelled(&entry.name)
}

/// Whether the path of a request, without its stream, is the path `file`.
pub(crate) fn names_file(requested: &str, file: &str) -> bool {
    let requested = requested.split(':').next().unwrap_or(requested).trim_end_matches('\\');
    file.chars().map(names::upper).eq(requested.chars().map(names::upper))
}

/// A lookup that a CREATE has made along with those of the directories before it.
pub(crate) struct Prefetched {
    dir: FileId,
    name: Name,
    end: Box<PathEnd>,
}

impl Prefetched {
    /// The attributes of `dir`, if they came with the lookup.
    pub(crate) fn directory(&self, dir: FileId) -> Option<&Attr> {
        self.end.parent.as_ref().filter(|_| self.dir == dir)
    }
}

/// The entry as it is stored, whose name may differ in case, and its inode.
pub(crate) async fn find(call: &Call<'_>, entry: &EntryPath) -> SmbResult<Option<(EntryPath, Attr)>> {
    find_with(call, entry, None).await
}

/// Like [`find`], without a request if `known` is the lookup of this entry.
pub(crate) async fn find_with(
    call: &Call<'_>,
    entry: &EntryPath,
    known: Option<&Prefetched>,
) -> SmbResult<Option<(EntryPath, Attr)>> {
    if call.tree.disk()?.vetoes(&entry.name) {
        return Ok(None);
    }
    let lookup = LookupFolded { dir: entry.dir, name: entry.name.clone() };
    let found = match known {
        Some(known) if entry.is(known.dir, &known.name) => known.end.found.clone().ok_or(FsError::NotFound),
        _ => call.vfs.lookup_folded(call.ctx, lookup).await,
    };
    let found = match found {
        Ok(found) => found,
        Err(FsError::NotFound) => return Ok(None),
        Err(FsError::Stale) => return Err(Status::OBJECT_PATH_NOT_FOUND),
        Err(error) => return Err(status(error)),
    };
    check_former_name(call, &found.name, found.attr.file)?;
    if entry.dir.fs.listed().is_some() && !Box::pin(was_in_share(call, found.attr.file)).await? {
        return Ok(None);
    }
    Ok(Some((EntryPath { name: found.name, ..entry.clone() }, found.attr)))
}

/// Refuses an entry whose name was vetoed before the recycle bin changed it. It must not count as missing, or a rename
/// could replace it.
fn check_former_name(call: &Call<'_>, name: &Name, file: FileId) -> SmbResult<()> {
    let was_vetoed = crate::wildcard::was_vetoed(&call.tree.disk()?.share.options.veto, name, file.ino);
    if was_vetoed { Err(Status::ACCESS_DENIED) } else { Ok(()) }
}

/// Whether a directory of a snapshot was in the share then. It may have been moved in since.
async fn was_in_share(call: &Call<'_>, mut dir: FileId) -> SmbResult<bool> {
    let (root, ctx) = (call.tree.disk()?.root, Ctx::new(Cred::root()));
    while !dir.is_version_of(root) {
        let parent = call.vfs.lookup_parent(&ctx, LookupParent { dir }).await.map_err(status)?.attr.file;
        if parent == dir {
            return Ok(false);
        }
        dir = parent;
    }
    Ok(true)
}

/// The entry of `dir` that a client means by one component: its stored name and its inode.
pub(crate) async fn find_in(
    call: &Call<'_>,
    dir: FileId,
    component: &str,
) -> SmbResult<Option<(Name, Attr)>> {
    let entry = Walk::new(dir).choose(call, component, Forms::Any).await?;
    Ok(find(call, &entry).await?.map(|(entry, attr)| (entry.name, attr)))
}

/// The directories that a walk has entered. They are the real ones, also behind a link.
struct Walk {
    root: FileId,
    /// Each with its stored name.
    below: Vec<(FileId, Name)>,
    /// The components of links' targets so far.
    link_steps: usize,
    known: Option<Prefetched>,
}

impl Walk {
    fn new(root: FileId) -> Walk {
        Walk { root, below: Vec::new(), link_steps: 0, known: None }
    }

    fn dir(&self) -> FileId {
        self.below.last().map_or(self.root, |(dir, _)| *dir)
    }

    /// An entry of the current directory. Its prefix is empty or ends in a backslash.
    fn entry(&self, name: Name) -> EntryPath {
        let dirs = std::iter::once(self.root).chain(self.below.iter().map(|(dir, _)| *dir));
        let prefix = self.below.iter().map(|(_, name)| names::spelled(name) + "\\").collect();
        EntryPath { ancestors: dirs.take(self.below.len()).collect(), prefix, dir: self.dir(), name }
    }

    /// The first reading of a component that exists, or else the one that a new file gets.
    async fn choose(&self, call: &Call<'_>, component: &str, forms: Forms) -> SmbResult<EntryPath> {
        let (new, readings) = (names::stored(component), names::readings(component, forms)?);
        if readings.iter().any(|name| Ok(name) != new.as_ref()) {
            for name in readings {
                let entry = self.entry(name);
                if Box::pin(find_with(call, &entry, self.known.as_ref())).await?.is_some() {
                    return Ok(entry);
                }
            }
        }
        Ok(self.entry(new?))
    }

    fn enter(&mut self, name: Name, attr: &Attr) -> SmbResult<()> {
        if attr.kind != FileKind::Directory || self.below.len() >= PATH_DEPTH_MAX {
            return Err(Status::OBJECT_PATH_NOT_FOUND);
        }
        self.below.push((attr.file, name));
        Ok(())
    }

    /// Enters the leading directories of a path with one request, as far as their first readings lead. Keeps the lookup
    /// at which that ends.
    async fn prefetch(&mut self, call: &Call<'_>, path: &str) -> SmbResult<()> {
        let (disk, mut wanted) = (call.tree.disk()?, Vec::new());
        for (component, _) in components(path)?.into_iter().take(PATH_NAMES_MAX) {
            match names::readings(component, Forms::AsSent).unwrap_or_default().into_iter().next() {
                Some(name) if !disk.vetoes(&name) => wanted.push(name),
                _ => break,
            }
        }
        if wanted.is_empty() {
            return Ok(());
        }
        let reply = match call
            .vfs
            .lookup_path(call.ctx, LookupPath { dir: self.root, names: wanted.clone() })
            .await
        {
            Ok(reply) => reply,
            Err(error @ (FsError::Delay | FsError::Grace | FsError::Uncertain)) => return Err(status(error)),
            // Single lookups show which refusal comes first.
            Err(_) => return Ok(()),
        };
        for passed in reply.passed {
            check_former_name(call, &passed.name, passed.file)?;
            self.below.push((passed.file, passed.name));
        }
        if let (Some(end), Some(name)) = (reply.end, wanted.get(self.below.len())) {
            self.known = Some(Prefetched { dir: self.dir(), name: name.clone(), end });
        }
        Ok(())
    }

    /// Walks on to the directory of the last component, which need not exist. `None` is the root of the share.
    async fn descend(&mut self, call: &Call<'_>, path: &str, forms: Forms) -> SmbResult<Option<EntryPath>> {
        let (disk, mut components) = (call.tree.disk()?, components(path)?);
        let Some((last, _)) = components.pop() else { return Ok(None) };
        for (component, _) in components.into_iter().skip(self.below.len()) {
            let entry = self.choose(call, component, Forms::Any).await?;
            let found = find_with(call, &entry, self.known.as_ref()).await?;
            let (EntryPath { name, .. }, attr) = found.ok_or(Status::OBJECT_PATH_NOT_FOUND)?;
            match attr.kind {
                FileKind::Symlink if disk.share.options.follow_links => {
                    if let Some((name, attr)) = Box::pin(self.follow(call, &name, attr.file)).await? {
                        self.enter(name, &attr)?;
                    }
                }
                FileKind::Symlink if self.root == disk.root => return Err(Status::STOPPED_ON_SYMLINK),
                _ => self.enter(name, &attr)?,
            }
        }
        self.choose(call, last, forms).await.map(Some)
    }
}

/// The Unicode forms under which a file is replaced. They are one name to macOS, but two files on Windows, and a copy
/// from there must keep both.
fn replaced_forms(call: &Call<'_>) -> Forms {
    if call.tree.apple.is_client.load(Ordering::Relaxed) { Forms::Any } else { Forms::AsSent }
}

/// The new name of a rename or hard link.
pub(crate) async fn resolve_target(call: &Call<'_>, path: &str) -> SmbResult<EntryPath> {
    let disk = call.tree.disk()?;
    let entry = Walk::new(disk.root).descend(call, path, replaced_forms(call)).await?;
    let entry = entry.ok_or(Status::OBJECT_NAME_INVALID)?;
    if disk.vetoes(&entry.name) { Err(Status::ACCESS_DENIED) } else { Ok(entry) }
}

/// The entry that a CREATE concerns, from the share's root in a snapshot or the live one; `None` is that root. The
/// request changes if it means a link itself on a share that follows links.
pub(crate) async fn resolve_create<'a>(
    call: &Call<'_>,
    root: FileId,
    request: &'a Create,
    is_stream: bool,
) -> SmbResult<(Cow<'a, Create>, Option<EntryPath>, Option<Prefetched>)> {
    let (disk, mut walk) = (call.tree.disk()?, Walk::new(root));
    let (creates, has) = (request.disposition.creates(), |options: u32| request.options & options != 0);
    let replaces = creates && request.disposition != Disposition::OpenIf && !is_stream;
    let forms = if replaces { replaced_forms(call) } else { Forms::Any };
    walk.prefetch(call, &request.path).await?;
    let mut entry = walk.descend(call, &request.path, forms).await?;
    if creates && entry.as_ref().is_some_and(|entry| disk.vetoes(&entry.name)) {
        return Err(Status::ACCESS_DENIED);
    }
    if disk.share.options.follow_links
        && let Some(last) = &entry
        && let Some((link, attr)) = find_with(call, last, walk.known.as_ref()).await?
        && attr.kind == FileKind::Symlink
    {
        if !is_stream && concerns_name(request) {
            let options = (request.options | option::OPEN_REPARSE_POINT) & !option::DIRECTORY;
            return Ok((Cow::Owned(Create { options, ..request.clone() }), entry, walk.known));
        }
        match Box::pin(walk.follow(call, &link.name, attr.file)).await {
            Ok(Some((name, _))) => entry = Some(walk.entry(name)),
            Ok(None) => entry = walk.below.pop().map(|(_, name)| walk.entry(name)),
            Err(Status::OBJECT_PATH_NOT_FOUND | Status::ACCESS_DENIED) if has(option::OPEN_REPARSE_POINT) => {
            }
            Err(Status::OBJECT_PATH_NOT_FOUND) => return Err(Status::OBJECT_NAME_NOT_FOUND),
            Err(refusal) => return Err(refusal),
        }
    }
    // Only a directory's path may end in a backslash (MS-FSA 2.1.5.1).
    if request.path.ends_with('\\')
        && !is_stream
        && !has(option::DIRECTORY)
        && let Some(last) = &entry
        && (has(option::NON_DIRECTORY)
            || find_with(call, last, walk.known.as_ref())
                .await?
                .map_or(creates, |(_, attr)| attr.kind == FileKind::File))
    {
        return Err(Status::OBJECT_NAME_INVALID);
    }
    Ok((Cow::Borrowed(request), entry, walk.known))
}

/// Whether a request is to create, delete or rename a name, which must not happen to a link's target.
fn concerns_name(request: &Create) -> bool {
    let wanted = access::expand_generic(request.desired_access);
    let means_link = request.options & option::OPEN_REPARSE_POINT != 0;
    let uses_target = wanted & (access::ANY_READ | access::ANY_WRITE) != 0 && !means_link;
    request.disposition == Disposition::Create
        || request.options & option::DELETE_ON_CLOSE != 0
        || (wanted & access::DELETE != 0 && !uses_target)
        || (wanted & access::MAXIMUM_ALLOWED != 0 && means_link)
}

/// Whether the path of a request, without its stream, leads to `entry` by any spelling or link.
pub(crate) async fn leads_to(call: &Call<'_>, request: &Create, entry: Option<EntryPath>) -> SmbResult<bool> {
    let path = request.path.split(':').next().unwrap_or_default().to_owned();
    let request = Create { path, ..request.clone() };
    match resolve_create(call, call.tree.disk()?.root, &request, true).await {
        Ok((_, Some(found), _)) => {
            Ok(entry.is_some_and(|entry| entry.dir == found.dir && entry.name.eq_ignore_case(&found.name)))
        }
        Ok((_, None, _)) => Ok(entry.is_none()),
        Err(status) if crate::status::is_repeated(&status) => Err(status),
        Err(_) => Ok(false),
    }
}

/// The names in a path, each with the offset of its end. Doubled backslashes, `.` and `..` are resolved by the text
/// alone, and a slash between two names separates them.
pub(crate) fn components(path: &str) -> SmbResult<Vec<(&str, usize)>> {
    if path.len() > PATH_BYTES_MAX || path.split(['\\', '/']).count() > PATH_DEPTH_MAX {
        return Err(Status::OBJECT_NAME_INVALID);
    }
    if path.starts_with('\\') {
        return Err(Status::INVALID_PARAMETER);
    }
    // The unnamed stream is the file itself.
    let path = match path.rsplit_once("::") {
        Some((file, stream)) if stream.eq_ignore_ascii_case("$DATA") => file,
        _ => path,
    };
    let (mut components, mut start) = (Vec::new(), 0);
    for segment in path.split('\\') {
        for component in segment.split('/') {
            let end = start + component.len();
            match segment {
                "" => {}
                "." if end < path.len() => {}
                ".." => {
                    components.pop().ok_or(Status::OBJECT_PATH_SYNTAX_BAD)?;
                }
                _ => {
                    names::check(component)?;
                    components.push((component, end));
                }
            }
            start = end + 1;
        }
    }
    Ok(components)
}
