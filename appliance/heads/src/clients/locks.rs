//! `plexus explain locks`: the holders of a file as the owner knows them, with their clients.

use super::{ClientDirectory, Listed, Question};
use admin::{ControlError, ErrorKind, FileLocks, HolderReport};
use types::{Cred, FileId, FsError, Name};
use vfs::{
    ClientId, Ctx, Filesystem, FsResult, HeldDelegation, HeldLock, HeldOpen, ListHolders, LockKind,
    LockSpace, Lookup, Rights, Vfs,
};

/// `path` begins with the name of the filesystem.
pub(crate) async fn file_locks(
    files: &dyn Vfs,
    directory: &ClientDirectory,
    path: &str,
) -> Result<FileLocks, ControlError> {
    let failed = |error| match error {
        FsError::NotFound | FsError::NotDirectory | FsError::Invalid => {
            ControlError::new(ErrorKind::NotFound, format!("there is no file {path:?}; give FILESYSTEM/PATH"))
        }
        error => ControlError::new(ErrorKind::Failed, format!("cannot look up {path:?}: {error}")),
    };
    // The lookups of any other client would break the lease that is to be shown.
    let ctx = Ctx { client: ClientId::LOCAL_SMB, ..Ctx::new(Cred::root()) };
    let file = resolve(files, &ctx, path).await.map_err(failed)?;
    let held = files.list_holders(&ctx, ListHolders { file }).await.map_err(failed)?;
    let listed = directory.ask_all(Question::List(Some(file))).await.0.listed;
    let holder = |client: ClientId, handle: Option<u64>, kind: &str, mode: &str| {
        let is_it =
            |it: &&Listed| handle.map_or(it.client == Some(client), |handle| it.handles.contains(&handle));
        let (kind, mode) = (kind.to_owned(), mode.to_owned());
        let client = listed.iter().find(is_it).map(|it| it.report.clone());
        HolderReport { kind, mode, denies: Vec::new(), offset: None, length: None, client }
    };
    let mut holders = Vec::new();
    for HeldOpen { client, handle, mode, cache } in held.opens {
        let access =
            if mode.access == Rights::NONE { "attributes".to_owned() } else { words(mode.access).join(",") };
        holders.push(HolderReport { denies: words(mode.deny), ..holder(client, handle, "open", &access) });
        if let Some((state, is_oplock)) = cache {
            let mode = format!("{}{}", state.caching, if state.is_breaking { " (breaking)" } else { "" });
            holders.push(holder(client, handle, if is_oplock { "oplock" } else { "lease" }, &mode));
        }
    }
    holders.extend(held.delegations.into_iter().map(|(client, kind)| match kind {
        HeldDelegation::Read => holder(client, None, "delegation", "read"),
        HeldDelegation::Write => holder(client, None, "delegation", "write"),
        HeldDelegation::WriteBehind => holder(client, None, "write-behind", "write"),
    }));
    for HeldLock { owner, space, range, kind } in held.locks {
        let mode = if kind == LockKind::Exclusive { "exclusive" } else { "shared" };
        let lock = match space {
            None => holder(owner.client, Some(owner.owner), "lock", mode),
            Some(LockSpace::Range) => holder(owner.client, None, "fcntl", mode),
            Some(LockSpace::Flock) => holder(owner.client, None, "flock", mode),
        };
        let length = (range.end != u64::MAX).then(|| range.len());
        holders.push(HolderReport { offset: Some(range.offset), length, ..lock });
    }
    Ok(FileLocks { holders, waiting: held.waiting, delete_pending: held.is_delete_pending })
}

async fn resolve(files: &dyn Vfs, ctx: &Ctx, path: &str) -> FsResult<FileId> {
    let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();
    let (filesystem, names) = names.split_first().ok_or(FsError::Invalid)?;
    let mut file = files.filesystem(ctx, Filesystem { name: (*filesystem).to_owned() }).await?.root;
    for name in names {
        let name = Name::new((*name).to_owned()).map_err(|_| FsError::Invalid)?;
        file = files.lookup(ctx, Lookup { dir: file, name }).await?.attr.file;
    }
    Ok(file)
}

fn words(rights: Rights) -> Vec<String> {
    let all = [(rights.read, "read"), (rights.write, "write"), (rights.delete, "delete")];
    all.into_iter().filter(|(has, _)| *has).map(|(_, word)| word.to_owned()).collect()
}
