//! LAYOUTRETURN (RFC 8881 section 18.44, RFC 8435 section 9).

use super::layouterror::note_errors;
use crate::compound::Compound;
use crate::layouts::require_flex_files;
use crate::state::Need;
use crate::state::layouts::BOTH;
use nfs_wire::Status;
use nfs_wire::layout::{
    DeviceError, ErrorReports, IOMODE_ANY, IOMODE_READ, IOMODE_RW, LayoutreturnArgs, LayoutreturnOk, Returned,
};
use xdr::{Decode, Decoder};

pub(super) async fn layoutreturn(
    c: &mut Compound<'_>,
    args: LayoutreturnArgs,
) -> Result<LayoutreturnOk, Status> {
    c.shared.layout_key()?;
    require_flex_files(args.kind)?;
    let needs: &[Need] = match args.iomode {
        IOMODE_READ => &[Need::Read],
        IOMODE_RW => &[Need::Write],
        IOMODE_ANY => &BOTH,
        _ => return Err(Status::Inval),
    };
    let client = c.client()?.clone();
    if args.reclaim {
        let is_late = client.state().reclaimed;
        return if is_late { Err(Status::NoGrace) } else { Ok(LayoutreturnOk { stateid: None }) };
    }
    let Returned::File(returned) = args.returned else {
        // This may end more than the client has named. It then gets those layouts again.
        client.state().table.return_all_layouts();
        c.shared.trim_layouts(&client).await;
        return Ok(LayoutreturnOk { stateid: None });
    };
    let (file, stateid) = (c.file_or(Status::WrongType)?.file, c.stateid(returned.stateid)?);
    // The reports are advice. They count even if the stateid is stale, and a body without any may be empty.
    let reports = ErrorReports::decode(&mut Decoder::new(returned.body.0)).unwrap_or_default();
    let errors: Vec<DeviceError> = reports.0.into_iter().flat_map(|report| report.errors.0).collect();
    note_errors(c, file, &errors)?;

    let needs: &[Need] = if (returned.offset, returned.length) == (0, u64::MAX) { needs } else { &[] };
    let stateid = client.state().table.return_layout(&stateid, file, needs)?;
    if errors.is_empty() && needs == BOTH {
        client.state().data_servers.note_success(file);
    }
    c.shared.trim_layout(&client, file).await;
    c.current_stateid = stateid.or(c.current_stateid);
    Ok(LayoutreturnOk { stateid })
}
