//! Decodes the information classes that an import reads (MS-FSCC 2.4).

use super::open::malformed;
use bytes::Bytes;
use import::{Entry, Error, Result, Stat, Stream, check_listing};
use smb::outbound::stored_name;
use smb_wire::fields::Fields;
use smb_wire::flags::attribute;
use smb_wire::{FileTime, SmbResult, Status, symlink};
use types::{FileKind, Time};

/// Set in the tags of reparse points that stand for another name, such as junctions.
const NAME_SURROGATE: u32 = 0x2000_0000;
const DFS_TAG: u32 = 0x8000_000A;

/// `times` begins with the four times. `tag` counts only for a reparse point.
fn basic(times: Fields<'_>, attributes: u32, tag: u32) -> SmbResult<Stat> {
    let time = |at: usize| times.u64(at).map(|ticks| Some(Time::from(FileTime(ticks))));
    let kind = if attributes & attribute::REPARSE_POINT != 0 && (tag & NAME_SURROGATE != 0 || tag == DFS_TAG)
    {
        FileKind::Symlink
    } else if attributes & attribute::DIRECTORY != 0 {
        FileKind::Directory
    } else {
        FileKind::File
    };
    Ok(Stat {
        btime: time(0)?,
        atime: time(8)?,
        mtime: time(16)?,
        version: times.u64(24)?.into(),
        ..Stat::of(kind)
    })
}

/// All bits are set for a file without a unique number.
fn number(id: u64) -> u64 {
    if id == u64::MAX { 0 } else { id }
}

/// FileAllInformation.
pub(super) fn stat(all: Fields<'_>, tag: u32) -> SmbResult<Stat> {
    let (attributes, size) = (all.u32(32)?, all.u64(48)?);
    let is_sparse = attributes & attribute::SPARSE != 0 || all.u64(40)? < size;
    Ok(Stat {
        size,
        is_sparse,
        links: all.u32(56)?,
        number: number(all.u64(64)?),
        ..basic(all, attributes, tag)?
    })
}

/// The records of a list in which each begins with the offset of the next.
fn records(mut list: &[u8]) -> SmbResult<Vec<Fields<'_>>> {
    let mut records = Vec::new();
    while !list.is_empty() {
        let next = Fields(list).size32(0)?;
        let own = if next == 0 { list } else { Fields(list).slice(0, next)? };
        records.push(Fields(own));
        list = &list[own.len()..];
    }
    Ok(records)
}

/// FileIdBothDirectoryInformation. A name with a separator, a colon or a wildcard could open another file, so it gets a
/// final slash, for which the pass refuses it.
fn entry(directory: &Entry, record: Fields<'_>) -> SmbResult<Option<Entry>> {
    let spelled = record.slice(104, record.size32(60)?)?;
    let name: Bytes = match record.text(104, spelled.len()) {
        Ok(text) if text == "." || text == ".." => return Ok(None),
        Ok(text) => stored_name(&text).map_or_else(|_| Bytes::from(format!("{text}/")), Bytes::from),
        Err(_) => format!("{}/", spelled.escape_ascii()).into(),
    };
    let separator: &[u8] = if directory.handle.is_empty() { b"" } else { b"\\\0" };
    let stat = basic(Fields(record.rest(8)?), record.u32(56)?, record.u32(64)?)?;
    let stat = Some(Stat { size: record.u64(40)?, number: number(record.u64(96)?), ..stat });
    Ok(Some(Entry {
        name,
        handle: [&directory.handle[..], separator, spelled].concat().into(),
        parent: None,
        stat,
    }))
}

pub(super) fn add_entries(directory: &Entry, page: &[u8], entries: &mut Vec<Entry>) -> Result<()> {
    for record in records(page).map_err(malformed)? {
        entries.extend(entry(directory, record).map_err(malformed)?);
        check_listing(entries)?;
    }
    Ok(())
}

/// FileStreamInformation, without the default stream.
pub(super) fn streams(file: &Entry, list: &[u8]) -> SmbResult<Vec<Stream>> {
    let mut streams = Vec::new();
    for record in records(list)? {
        let spelled = record.slice(24, record.size32(4)?)?;
        let text = record.text(24, spelled.len())?;
        let name = text.strip_prefix(':').and_then(|rest| rest.strip_suffix(":$DATA"));
        let name = name.filter(|name| !name.contains([':', '\\'])).ok_or(Status::OBJECT_NAME_INVALID)?;
        if !name.is_empty() {
            let handle = [&file.handle[..], spelled].concat().into();
            let entry = Entry { name: name.to_owned().into(), handle, ..Entry::default() };
            streams.push(Stream { entry, size: record.u64(8)? });
        }
    }
    Ok(streams)
}

/// The target in the reparse data of a symbolic link.
pub(super) fn link_target(data: &[u8]) -> Result<Bytes> {
    let unfit =
        |_: Status| Error::refused("it is a junction, or a link to a drive or server, and is not followed");
    let mut parts: Vec<Vec<u8>> = Vec::new();
    for part in symlink::decode(data).map_err(unfit)?.split(['\\', '/']) {
        parts.push(match part {
            "" | "." | ".." => part.as_bytes().to_vec(),
            _ => stored_name(part).map_err(unfit)?.as_bytes().to_vec(),
        });
    }
    Ok(parts.join(&b'/').into())
}
