//! The record of which import has brought an inode, and from where. Format: docs/formats/imports.md.
//!
//! It decides what `--delete` may remove, and shows a file that was replaced at the source.

use crate::pass::{Item, Pass};
use crate::{Error, Result, Stat, digest};
use std::collections::BTreeMap;
use types::{Attr, FileId, FileKind, FsError, Time, XattrName};
use vfs::{GetXattr, SetXattr, SetXattrHow};

/// The extended attribute with the record. The core leaves it out of listings.
pub(crate) const ORIGIN_NAME: &str = "trusted.plexus.origin.1";
/// Further names of a file are never deleted.
const NAMES_MAX: usize = 1024;
/// Stands for every volume that cannot be told from others. Nothing that came from one is deleted.
pub(crate) const UNKNOWN_VOLUME: u64 = 0;

pub(crate) fn hash(text: &str) -> u64 {
    digest(text.as_bytes()) as u64
}

fn nanoseconds(time: Option<Time>) -> i128 {
    time.map_or(0, |time| i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanoseconds))
}

/// `written` is the copy's [`Attr::content`], which a user cannot set back. Older records lack it.
fn content_of(kind: FileKind, size: u64, mtime: Option<Time>, written: Option<u64>) -> u64 {
    let written = written.map(|written| format!(" {written}")).unwrap_or_default();
    if kind == FileKind::File { hash(&format!("{size} {}{written}", nanoseconds(mtime))) } else { 0 }
}

fn version_of(stat: &Stat) -> u64 {
    match stat.kind {
        FileKind::File => hash(&format!("{} {} {}", stat.number, stat.version, nanoseconds(stat.btime))),
        _ => 0,
    }
}

/// Identifies the volume whose root is `stat`, mounted in the volume `outer`.
pub(crate) fn volume_of(outer: u64, stat: &Stat) -> u64 {
    // The id of an NFS server's volume can change at a reboot, and Samba makes up creation times.
    let created = nanoseconds(stat.btime.filter(|_| stat.is_mount_root.is_some()));
    let id = if created == 0 { stat.volume_id } else { Some(0) };
    id.map_or(UNKNOWN_VOLUME, |id| hash(&format!("{outer} {id} {} {created}", stat.number)))
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) import: u64,
    /// The inode's number at the source.
    pub(crate) number: u64,
    version: u64,
    content: u64,
    /// The source's volume in which each name was last seen, by the hash of its path.
    volumes: BTreeMap<u64, u64>,
}

impl Origin {
    fn decode(bytes: &[u8]) -> Option<Origin> {
        let words: Vec<u64> = bytes.as_chunks::<8>().0.iter().map(|word| u64::from_be_bytes(*word)).collect();
        let (&[import, number, version, content], rest) = words.split_first_chunk::<4>()?;
        let volumes = rest.as_chunks::<2>().0.iter().map(|&[path, volume]| (path, volume)).collect();
        Some(Origin { import, number, version, content, volumes })
    }

    fn encode(&self) -> Vec<u8> {
        let names = self.volumes.iter().flat_map(|(path, volume)| [*path, *volume]);
        [self.import, self.number, self.version, self.content]
            .into_iter()
            .chain(names)
            .flat_map(u64::to_be_bytes)
            .collect()
    }

    /// Whether the source's file is the one that was copied, and has not changed in any way.
    pub(crate) fn is_version(&self, stat: &Stat) -> bool {
        self.version == version_of(stat)
    }

    /// Whether no user has written to the copy since it was recorded.
    pub(crate) fn is_untouched(&self, attr: &Attr) -> bool {
        [Some(attr.content), None]
            .into_iter()
            .any(|written| self.content == content_of(attr.kind, attr.size, Some(attr.mtime), written))
    }

    /// The volume from which the entry came; `None` if a user has written to it or given it this path.
    pub(crate) fn volume(&self, path: &str, attr: &Attr) -> Option<u64> {
        self.volumes.get(&hash(path)).copied().filter(|_| self.is_untouched(attr))
    }
}

impl Pass {
    pub(crate) async fn origin(&self, file: FileId) -> Result<Option<Origin>> {
        let name = XattrName::new(ORIGIN_NAME).map_err(Error::refused)?;
        match self.target.vfs.getxattr(&self.target.ctx, GetXattr { file, name }).await {
            Err(FsError::NoAttribute) => Ok(None),
            reply => Ok(Origin::decode(&reply?.value)),
        }
    }

    /// Records that `file`, whose record is `old`, is the copy of `item`. Another import keeps its inode.
    ///
    /// `written` is the [`Attr::content`] at which the data were equal to the source's, if the caller knows that.
    pub(crate) async fn claim(
        &self,
        item: &Item,
        stat: &Stat,
        file: FileId,
        old: Option<Origin>,
        written: Option<u64>,
    ) -> Result<()> {
        let import = item.parent.import;
        if old.as_ref().is_some_and(|old| old.import != import) {
            return Ok(());
        }
        let mut volumes = old.as_ref().map(|old| old.volumes.clone()).unwrap_or_default();
        if volumes.len() < NAMES_MAX {
            volumes.insert(hash(&item.path()), item.parent.volume);
        }
        let content = match (&old, written) {
            (Some(old), None) => old.content,
            _ => content_of(stat.kind, stat.size, stat.mtime, written),
        };
        let new = Origin { import, number: stat.number, version: version_of(stat), content, volumes };
        if old.as_ref() == Some(&new) {
            return Ok(());
        }
        self.set_origin(file, &new).await
    }

    /// Drops a deleted path from the record of `file`, which may live on in the recycle bin or under another name.
    /// If the file returns to that path, a user has put it there.
    pub(crate) async fn disown(&self, file: FileId, path: &str) -> Result<()> {
        let dropped = match self.origin(file).await {
            Ok(Some(mut origin)) => {
                origin.volumes.remove(&hash(path));
                self.set_origin(file, &origin).await
            }
            other => other.map(drop),
        };
        match dropped {
            Err(Error::Target(FsError::Stale | FsError::NotFound)) => Ok(()),
            dropped => dropped,
        }
    }

    async fn set_origin(&self, file: FileId, origin: &Origin) -> Result<()> {
        let name = XattrName::new(ORIGIN_NAME).map_err(Error::refused)?;
        let request = SetXattr { file, name, value: origin.encode().into(), how: SetXattrHow::Either };
        match self.target.vfs.setxattr(&self.target.ctx, request).await {
            // An immutable inode cannot be deleted either.
            Ok(_) | Err(FsError::NotPermitted) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
