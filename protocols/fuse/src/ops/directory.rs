//! Requests that list directories.

use crate::head::Head;
use crate::moved::MovedDirectories;
use crate::owners::Owners;
use crate::pages::Pages;
use crate::prefetch::{ATTRS_MAX, Prefetch};
use crate::remainders::{Remainder, Remainders};
use crate::rights::Rights;
use crate::translate::{Numbers, type_bits};
use crate::trusted::{Trusted, Trusts};
use crate::wire::{CACHE_DIR, Dirents, KEEP_CACHE, NodeId, Reply, Request};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;
use types::limits::READDIR_ENTRIES_MAX;
use types::{Attr, Cookie, FileId, FileKind, Name};
use vfs::{DirEntry, FsResult, GetAttr, GetAttrReply, LookupParent, OpenId, ReadDir, ReadDirReply};

/// Cookies of "." and "..", below those of entries.
const DOT: u64 = 1;
const DOT_DOT: u64 = 2;

/// The reply to one request, while it is filled.
struct Page {
    dirents: Dirents,
    dir: NodeId,
    numbers: Numbers,
    pages: Arc<Pages>,
    moved: Arc<MovedDirectories>,
    trusts: Trusts,
    /// The inodes whose lookup count the reply raises.
    looked_up: Vec<(Name, Attr)>,
}

impl Page {
    /// Adds "." or "..". False if it does not fit.
    fn add_special(&mut self, dir: FileId, cookie: u64, name: &[u8]) -> bool {
        let has_room = self.dirents.has_room(name);
        if has_room {
            self.dirents.add((self.numbers.ino(dir), type_bits(FileKind::Directory)), (name, cookie), None);
        }
        has_room
    }

    /// False if the entry does not fit.
    fn add(&mut self, entry: &DirEntry, trust: Duration) -> bool {
        let name = entry.name.as_bytes();
        if !self.dirents.has_room(name) {
            return false;
        }
        // The lookup of a file that has grown drops its padded pages first.
        let attr = entry.attr.as_ref().filter(|attr| self.dirents.is_plus() && !self.pages.may_grow(attr));
        let attr = attr.filter(|attr| {
            attr.kind != FileKind::Directory
                || self.moved.may_list((self.numbers.file(self.dir), OsStr::from_bytes(name)))
        });
        let attributes = attr.map(|attr| {
            self.pages.told(attr);
            self.looked_up.push((entry.name.clone(), attr.clone()));
            let trust = self.trusts.entry(OsStr::from_bytes(name), attr, trust);
            (self.numbers.entry(attr, Some(self.dir)), trust)
        });
        let attributes = attributes.as_ref().map(|(stat, ttl)| (stat, *ttl));
        self.dirents.add(
            (self.numbers.ino(entry.file), type_bits(entry.kind)),
            (name, entry.cookie.0),
            attributes,
        );
        true
    }

    fn send(self, owners: &Owners, reply: Reply) {
        let dir = self.numbers.file(self.dir);
        for (name, attr) in &self.looked_up {
            self.numbers.looked_up(attr, Some(self.dir));
            owners.looked_up(attr);
            self.moved.refresh((dir, OsStr::from_bytes(name.as_bytes())), Some(attr));
        }
        reply.dirents(&self.dirents);
    }
}

/// A folder that is listed.
struct Folder {
    rights: Rights,
    dir: FileId,
    open: OpenId,
    trusted: Arc<Trusted>,
    prefetch: Arc<Prefetch>,
    remainders: Arc<Remainders>,
}

impl Folder {
    /// Notes the directory's attributes, from before any of its names is asked for.
    async fn begin(&self, pages: &Pages) -> FsResult<()> {
        let asked = self.trusted.asked();
        let GetAttrReply { attr, trust } =
            self.rights.vfs.getattr(&self.rights.ctx, GetAttr { file: self.dir }).await?;
        pages.listed(&attr);
        self.trusted.listed(asked, &attr, trust);
        Ok(())
    }

    async fn fill(&self, offset: u64, page: &mut Page) -> FsResult<()> {
        let (rights, dir) = (&self.rights, self.dir);
        if offset < DOT {
            self.remainders.begin(dir);
            self.begin(&page.pages).await?;
            if !page.add_special(dir, DOT, b".") {
                return Ok(());
            }
        }
        if offset < DOT_DOT {
            // What is above the mount is not ours to show; the kernel goes up by itself.
            let parent = if dir == page.numbers.root {
                None
            } else {
                rights.lookup_parent(LookupParent { dir }).await.ok()
            };
            if !page.add_special(parent.map_or(dir, |parent| parent.attr.file), DOT_DOT, b"..") {
                return Ok(());
            }
        }
        let mut after = if offset < Cookie::FIRST.0 { Cookie::START } else { Cookie(offset) };
        if after == Cookie::START {
            self.prefetch.restart(dir);
        } else if let Some(mut rest) = self.remainders.take(dir, self.open).filter(|rest| rest.after == after)
        {
            let is_plus = page.dirents.is_plus();
            let fetch = rest.fetch.clone();
            let is_used_up = drain(&mut rest, page, |entry| {
                let (place, until) = ((dir, &entry.name), fetch.sent + entry.trust);
                // The kernel takes attributes in a reply as current, even without a TTL.
                if is_plus {
                    self.prefetch.lease(&fetch, place, entry.attr.as_ref()?, until)
                } else {
                    Some(Duration::ZERO)
                }
            });
            // An empty page would end the listing.
            if is_used_up && rest.end || rest.after != after {
                self.remainders.keep(self.open, rest);
                return Ok(());
            }
        }
        let limit = if page.dirents.is_plus() { ATTRS_MAX } else { READDIR_ENTRIES_MAX } as u32;
        loop {
            let request = ReadDir { dir, after, limit, attrs: page.dirents.is_plus() };
            let (ReadDirReply { entries, end }, fetch) = self.prefetch.list(rights, request).await?;
            let end = end || entries.is_empty();
            let mut rest = Remainder { after, entries: entries.into(), end, fetch };
            if !drain(&mut rest, page, |entry| Some(entry.trust)) || end {
                self.remainders.keep(self.open, rest);
                return Ok(());
            }
            after = rest.after;
        }
    }
}

/// Moves entries to the page while they fit and `lease` gives them a TTL. Returns whether that was all.
fn drain(rest: &mut Remainder, page: &mut Page, lease: impl Fn(&DirEntry) -> Option<Duration>) -> bool {
    while let Some(entry) = rest.entries.front() {
        if !lease(entry).is_some_and(|trust| page.add(entry, trust)) {
            return false;
        }
        rest.after = entry.cookie;
        rest.entries.pop_front();
    }
    true
}

/// Needs nothing of the file system. The kernel keeps the listing, and what it has of an earlier one while that is right.
pub(crate) fn opendir(head: &Head, ino: NodeId, reply: Reply) {
    let dir = head.numbers.file(ino);
    if head.owners.server_decides(dir) {
        // A cached listing would be shown to callers that the ACL refuses.
        head.pages.opened_directory(dir, None);
        return reply.opened(head.remainders.open(), 0);
    }
    let kept = head.trusted.listing(dir);
    head.pages.opened_directory(dir, kept.as_ref());
    let keep = if kept.is_some() { KEEP_CACHE } else { 0 };
    reply.opened(head.remainders.open(), CACHE_DIR | keep);
}

pub(crate) fn releasedir(head: &Head, ino: NodeId, open: OpenId, reply: Reply) {
    head.remainders.take(head.numbers.file(ino), open);
    head.pages.closed(head.numbers.file(ino));
    reply.ok();
}

pub(crate) fn readdir(
    head: &Head,
    request: &Request,
    (ino, open): (NodeId, OpenId),
    offset: u64,
    dirents: Dirents,
    reply: Reply,
) {
    let (dir, owners, moved) = (head.numbers.file(ino), head.owners.clone(), head.moved.clone());
    let (trusted, prefetch, remainders) =
        (head.trusted.clone(), head.prefetch.clone(), head.remainders.clone());
    let folder = Folder { rights: head.rights(request), dir, open, trusted, prefetch, remainders };
    let (numbers, pages, trusts) = (head.numbers, head.pages.clone(), head.trusts(dir));
    let mut page = Page { dirents, dir: ino, numbers, pages, moved, trusts, looked_up: Vec::new() };
    let work = async move { folder.fill(offset, &mut page).await.map(|()| page) };
    head.desk.answer(request.pid, reply, work, move |reply, page| page.send(&owners, reply));
}

/// Names are durable when they are acknowledged, unless the mount buffers them.
pub(crate) fn fsyncdir(head: &Head, request: &Request, ino: NodeId, reply: Reply) {
    let dir = head.numbers.file(ino);
    head.serve(
        request.pid,
        reply,
        |vfs| Ok(async move { vfs.sync_directory(dir).await }),
        |reply, ()| reply.ok(),
    );
}
