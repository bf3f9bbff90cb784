//! Inode version 6: the fields of version 4, then flags, primary parent, project and tagged extensions.

use super::{Body, Inode, Split, decode_as, encode_as};
use crate::stored::{decode_acl, encode_acl};
use bytes::Bytes;
use map::MapError;
use std::sync::Arc;
use types::{Acl, Flags, InodeId, Time};

pub(super) const VERSION: u8 = 6;
/// Tags of the extensions, which are stored in this order.
const SPLIT: u8 = 1;
const ACL: u8 = 2;
const WINDOWS_CTIME: u8 = 3;

/// What version 6 adds. An inode without any of it is stored in an older version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extension {
    /// DOS attributes and `chattr` flags.
    pub flags: Flags,
    /// A directory that has a name of this inode; see [`Inode::parent`]. Not used by directories.
    pub parent: Option<InodeId>,
    /// The project, for quotas; 0 is none.
    pub project: u32,
    /// The ACL, if there is more than the mode.
    pub acl: Option<Arc<Acl>>,
    /// The change time that an SMB client has set since the last change.
    pub windows_ctime: Option<Time>,
}

impl Inode {
    /// The primary parent. Unknown for a file that was made before cluster version 2, or that has lost a name in
    /// its primary parent, until it is next linked or renamed.
    #[must_use]
    pub fn parent(&self) -> Option<InodeId> {
        if let Body::Directory(directory) = &self.body {
            Some(directory.parent)
        } else {
            self.extension.parent
        }
    }
}

pub(super) fn encode(inode: &Inode) -> Bytes {
    let Extension { flags, parent, project, acl, windows_ctime } = &inode.extension;
    // Without the version byte of a record.
    let split = inode.split().map(|split| (SPLIT, encode_as(0, &split).slice(1..)));
    let acl = acl.as_ref().map(|acl| (ACL, Bytes::from(encode_acl(acl))));
    let windows_ctime = windows_ctime.map(|time| (WINDOWS_CTIME, encode_as(0, &time).slice(1..)));
    let tagged: Vec<(u8, Bytes)> = split.into_iter().chain(acl).chain(windows_ctime).collect();
    encode_as(VERSION, &(inode, flags.0, parent.map_or(0, |parent| parent.0), project, tagged))
}

pub(super) fn decode(value: &[u8]) -> Result<Inode, MapError> {
    let broken = |why: String| MapError::Inconsistent(format!("inode record: {why}"));
    let (mut inode, flags, parent, project, tagged): (Inode, u32, u64, u32, Vec<(u8, Bytes)>) =
        decode_as(VERSION, value)?;
    let parent = (parent != 0).then_some(InodeId(parent));
    inode.extension = Extension { flags: Flags(flags), parent, project, acl: None, windows_ctime: None };
    for (tag, bytes) in tagged {
        match (tag, &mut inode.body) {
            (SPLIT, Body::Directory(directory)) => {
                let split = postcard::from_bytes::<Split>(&bytes);
                directory.split = Some(split.map_err(|error| broken(error.to_string()))?);
            }
            (ACL, _) => inode.extension.acl = Some(decode_acl(&bytes).map_err(broken)?),
            (WINDOWS_CTIME, _) => {
                let time = postcard::from_bytes::<Time>(&bytes);
                inode.extension.windows_ctime = Some(time.map_err(|error| broken(error.to_string()))?);
            }
            _ => return Err(MapError::Broken(format!("inode record: unknown extension {tag}"))),
        }
    }
    Ok(inode)
}
