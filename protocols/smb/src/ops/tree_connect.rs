//! TREE_CONNECT (MS-SMB2 3.3.5.7).

use super::Scope;
use crate::attrs::READ_ONLY_ACCESS;
use crate::call::{Created, Reply};
use crate::server::Server;
use crate::session::Session;
use crate::tree::{Disk, Tree};
use serve::Share;
use smb_wire::flags::access;
use smb_wire::negotiate::Dialect;
use smb_wire::reply::{self, ShareType};
use smb_wire::{SmbResult, Status};
use types::{Cred, FileId, FileKind, FsError, Name};
use vfs::{Filesystem, FsResult, Lookup};

/// A capability of a share (MS-SMB2 2.2.10).
const CONTINUOUS_AVAILABILITY: u32 = 0x10;

/// `path` is `\\server\share`.
pub(super) async fn tree_connect(
    scope: &Scope<'_>,
    session: &Session,
    cred: &Cred,
    path: &str,
) -> SmbResult<Reply> {
    let (server, peer) = (scope.server, scope.connection.peer);
    let (_, name) =
        path.strip_prefix(r"\\").and_then(|rest| rest.split_once('\\')).ok_or(Status::INVALID_PARAMETER)?;
    let (tree, body) = if name.eq_ignore_ascii_case("IPC$") {
        (Tree::pipes(&session.user), reply::tree_connect(ShareType::Pipe, 0, 0, access::FILE_ALL))
    } else {
        let share = server.config.shares.get(name).ok_or(Status::BAD_NETWORK_NAME)?;
        let refuse = |reason: &str| {
            tracing::warn!(%peer, user = session.user, share = share.name, "SMB share refused: {reason}");
            crate::audit::connect_refused(server.vfs.tenant(), peer, &session.user, &share, reason);
            Err(Status::ACCESS_DENIED)
        };
        if !server.config.admits(&share, &session.user, cred, peer.ip()).await {
            return refuse("it does not admit this user from this address");
        }
        let can_encrypt = scope.connection.negotiated.get().is_some_and(|it| it.suite.cipher.is_some());
        if share.options.require_encryption && !can_encrypt {
            return refuse("it requires encryption and the client offers none");
        }
        let root = root(server, &share).await.map_err(|error| {
            tracing::warn!(share = share.name, path = share.path, %error, "the share's directory cannot be opened");
            Status::BAD_NETWORK_NAME
        })?;
        let rights = if share.read_only { READ_ONLY_ACCESS } else { access::FILE_ALL };
        let is_continuous =
            share.options.continuously_available && scope.connection.dialect() >= Dialect::Smb300;
        let capabilities = if is_continuous { CONTINUOUS_AVAILABILITY } else { 0 };
        let body = reply::tree_connect(ShareType::Disk, flags(&share), capabilities, rights);
        (Tree::new(Some(Disk { share, root })), body)
    };
    // 0 and all ones are reserved.
    let id = (server.next_id() % u64::from(u32::MAX - 1)) as u32 + 1;
    session.add_tree(id, tree)?;
    Ok(Reply::ok(body).creating(Created::Tree(id)))
}

/// ShareFlags (MS-SMB2 2.2.10).
fn flags(share: &Share) -> u32 {
    const ACCESS_BASED_DIRECTORY_ENUM: u32 = 0x800;
    const ENCRYPT_DATA: u32 = 0x8000;
    (u32::from(share.options.access_based_enumeration) * ACCESS_BASED_DIRECTORY_ENUM)
        | (u32::from(share.options.require_encryption) * ENCRYPT_DATA)
}

/// Checks a request against the options of its share. The user's groups and, with several channels, the address may
/// differ from those at TREE_CONNECT.
pub(super) async fn check_request(
    scope: &Scope<'_>,
    session: &Session,
    cred: &Cred,
    tree: &Tree,
) -> SmbResult<()> {
    let Some(Disk { share, .. }) = &tree.disk else { return Ok(()) };
    let is_admitted =
        scope.server.config.admits(share, &session.user, cred, scope.connection.peer.ip()).await;
    if is_admitted && (scope.is_encrypted || !share.options.require_encryption) {
        Ok(())
    } else {
        Err(Status::ACCESS_DENIED)
    }
}

/// Users need no rights on the directories above the share.
async fn root(server: &Server, share: &Share) -> FsResult<FileId> {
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
