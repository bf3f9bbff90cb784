//! Reads the attributes of a directory for the reply to a change of its entries.
//!
//! The attributes of a split directory are a sum over its 16 parts, most of them at other owners. The directory's
//! owner caches the parts from one change to the next, and reads only those that hold the changed names. The lease
//! table counts every change of the directory, so it shows whether another change has come in between.
//! After an exclusive create, the new file shows how its part has changed, and no part is read.

use super::Coherent;
use frontend::{DirectoryParts, directory_after_change};
use locking::Mark;
use parking_lot::Mutex;
use rpc::callback::LEASE_TTL;
use std::collections::HashMap;
use tokio::time::Instant;
use types::{Attr, FileId, Leased, Name, Time};
use vfs::{CacheUse, ClientId, Ctx, Effects, GetAttr, Target};

/// Beyond this many split directories, the cache is cleared.
const DIRECTORIES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct PartsCache {
    parts: Mutex<HashMap<FileId, CachedParts>>,
    /// The time of an exclusive create in each directory since [`PostOpAttrs::prepare`].
    creates: Mutex<HashMap<FileId, Time>>,
}

impl PartsCache {
    /// Records that the change of `dir` in progress has created `file`.
    pub(super) fn note_create(&self, dir: FileId, file: &Attr) {
        let mut creates = self.creates.lock();
        if creates.len() >= DIRECTORIES_MAX {
            creates.clear();
        }
        // Otherwise one of the two is no longer the time of the command.
        if file.ctime == file.btime {
            creates.insert(dir, file.ctime);
        }
    }
}

struct CachedParts {
    parts: DirectoryParts,
    /// The parts were current at this mark.
    mark: Mark,
    /// When all parts must be read again, so that a change without a recall, such as a repair, shows too.
    until: Instant,
}

/// A pending read of a directory's attributes, which follows one change of its entries.
pub struct PostOpAttrs<'a> {
    coherent: &'a Coherent,
    dir: FileId,
    /// The parts before the change, and the names that it changes.
    before: Option<(CachedParts, Vec<Name>)>,
}

/// The number of changes of `dir` since `mark`, or `None` if one is in progress or the number is unknown.
fn changes_since(coherent: &Coherent, dir: FileId, mark: Mark) -> Option<usize> {
    coherent.leases.lock().changes_since(Leased::Attributes(dir), mark)
}

impl<'a> PostOpAttrs<'a> {
    /// Call before the request with these effects runs. `None` if its reply carries no directory.
    #[must_use]
    pub fn prepare(coherent: &'a Coherent, effects: &Effects) -> Option<PostOpAttrs<'a>> {
        let dir = effects.directory?;
        let cached = coherent.known_parts.parts.lock().remove(&dir);
        coherent.known_parts.creates.lock().remove(&dir);
        // The one change that `read` allows for must be that of this request.
        let is_counted = effects.targets.iter().any(|it| matches!(it, Target::Directory(of) if *of == dir));
        let cached =
            cached.filter(|cached| is_counted && changes_since(coherent, dir, cached.mark) == Some(0));
        let name = |target: &Target| match target {
            Target::Entry(_, name) | Target::New(_, name) => Some(name.clone()),
            Target::File(_) | Target::Directory(_) => None,
        };
        let before = cached.map(|cached| (cached, effects.targets.iter().filter_map(name).collect()));
        Some(PostOpAttrs { coherent, dir, before })
    }

    /// Whether `client` can get a lease on the attributes. Without one, they are of no use to it.
    pub(crate) fn may_lease_to(&self, client: ClientId) -> bool {
        self.coherent.listeners.has(client)
            && self.coherent.may_be_trusted(client, Leased::Attributes(self.dir))
    }

    /// Call after the request has succeeded. Returns the attributes and the mark for a lease on them, or `None` if
    /// they cannot be read or the directory is changing again.
    pub async fn read(self, ctx: &Ctx) -> Option<(Attr, Mark)> {
        let PostOpAttrs { coherent, dir, before } = self;
        let mark = coherent.mark();
        changes_since(coherent, dir, mark)?;
        let Some(frontend) = coherent.frontend.as_deref() else {
            return Some((vfs::Vfs::getattr(coherent, ctx, GetAttr { file: dir }).await.ok()?.attr, mark));
        };
        coherent.all_are_back(ctx).await.ok()?;
        coherent.inner.break_caching(ctx, dir, CacheUse::Stat).await.ok()?;
        coherent.delegating.look(ctx, dir).await.ok()?;
        let now = Instant::now();
        let (known, names, until) = match before {
            Some((cached, names))
                if now < cached.until && changes_since(coherent, dir, cached.mark) == Some(1) =>
            {
                (cached.parts, names, cached.until)
            }
            _ => (DirectoryParts::default(), Vec::new(), now + LEASE_TTL),
        };
        let created = coherent.known_parts.creates.lock().remove(&dir);
        let (attr, parts) = directory_after_change(frontend, dir, &known, &names, created).await.ok()?;
        if changes_since(coherent, dir, mark) != Some(0) {
            return None;
        }
        if !parts.is_empty() {
            let mut cache = coherent.known_parts.parts.lock();
            if cache.len() >= DIRECTORIES_MAX {
                cache.clear();
            }
            cache.insert(dir, CachedParts { parts, mark, until });
        }
        Some((attr, mark))
    }
}
