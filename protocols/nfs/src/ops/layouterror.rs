//! LAYOUTERROR (RFC 7862 section 15.6).

use crate::compound::Compound;
use env::awake;
use nfs_wire::Status;
use nfs_wire::layout::{DeviceError, LayouterrorArgs};
use types::FileId;

/// The stateid is not checked, because Linux sends that of the data server.
pub(super) fn layouterror(c: &Compound<'_>, args: LayouterrorArgs) -> Result<(), Status> {
    c.shared.layout_key()?;
    note_errors(c, c.file_or(Status::WrongType)?.file, &args.errors)
}

/// A report affects only the layouts of the client that sends it.
pub(super) fn note_errors(c: &Compound<'_>, file: FileId, errors: &[DeviceError]) -> Result<(), Status> {
    if !errors.is_empty() {
        let _span = tracing::info_span!("pnfs", client = %c.caller.ip()).entered();
        let servers = c.shared.data_servers(c.caller.called());
        c.client()?.state().data_servers.note_errors(file, errors, &servers, awake::now());
    }
    Ok(())
}
