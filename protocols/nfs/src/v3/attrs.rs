//! GETATTR, SETATTR and ACCESS, and attributes in the forms of NFSv3 (RFC 1813 sections 3.3.1, 3.3.2 and 3.3.4).

use super::data::WRITE;
use super::{NOT_SYNC, Procedure, context};
use crate::attrs::file_type;
use crate::compound::{FileRef, OrStatus};
use nfs_wire::v3::{self, AccessArgs, AccessOk, Fattr, Handle, Sattr, SetattrArgs, Wcc};
use nfs_wire::{SpecData, Status};
use types::{FsError, Mode, SetAttr, SetTime, Time};
use vfs::SetAttrOf;

const NANOSECONDS: u32 = 1_000_000_000;
/// Permission bits. Clients send the file's type above them.
const MODE_BITS: u32 = 0o7777;

/// The attributes of an inode that was reached through the export of `via`.
pub(super) fn fattr(via: &FileRef, attr: &types::Attr) -> Fattr {
    Fattr {
        kind: file_type(attr.kind),
        mode: attr.mode.0.into(),
        nlink: attr.links,
        uid: attr.uid,
        gid: attr.gid,
        size: attr.size,
        used: attr.used,
        rdev: SpecData { major: attr.device.major, minor: attr.device.minor },
        // Each export is a file system of its own, as in NFSv4.
        fsid: (u64::from(via.root.dir.fs.0) + 1) << 32 | u64::from(via.export.id),
        fileid: via.fileid(attr.file),
        atime: wire_time(attr.atime),
        mtime: wire_time(attr.mtime),
        ctime: wire_time(attr.ctime),
    }
}

/// NFSv3 has only the years from 1970 to 2106.
fn wire_time(time: Time) -> v3::Time {
    v3::Time { seconds: time.seconds.clamp(0, u32::MAX.into()) as u32, nseconds: time.nanoseconds }
}

fn time(time: &v3::Time) -> Result<Time, Status> {
    if time.nseconds >= NANOSECONDS {
        return Err(Status::Inval);
    }
    Ok(Time { seconds: time.seconds.into(), nanoseconds: time.nseconds })
}

fn set_time(set: &v3::SetTime) -> Result<Option<SetTime>, Status> {
    Ok(match set {
        v3::SetTime::Keep(()) => None,
        v3::SetTime::Server(()) => Some(SetTime::Now),
        v3::SetTime::Client(at) => Some(SetTime::At(time(at)?)),
    })
}

pub(super) fn settable(attrs: &Sattr) -> Result<SetAttr, Status> {
    // As in chown(2), -1 changes nothing.
    let id = |id: Option<u32>| id.filter(|id| *id != u32::MAX);
    Ok(SetAttr {
        mode: attrs.mode.map(|mode| Mode((mode & MODE_BITS) as u16)),
        uid: id(attrs.uid),
        gid: id(attrs.gid),
        size: attrs.size,
        atime: set_time(&attrs.atime)?,
        mtime: set_time(&attrs.mtime)?,
        ..SetAttr::default()
    })
}

impl Procedure<'_> {
    pub(super) async fn getattr(&self, object: &Handle) -> Result<Fattr, Status> {
        let file = self.enter(object).await?;
        Ok(fattr(&file, &self.attr(&file).await?))
    }

    pub(super) async fn setattr(&self, args: &SetattrArgs) -> Result<Wcc, Status> {
        let file = self.enter(&args.object).await?.writable()?;
        let (ctx, set) = (context(&file), settable(&args.attrs)?);
        let if_ctime = args.guard.as_ref().map(time).transpose()?;
        let change = |open| {
            self.shared.first_modes.setattr(
                self.vfs(),
                &ctx,
                SetAttrOf { file: file.file, open, set: set.clone(), if_ctime },
            )
        };
        let changed =
            if set.size.is_some() { self.stateless(&file, WRITE, change).await } else { change(None).await };
        if if_ctime.is_some() && changed == Err(FsError::Busy) {
            return Err(NOT_SYNC);
        }
        Ok(Wcc { before: None, after: Some(fattr(&file, &changed.or_status()?.attr)) })
    }

    pub(super) async fn access(&self, args: &AccessArgs) -> Result<AccessOk, Status> {
        let file = self.enter(&args.object).await?;
        let (granted, attr) =
            crate::ops::access_to(self.vfs(), &context(&file), &file, 0, args.access).await?;
        Ok(AccessOk { attrs: Some(fattr(&file, &attr)), access: granted.access })
    }
}
