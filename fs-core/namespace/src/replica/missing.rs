//! The ranges of a replica's files that its source could not read.
//!
//! Each is an extent with [`crate::records::Source::Missing`], so that reading it fails. A system attribute of the root
//! lists them for later transfers and for alerts, and is preserved and rewound with the files. The extents decide:
//! a listed range may have been overwritten or deleted since.

use super::{Change, FileRange};
use crate::keys;
use crate::queries::content::{Located, locate};
use crate::queries::{Answer, reader};
use crate::records::{Inode, Record, SystemValue};
use map::OrderedMap;
use serde::{Deserialize, Serialize};
use types::{ByteRange, FileId, FsError, FsId, InodeId, Name};

/// As many ranges as fit into the attribute.
pub const RANGES_MAX: usize = 2048;
const ATTRIBUTE: &str = "replication.missing";
const EXTENTS_PER_PAGE: usize = 256;

#[derive(Serialize, Deserialize)]
struct List(Vec<FileRange>);

impl Record for List {}

fn attribute() -> Result<Name, FsError> {
    Name::new(ATTRIBUTE).map_err(|_| FsError::Invalid)
}

/// The change that replaces a replica's list.
///
/// # Errors
/// [`FsError::Invalid`] for more than [`RANGES_MAX`] ranges.
pub fn set_list(ranges: &[FileRange]) -> Result<Change, FsError> {
    if ranges.len() > RANGES_MAX {
        return Err(FsError::Invalid);
    }
    let value = (!ranges.is_empty()).then(|| (0, List(ranges.to_vec()).encode()));
    Ok(Change::System { ino: InodeId::ROOT, name: attribute()?, value })
}

/// Whether a change replaces the list. Each site has its own list.
#[must_use]
pub fn is_list(change: &Change) -> bool {
    matches!(change, Change::System { ino, name, .. } if *ino == InodeId::ROOT && name.as_bytes() == ATTRIBUTE.as_bytes())
}

/// The listed ranges. A sender wrote the list, so an invalid list is no damage of the map, and counts as empty.
///
/// # Errors
/// Those of the map.
pub fn list(map: &dyn OrderedMap, fs: FsId) -> Answer<Vec<FileRange>> {
    let stored = reader(map, fs).record::<SystemValue>(&keys::system(FileId::root(fs), &attribute()?))?;
    let list = stored.and_then(|it| List::decode(&it.value).ok());
    Ok(list.map(|it| it.0).filter(|it| it.len() <= RANGES_MAX).unwrap_or_default())
}

/// The first extents of a range, and the offset of the next. A file that is gone has none.
///
/// # Errors
/// Those of the map.
pub fn extents(map: &dyn OrderedMap, file: FileId, range: ByteRange) -> Answer<(Vec<Located>, u64)> {
    match reader(map, file.fs).record::<Inode>(&keys::inode(file))? {
        Some(inode) if inode.may_have_extents() => locate(map, file, &inode, range, EXTENTS_PER_PAGE),
        _ => Ok((Vec::new(), u64::MAX)),
    }
}
