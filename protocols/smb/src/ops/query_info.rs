//! QUERY_INFO (MS-SMB2 3.3.5.20).

use super::{ea, file_control, stream};
use crate::attrs::getattr;
use crate::call::{Call, Reply};
use crate::open::Open;
use crate::related::OpenedInfo;
use crate::status::status;
use smb_wire::file_info::{self, OpenInfo};
use smb_wire::flags::info_type;
use smb_wire::fs_info::{self, Volume};
use smb_wire::request::QueryInfo;
use smb_wire::{SmbResult, Status, reply};
use vfs::{HandleOp, StatFs, StatFsReply};

async fn current(call: &Call<'_>, open: &Open) -> SmbResult<OpenedInfo> {
    if let Some(opened) = call.related.opened.get() {
        return Ok(*opened);
    }
    let (state, attr) = tokio::join!(open.apply(call.vfs, HandleOp::Query), getattr(call, open.shown()));
    let delete_pending = state.map_err(status)?.name.is_some_and(|name| name.deleter.is_some());
    Ok(OpenedInfo { info: open.info_with(call, &attr?).await?, delete_pending })
}

pub(super) async fn query_info(call: &Call<'_>, open: &Open, request: &QueryInfo) -> SmbResult<Reply> {
    let fs = open.file.fs;
    // With the file id, the serial number identifies a file among all servers.
    let [a, b, c, d, ..] = call.server.config.guid;
    let serial = u32::from_le_bytes([a, b, c, d]) ^ fs.0;
    // A stream has the security descriptor of its file.
    let open = if request.info_type == info_type::FILE { open } else { open.of_file() };
    let output = match request.info_type {
        info_type::FILE if request.class == file_info::FULL_EA => {
            let (status, list) = ea::query(call, open.of_file(), request).await?;
            return Ok(Reply::with_status(status, reply::query(list.bytes())));
        }
        info_type::FILE if request.class == file_info::NORMALIZED_NAME && !call.is_311() => {
            return Err(Status::NOT_SUPPORTED);
        }
        info_type::FILE if request.class == file_info::STREAM => {
            file_info::streams(&stream::information(call, open.of_file()).await?)
        }
        info_type::FILE => {
            let (OpenedInfo { info, delete_pending }, path) = (current(call, open).await?, &open.path());
            let ea_size = if request.class == file_info::EA {
                ea::size(call, open.of_file().shown()).await?
            } else {
                0
            };
            let state = open.state.lock();
            let (access, position, mode) = (open.access, state.position, state.mode);
            let open =
                OpenInfo { access, position, mode, delete_pending, volume: serial.into(), ea_size, path };
            file_info::encode(request.class, &info, &open)?
        }
        info_type::FILESYSTEM => {
            let share = &call.tree.disk()?.share;
            let StatFsReply { total, free, available, .. } =
                call.vfs.statfs(call.ctx, StatFs { fs, at: Some(open.file) }).await.map_err(status)?;
            let has_streams =
                request.class == fs_info::ATTRIBUTE && stream::are_supported(call, open.shown()).await;
            let object_id = file_control::volume_id(call, fs);
            let volume = Volume {
                label: &share.name,
                serial,
                read_only: share.read_only,
                object_id,
                has_streams,
                total,
                free,
                available,
            };
            fs_info::encode(request.class, &volume)?
        }
        info_type::SECURITY => return Box::pin(crate::security::query(call, open, request)).await,
        info_type::QUOTA => return Err(Status::NOT_SUPPORTED),
        _ => return Err(Status::INVALID_PARAMETER),
    };
    let (status, output) = output.fit(request.output_max)?;
    Ok(Reply::with_status(status, reply::query(&output)))
}
