//! Finding an entry, ignoring case.

use crate::Frontend;
use map::OrderedMap;
use namespace::queries::{directory, inode};
use types::{FileId, FsError};
use vfs::{Ctx, LookupFolded, LookupFoldedReply, LookupPath, LookupPathReply};

pub(crate) async fn lookup_path(
    fe: &Frontend,
    ctx: &Ctx,
    request: LookupPath,
) -> Result<LookupPathReply, FsError> {
    request.run(fe, ctx, &|dir| fe.holds.foreign(dir).is_some()).await
}

pub(crate) async fn lookup_folded(
    fe: &Frontend,
    ctx: &Ctx,
    request: LookupFolded,
) -> Result<LookupFoldedReply, FsError> {
    if let Some((name, attr)) = fe.snapshots().lookup_snapshots(ctx, request.dir, &request.name, true).await?
    {
        return Ok(LookupFoldedReply { name, attr });
    }
    if let Some((name, attr)) = fe.recycle_bins().lookup(ctx, request.dir, &request.name, true).await? {
        return Ok(LookupFoldedReply { name, attr });
    }
    fe.read_stable(|| async {
        let query =
            |map: &dyn OrderedMap| directory::lookup_folded(map, &ctx.cred, request.dir, &request.name);
        let (name, ino, inode) = fe.query_across(query).await?;
        let file = FileId { ino, ..request.dir };
        Ok(LookupFoldedReply { name, attr: fe.with_dirty_data(inode::attr_of(file, &inode)) })
    })
    .await
}
