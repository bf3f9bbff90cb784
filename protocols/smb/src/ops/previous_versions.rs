//! Previous Versions: snapshots by their time (MS-SMB2 3.3.5.15.1, 3.3.5.9.4).
//!
//! A client names a snapshot with a TWrp context, or with a component `@GMT-YYYY.MM.DD-HH.MM.SS` anywhere in
//! the path. The rest of the path is then resolved from the share's root as it was in that snapshot.

use crate::call::Call;
use crate::status::status;
use smb_wire::request::{Create, Ioctl};
use smb_wire::{SmbResult, Status, reply};
use std::collections::BTreeMap;
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime};
use types::{Cookie, Cred, FileId, FsError, Name};
use vfs::{Ctx, Lookup, ReadDir};

const TOKEN: &[time::format_description::BorrowedFormatItem<'_>] =
    format_description!("@GMT-[year].[month].[day]-[hour].[minute].[second]");
const PAGE: u32 = 1024;
/// The smallest output buffer that a client may offer.
const OUTPUT_BYTES_MIN: usize = 16;
/// A FILETIME counts units of 100 ns since 1601.
const UNITS_PER_SECOND: u64 = 10_000_000;
const SECONDS_BEFORE_1970: i64 = 11_644_473_600;

/// The names of the snapshots that have the share's root, by their times. Of several in one second, the last.
async fn roots(call: &Call<'_>) -> SmbResult<BTreeMap<i64, Name>> {
    let (root, mut roots) = (call.tree.disk()?.root, BTreeMap::new());
    // A user need not be able to list the share's root to reach files below it.
    let ctx = Ctx { cred: Cred::root(), ..call.ctx.clone() };
    let (mut after, mut end) = (Cookie::START, !root.fs.is_live());
    while !end {
        let dir = FileId { fs: root.fs.listing(), ..root };
        let page = match call.vfs.readdir(&ctx, ReadDir { dir, after, limit: PAGE, attrs: false }).await {
            Err(FsError::Stale) => break,
            page => page.map_err(status)?,
        };
        end = page.end || page.entries.is_empty();
        for entry in page.entries {
            after = entry.cookie;
            roots.insert(entry.cookie.snapshot_seconds(), entry.name);
        }
    }
    Ok(roots)
}

/// FSCTL_SRV_ENUMERATE_SNAPSHOTS, newest first.
pub(super) async fn enumerate(call: &Call<'_>, request: &Ioctl) -> SmbResult<Vec<u8>> {
    if request.output_max < OUTPUT_BYTES_MIN {
        return Err(Status::INVALID_PARAMETER);
    }
    let token = |seconds| OffsetDateTime::from_unix_timestamp(seconds).ok()?.format(TOKEN).ok();
    let tokens: Vec<String> = roots(call).await?.into_keys().rev().filter_map(token).collect();
    Ok(reply::snapshots(&tokens, request.output_max))
}

/// For a request that names a snapshot: the share's root in it, and the request without the snapshot.
pub(super) async fn locate(call: &Call<'_>, request: &Create) -> SmbResult<Option<(FileId, Create)>> {
    if request.contexts.timewarp.is_none() && !request.path.contains("@GMT-") {
        return Ok(None);
    }
    let (roots, mut request) = (Box::pin(roots(call)).await?, request.clone());
    let mut root = None;
    // A token that names no snapshot is an ordinary name.
    let mut parts: Vec<&str> = request.path.split('\\').collect();
    let named =
        |part: &str| roots.get(&PrimitiveDateTime::parse(part, TOKEN).ok()?.assume_utc().unix_timestamp());
    if let Some(at) = parts.iter().position(|part| named(part).is_some()) {
        root = named(parts.remove(at));
    }
    request.path = parts.join("\\");
    if let Some(filetime) = request.contexts.timewarp.take() {
        let seconds = (filetime / UNITS_PER_SECOND).cast_signed() - SECONDS_BEFORE_1970;
        root = Some(roots.get(&seconds).ok_or(Status::OBJECT_NAME_NOT_FOUND)?);
    }
    let Some(name) = root.cloned() else { return Ok(None) };
    // The share's root may have been in a directory that was closed to this user.
    let live = call.tree.disk()?.root;
    let dir = FileId { fs: live.fs.listing(), ..live };
    let found = call.vfs.lookup(call.ctx, Lookup { dir, name }).await.map_err(status)?;
    Ok(Some((found.attr.file, request)))
}
