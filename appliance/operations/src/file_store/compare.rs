//! Proves that a file is an intact copy of another, so that a restore need not write it again.
//!
//! Any user can give a file the size and times of another, so the data are compared too. They are read only if all
//! else is equal.

use super::transfer::OpenFile;
use bytes::Bytes;
use heads::file_path::root;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{Attr, FileId, Flags, FsError, Name, XattrName};
use vfs::{FsResult, GetSystem, GetXattr, ListStreams, ListXattr, SeekWhat, Vfs};

/// Whether the regular file `copy` has all that a copy of `source` gets, apart from the access time.
pub(super) async fn is_intact_copy(vfs: &Arc<dyn Vfs>, source: &Attr, copy: &Attr) -> FsResult<bool> {
    if !has_same_attributes(source, copy) {
        return Ok(false);
    }
    let (source, copy) = (source.file, copy.file);
    if xattrs(&**vfs, source).await? != xattrs(&**vfs, copy).await?
        || system_values(&**vfs, source).await? != system_values(&**vfs, copy).await?
    {
        return Ok(false);
    }
    let (source_streams, copy_streams) = (streams(&**vfs, source).await?, streams(&**vfs, copy).await?);
    if source_streams.len() != copy_streams.len() {
        return Ok(false);
    }
    for (name, stream) in source_streams {
        let Some(&other) = copy_streams.get(&name) else { return Ok(false) };
        if !has_same_data(vfs, stream, other).await? {
            return Ok(false);
        }
    }
    has_same_data(vfs, source, copy).await
}

fn has_same_attributes(source: &Attr, copy: &Attr) -> bool {
    let plain =
        |it: &Attr| (it.size, it.mtime, it.btime, it.uid, it.gid, it.mode, it.flags.0 & Flags::SETTABLE.0);
    plain(source) == plain(copy) && source.acl == copy.acl
}

async fn xattrs(vfs: &dyn Vfs, file: FileId) -> FsResult<BTreeMap<XattrName, Bytes>> {
    let (ctx, mut values) = (root(), BTreeMap::new());
    for name in vfs.listxattr(&ctx, ListXattr { file }).await?.names {
        let value = vfs.getxattr(&ctx, GetXattr { file, name: name.clone() }).await?.value;
        values.insert(name, value);
    }
    Ok(values)
}

/// The system attributes that a copy gets, each with whether it describes the present content.
async fn system_values(vfs: &dyn Vfs, file: FileId) -> FsResult<BTreeMap<Name, (Bytes, bool)>> {
    let mut values = BTreeMap::new();
    for (name, stored) in vfs.getsystem(&root(), GetSystem { file }).await?.values {
        if let Some(value) = heads::attribute_of_copy(&name, stored.value) {
            values.insert(name, (value, stored.fresh));
        }
    }
    Ok(values)
}

async fn streams(vfs: &dyn Vfs, file: FileId) -> FsResult<BTreeMap<Name, FileId>> {
    match vfs.list_streams(&root(), ListStreams { file, only: None }).await {
        // A cluster at version 1 has no streams.
        Err(FsError::NotSupported) => Ok(BTreeMap::new()),
        streams => Ok(streams?.into_iter().map(|it| (it.name, it.attr.file)).collect()),
    }
}

/// Skips the holes that both files have.
async fn has_same_data(vfs: &Arc<dyn Vfs>, source: FileId, copy: FileId) -> FsResult<bool> {
    let source = OpenFile::existing(vfs.clone(), source, false).await?;
    let copy = OpenFile::existing(vfs.clone(), copy, false).await?;
    let (size, mut offset) = (source.attr.size, 0);
    if copy.attr.size != size {
        return Ok(false);
    }
    while offset < size {
        offset = source.seek(offset, SeekWhat::Data).await?.min(copy.seek(offset, SeekWhat::Data).await?);
        if offset == size {
            break;
        }
        let (expected, found) = (source.read(offset, size).await?, copy.read(offset, size).await?);
        let length = expected.len().min(found.len());
        if length == 0 || expected[..length] != found[..length] {
            return Ok(false);
        }
        offset += length as u64;
    }
    Ok(true)
}
