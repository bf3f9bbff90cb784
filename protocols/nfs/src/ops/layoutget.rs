//! LAYOUTGET (RFC 8881 section 18.43, RFC 8435 section 5).
//!
//! Whatever keeps a valid request from getting a layout is NFS4ERR_LAYOUTUNAVAILABLE. The client then does its I/O
//! here, whereas Linux would pass other errors to the application.

use crate::compound::{Compound, FileRef};
use crate::layouts::handle::LentOpen;
use crate::layouts::{DataServer, require_flex_files};
use crate::rpc_client::encoded;
use crate::state::Need;
use crate::state::layouts::Segment;
use bytes::Bytes;
use env::awake;
use nfs_wire::layout::{
    Content, FF_FLAGS_NO_LAYOUTCOMMIT, FF_FLAGS_NO_READ_IO, FLEX_FILES, FlexDataServer, FlexLayout,
    IOMODE_READ, IOMODE_RW, Layout, LayoutgetArgs, LayoutgetOk,
};
use nfs_wire::{Stateid, Status};
use types::Cred;
use vfs::{Ctx, Open, OpenAccess, OpenTarget};
use xdr::{List, Opaque};

/// The layout with the longest handle is no longer.
const LAYOUT_BYTES_MAX: u32 = 192;
/// The user and group for a client that does not send its own users' credentials to the data server.
const NOBODY: &[u8] = b"65534";
/// Statistics are not used, so clients are asked for them rarely.
const STATS_INTERVAL_S: u32 = 3600;

pub(super) async fn layoutget(c: &mut Compound<'_>, args: LayoutgetArgs) -> Result<LayoutgetOk, Status> {
    let key = c.shared.layout_key()?;
    let (file, need) = (c.file_or(Status::WrongType)?, check(&args)?);
    let (client, stateid) = (c.client()?.clone(), c.stateid(args.stateid)?);
    let entitling = client.state().table.entitlement(&stateid, file.file, need)?;
    // An open that has lost a lock fails all I/O, and a new open must not get around that.
    c.vfs().lend_open(entitling).ok_or(Status::LayoutUnavailable)?;
    let server = choose(c, &file, need).ok_or(Status::LayoutUnavailable)?;
    if need == Need::Write {
        c.shared.take_guard(&client, file.file, false).await?;
    }

    // The client's own open has passed the access check. Share modes apply to this one too.
    let ctx = Ctx { client: client.vfs, impatient: true, ..Ctx::new(Cred::root()) };
    let request = Open {
        target: OpenTarget::File(file.file),
        access: OpenAccess { read: need == Need::Read, write: need == Need::Write },
        deny: OpenAccess::default(),
        create: None,
        truncate: false,
        reclaim: false,
        for_execution: false,
    };
    let open = c.vfs().open(&ctx, request).await.map_err(|_| Status::LayoutUnavailable)?.open;
    if client.state().ended {
        c.shared.end_clients(vec![client.clone()]).await;
        return Err(Status::Expired);
    }
    let handle = file.handle().encode();
    // The owner may have changed meanwhile, and the client's open may not have survived that.
    let granted = match c.vfs().lend_open(open).filter(|_| c.vfs().lend_open(entitling).is_some()) {
        Some(lent) => {
            let segment = Segment { need, open, lent, server, called: c.caller.called() };
            client.state().table.grant_layout(&stateid, file.file, handle.clone(), segment)
        }
        None => {
            client.state().table.retire_open(file.file, open);
            Err(Status::LayoutUnavailable)
        }
    };
    // The client may be about to repeat a write that an earlier data server still has.
    c.shared.fence_segments(&client, file.file).await?;
    let (stateid, segment) = granted?;

    c.current_stateid = Some(stateid);
    let handle = LentOpen { client: client.vfs, open: segment.lent }.sign(&handle, &key);
    let layout =
        Layout { offset: 0, length: u64::MAX, iomode: args.iomode, content: content(segment, handle) };
    Ok(LayoutgetOk { return_on_close: true, stateid, layouts: List(vec![layout]) })
}

fn check(args: &LayoutgetArgs) -> Result<Need, Status> {
    require_flex_files(args.kind)?;
    let overflows = |length: u64| length != u64::MAX && args.offset.checked_add(length).is_none();
    if args.length < args.minlength || overflows(args.length) || overflows(args.minlength) {
        return Err(Status::Inval);
    }
    if args.maxcount < LAYOUT_BYTES_MAX {
        return Err(Status::TooSmall);
    }
    match args.iomode {
        IOMODE_READ => Ok(Need::Read),
        IOMODE_RW => Ok(Need::Write),
        _ => Err(Status::BadIoMode),
    }
}

fn choose(c: &Compound<'_>, file: &FileRef, need: Need) -> Option<DataServer> {
    let client = c.client().ok()?;
    // Linux adds LAYOUTGET to each OPEN, before it knows the threshold. It asks again if the file is large.
    if c.has_sent_threshold
        || (need == Need::Write && !file.is_writable())
        || !c.shared.offers_layouts(c.caller)
        || !c.shared.clients.can_be_called(client)
    {
        return None;
    }
    let servers = c.shared.data_servers(c.caller.called());
    let mut state = client.state();
    // A new open would count as the end of the client's reclaims.
    if !state.reclaimed || !state.table.has_room() {
        return None;
    }
    if need == Need::Write && !state.data_servers.retries_writes {
        return None;
    }
    state.data_servers.choose(client.id, file.file, &servers, awake::now())
}

fn content(segment: Segment, handle: Bytes) -> Content {
    let server = FlexDataServer {
        device: segment.server.device(),
        efficiency: 0,
        stateid: Stateid::ANONYMOUS,
        handles: List(vec![Opaque(handle)]),
        user: Opaque(Bytes::from_static(NOBODY)),
        group: Opaque(Bytes::from_static(NOBODY)),
    };
    let layout = FlexLayout {
        stripe_unit: 0,
        mirrors: List(vec![List(vec![server])]),
        flags: FF_FLAGS_NO_LAYOUTCOMMIT | if segment.need == Need::Write { FF_FLAGS_NO_READ_IO } else { 0 },
        stats_collect_hint: STATS_INTERVAL_S,
    };
    Content { kind: FLEX_FILES, body: Opaque(encoded(&layout).into_bytes()) }
}
