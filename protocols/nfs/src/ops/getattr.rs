//! GETATTR (RFC 8881 section 18.7).

use crate::attrs;
use crate::compound::{Compound, OrStatus, Place};
use nfs_wire::attr::{CHANGE, MDSTHRESHOLD};
use nfs_wire::{Attributes, Bitmap, GetattrArgs, GetattrOk, Status};
use types::FileKind;
use vfs::{GetAttr, StatFs};

pub(super) async fn getattr(c: &mut Compound<'_>, args: GetattrArgs) -> Result<GetattrOk, Status> {
    c.place()?;
    let mut wanted = attrs::readable(&args.request, c.minor)?;
    let mut attributes = attributes(c, &wanted).await?;
    crate::layouts::add_attributes(c, &args.request, &mut wanted, &mut attributes);
    c.has_sent_threshold |= wanted.contains(MDSTHRESHOLD);
    Ok(GetattrOk { attrs: attributes.to_fattr(&wanted) })
}

/// The attributes of the current file, at least those that are wanted.
pub(super) async fn attributes(c: &Compound<'_>, wanted: &Bitmap) -> Result<Attributes, Status> {
    let lease = c.shared.config.lease;
    match c.place()? {
        Place::Pseudo(id) => {
            let look = c.shared.exports().look(*id, c.caller.peer.address.ip());
            Ok(attrs::of_pseudo(*id, look, c.minor, lease))
        }
        Place::File(file) => {
            let ctx = c.ctx(file)?;
            let attr = match &c.opened {
                Some(attr) => attr.clone(),
                None => c.vfs().getattr(&ctx, GetAttr { file: file.file }).await.or_status()?.attr,
            };
            if attr.kind == FileKind::Directory && wanted.contains(CHANGE) && c.minor > 0 {
                c.shared.seen.told(ctx.client, file.file, c.sight(&attr)?);
            }
            let statfs = if attrs::wants_statfs(wanted) {
                Some(
                    c.vfs()
                        .statfs(&ctx, StatFs { fs: file.file.fs, at: Some(file.file) })
                        .await
                        .or_status()?,
                )
            } else {
                None
            };
            let mut attributes = attrs::of_file(file, &attr, statfs.as_ref(), c.minor, lease);
            crate::acl::add(&mut attributes, wanted, &ctx.cred, &attr)?;
            c.name_owners(&mut attributes, wanted).await;
            Ok(attributes)
        }
    }
}
