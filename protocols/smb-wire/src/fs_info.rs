//! File system information classes for QUERY_INFO (MS-FSCC 2.5).

use crate::fields::{Writer, utf16};
use crate::file_info::Output;
use crate::{SmbResult, Status};
use types::limits::{BLOCK_BYTES, NAME_BYTES_MAX};

const VOLUME: u8 = 1;
const LABEL: u8 = 2;
const SIZE: u8 = 3;
const DEVICE: u8 = 4;
pub const ATTRIBUTE: u8 = 5;
const CONTROL: u8 = 6;
const FULL_SIZE: u8 = 7;
const OBJECT_ID: u8 = 8;
const DRIVER_PATH: u8 = 9;
const SECTOR_SIZE: u8 = 11;

const SECTOR_BYTES: usize = 512;
const DEVICE_DISK: u32 = 0x7;
const DEVICE_IS_MOUNTED: u32 = 0x20;
const CASE_SENSITIVE_SEARCH: u32 = 0x1;
const CASE_PRESERVED_NAMES: u32 = 0x2;
const UNICODE_ON_DISK: u32 = 0x4;
const PERSISTENT_ACLS: u32 = 0x8;
const SUPPORTS_SPARSE_FILES: u32 = 0x40;
const SUPPORTS_REPARSE_POINTS: u32 = 0x80;
const NAMED_STREAMS: u32 = 0x4_0000;
const READ_ONLY_VOLUME: u32 = 0x8_0000;
const SUPPORTS_HARD_LINKS: u32 = 0x40_0000;
const SUPPORTS_EXTENDED_ATTRIBUTES: u32 = 0x80_0000;
const SUPPORTS_BLOCK_REFCOUNTING: u32 = 0x800_0000;
/// The features of every cluster version.
const FEATURES: u32 = CASE_SENSITIVE_SEARCH
    | SUPPORTS_REPARSE_POINTS
    | SUPPORTS_EXTENDED_ATTRIBUTES
    | SUPPORTS_BLOCK_REFCOUNTING;
const SECTORS_ALIGNED: u32 = 0x3;

/// A share as a volume; sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Volume<'a> {
    pub label: &'a str,
    pub serial: u32,
    pub read_only: bool,
    pub object_id: [u8; 16],
    /// Whether there are named streams and the sparse attribute.
    pub has_streams: bool,
    pub total: u64,
    pub free: u64,
    pub available: u64,
}

/// The status of a SET_INFO. No class can be set here, and most can be set nowhere.
pub fn refuse_change(class: u8) -> Status {
    if matches!(class, LABEL | CONTROL | OBJECT_ID) {
        Status::NOT_SUPPORTED
    } else {
        Status::INVALID_INFO_CLASS
    }
}

pub fn encode(class: u8, volume: &Volume<'_>) -> SmbResult<Output> {
    let blocks = |bytes: u64| bytes / BLOCK_BYTES as u64;
    let sizes = Writer::new().u64(blocks(volume.total)).u64(blocks(volume.available));
    let geometry = |out: Writer| out.size32(BLOCK_BYTES / SECTOR_BYTES).size32(SECTOR_BYTES);
    let out = Writer::new();
    Ok(match class {
        VOLUME => {
            let label = utf16(volume.label);
            let out = out.u64(0).u32(volume.serial).size32(label.len()).u16(0).bytes(&label);
            // Clients refuse a reply that is shorter than the padded structure.
            let padding = 24_usize.saturating_sub(out.0.len());
            Output::variable(24, out.zeros(padding))
        }
        SIZE => Output::fixed(geometry(sizes)),
        FULL_SIZE => Output::fixed(geometry(sizes.u64(blocks(volume.free)))),
        DEVICE => Output::fixed(out.u32(DEVICE_DISK).u32(DEVICE_IS_MOUNTED)),
        ATTRIBUTE => {
            let read_only = if volume.read_only { READ_ONLY_VOLUME } else { 0 };
            let features = FEATURES
                | if volume.has_streams {
                    NAMED_STREAMS | PERSISTENT_ACLS | SUPPORTS_SPARSE_FILES
                } else {
                    0
                };
            let out =
                out.u32(CASE_PRESERVED_NAMES | UNICODE_ON_DISK | SUPPORTS_HARD_LINKS | features | read_only);
            // Applications take any other name for FAT, with its limits; the flags state the features.
            Output::variable(16, out.size32(NAME_BYTES_MAX).counted_text("NTFS"))
        }
        SECTOR_SIZE => {
            let out = out.size32(SECTOR_BYTES).size32(BLOCK_BYTES).size32(BLOCK_BYTES).size32(BLOCK_BYTES);
            Output::fixed(out.u32(SECTORS_ALIGNED).zeros(8))
        }
        OBJECT_ID => Output::fixed(out.bytes(&volume.object_id).zeros(48)),
        // No default quota, and none is tracked.
        CONTROL => Output::fixed(out.zeros(24).u64(u64::MAX).u64(u64::MAX).zeros(8)),
        DRIVER_PATH => return Err(Status::NOT_SUPPORTED),
        _ => return Err(Status::INVALID_INFO_CLASS),
    })
}
