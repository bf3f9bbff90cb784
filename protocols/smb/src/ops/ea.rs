//! Extended attributes (MS-FSA 2.1.5.12.12 and 2.1.5.15.5). The attribute `NAME` is `user.NAME` to NFS and FUSE. Names
//! keep their case and are found in any ASCII case.

use crate::call::Call;
use crate::open::{Open, granted};
use crate::status::status;
use smb_wire::chain::{self, Chain, Ea};
use smb_wire::flags::access;
use smb_wire::request::QueryInfo;
use smb_wire::{SmbResult, Status};
use std::sync::atomic::Ordering;
use types::{FileId, FsError, XattrName};
use vfs::{Ctx, FsResult, GetXattr, ListXattr, RemoveXattr, SetXattr, SetXattrHow};

const PREFIX: &[u8] = b"user.";
/// NTFS also forbids `+,/:;=[]`, but programs on Linux and macOS use those in names.
const FORBIDDEN: &[u8] = b"\"*<>?\\|";
const RESTART_SCAN: u32 = 0x1;
const SINGLE_ENTRY: u32 = 0x2;
const INDEX_SPECIFIED: u32 = 0x4;
/// The largest list that a reply holds, as on NTFS but for one attribute of the largest size.
const LIST_BYTES_MAX: usize = 65 * 1024;
/// Attributes that one request sets or names: as many as a reply can list.
const ENTRIES_MAX: usize = LIST_BYTES_MAX / 12;

pub(super) async fn query(call: &Call<'_>, open: &Open, request: &QueryInfo) -> SmbResult<(Status, Chain)> {
    open.require(access::READ_EA)?;
    let (stored, asked) = (names(call, open.file).await?, chain::decode_ea_names(&request.input)?);
    if asked.len() > ENTRIES_MAX {
        return Err(Status::EA_TOO_LARGE);
    }
    let is_scan = asked.is_empty();
    let start = match request.flags {
        _ if !is_scan => 0,
        flags if flags & INDEX_SPECIFIED != 0 => {
            let index = (request.additional as usize).checked_sub(1).filter(|index| *index < stored.len());
            index.ok_or(Status::NONEXISTENT_EA_ENTRY)?
        }
        flags if flags & RESTART_SCAN != 0 => 0,
        _ => open.extra.next_ea.load(Ordering::Relaxed),
    };
    let (mut list, mut outcome) = (Chain::default(), Status::SUCCESS);
    for (index, name) in if is_scan { &stored } else { &asked }.iter().enumerate().skip(start) {
        let name = find(&stored, name).unwrap_or(name);
        let value = match value(call, call.ctx, open.file, name).await {
            Err(Status::ACCESS_DENIED) => value(call, &granted(call.ctx), open.file, name).await,
            value => value,
        };
        let ea = Ea { name: name.to_vec(), value: value? };
        if is_scan && !is_listed(&ea) {
            continue;
        }
        if !list.push_ea(&ea, request.output_max.min(LIST_BYTES_MAX)) {
            outcome = Status::BUFFER_OVERFLOW;
            break;
        }
        if is_scan {
            open.extra.next_ea.store(index + 1, Ordering::Relaxed);
        }
        if request.flags & SINGLE_ENTRY != 0 {
            break;
        }
    }
    match (list.bytes(), outcome) {
        ([], Status::BUFFER_OVERFLOW) => Err(Status::BUFFER_TOO_SMALL),
        ([], _) if start == 0 => Err(Status::NO_EAS_ON_FILE),
        ([], _) => Err(Status::NO_MORE_EAS),
        _ => Ok((outcome, list)),
    }
}

/// The size of the whole list; 0 if the user may not read it.
pub(super) async fn size(call: &Call<'_>, file: FileId) -> SmbResult<u32> {
    let mut list = Chain::default();
    for name in names(call, file).await? {
        let value = match value(call, call.ctx, file, &name).await {
            Err(Status::ACCESS_DENIED) => return Ok(0),
            value => value?,
        };
        let ea = Ea { name, value };
        if is_listed(&ea) && !list.push_ea(&ea, LIST_BYTES_MAX) {
            break;
        }
    }
    Ok(list.bytes().len() as u32)
}

/// Fails if a list cannot be set on any file.
pub(super) fn validate(eas: &[Ea]) -> SmbResult<()> {
    if eas.len() > ENTRIES_MAX {
        return Err(Status::EA_TOO_LARGE);
    }
    if eas.iter().all(has_valid_name) { Ok(()) } else { Err(Status::INVALID_EA_NAME) }
}

fn has_valid_name(ea: &Ea) -> bool {
    let is_allowed = |byte: &u8| *byte >= b' ' && !FORBIDDEN.contains(byte);
    !ea.name.is_empty() && ea.name.iter().all(is_allowed) && stored(&ea.name).is_ok()
}

/// Windows copies a file with the list that it has read, so a list has only what can be set.
fn is_listed(ea: &Ea) -> bool {
    !ea.value.is_empty() && has_valid_name(ea)
}

/// Sets attributes one by one; an empty value removes one. `is_granted` if the handle has the right to.
pub(super) async fn set(call: &Call<'_>, file: FileId, is_granted: bool, eas: &[Ea]) -> SmbResult<()> {
    validate(eas)?;
    let known = names(call, file).await?;
    for ea in eas {
        let name = stored(find(&known, &ea.name).unwrap_or(&ea.name))?;
        let mut changed = change(call, call.ctx, file, name.clone(), &ea.value).await;
        if is_granted && changed == Err(FsError::AccessDenied) {
            changed = change(call, &granted(call.ctx), file, name, &ea.value).await;
        }
        match changed {
            Ok(()) | Err(FsError::NoAttribute) => {}
            Err(error) => return Err(status(error)),
        }
    }
    Ok(())
}

async fn change(call: &Call<'_>, ctx: &Ctx, file: FileId, name: XattrName, value: &[u8]) -> FsResult<()> {
    if value.is_empty() {
        return call.vfs.removexattr(ctx, RemoveXattr { file, name }).await.map(drop);
    }
    let value = value.to_vec().into();
    call.vfs.setxattr(ctx, SetXattr { file, name, value, how: SetXattrHow::Either }).await.map(drop)
}

async fn names(call: &Call<'_>, file: FileId) -> SmbResult<Vec<Vec<u8>>> {
    let all = call.vfs.listxattr(call.ctx, ListXattr { file }).await.map_err(status)?.names;
    Ok(all.iter().filter_map(|name| name.as_bytes().strip_prefix(PREFIX)).map(<[u8]>::to_vec).collect())
}

/// An exact match wins.
fn find<'a>(names: &'a [Vec<u8>], name: &[u8]) -> Option<&'a Vec<u8>> {
    names.iter().find(|own| *own == name).or_else(|| names.iter().find(|own| own.eq_ignore_ascii_case(name)))
}

fn stored(name: &[u8]) -> SmbResult<XattrName> {
    XattrName::new([PREFIX, name].concat()).map_err(|_| Status::INVALID_EA_NAME)
}

/// Empty if there is none, or if it is too long for SMB.
async fn value(call: &Call<'_>, ctx: &Ctx, file: FileId, name: &[u8]) -> SmbResult<Vec<u8>> {
    match call.vfs.getxattr(ctx, GetXattr { file, name: stored(name)? }).await {
        Ok(reply) if reply.value.len() <= usize::from(u16::MAX) => Ok(reply.value.to_vec()),
        Ok(_) | Err(FsError::NoAttribute) => Ok(Vec::new()),
        Err(error) => Err(status(error)),
    }
}
