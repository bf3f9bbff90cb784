//! Closing files.

use crate::Frontend;
use crate::inode::opens::Role;
use types::{FileId, FsError};
use vfs::{Close, Ctx, OpenId};

pub(crate) async fn close(fe: &Frontend, _: &Ctx, request: Close) -> Result<(), FsError> {
    close_open(fe, request.open).await
}

/// Closes an open. An orphan is deleted on its last close.
pub(crate) async fn close_open(fe: &Frontend, open: OpenId) -> Result<(), FsError> {
    let opened = fe.opens.remove(open)?;
    fe.locks.close(opened.file, open);
    if opened.role != Role::MetadataHandle {
        release_inode(fe, opened.file).await;
    }
    Ok(())
}

/// One open fewer holds the inode.
pub(super) async fn release_inode(fe: &Frontend, file: FileId) {
    let active = fe.inodes.get(file);
    let gone = {
        let mut state = active.state.lock();
        debug_assert!(state.opens > 0, "an open is counted before it can be closed");
        state.opens = state.opens.saturating_sub(1);
        state.opens == 0 && state.orphan
    };
    if gone {
        fe.maintenance().drop_orphan(&active).await;
    }
}
