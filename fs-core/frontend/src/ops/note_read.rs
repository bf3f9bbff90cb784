//! Setting the access time after a read.

use crate::Frontend;
use namespace::Action;
use types::FsError;
use vfs::{Ctx, NoteRead};

pub(crate) async fn note_read(fe: &Frontend, ctx: &Ctx, NoteRead { file }: NoteRead) -> Result<(), FsError> {
    // Repeating it does no harm, so no reply is stored.
    fe.propose_as(ctx.cred.clone(), file.fs, Action::NoteRead { ino: file.ino }).await.map(drop)
}
