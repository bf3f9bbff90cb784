//! Listing a directory.

use crate::Frontend;
use map::OrderedMap;
use namespace::queries::directory::{self, Listed};
use namespace::queries::inode::attr_of;
use std::time::Duration;
use types::limits::READDIR_ENTRIES_MAX;
use types::{Attr, FileId, FsError, Name};
use vfs::{Ctx, DirEntry, ReadDir, ReadDirReply};

pub(crate) async fn readdir(fe: &Frontend, ctx: &Ctx, request: ReadDir) -> Result<ReadDirReply, FsError> {
    if request.dir.fs.listed().is_some() {
        return Box::pin(fe.snapshots().readdir_snapshots(ctx, request)).await;
    }
    let limit = (request.limit as usize).clamp(1, READDIR_ENTRIES_MAX);
    let mut after = request.after;
    loop {
        let near = |holder, ino| request.attrs && fe.share_shard(holder, ino);
        let list = || async {
            let look = |map: &dyn OrderedMap| {
                let first = directory::list(map, &ctx.cred, request.dir, after, limit, near);
                // After damage the inodes are read one by one, so that each costs only its own attributes.
                fe.undecodable.retry(first, map, |map| {
                    directory::list(map, &ctx.cred, request.dir, after, limit, |_, _| false)
                })
            };
            let (mut listed, end) = fe.query_page(look).await?;
            for entry in &mut listed {
                entry.attr = entry.attr.take().map(|attr| fe.with_dirty_data(attr));
            }
            Ok((listed, end))
        };
        let (listed, end) = fe.read_stable(list).await?;
        after = listed.last().map_or(after, |last| last.cookie);
        let entries = with_attributes(fe, request.dir, listed, request.attrs).await?;
        // A page whose entries have all been removed meanwhile must not look like the end.
        if end || !entries.is_empty() {
            return Ok(ReadDirReply { entries, end });
        }
    }
}

/// Adds the attributes of entries whose inodes are in another shard than the directory. A name that has been
/// removed since is left out; one that has been replaced gives the new file. An undecodable inode has none.
async fn with_attributes(
    fe: &Frontend,
    dir: FileId,
    listed: Vec<Listed>,
    attrs: bool,
) -> Result<Vec<DirEntry>, FsError> {
    let mut entries = Vec::with_capacity(listed.len());
    for Listed { cookie, name, file, kind, attr, .. } in listed {
        let attr = match attr {
            None if attrs => match far_attributes(fe, file).await {
                Err(FsError::Stale) => match named_now(fe, dir, &name).await? {
                    Some(attr) => Some(attr),
                    None => continue,
                },
                Err(FsError::Io) => super::list::confirm_damage(fe, file, None).await.map(|()| None)?,
                found => Some(found?),
            },
            attr => attr,
        };
        let (file, kind) = attr.as_ref().map_or((file, kind), |attr| (attr.file, attr.kind));
        entries.push(DirEntry { cookie, name, file, kind, attr, trust: Duration::ZERO });
    }
    Ok(entries)
}

/// The attributes of the file that `name` resolves to now, for a caller that may list the directory.
async fn named_now(fe: &Frontend, dir: FileId, name: &Name) -> Result<Option<Attr>, FsError> {
    let look = || async {
        let found = fe.query_across(|map| directory::named(map, dir, name)).await?;
        Ok(found.map(|(ino, inode)| fe.with_dirty_data(attr_of(FileId { fs: dir.fs, ino }, &inode))))
    };
    fe.read_stable(look).await
}

async fn far_attributes(fe: &Frontend, file: FileId) -> Result<Attr, FsError> {
    fe.read_stable(|| async { Ok(fe.with_dirty_data(attr_of(file, &fe.stored_inode_of(file).await?))) }).await
}
