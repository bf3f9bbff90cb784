//! Lists the entries of a filesystem's recycle bin, with one page in memory for each level, and purges them.

use super::RecycleBins;
use crate::{Frontend, ops};
use bytes::Bytes;
use namespace::recycle::{self, Label};
use std::collections::VecDeque;
use types::{Attr, Cred, FileId, FileKind, FsError, FsId, InodeId, Name, Time};
use vfs::{Ctx, List, ListEntry, RemoveIf};

const PAGE_ENTRIES: u32 = 256;
/// No path of 4,096 bytes is deeper.
const DEPTH_MAX: usize = 2048;

/// A deleted file or directory, or a whole bin.
#[derive(Clone, Debug)]
pub struct BinEntry {
    /// The directory that holds it.
    pub dir: FileId,
    /// Its name there.
    pub name: Name,
    /// Its attributes.
    pub attr: Attr,
    /// When it was deleted, or changed after that. A whole bin has the time 0.
    pub deleted: Time,
    /// The directory whose bin it is in.
    pub origin: FileId,
    /// Its path in that bin, without the sealed bins on the way; empty for the bin itself.
    pub names: Vec<Name>,
    /// The file that has each of these names.
    pub files: Vec<FileId>,
    /// For a directory, the directory whose deleted entries it has taken.
    stands_for: Option<InodeId>,
    /// Whether it is a whole bin, sealed or not. A sealed bin has the path of the directory that holds it.
    pub is_bin: bool,
}

impl BinEntry {
    /// The request that has the same effects as its purge.
    #[must_use]
    pub fn removal(&self) -> RemoveIf {
        RemoveIf { dir: self.dir, name: self.name.clone(), file: self.attr.file }
    }
}

/// A directory that is being listed.
struct Level {
    dir: FileId,
    /// `None` for the index.
    entry: Option<BinEntry>,
    page: VecDeque<ListEntry>,
    /// Where the next page begins, if there is one.
    after: Option<Bytes>,
}

impl Level {
    fn new(dir: FileId, entry: Option<BinEntry>) -> Level {
        Level { dir, entry, page: VecDeque::new(), after: Some(Bytes::new()) }
    }

    async fn fill(&mut self, frontend: &Frontend) -> Result<(), FsError> {
        let Some(from) = self.after.take() else { return Ok(()) };
        let value = Some(recycle::name(recycle::LABEL)?);
        let list = List { dir: self.dir, from, past: true, limit: PAGE_ENTRIES, value };
        let page = match ops::list(frontend, &Ctx::new(Cred::root()), list).await {
            Err(FsError::Stale) => return Ok(()),
            page => page?,
        };
        self.after = page.entries.last().filter(|_| !page.end).map(|last| {
            let slash: &[u8] = if last.attr.kind == FileKind::Directory { b"/" } else { b"" };
            Bytes::from([last.name.as_bytes(), slash].concat())
        });
        self.page = page.entries.into();
        Ok(())
    }
}

/// A walk over a filesystem's recycle bin. A directory comes after its entries.
pub struct BinWalk {
    frontend: Frontend,
    levels: Vec<Level>,
}

impl BinWalk {
    /// The next entry. A user may have restored it meanwhile.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn next_entry(&mut self) -> Result<Option<BinEntry>, FsError> {
        tokio::task::consume_budget().await;
        let mut found = loop {
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            if level.page.is_empty() {
                level.fill(&self.frontend).await?;
            }
            let Some(ListEntry { name, attr, value }) = level.page.pop_front() else {
                let Some(entry) = self.levels.pop().and_then(|level| level.entry) else { return Ok(None) };
                break entry;
            };
            let label = value.and_then(|stored| Label::decode(&stored.value));
            let origin = match &level.entry {
                Some(above) => above.origin,
                None => FileId { ino: label.ok_or(FsError::Io)?.dir, ..level.dir },
            };
            let deleted = label.map_or(attr.ctime, |label| Time { seconds: label.deleted, nanoseconds: 0 });
            let stands_for = label.map(|label| label.dir);
            let is_bin = level
                .entry
                .as_ref()
                .is_none_or(|above| stands_for.is_some() && above.stands_for == stands_for);
            let (names, files) = (Vec::new(), Vec::new());
            let entry =
                BinEntry { dir: level.dir, name, attr, deleted, origin, names, files, stands_for, is_bin };
            if entry.attr.kind != FileKind::Directory {
                break entry;
            }
            self.levels.push(Level::new(entry.attr.file, Some(entry)));
        };
        let above = self.levels.iter().filter_map(|level| level.entry.as_ref());
        let path = above.chain([&found]).filter(|entry| !entry.is_bin);
        let (names, files): (Vec<Name>, Vec<FileId>) =
            path.map(|entry| (entry.name.clone(), entry.attr.file)).unzip();
        (found.names, found.files) = (names, files);
        Ok(Some(found))
    }
}

impl RecycleBins<'_> {
    /// Begins a walk.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn walk(&self, fs: FsId) -> Result<BinWalk, FsError> {
        let top = self.stored(fs).await?.map(|(index, ..)| Level::new(index, None));
        Ok(BinWalk { frontend: self.core.clone(), levels: top.into_iter().collect() })
    }

    /// The time on the clock that dates deletions.
    #[must_use]
    pub fn now(&self) -> Time {
        self.core.clock.now()
    }

    /// Removes an entry for good. The caller has recalled it from clients.
    ///
    /// # Errors
    /// [`FsError::Busy`] if it has been restored or changed, and those of any removal.
    #[env::boxed]
    pub async fn purge(&self, entry: &BinEntry) -> Result<(), FsError> {
        let (index, _) = self.in_use(entry.dir.fs).await?.ok_or(FsError::Stale)?;
        let (this, request, time) = (self.core.clone(), entry.removal(), entry.attr.ctime);
        crate::run_to_completion(async move { ops::purge(&this, request, index.ino, time).await }).await
    }

    /// The names from the root to a directory; `None` if it has been removed.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn path_of(&self, dir: FileId) -> Result<Option<Vec<Name>>, FsError> {
        let (mut at, mut names) = (dir, Vec::new());
        while at.ino != InodeId::ROOT {
            let parent = match self.core.inode(at).await {
                Err(FsError::Stale) => None,
                inode => inode?.parent(),
            };
            let Some(ino) = parent.filter(|_| names.len() < DEPTH_MAX) else { return Ok(None) };
            match self.core.watches().name_in(FileId { ino, ..at }, at).await {
                Ok(Some(name)) => names.push(name),
                Ok(None) | Err(FsError::Stale) => return Ok(None),
                Err(error) => return Err(error),
            }
            at.ino = ino;
        }
        names.reverse();
        Ok(Some(names))
    }
}
