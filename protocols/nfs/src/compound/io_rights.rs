//! Checks a Kerberos caller's own rights before it reads or writes through a stateid.
//!
//! An open carries the rights of the user who made it. Session ids and stateids are no secrets, so another principal
//! could name them. The owner of a file is exempt, as with NFSv3: it could change the mode anyway.

use super::{Compound, OrStatus, Place};
use nfs_wire::{Args, Status, attr};
use types::{AccessMask, FileKind};
use vfs::Access;

/// A program is read in order to execute it.
const READ: AccessMask = AccessMask::READ.union(AccessMask::EXECUTE);

impl Compound<'_> {
    pub(super) async fn check_io_rights(&self, args: &Args) -> Result<(), Status> {
        match args {
            Args::Read(_) | Args::ReadPlus(_) => self.require_any(self.current.as_ref(), READ).await,
            Args::Setattr(set) if !set.attrs.mask.contains(attr::SIZE) => Ok(()),
            Args::Write(_) | Args::Allocate(_) | Args::Deallocate(_) | Args::Setattr(_) => {
                self.require_any(self.current.as_ref(), AccessMask::WRITE).await
            }
            Args::Copy(_) | Args::Clone(_) => {
                self.require_any(self.saved.as_ref(), READ).await?;
                self.require_any(self.current.as_ref(), AccessMask::WRITE).await
            }
            _ => Ok(()),
        }
    }

    /// The operation itself refuses a handle that is not a regular file's.
    async fn require_any(&self, place: Option<&Place>, mask: AccessMask) -> Result<(), Status> {
        let Some(Place::File(file)) = place else { return Ok(()) };
        let request = Access { file: file.file, mask };
        let reply = self.vfs().access(&self.ctx(file)?, request).await.or_status()?;
        let is_exempt = reply.attr.kind != FileKind::File || reply.attr.uid == file.cred.uid;
        if is_exempt || !reply.granted.intersection(mask).is_empty() { Ok(()) } else { Err(Status::Access) }
    }
}
