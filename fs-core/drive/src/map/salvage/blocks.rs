//! Reads a table block by block, which the engine cannot do beyond a bad block or without the table's trailer.
//!
//! The data blocks begin at byte 0, and the index follows them. Each block has a header with its length.

use bytes::Buf;
use lsm_tree::coding::Decode;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, BlockHandle, BlockOffset, DataBlock, IndexBlock};
use lsm_tree::{CompressionType, InternalValue};
use std::cell::Cell;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};

const HEADER_BYTES: usize = Header::serialized_len();
/// More than the section list of a file takes.
const SECTIONS_BYTES: u64 = 4096;

/// The records in the readable data blocks of a table, in order. Sets `has_lost` when it skips a block.
pub(super) fn records(file: File, has_lost: &Cell<bool>) -> impl Iterator<Item = InternalValue> + '_ {
    let (mut next, mut is_compressed) = (Some(0), false);
    let next_block = move || {
        let at = next?;
        let Some((header, handle)) = header_at(&file, at) else {
            let index = section(&file, b"index");
            if index.as_ref().is_some_and(|index| index.start == at) {
                return None;
            }
            has_lost.set(true);
            // A search for the next header could find one inside a value, which a client has written.
            next = index.and_then(|index| next_indexed(&file, index, at));
            return Some(Vec::new());
        };
        if header.block_type != BlockType::Data {
            return None;
        }
        let end = at + u64::from(handle.size());
        next = Some(end);
        // A table compresses all its data blocks or none, but a block may keep its length by chance.
        let differs = |header: Header| header.data_length != header.uncompressed_length;
        is_compressed =
            is_compressed || differs(header) || header_at(&file, end).is_some_and(|it| differs(it.0));
        let compression = if is_compressed { CompressionType::Lz4 } else { CompressionType::None };
        let records = read_block(&file, handle, compression);
        has_lost.set(has_lost.get() || records.is_none());
        Some(records.unwrap_or_default())
    };
    std::iter::from_fn(next_block).flatten()
}

/// The range `from..to` of a table's keys, if the block of its properties is readable.
pub(super) fn key_range(file: &File) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, handle) =
        header_at(file, section(file, b"meta")?.start).filter(|it| it.0.block_type == BlockType::Meta)?;
    let properties = read_block(file, handle, CompressionType::None)?;
    let value =
        |name: &[u8]| properties.iter().find(|it| *it.key.user_key == *name).map(|it| it.value.to_vec());
    Some((value(b"key#min")?, map::key_after(&value(b"key#max")?)))
}

fn read_block(file: &File, handle: BlockHandle, compression: CompressionType) -> Option<Vec<InternalValue>> {
    let block = DataBlock::new(Block::from_file(file, handle, compression).ok()?);
    let parse =
        || block.iter().map(|item| item.materialize(block.as_slice())).collect::<Vec<InternalValue>>();
    // The engine panics at a block that it cannot parse.
    catch_unwind(AssertUnwindSafe(parse)).ok()
}

fn header_at(file: &File, at: u64) -> Option<(Header, BlockHandle)> {
    let mut bytes = [0; HEADER_BYTES];
    file.read_exact_at(&mut bytes, at).ok()?;
    let header = Header::decode_from(&mut &bytes[..]).ok()?;
    let size = header.data_length.checked_add(HEADER_BYTES as u32)?;
    Some((header, BlockHandle::new(BlockOffset(at), size)))
}

/// The offset of the first data block beyond `after` that a readable block of the `index` names.
fn next_indexed(file: &File, index: Range<u64>, after: u64) -> Option<u64> {
    let mut at = index.start;
    while at < index.end {
        let (_, handle) = header_at(file, at).filter(|it| it.0.block_type == BlockType::Index)?;
        at += u64::from(handle.size());
        let Ok(block) = Block::from_file(file, handle, CompressionType::None) else { continue };
        let block = IndexBlock::new(block);
        let found = block.iter().map(|item| item.offset.0).find(|offset| *offset > after);
        if found.is_some() {
            return found;
        }
    }
    None
}

/// The bytes of a section in a table or a table list. Both end with the offset and the length of their section list.
pub(super) fn section(file: &File, name: &[u8]) -> Option<Range<u64>> {
    let (end, mut word) = (file.metadata().ok()?.len().checked_sub(16)?, [0; 8]);
    file.read_exact_at(&mut word, end).ok()?;
    let at = u64::from_le_bytes(word);
    let mut list = vec![0_u8; end.checked_sub(at)?.min(SECTIONS_BYTES) as usize];
    file.read_exact_at(&mut list, at).ok()?;
    let mut rest = list.strip_prefix(b"TOC!")?;
    for _ in 0..rest.try_get_u32_le().ok()? {
        let (start, length) = (rest.try_get_u64_le().ok()?, rest.try_get_u64_le().ok()?);
        let name_bytes = usize::from(rest.try_get_u16_le().ok()?);
        let (found, others) = rest.split_at_checked(name_bytes)?;
        if found == name {
            return Some(start..start.checked_add(length)?);
        }
        rest = others;
    }
    None
}
