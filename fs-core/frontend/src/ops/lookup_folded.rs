//! Finding an entry, ignoring case.

use crate::Frontend;
use map::OrderedMap;
use namespace::queries::{directory, inode};
use types::{FileId, FsError};
use vfs::{Ctx, LookupFolded, LookupFoldedReply};

pub(crate) async fn lookup_folded(
    fe: &Frontend,
    ctx: &Ctx,
    request: LookupFolded,
) -> Result<LookupFoldedReply, FsError> {
    if let Some((name, attr)) = fe.lookup_snapshots(ctx, request.dir, &request.name, true).await? {
        return Ok(LookupFoldedReply { name, attr });
    }
    fe.steady(|| async {
        let query =
            |map: &dyn OrderedMap| directory::lookup_folded(map, &ctx.cred, request.dir, &request.name);
        let (name, ino, inode) = fe.look_far(query).await?;
        let file = FileId { ino, ..request.dir };
        Ok(LookupFoldedReply { name, attr: fe.laid_over(inode::attr_of(file, &inode)) })
    })
    .await
}
