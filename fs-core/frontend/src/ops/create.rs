//! Creating directories, symbolic links and nodes.

use crate::Frontend;
use crate::propose::unexpected;
use namespace::{Action, Create, Exists, NodeSpec, Reply};
use types::{FileId, FsError, Mode};
use vfs::{CreateReply, Ctx, DirChange, Mkdir, Mknod, NodeKind, Symlink};

/// Slots per shard that new directories near the root share. Fewer slots let concurrently written files share
/// stripes more often; more slots let a shard hand over more of its load.
const SLOTS_OF_SHARD: usize = 16;

pub(crate) async fn mkdir(fe: &Frontend, ctx: &Ctx, request: Mkdir) -> Result<CreateReply, FsError> {
    let Mkdir { dir, name, mode, set } = request;
    // A cluster has at most 4,096 shards.
    let slots = (fe.shards.count() * SLOTS_OF_SHARD).next_power_of_two() as u32;
    let node = NodeSpec::DirectoryAmong(slots);
    make(fe, ctx, dir, Create { dir: dir.ino, name, node, mode, set, exists: Exists::Fail, verifier: None })
        .await
}

pub(crate) async fn symlink(fe: &Frontend, ctx: &Ctx, request: Symlink) -> Result<CreateReply, FsError> {
    let Symlink { dir, name, target, set } = request;
    let node = NodeSpec::Symlink(target);
    make(
        fe,
        ctx,
        dir,
        Create { dir: dir.ino, name, node, mode: Mode(0o777), set, exists: Exists::Fail, verifier: None },
    )
    .await
}

pub(crate) async fn mknod(fe: &Frontend, ctx: &Ctx, request: Mknod) -> Result<CreateReply, FsError> {
    let Mknod { dir, name, kind, mode, set } = request;
    let node = match kind {
        NodeKind::File => NodeSpec::File,
        NodeKind::Fifo => NodeSpec::Fifo,
        NodeKind::Socket => NodeSpec::Socket,
        NodeKind::CharDevice(device) => NodeSpec::CharDevice(device),
        NodeKind::BlockDevice(device) => NodeSpec::BlockDevice(device),
    };
    make(fe, ctx, dir, Create { dir: dir.ino, name, node, mode, set, exists: Exists::Fail, verifier: None })
        .await
}

async fn make(fe: &Frontend, ctx: &Ctx, dir: FileId, create: Create) -> Result<CreateReply, FsError> {
    match fe.propose(ctx, dir.fs, || Ok(Action::Create(create.clone()))).await? {
        Reply::Created { attr, dir, .. } => Ok(CreateReply { attr, dir: change(dir) }),
        reply => Err(unexpected(&reply)),
    }
}

/// Converts a directory's change to the type of the VFS interface.
pub(crate) fn change(change: namespace::DirChange) -> DirChange {
    DirChange { before: change.before, after: change.after, atomic: !change.with_others }
}
