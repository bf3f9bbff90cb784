//! File information classes for SET_INFO (MS-FSCC 2.4).

use crate::fields::Fields;
use crate::{FileTime, SmbResult, Status};

/// A time field of FileBasicInformation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeChange {
    Keep,
    /// I/O through this open no longer updates the time.
    Freeze,
    /// Ends `Freeze`.
    Thaw,
    Set(FileTime),
}

#[derive(Clone, Copy, Debug)]
pub struct Basic {
    pub creation: TimeChange,
    pub last_access: TimeChange,
    pub last_write: TimeChange,
    pub change: TimeChange,
    /// 0 leaves them as they are.
    pub attributes: u32,
}

/// The new name of a rename or a hard link.
#[derive(Clone, Debug)]
pub struct Target {
    pub replace: bool,
    /// From the root of the share.
    pub path: String,
}

#[derive(Clone, Debug)]
pub enum FileChange {
    Basic(Basic),
    Rename(Target),
    Link(Target),
    Disposition { delete: bool },
    Position(u64),
    Mode(u32),
    Allocation(u64),
    EndOfFile(u64),
    ExtendedAttributes(Vec<crate::chain::Ea>),
}

const BASIC: u8 = 4;
const RENAME: u8 = 10;
const LINK: u8 = 11;
const DISPOSITION: u8 = 13;
const POSITION: u8 = 14;
const FULL_EA: u8 = 15;
const MODE: u8 = 16;
const ALLOCATION: u8 = 19;
const END_OF_FILE: u8 = 20;
const OBJECT_ID: u8 = 29;
const VALID_DATA_LENGTH: u8 = 39;
const SHORT_NAME: u8 = 40;
const SFIO_RESERVE: u8 = 44;

impl FileChange {
    pub fn decode(class: u8, input: &[u8]) -> SmbResult<FileChange> {
        let at_least =
            |bytes| if input.len() < bytes { Err(Status::INFO_LENGTH_MISMATCH) } else { Ok(Fields(input)) };
        let offset = || match at_least(8)?.u64(0)? {
            offset if offset > i64::MAX as u64 => Err(Status::INVALID_PARAMETER),
            offset => Ok(offset),
        };
        Ok(match class {
            BASIC => {
                let fields = at_least(40)?;
                FileChange::Basic(Basic {
                    creation: time(fields.u64(0)?)?,
                    last_access: time(fields.u64(8)?)?,
                    last_write: time(fields.u64(16)?)?,
                    change: time(fields.u64(24)?)?,
                    attributes: fields.u32(32)?,
                })
            }
            RENAME => FileChange::Rename(target(at_least(20)?)?),
            LINK => FileChange::Link(target(at_least(20)?)?),
            DISPOSITION => FileChange::Disposition { delete: at_least(1)?.u8(0)? != 0 },
            POSITION => FileChange::Position(offset()?),
            MODE => FileChange::Mode(at_least(4)?.u32(0)?),
            ALLOCATION => FileChange::Allocation(offset()?),
            END_OF_FILE => FileChange::EndOfFile(offset()?),
            FULL_EA => FileChange::ExtendedAttributes(crate::chain::decode_eas(input)?),
            OBJECT_ID | VALID_DATA_LENGTH | SHORT_NAME | SFIO_RESERVE => return Err(Status::NOT_SUPPORTED),
            _ => return Err(Status::INVALID_INFO_CLASS),
        })
    }
}

fn time(value: u64) -> SmbResult<TimeChange> {
    match value.cast_signed() {
        0 => Ok(TimeChange::Keep),
        -1 => Ok(TimeChange::Freeze),
        -2 => Ok(TimeChange::Thaw),
        1.. => Ok(TimeChange::Set(FileTime(value))),
        _ => Err(Status::INVALID_PARAMETER),
    }
}

fn target(fields: Fields<'_>) -> SmbResult<Target> {
    let root_directory = fields.u64(8)?;
    if root_directory != 0 {
        return Err(Status::INVALID_PARAMETER);
    }
    Ok(Target { replace: fields.u8(0)? != 0, path: fields.text(20, fields.size32(16)?)? })
}
