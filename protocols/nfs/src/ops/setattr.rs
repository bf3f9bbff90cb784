//! SETATTR (RFC 8881 section 18.30).

use crate::compound::{Compound, OrStatus};
use crate::state::Need;
use crate::{acl, attrs};
use nfs_wire::{SetattrArgs, SetattrOk, Status};
use types::{Mode, right};
use vfs::{GetAttr, SetAttrOf};

pub(super) async fn setattr(c: &mut Compound<'_>, args: SetattrArgs) -> Result<SetattrOk, Status> {
    let file = c.writable()?;
    let mut set = attrs::settable(&args.attrs, c.minor, false)?;
    if acl::is_in(&args.attrs) {
        let ctx = c.ctx(&file)?;
        let mut attr = c.vfs().getattr(&ctx, GetAttr { file: file.file }).await.or_status()?.attr;
        // RFC 8881 6.4.1.3: the ACL is applied last, and decides the permission bits.
        set.mode = set.mode.map(|mode| Mode(mode.0 & !0o777 | attr.mode.0 & 0o777));
        if access::rights(&ctx.cred, &(&attr).into()) & right::WRITE_ACL == 0 {
            return Err(Status::Perm);
        }
        (attr.uid, attr.gid) = (set.uid.unwrap_or(attr.uid), set.gid.unwrap_or(attr.gid));
        set.acl = acl::change(&args.attrs, &(&attr).into())?;
    }
    let open = match set.size {
        Some(_) => c.io(args.stateid, file.file, Need::Write)?,
        None => None,
    };
    let request = SetAttrOf { file: file.file, open, set, if_ctime: None };
    c.shared.first_modes.setattr(c.vfs(), &c.change(&file, 0)?, request).await.or_status()?;
    Ok(SetattrOk { attrsset: args.attrs.mask })
}
