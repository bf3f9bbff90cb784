//! Setting the access time after a read.

use crate::Frontend;
use namespace::Action;
use types::{Feature, FileKind, FsError, Time};
use vfs::{Ctx, NoteRead};

pub(crate) async fn note_read(fe: &Frontend, ctx: &Ctx, NoteRead { file }: NoteRead) -> Result<(), FsError> {
    let attr = fe.attr(file).await?;
    let action = if attr.kind == FileKind::Directory {
        fe.require(Feature::DirectoryAccessTimes)?;
        if fe.clock.now() < (Time { seconds: attr.atime.seconds.saturating_add(1), ..attr.atime }) {
            return Ok(());
        }
        Action::NoteListed { ino: file.ino }
    } else {
        Action::NoteRead { ino: file.ino }
    };
    // Repeating it does no harm, so no reply is stored.
    fe.propose_as(ctx.cred.clone(), file.fs, action).await.map(drop)
}
