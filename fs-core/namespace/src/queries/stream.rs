//! The named streams of an inode.

use super::{Answer, reader};
use crate::fold::fold;
use crate::inodes::Reader;
use crate::keys;
use crate::records::{Inode, Record};
use map::{MapError, OrderedMap};
use serde::{Deserialize, Serialize};
use types::{FileId, InodeId, Name};

/// Streams of one inode.
pub const STREAMS_MAX: usize = 256;

/// The record of a named stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// The hidden file that holds its data.
    pub ino: InodeId,
}

impl Record for Stream {}

/// The streams of `file` and their hidden files, in the order of names; with `only`, the one of that name in any case.
///
/// # Errors
/// [`types::FsError::Stale`].
pub fn list(map: &dyn OrderedMap, file: FileId, only: Option<&Name>) -> Answer<Vec<(Name, FileId, Inode)>> {
    let read = reader(map, file.fs);
    if read.inode(file.ino)?.xattrs == 0 {
        return Ok(Vec::new());
    }
    let mut streams = entries(&read, file.ino)?;
    if let Some(name) = only {
        streams = Vec::from_iter(find(&streams, name).cloned());
    }
    streams.into_iter().map(|(name, ino)| Ok((name, read.file(ino), read.inode(ino)?))).collect()
}

/// Whether `hidden` holds the stream of `file` that has exactly this name.
///
/// # Errors
/// Those of the map.
pub fn leads_to(map: &dyn OrderedMap, file: FileId, name: &Name, hidden: FileId) -> Answer<bool> {
    let stream = reader(map, file.fs).record::<Stream>(&keys::stream(file, name))?;
    Ok(file.fs == hidden.fs && stream.is_some_and(|stream| stream.ino == hidden.ino))
}

pub(crate) fn entries(read: &Reader<'_>, ino: InodeId) -> Result<Vec<(Name, InodeId)>, MapError> {
    let (from, to) = keys::streams(read.file(ino));
    let mut found = Vec::new();
    read.map.scan(&from, &to, &mut |key, value| {
        let name =
            keys::system_name(key).ok_or_else(|| MapError::Inconsistent("a stream has no name".into()));
        found.push(name.and_then(|name| Ok((name, Stream::decode(value)?.ino))));
        true
    })?;
    found.into_iter().collect()
}

/// The stream of this name, ignoring case.
pub(crate) fn find<'a>(streams: &'a [(Name, InodeId)], name: &Name) -> Option<&'a (Name, InodeId)> {
    let folded = fold(name.as_bytes());
    streams.iter().find(|(own, _)| fold(own.as_bytes()) == folded)
}
