//! TREE_CONNECT (MS-SMB2 3.3.5.7).

use crate::attrs::READ_ONLY_ACCESS;
use crate::call::{Created, Reply};
use crate::server::Server;
use crate::session::Session;
use crate::tree::{Disk, Tree};
use serve::Share;
use smb_wire::flags::access;
use smb_wire::reply::{self, ShareType};
use smb_wire::{SmbResult, Status};
use types::{Cred, FileId, FileKind, FsError, Name};
use vfs::{Filesystem, FsResult, Lookup, Vfs};

/// `path` is `\\server\share`.
pub(super) async fn tree_connect<V: Vfs>(
    server: &Server<V>,
    session: &Session,
    path: &str,
) -> SmbResult<Reply> {
    let (_, name) =
        path.strip_prefix(r"\\").and_then(|rest| rest.split_once('\\')).ok_or(Status::INVALID_PARAMETER)?;
    let (disk, body) = if name.eq_ignore_ascii_case("IPC$") {
        (None, reply::tree_connect(ShareType::Pipe, access::FILE_ALL))
    } else {
        let share = server.config.shares.get(name).ok_or(Status::BAD_NETWORK_NAME)?;
        let root = root(server, &share).await.map_err(|error| {
            tracing::warn!(share = share.name, path = share.path, %error, "the share's directory cannot be opened");
            Status::BAD_NETWORK_NAME
        })?;
        let rights = if share.read_only { READ_ONLY_ACCESS } else { access::FILE_ALL };
        (Some(Disk { share, root }), reply::tree_connect(ShareType::Disk, rights))
    };
    // 0 and all ones are reserved.
    let id = (server.next_id() % u64::from(u32::MAX - 1)) as u32 + 1;
    session.add_tree(id, Tree::new(disk))?;
    Ok(Reply::ok(body).creating(Created::Tree(id)))
}

/// Users need no rights on the directories above the share.
async fn root<V: Vfs>(server: &Server<V>, share: &Share) -> FsResult<FileId> {
    let (vfs, ctx) = (&*server.vfs, server.ctx(Cred::root()));
    let mut dir = vfs.filesystem(&ctx, Filesystem { name: share.filesystem.clone() }).await?.root;
    for component in share.path.split('/').filter(|component| !component.is_empty()) {
        let name = Name::new(component.to_owned()).map_err(|_| FsError::Invalid)?;
        let attr = vfs.lookup(&ctx, Lookup { dir, name }).await?.attr;
        if attr.kind != FileKind::Directory {
            return Err(FsError::NotDirectory);
        }
        dir = attr.file;
    }
    Ok(dir)
}
