//! File information classes for QUERY_INFO (MS-FSCC 2.4).

use crate::chain::Chain;
use crate::fields::Writer;
use crate::flags::{access, attribute};
use crate::{FileTime, SmbResult, Status};

/// The attributes of a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct FileInfo {
    pub creation: FileTime,
    pub last_access: FileTime,
    pub last_write: FileTime,
    pub change: FileTime,
    pub allocation: u64,
    pub end_of_file: u64,
    pub attributes: u32,
    pub links: u32,
    pub id: u64,
}

impl FileInfo {
    pub(crate) fn times(&self, out: Writer) -> Writer {
        out.u64(self.creation.0).u64(self.last_access.0).u64(self.last_write.0).u64(self.change.0)
    }

    /// Times, sizes and attributes, as CREATE and CLOSE return them.
    pub(crate) fn summary(&self, out: Writer) -> Writer {
        self.times(out).u64(self.allocation).u64(self.end_of_file).u32(self.attributes)
    }

    /// The only reparse points are symbolic links.
    pub(crate) fn reparse_tag(&self) -> u32 {
        if self.attributes & attribute::REPARSE_POINT == 0 { 0 } else { crate::symlink::TAG }
    }

    fn is_directory(&self) -> bool {
        self.attributes & attribute::DIRECTORY != 0
    }
}

/// The state of an open.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenInfo<'a> {
    pub access: u32,
    pub position: u64,
    pub mode: u32,
    pub delete_pending: bool,
    pub volume: u64,
    pub ea_size: u32,
    /// From the root of the share, without a leading backslash.
    pub path: &'a str,
}

/// An encoded information class.
#[derive(Clone, Debug)]
pub struct Output {
    bytes: Vec<u8>,
    /// The smallest buffer that the class can be asked for with.
    minimum: usize,
}

impl Output {
    pub(crate) fn fixed(out: Writer) -> Output {
        Output { minimum: out.0.len(), bytes: out.0 }
    }

    pub(crate) fn variable(minimum: usize, out: Writer) -> Output {
        Output { minimum, bytes: out.0 }
    }

    /// Truncates the output to the client's buffer; the status is BUFFER_OVERFLOW if bytes were left out.
    pub fn fit(mut self, output_max: usize) -> SmbResult<(Status, Vec<u8>)> {
        if output_max < self.minimum {
            return Err(Status::INFO_LENGTH_MISMATCH);
        }
        let status = if self.bytes.len() > output_max { Status::BUFFER_OVERFLOW } else { Status::SUCCESS };
        self.bytes.truncate(output_max);
        Ok((status, self.bytes))
    }
}

const BASIC: u8 = 4;
const STANDARD: u8 = 5;
const INTERNAL: u8 = 6;
pub const EA: u8 = 7;
const ACCESS: u8 = 8;
const POSITION: u8 = 14;
pub const FULL_EA: u8 = 15;
const MODE: u8 = 16;
const ALIGNMENT: u8 = 17;
const ALL: u8 = 18;
const ALTERNATE_NAME: u8 = 21;
pub const STREAM: u8 = 22;
const COMPRESSION: u8 = 28;
const NETWORK_OPEN: u8 = 34;
const ATTRIBUTE_TAG: u8 = 35;
pub const NORMALIZED_NAME: u8 = 48;
const ID: u8 = 59;
const QUOTA: u8 = 32;
/// Classes that SMB does not carry: name, object id, reparse point, bandwidth reservation, hard links and link counts.
const LOCAL_CLASSES: [u8; 6] = [9, 29, 33, 44, 46, 54];

/// Encodes a class, if the open's access allows it (MS-FSA 2.1.5.12).
pub fn encode(class: u8, file: &FileInfo, open: &OpenInfo<'_>) -> SmbResult<Output> {
    if matches!(class, BASIC | ALL | NETWORK_OPEN | ATTRIBUTE_TAG)
        && open.access & access::READ_ATTRIBUTES == 0
    {
        return Err(Status::ACCESS_DENIED);
    }
    let basic = |out| file.times(out).u32(file.attributes).u32(0);
    let standard = |out: Writer| {
        let links = file.links.saturating_sub(open.delete_pending.into());
        let out = out.u64(file.allocation).u64(file.end_of_file).u32(links);
        out.u8(open.delete_pending.into()).u8(file.is_directory().into()).u16(0)
    };
    let out = Writer::new();
    Ok(match class {
        BASIC => Output::fixed(basic(out)),
        STANDARD => Output::fixed(standard(out)),
        INTERNAL => Output::fixed(out.u64(file.id)),
        EA => Output::fixed(out.u32(open.ea_size)),
        ALIGNMENT => Output::fixed(out.u32(0)),
        ACCESS => Output::fixed(out.u32(open.access)),
        POSITION => Output::fixed(out.u64(open.position)),
        MODE => Output::fixed(out.u32(open.mode)),
        ALL => {
            let out = standard(basic(out)).u64(file.id).u32(0).u32(open.access).u64(open.position);
            Output::variable(104, out.u32(open.mode).u32(0).counted_text(&format!("\\{}", open.path)))
        }
        COMPRESSION => Output::fixed(out.u64(file.end_of_file).zeros(8)),
        NETWORK_OPEN => Output::fixed(file.summary(out).u32(0)),
        ATTRIBUTE_TAG => Output::fixed(out.u32(file.attributes).u32(file.reparse_tag())),
        NORMALIZED_NAME => Output::variable(8, out.counted_text(open.path)),
        ID => Output::fixed(out.u64(open.volume).u64(file.id).u64(0)),
        FULL_EA => return Err(Status::NO_EAS_ON_FILE),
        ALTERNATE_NAME => {
            // No short names are made, but a name may be one already.
            let name = open.path.rsplit('\\').next().filter(|name| is_short(name));
            Output::variable(8, out.counted_text(name.ok_or(Status::NOT_SUPPORTED)?))
        }
        QUOTA => return Err(Status::INVALID_PARAMETER),
        _ if LOCAL_CLASSES.contains(&class) => return Err(Status::NOT_SUPPORTED),
        _ => return Err(Status::INVALID_INFO_CLASS),
    })
}

/// FileStreamInformation.
pub fn streams(list: &Chain) -> Output {
    Output::variable(32, Writer::new().bytes(list.bytes()))
}

/// Whether a name has the 8.3 form.
fn is_short(name: &str) -> bool {
    let (stem, extension) = name.split_once('.').unwrap_or((name, ""));
    let is_plain =
        |part: &str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-~".contains(&byte));
    (1..=8).contains(&stem.len()) && extension.len() <= 3 && is_plain(stem) && is_plain(extension)
}
