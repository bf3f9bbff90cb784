//! LOOKUP (RFC 8881 section 18.13).

use crate::compound::{Compound, OrStatus, Place, name};
use crate::exports::PseudoEntry;
use nfs_wire::{Component, LookupArgs, Status};
use serve::Refusal;
use types::Attr;
use vfs::Lookup;

pub(super) async fn lookup(c: &mut Compound<'_>, args: LookupArgs) -> Result<(), Status> {
    let place = find(c, &args.name).await?.0;
    c.set_current(place);
    Ok(())
}

/// What is behind a name in the current directory, with its attributes when it is an inode.
pub(super) async fn find(c: &Compound<'_>, component: &Component) -> Result<(Place, Option<Attr>), Status> {
    let dir = c.place()?;
    let name = name(component)?;
    match dir {
        Place::Pseudo(id) => {
            let entries = c.shared.exports().entries(*id, c.caller.peer.address.ip());
            let Some((_, entry)) = entries.into_iter().find(|(other, _)| *other == name) else {
                if let Some(hidden) = c.shared.exports().behind(*id, &name) {
                    c.shared.refusals.record(&c.caller.peer, hidden.id, &hidden.rules, Refusal::Address);
                    c.caller.audit_refusal(c.vfs().tenant(), hidden, Refusal::Address);
                }
                return Err(Status::NoEnt);
            };
            match entry {
                PseudoEntry::Directory(id) => Ok((Place::Pseudo(id), None)),
                PseudoEntry::Export(export) => Ok((c.enter_export(&export).await?, None)),
            }
        }
        Place::File(dir) => {
            let request = Lookup { dir: dir.file, name };
            let attr = c.vfs().lookup(&c.ctx(dir)?, request).await.or_status()?.attr;
            if attr.file.fs != dir.file.fs {
                // In a snapshot, the directory may have been outside the export.
                c.shared.check_inside(dir.root, attr.file).await?;
            }
            Ok((Place::File(dir.entry(attr.file, attr.kind)), Some(attr)))
        }
    }
}
