//! Checks that a file which a mount names by its number still has a name below the token's directory.
//!
//! An inode records the directory of one of its names, which decides for a file without hard links. Otherwise the
//! gate checks the name under which it last saw the file, and as a last resort searches the token's directory.

use super::sealing::open_proof;
use super::subtree::is_whole_filesystem;
use super::{Gate, MountUser, Session};
use crate::recall::coherent::open_leases::may_have_unreported_opens;
use bytes::Bytes;
use frontend::location::{self, Location};
use quick_cache::sync::Cache;
use rpc::token_mount;
use rpc::wire::{Answer, Call, RequestNote};
use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::Mutex;
use types::{Cookie, Cred, Feature, FileId, FileKind, FsError, Name};
use vfs::{Ctx, FindReply, FsResult, LookupParent, LookupReply, OpenAccess, Reply, Request, Vfs};

const CACHED_NAMES: usize = 65_536;
const CACHED_ROOTS: usize = 1024;
/// How often a file that is being renamed is looked for.
const ATTEMPTS: usize = 4;

/// Hints to where files are. Each is checked before it counts.
pub(super) struct SeenNames {
    /// By the token's directory and the file.
    names: Cache<(FileId, FileId), (FileId, Name)>,
    /// By the token's directory: where the last search ended. A search holds the lock.
    searches: Cache<FileId, Arc<Mutex<FileId>>>,
}

impl SeenNames {
    pub(super) fn new() -> SeenNames {
        SeenNames { names: Cache::new(CACHED_NAMES), searches: Cache::new(CACHED_ROOTS) }
    }

    fn note(&self, root: FileId, file: FileId, dir: FileId, name: &Name) {
        // A copy, because the name may be a part of a large buffer.
        if let Ok(name) = Name::new(name.as_bytes().to_vec()) {
            self.names.insert((root, file), (dir, name));
        }
    }

    /// Records the names in the answer to a call about `entry`, which is a result of [`entry_of`].
    pub(super) fn note_answer(&self, root: FileId, entry: (FileId, Option<Name>), answer: &Answer) {
        let ((dir, name), Answer::Done(Ok(reply), _)) = (entry, answer) else { return };
        match (reply, name) {
            (Reply::Lookup(LookupReply { attr, .. }), Some(name))
            | (Reply::Find(FindReply::Entry(LookupReply { attr, .. })), Some(name)) => {
                self.note(root, attr.file, dir, &name);
            }
            (Reply::Link(linked), Some(name)) => self.note(root, linked.attr.file, dir, &name),
            (Reply::ReadDir(listing), _) => {
                listing.entries.iter().for_each(|entry| self.note(root, entry.file, dir, &entry.name));
            }
            _ => {}
        }
    }
}

/// The directory and name of a call whose answer shows where files are, if a token with this `root` needs that.
pub(super) fn entry_of(root: FileId, call: &Call) -> Option<(FileId, Option<Name>)> {
    let Call::Request { request, .. } = call else { return None };
    match request {
        _ if is_whole_filesystem(root) => None,
        Request::Lookup(lookup) => Some((lookup.dir, Some(lookup.name.clone()))),
        Request::Find(find) => Some((find.dir, Some(find.name.clone()))),
        Request::Link(link) => Some((link.dir, Some(link.name.clone()))),
        Request::ReadDir(listing) => Some((listing.dir, None)),
        _ => None,
    }
}

/// Turns the errors of a name or inode that is gone into `None`.
fn unless_gone<T>(result: FsResult<T>) -> FsResult<Option<T>> {
    match result {
        Err(FsError::Stale | FsError::NotFound) => Ok(None),
        other => other.map(Some),
    }
}

/// What a call does with a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FileUse {
    /// Gives it a name, which would outlast an open.
    Link,
    Other,
}

/// The access of the open that a call makes if it succeeds.
pub(super) fn access_of(call: &Call) -> OpenAccess {
    let Call::Request { request, remark, .. } = call else { return OpenAccess::default() };
    match (request, remark) {
        (Request::Open(open), None | Some(RequestNote::Delegate | RequestNote::DelegateAtAnyOwner)) => {
            open.access
        }
        // A reported open is for reading, whatever the request says.
        (Request::Open(_), Some(RequestNote::Opened)) => OpenAccess { read: true, write: false },
        (Request::Tmpfile(_), None) => OpenAccess { read: true, write: true },
        _ => OpenAccess::default(),
    }
}

impl Session {
    /// Adds the proof to the payload of the reply to an open, if the token can lose its access to the file.
    pub(super) fn append_proof(&self, answer: &Answer, access: OpenAccess, payload: Bytes) -> Bytes {
        let is_confined = !is_whole_filesystem(self.grant.root) || self.grant.user != MountUser::Any;
        match token_mount::opened(answer) {
            Some(file) if is_confined && self.keeps_proofs.load(Ordering::Acquire) => {
                let access = token_mount::access_bits(access);
                let proof = open_proof(&self.grant.key, self.client, file, access).to_le_bytes();
                Bytes::from([&payload[..], &proof[..]].concat())
            }
            _ => payload,
        }
    }
}

impl Gate {
    /// Fails with [`FsError::Stale`] if `file` has left the token's directory, unless the mount has it open.
    pub(super) async fn check_file(&self, session: &Session, file: FileId, used: FileUse) -> FsResult<()> {
        let root = session.grant.root;
        // Nothing moves in a snapshot.
        if is_whole_filesystem(root) || file == root || !file.fs.is_live() {
            return Ok(());
        }
        if Box::pin(self.may_use_file(session, file, used)).await? { Ok(()) } else { Err(FsError::Stale) }
    }

    async fn may_use_file(&self, session: &Session, file: FileId, used: FileUse) -> FsResult<bool> {
        let (frontend, root, client) = (self.vfs.frontend()?, session.grant.root, session.client);
        // First, so that recalled writes wait for no other owner. A mount reports its opens before it returns a lease.
        if used == FileUse::Other && may_have_unreported_opens(&self.vfs, client, file) {
            return Ok(true);
        }
        // The previous owner may have been of release 0.12, which gives no proofs and checks no files.
        if used == FileUse::Other
            && !frontend.supports(Feature::OpenProofs)
            && self.vfs.backend().may_claim(Some(client))
        {
            return Ok(true);
        }
        let mut former = None;
        for _ in 0..ATTEMPTS {
            // Without an inode, the operation reports that, or repeats its stored reply.
            let Some(found) = unless_gone(location::of(frontend, file).await)? else { return Ok(true) };
            if former.replace(found) == Some(found) {
                break;
            }
            let Location { dir, names } = found;
            // Of the files without a name, only a temporary one can be linked, and only an open one is reclaimed.
            if names == 0 && (used == FileUse::Link || self.vfs.backend().may_claim(None)) {
                return Ok(true);
            }
            if let Some(dir) = dir
                && self.is_inside(root, dir).await?
            {
                return Ok(true);
            }
            let has_other_names = names > u32::from(dir.is_some());
            if has_other_names && self.has_seen_name(root, file).await? {
                return Ok(true);
            }
            if used == FileUse::Other && location::is_open(frontend, client, file) {
                return Ok(true);
            }
            if has_other_names && self.search(root, file).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn is_inside(&self, root: FileId, dir: FileId) -> FsResult<bool> {
        Ok(unless_gone(self.subtrees.check(&*self.vfs, root, dir).await)?.is_some())
    }

    async fn has_seen_name(&self, root: FileId, file: FileId) -> FsResult<bool> {
        let Some((dir, name)) = self.seen.names.get(&(root, file)) else { return Ok(false) };
        let named = unless_gone(location::resolve(self.vfs.frontend()?, dir, &name).await)?;
        Ok(named == Some(file) && self.is_inside(root, dir).await?)
    }

    /// Looks for a name of `file` below `root`, in ever larger subtrees around the place of the last success.
    async fn search(&self, root: FileId, file: FileId) -> FsResult<bool> {
        let new = || Ok::<_, Infallible>(Arc::new(Mutex::new(root)));
        let Ok(search) = self.seen.searches.get_or_insert_with(&root, new);
        let mut last = search.lock().await;
        // The search that this one has waited for may have passed the file.
        if self.has_seen_name(root, file).await? {
            return Ok(true);
        }
        let mut top = self.seen.names.get(&(root, file)).map_or(*last, |(dir, _)| dir);
        let (ctx, mut visited) = (Ctx::new(Cred::root()), HashSet::new());
        loop {
            if visited.contains(&top) || !self.is_inside(root, top).await? {
                top = root;
            }
            let mut pending = vec![top];
            while let Some(dir) = pending.pop() {
                if visited.insert(dir) && self.search_directory(root, file, dir, &mut pending).await? {
                    *last = dir;
                    return Ok(true);
                }
            }
            if top == root {
                return Ok(false);
            }
            let parent = Box::pin(self.vfs.lookup_parent(&ctx, LookupParent { dir: top })).await;
            top = unless_gone(parent)?.map_or(root, |parent| parent.attr.file);
        }
    }

    /// Whether `dir` has a name of `file`. Notes the files that it passes, and adds the subdirectories to `pending`.
    async fn search_directory(
        &self,
        root: FileId,
        file: FileId,
        dir: FileId,
        pending: &mut Vec<FileId>,
    ) -> FsResult<bool> {
        let (frontend, mut after) = (self.vfs.frontend()?, Cookie::START);
        loop {
            let Some(page) = unless_gone(location::list(frontend, dir, after).await)? else {
                return Ok(false);
            };
            for entry in &page.entries {
                after = entry.cookie;
                if entry.kind == FileKind::Directory {
                    pending.push(entry.file);
                } else {
                    self.seen.note(root, entry.file, dir, &entry.name);
                }
            }
            let is_found = page.entries.iter().any(|entry| entry.file == file);
            if is_found || page.end {
                return Ok(is_found);
            }
        }
    }
}
