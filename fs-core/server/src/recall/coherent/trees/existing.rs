//! Trees in existing directories, which are granted only to a mount that uses the directory alone.

use crate::recall::coherent::Coherent;
use parking_lot::Mutex;
use rpc::tree::{ENTRIES_MAX, RootNames, may_be_root};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;
use types::{AccessMask, Cookie, FileId, FileKind, FsError, InodeId, Leased};
use vfs::{Access, AccessReply, ClientId, Ctx, FsResult, ReadDir};

/// How long a directory counts as shared after another client has used it.
const SHARED_FOR: Duration = Duration::from_secs(10);
const DIRECTORIES_MAX: usize = 1 << 14;

/// The recent users of the directories that mounts have asked for.
#[derive(Default)]
pub(crate) struct Users(Mutex<HashMap<FileId, LastUse>>);

struct LastUse {
    client: ClientId,
    at: Instant,
    /// The last use by any other client.
    other: Option<Instant>,
}

impl Users {
    /// Records that `client` reads or changes the entries of `dir`.
    pub(crate) fn note(&self, client: ClientId, dir: FileId) {
        if let Some(last) = self.0.lock().get_mut(&dir) {
            let other = if last.client == client { last.other } else { Some(last.at) };
            *last = LastUse { client, at: Instant::now(), other };
        }
    }

    /// Whether no other client is known to use `dir`. Its users are recorded from now on.
    fn is_alone(&self, client: ClientId, dir: FileId) -> bool {
        self.note(client, dir);
        let mut all = self.0.lock();
        if all.len() >= DIRECTORIES_MAX {
            all.clear();
        }
        let last = all.entry(dir).or_insert(LastUse { client, at: Instant::now(), other: None });
        last.other.is_none_or(|at| at.elapsed() >= SHARED_FOR)
    }
}

/// Refuses what is known to fail, before other clients are disturbed.
pub(super) async fn admit(this: &Coherent, ctx: &Ctx, root: FileId) -> FsResult<()> {
    if !this.frontend()?.buffers_in_existing() {
        return Err(FsError::NotSupported);
    }
    // All clients pass through the root of a filesystem, and its subdirectories must spread over the shards.
    if root.ino == InodeId::ROOT || !this.trees.users.is_alone(ctx.client, root) {
        return Err(FsError::Busy);
    }
    // Another mount may have yet to replay its batches in this directory.
    this.all_are_back(ctx).await?;
    let access = Access { file: root, mask: AccessMask::ALL };
    // No program has asked for this, so it gets no audit record.
    let unaudited = Ctx { origin: None, request: None, ..ctx.clone() };
    let AccessReply { granted, attr } = this.inner.access(&unaudited, access).await?;
    let is_fit = granted == AccessMask::ALL && attr.kind == FileKind::Directory && may_be_root(&attr);
    if is_fit { Ok(()) } else { Err(FsError::Busy) }
}

/// Reserves inode numbers and reads the names. Call while the delegation keeps other clients from changing them.
pub(super) async fn reserve(this: &Coherent, ctx: &Ctx, root: FileId) -> FsResult<(Vec<FileId>, RootNames)> {
    // This waits for the leases of the previous run, which no table has.
    drop(this.change(ctx.client, vec![Leased::Attributes(root)], &[]).await);
    let (numbers, entry) = frontend::reserve_in_existing(this.frontend()?, ctx, root).await?;
    let listing = ReadDir { dir: root, after: Cookie::START, limit: ENTRIES_MAX, attrs: false };
    // The mount learns the names, so an audit entry for listings applies.
    let listed = this.inner.readdir(&Ctx { request: None, ..ctx.clone() }, listing).await?;
    let entries = listed.entries.into_iter().map(|entry| (entry.name, entry.file)).collect();
    Ok((numbers, RootNames { entry: Some(entry), entries }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_directory_is_shared_for_as_long_as_two_clients_use_it() {
        let (users, dir) = (Users::default(), FileId::root(types::FsId(1)));
        assert!(users.is_alone(ClientId(1), dir));
        for _ in 0..5 {
            users.note(ClientId(2), dir);
            tokio::time::advance(SHARED_FOR / 2).await;
            assert!(!users.is_alone(ClientId(1), dir) && !users.is_alone(ClientId(2), dir));
        }
        tokio::time::advance(SHARED_FOR).await;
        assert!(users.is_alone(ClientId(1), dir));
    }
}
