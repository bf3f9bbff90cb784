//! The directories on the way to keys. S3 has none, so they come and go with their keys, and one without a key below it
//! is neither listed nor in the way.

use crate::error::{from_fs, name_conflict};
use crate::files::{DIR_MODE, Files};
use crate::object::{LOOKS, is_object};
use crate::records::{ObjectRecord, decode, encode, name, of_object};
use crate::walk::{Found, Walk};
use s3s::{S3ErrorCode, S3Result};
use types::{Attr, Cred, FileId, FileKind, FsError, Mode, Name};
use vfs::{Ctx, LookupParent};

/// The last directory of a path below `top`. Makes the missing ones, and marks them as made for keys.
pub(crate) async fn make_dirs(files: &Files, top: FileId, names: &[Name]) -> S3Result<FileId> {
    'again: for _ in 0..LOOKS {
        let mut dir = top;
        for part in names {
            let (attr, made) = match files.sub(dir, part, DIR_MODE).await {
                Ok(found) => found,
                // A directory on the way went with its last key.
                Err(FsError::Stale) if dir != top => continue 'again,
                Err(error) => return Err(from_fs(error)),
            };
            if attr.kind != FileKind::Directory {
                return Err(name_conflict());
            }
            if made {
                match files
                    .keep_if(attr.file, name(of_object::RECORD), encode(&ObjectRecord::made()), None)
                    .await
                {
                    // Busy: a concurrent PUT has made it an object.
                    Ok(_) | Err(FsError::Busy) => {}
                    Err(FsError::Stale) => continue 'again,
                    Err(error) => return Err(from_fs(error)),
                }
            }
            dir = attr.file;
        }
        return Ok(dir);
    }
    Err(from_fs(FsError::Delay))
}

/// After a delete, removes the empty directories at the end of a path that were made for keys. A directory that another
/// protocol has made stays, and is marked so that it does not turn up as a new key. So does one whose permissions would
/// be lost.
pub(crate) async fn prune_made(files: &Files, top: FileId, names: &[Name]) -> S3Result<()> {
    let mut way = vec![top];
    for name in names {
        match files.find(way[way.len() - 1], name).await? {
            Some(attr) if attr.kind == FileKind::Directory => way.push(attr.file),
            _ => break,
        }
    }
    // The key is gone whatever happens here, and a directory that stays is not listed, so failures only end the loop.
    for at in (1..way.len()).rev() {
        let Some(kept) = files.kept(way[at]).await.ok().filter(|kept| kept.attr.size == 0) else { break };
        let Some(record) = crate::bucket::find(&kept.values, of_object::RECORD) else {
            let _ =
                files.keep_if(way[at], name(of_object::RECORD), encode(&ObjectRecord::emptied()), None).await;
            break;
        };
        if decode(&record.value) != Some(ObjectRecord::made())
            || (kept.attr.acl.is_none() && DIR_MODE.0 & !kept.attr.mode.0 != 0)
            || has_own_acl(files, &kept.attr).await
            || files.rmdir(way[at - 1], &names[at - 1]).await.is_err()
        {
            break;
        }
    }
    Ok(())
}

/// Whether a directory has another ACL than it would inherit if it were made again. True if that is not known.
async fn has_own_acl(files: &Files, dir: &Attr) -> bool {
    if dir.acl.is_none() {
        return false;
    }
    let root = Ctx::new(Cred::root());
    let parent = match files.vfs.lookup_parent(&root, LookupParent { dir: dir.file }).await {
        Ok(parent) => parent.attr,
        Err(error) => return error != FsError::Stale,
    };
    let new = access::Object { acl: None, mode: DIR_MODE, ..access::Object::from(dir) };
    let inherited = parent.acl.and_then(|acl| access::inherit_permissions(&acl, &new, Mode(0o777)));
    inherited.is_none_or(|it| it.acl != dir.acl || (it.mode.0 ^ dir.mode.0) & 0o777 != 0)
}

fn is_key(found: &Found) -> bool {
    let record = found.entry.value.as_ref().and_then(|value| decode::<ObjectRecord>(&value.value));
    is_object(&found.entry.attr, record.as_ref())
}

/// Whether there is a key below a directory that the user may list.
pub(crate) async fn holds_key(files: &Files, dir: &Attr) -> S3Result<bool> {
    if dir.size == 0 {
        return Ok(false);
    }
    let mut walk = Walk::new(files.clone(), dir.file, Some(name(of_object::RECORD)), b"", 2);
    loop {
        match walk.next().await {
            Ok(Some(found)) if is_key(&found) => return Ok(true),
            Ok(Some(_)) => {}
            Ok(None) => return Ok(false),
            Err(error) if *error.code() == S3ErrorCode::AccessDenied => return Ok(false),
            Err(error) => return Err(error),
        }
    }
}

/// Removes the directory `dir`, which is `name` in `parent`, if it is no key and holds only directories that are none.
/// A directory with its own ACL prevents that.
pub(crate) async fn remove_keyless(files: &Files, parent: FileId, name: &Name, dir: &Attr) -> S3Result<bool> {
    if files.object_of(dir.file).await?.is_some() || has_own_acl(files, dir).await {
        return Ok(false);
    }
    let mut walk = Walk::new(files.clone(), dir.file, None, b"", 100);
    while let Some(found) = walk.next().await? {
        if !found.is_directory() || has_own_acl(files, &found.entry.attr).await {
            return Ok(false);
        }
    }
    if !remove_keyless_below(files, dir.file).await? {
        return Ok(false);
    }
    remove_if_empty(files, parent, name).await
}

/// Empties `top` if it holds only directories that are no keys.
pub(crate) async fn remove_keyless_below(files: &Files, top: FileId) -> S3Result<bool> {
    let mut walk = Walk::new(files.clone(), top, Some(name(of_object::RECORD)), b"", 100);
    while let Some(found) = walk.next().await? {
        if !found.is_directory() || is_key(&found) {
            return Ok(false);
        }
    }
    // The directories from `top` to the walk's position. Each is removed when the walk leaves it.
    let mut open: Vec<Found> = Vec::new();
    walk.seek(b"");
    loop {
        let next = walk.next().await?;
        let is_left = |dir: &mut Found| next.as_ref().is_none_or(|next| !next.path.starts_with(&dir.path));
        while let Some(dir) = open.pop_if(is_left) {
            let parent = open.last().map_or(top, |parent| parent.entry.attr.file);
            if !remove_if_empty(files, parent, &dir.entry.name).await? {
                return Ok(false);
            }
        }
        match next {
            Some(found) if !found.is_directory() || is_key(&found) => return Ok(false),
            Some(found) => open.push(found),
            None => return Ok(true),
        }
    }
}

async fn remove_if_empty(files: &Files, parent: FileId, name: &Name) -> S3Result<bool> {
    match files.rmdir(parent, name).await {
        Ok(()) | Err(FsError::NotFound | FsError::Stale) => Ok(true),
        Err(FsError::NotEmpty | FsError::ShareConflict) => Ok(false),
        Err(error) => Err(from_fs(error)),
    }
}
