//! FSSTAT, FSINFO and PATHCONF (RFC 1813 sections 3.3.18 to 3.3.20).

use super::{Procedure, context};
use crate::compound::OrStatus;
use nfs_wire::v3::{FsinfoOk, FsstatOk, Handle, IoSizes, PathconfOk, Time};
use nfs_wire::{IO_BYTES_MAX, Status};
use types::limits;
use vfs::StatFs;

/// FSF3_LINK, FSF3_SYMLINK, FSF3_HOMOGENEOUS and FSF3_CANSETTIME.
const PROPERTIES: u32 = 0x1b;
const READDIR_BYTES_PREFERRED: u32 = 64 * 1024;

impl Procedure<'_> {
    pub(super) async fn fsstat(&self, root: &Handle) -> Result<FsstatOk, Status> {
        let file = self.enter(root).await?;
        let stat = self
            .vfs()
            .statfs(&context(&file), StatFs { fs: file.file.fs, at: Some(file.file) })
            .await
            .or_status()?;
        Ok(FsstatOk {
            attrs: self.post_op(&file).await,
            tbytes: stat.total,
            fbytes: stat.free,
            abytes: stat.available,
            tfiles: stat.files.saturating_add(stat.files_free),
            ffiles: stat.files_free,
            afiles: stat.files_free,
            invarsec: 0,
        })
    }

    pub(super) async fn fsinfo(&self, root: &Handle) -> Result<FsinfoOk, Status> {
        let (max, multiple) = (IO_BYTES_MAX as u32, limits::BLOCK_BYTES as u32);
        let sizes = IoSizes { max, preferred: max, multiple };
        Ok(FsinfoOk {
            attrs: Some(self.getattr(root).await?),
            read: sizes.clone(),
            write: sizes,
            dtpref: READDIR_BYTES_PREFERRED,
            maxfilesize: limits::FILE_BYTES_MAX,
            time_delta: Time { seconds: 0, nseconds: 1 },
            properties: PROPERTIES,
        })
    }

    pub(super) async fn pathconf(&self, object: &Handle) -> Result<PathconfOk, Status> {
        Ok(PathconfOk {
            attrs: Some(self.getattr(object).await?),
            linkmax: limits::LINKS_MAX,
            name_max: limits::NAME_BYTES_MAX as u32,
            no_trunc: true,
            chown_restricted: true,
            case_insensitive: false,
            case_preserving: true,
        })
    }
}
