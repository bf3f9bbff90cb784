//! Removing a name only while it leads to a known inode.

use crate::desk::{Desk, must, name, refused};
use types::FsError;
use vfs::RemoveIf;

pub(crate) async fn run(desk: &Desk<'_>) {
    let remove =
        |text, file| desk.vfs.remove_if(&desk.ctx, RemoveIf { dir: desk.dir, name: name(text), file });
    let (old, new) = (desk.file("a").await, desk.file("b").await);
    must("rename", desk.rename("b", "a").await);
    refused("removal of a replaced file", remove("a", old).await, FsError::NotFound);
    assert_eq!(must("lookup of the replacement", desk.lookup("a").await).file, new);
    must("removal of the file", remove("a", new).await);
    refused("lookup after the removal", desk.lookup("a").await, FsError::NotFound);
    refused("removal of a missing name", remove("a", new).await, FsError::NotFound);

    let directory = must("mkdir", desk.mkdir("d", 0o755).await).file;
    desk.at(directory).file("inside").await;
    refused("removal of a full directory", remove("d", directory).await, FsError::NotEmpty);
    must("unlink", desk.at(directory).unlink("inside").await);
    must("removal of the directory", remove("d", directory).await);
    refused("lookup of the directory", desk.lookup("d").await, FsError::NotFound);
}
