//! Listing a directory in the order of names.

use crate::Frontend;
use map::OrderedMap;
use namespace::queries::directory;
use namespace::queries::inode::attr_of;
use namespace::queries::system::{self, From, Named, PAGE_VALUE_BYTES};
use namespace::records::{Inode, SystemValue};
use namespace::undecodable::is_inconsistent;
use types::limits::READDIR_ENTRIES_MAX;
use types::{FileId, FsError, InodeId, Name};
use vfs::{Ctx, List, ListEntry, ListReply};

/// How often a name may be replaced while it is listed.
const LOOKS_MAX: u32 = 100;

pub(crate) async fn list(fe: &Frontend, ctx: &Ctx, request: List) -> Result<ListReply, FsError> {
    let limit = (request.limit as usize).clamp(1, READDIR_ENTRIES_MAX);
    let near = |holder, ino| fe.share_shard(holder, ino);
    let (mut from, mut past) = (request.from.to_vec(), request.past);
    loop {
        let look = || async {
            let at = From { from: &from, past, limit };
            let value = request.value.as_ref();
            let look = |map: &dyn OrderedMap| {
                let first = system::list(map, &ctx.cred, request.dir, at, value, near);
                // After damage the inodes are read one by one, so that each costs only its own entry.
                fe.undecodable.retry(first, map, |map| {
                    system::list(map, &ctx.cred, request.dir, at, value, |_, _| false)
                })
            };
            let (named, end) = fe.query_page(look).await?;
            let next = named.last().map(|last| last.listed().collect());
            let entries: Vec<Result<ListEntry, (Name, FileId)>> = named
                .into_iter()
                .map(|Named { name, file, found, .. }| match found {
                    Some(found) => Ok(fe.listed(name, file, found)),
                    None => Err((name, file)),
                })
                .collect();
            Ok((entries, next, end))
        };
        let (listed, next, end) = fe.read_stable(look).await?;
        let mut entries = Vec::with_capacity(listed.len());
        let mut value_bytes = 0;
        for entry in listed {
            if value_bytes >= PAGE_VALUE_BYTES {
                return Ok(ListReply { entries, end: false });
            }
            let entry = match entry {
                Ok(entry) => Some(entry),
                Err(named) => fe.read_remote_entry(request.dir, named, request.value.as_ref()).await?,
            };
            value_bytes +=
                entry.iter().flat_map(|entry| &entry.value).map(|it| it.value.len()).sum::<usize>();
            entries.extend(entry);
        }
        // A page whose entries have all been removed meanwhile must not look like the end.
        match next {
            Some(next) if !end && entries.is_empty() => (from, past) = (next, true),
            _ => return Ok(ListReply { entries, end }),
        }
    }
}

/// Fails with [`FsError::Io`] unless the inode, or its system attribute `value`, is undecodable.
pub(super) async fn confirm_damage(fe: &Frontend, file: FileId, value: Option<&Name>) -> Result<(), FsError> {
    let look = |map: &dyn OrderedMap| {
        let found = system::of(map, file, value);
        if is_inconsistent(&found) { Ok(true) } else { found.map(|_| false) }
    };
    if fe.unlocked(|| fe.query_across(look)).await? { Ok(()) } else { Err(FsError::Io) }
}

impl Frontend {
    pub(super) fn share_shard(&self, one: InodeId, other: InodeId) -> bool {
        self.shards.shard_of(one.slot()) == self.shards.shard_of(other.slot())
    }

    fn listed(&self, name: Name, file: FileId, (inode, value): (Inode, Option<SystemValue>)) -> ListEntry {
        let attr = self.with_dirty_data(attr_of(file, &inode));
        let value = value.map(|value| seen_value(value, attr.content));
        ListEntry { name, attr, value }
    }

    /// Reads an entry whose inode is in another shard. Returns `None` if the name has been removed since or the
    /// inode is undecodable, and the new file if it has been replaced.
    async fn read_remote_entry(
        &self,
        dir: FileId,
        (name, mut file): (Name, FileId),
        value: Option<&Name>,
    ) -> Result<Option<ListEntry>, FsError> {
        for _ in 0..LOOKS_MAX {
            let look = || async {
                let found = self.query_across(|map| system::of(map, file, value)).await?;
                Ok(self.listed(name.clone(), file, found))
            };
            match self.read_stable(look).await {
                Err(FsError::Stale) => {}
                Err(FsError::Io) => return confirm_damage(self, file, value).await.map(|()| None),
                found => return found.map(Some),
            }
            let now = self.unlocked(|| self.query_across(|map| directory::named(map, dir, &name))).await?;
            match now {
                Some((ino, _)) => file = FileId { ino, ..dir },
                None => return Ok(None),
            }
        }
        Err(FsError::Delay)
    }
}

/// Converts a system value to the type of the VFS interface, for a file whose content version is `content`.
pub(crate) fn seen_value(value: SystemValue, content: u64) -> vfs::SystemValue {
    vfs::SystemValue { fresh: value.content == content, value: value.value }
}
