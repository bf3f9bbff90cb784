//! LAYOUTSTATS (RFC 7862 section 15.7).

use crate::compound::Compound;
use nfs_wire::Status;
use nfs_wire::layout::LayoutstatsArgs;

/// The figures are discarded, since each data server measures its own I/O.
pub(super) fn layoutstats(c: &Compound<'_>, args: LayoutstatsArgs) -> Result<(), Status> {
    c.shared.layout_key()?;
    let (file, stateid) = (c.file_or(Status::WrongType)?.file, c.stateid(args.stateid)?);
    c.client()?.state().table.check_layout(&stateid, file)
}
