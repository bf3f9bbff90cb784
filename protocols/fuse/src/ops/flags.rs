//! The ioctls behind `chattr` and `lsattr`.

use crate::head::Head;
use crate::wire::{NodeId, Reply, Request};
use rustix::io::Errno;
use types::{Attr, FlagChange, Flags, FsError, SetAttr};
use vfs::{FsResult, GetAttr, SetAttrOf};

// linux/fs.h.
const GET_FLAGS: u32 = 0x8008_6601;
const SET_FLAGS: u32 = 0x4008_6602;
const GET_FSXATTR: u32 = 0x801c_581f;
const SET_FSXATTR: u32 = 0x401c_5820;
/// The size of `struct fsxattr`, and the offset of its project id.
const FSXATTR_BYTES: usize = 28;
const PROJECT_AT: usize = 12;

/// Flags with their `FS_*_FL` values, and with their `FS_XFLAG_*` values.
type Table = [(Flags, u32); 3];
const FLAGS: Table = [(Flags::IMMUTABLE, 0x10), (Flags::APPEND_ONLY, 0x20), (Flags::NO_DUMP, 0x40)];
const XFLAGS: Table = [(Flags::IMMUTABLE, 0x8), (Flags::APPEND_ONLY, 0x10), (Flags::NO_DUMP, 0x80)];

fn encode(table: Table, attr: &Attr) -> [u8; 4] {
    table
        .into_iter()
        .filter(|(flag, _)| attr.flags.has(*flag))
        .fold(0, |all, (_, bit)| all | bit)
        .to_ne_bytes()
}

fn word(data: &[u8], at: usize) -> FsResult<u32> {
    let word = data.get(at..).and_then(|rest| rest.first_chunk()).ok_or(FsError::Invalid)?;
    Ok(u32::from_ne_bytes(*word))
}

fn decode(table: Table, mut bits: u32) -> FsResult<FlagChange> {
    let mut change = FlagChange { mask: Flags(0), values: Flags(0) };
    for (flag, bit) in table {
        change.mask = change.mask.union(flag);
        if bits & bit != 0 {
            change.values = change.values.union(flag);
        }
        bits &= !bit;
    }
    if bits == 0 { Ok(change) } else { Err(FsError::NotSupported) }
}

/// What a command sets; `None` for one that reads.
fn wanted(command: u32, data: &[u8]) -> FsResult<Option<(FlagChange, Option<u32>)>> {
    Ok(match command {
        SET_FLAGS => Some((decode(FLAGS, word(data, 0)?)?, None)),
        // Extent size hints.
        SET_FSXATTR if word(data, 4)? | word(data, 16)? != 0 => return Err(FsError::NotSupported),
        SET_FSXATTR => Some((decode(XFLAGS, word(data, 0)?)?, Some(word(data, PROJECT_AT)?))),
        _ => None,
    })
}

pub(crate) fn ioctl(head: &Head, request: &Request, ino: NodeId, command: u32, data: &[u8], reply: Reply) {
    if ![GET_FLAGS, SET_FLAGS, GET_FSXATTR, SET_FSXATTR].contains(&command) {
        return reply.error(Errno::NOTTY);
    }
    let (ctx, file, idmap) = (head.ctx(request), head.numbers.file(ino), head.options.idmap);
    head.serve(
        request.pid,
        reply,
        |vfs| {
            let wanted = wanted(command, data)?;
            Ok(async move {
                let attr = vfs.getattr(&ctx, GetAttr { file }).await?.attr;
                let Some((flags, project)) = wanted else { return Ok(attr) };
                let flags = Some(flags).filter(|flags| flags.apply(attr.flags) != attr.flags);
                let project = project.filter(|project| *project != attr.project);
                // Only root may change a project, and the kernel also lets the owner through.
                if idmap && project.is_some() {
                    return Err(FsError::NotPermitted);
                }
                let set = SetAttr { flags, project, ..SetAttr::default() };
                Ok(vfs.setattr(&ctx, SetAttrOf { file, open: None, set, if_ctime: None }).await?.attr)
            })
        },
        move |reply, attr| match command {
            GET_FLAGS => reply.ioctl(&encode(FLAGS, &attr)),
            GET_FSXATTR => {
                let mut fsxattr = [0; FSXATTR_BYTES];
                fsxattr[..4].copy_from_slice(&encode(XFLAGS, &attr));
                fsxattr[PROJECT_AT..][..4].copy_from_slice(&attr.project.to_ne_bytes());
                reply.ioctl(&fsxattr);
            }
            _ => reply.ioctl(&[]),
        },
    );
}
