//! Apple's extensions: the AAPL create context, and the attributes that macOS takes from listings.

use crate::SmbResult;
use crate::fields::{Fields, Writer};

const SERVER_QUERY: u32 = 1;
const SERVER_CAPABILITIES: u64 = 0x1;
const VOLUME_CAPABILITIES: u64 = 0x2;
const MODEL: u64 = 0x4;
const READ_DIR_ATTR: u64 = 0x1;
const FULL_SYNC: u64 = 0x4;
/// The server's model. Its length keeps the context a multiple of 8 bytes.
const MODEL_NAME: &str = "PlexusFS";

/// The size of the stream AFP_AfpInfo.
pub const INFO_BYTES: usize = 60;

/// A client's query for the server's capabilities.
#[derive(Clone, Copy, Debug)]
pub struct Query {
    asked: u64,
    client_capabilities: u64,
}

impl Query {
    /// `None` for other commands, which the server does not offer.
    pub(crate) fn decode(data: &[u8]) -> SmbResult<Option<Query>> {
        let data = Fields(data);
        if data.u32(0)? != SERVER_QUERY {
            return Ok(None);
        }
        let asked = data.u64(8)? & (SERVER_CAPABILITIES | VOLUME_CAPABILITIES | MODEL);
        Ok(Some(Query { asked, client_capabilities: data.u64(16)? }))
    }

    /// Whether the reply makes the client read [`Attributes`] from listings.
    pub fn wants_attributes(&self) -> bool {
        self.asked & SERVER_CAPABILITIES != 0 && self.client_capabilities & READ_DIR_ATTR != 0
    }

    /// The data of the reply's context.
    pub(crate) fn reply(&self, full_sync: bool) -> Vec<u8> {
        let mut out = Writer::new().u32(SERVER_QUERY).u32(0).u64(self.asked);
        if self.asked & SERVER_CAPABILITIES != 0 {
            out = out.u64(self.client_capabilities & READ_DIR_ATTR);
        }
        if self.asked & VOLUME_CAPABILITIES != 0 {
            out = out.u64(if full_sync { FULL_SYNC } else { 0 });
        }
        if self.asked & MODEL != 0 {
            out = out.u32(0).counted_text(MODEL_NAME);
        }
        out.0
    }
}

/// What takes the place of the EA size and the short name in FileIdBothDirectoryInformation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attributes {
    pub maximal_access: u32,
    pub resource_fork_bytes: u64,
    /// Type, creator, flags, extended flags and date added.
    pub finder_info: [u8; 16],
}

impl Attributes {
    /// Takes the Finder's data from the content of AFP_AfpInfo. A directory has no type or creator.
    pub fn set_finder_info(&mut self, stream: &[u8], is_directory: bool) {
        let Some(finder) = stream.get(16..48) else { return };
        if !is_directory {
            self.finder_info[..8].copy_from_slice(&finder[..8]);
        }
        self.finder_info[8..10].copy_from_slice(&finder[8..10]);
        self.finder_info[10..12].copy_from_slice(&finder[24..26]);
        self.finder_info[12..].copy_from_slice(&finder[20..24]);
    }

    /// The mode is left 0, as the server does not claim to be UNIX-based.
    pub(crate) fn encode(&self, out: Writer, reparse_tag: u32) -> Writer {
        out.u32(if reparse_tag == 0 { self.maximal_access } else { reparse_tag })
            .u16(24)
            .u64(self.resource_fork_bytes)
            .bytes(&self.finder_info)
            .u16(0)
    }
}
