//! The layout of new stripes, and of the commands about compression and encryption.

use crate::command::NewStripe;
use crate::encoding::{Codec, Encoding, EncodingAction, Settings, WrappedKey};
use crate::stored::{Decoded, Stored};
use bytes::Bytes;
use types::FsId;

/// Numbers of data and parity chunks that no stripe has. They precede the real ones if an encoding follows.
const IS_ENCODED: (u8, u8) = (0, 0xff);

impl Stored for NewStripe {
    fn write(&self, out: &mut Vec<u8>) {
        let NewStripe { stripe, group, data_chunks, parity_chunks, cells, length, encoding } = self;
        (*stripe, *group).write(out);
        if encoding.is_some() {
            IS_ENCODED.write(out);
        }
        (*data_chunks, *parity_chunks).write(out);
        (*cells, *length).write(out);
        if let Some(encoding) = encoding {
            encoding.write(out);
        }
    }

    fn read(input: &mut &[u8]) -> Decoded<Self> {
        let (stripe, group) = Stored::read(input)?;
        let chunks: (u8, u8) = Stored::read(input)?;
        let is_encoded = chunks == IS_ENCODED;
        let (data_chunks, parity_chunks): (u8, u8) = if is_encoded { Stored::read(input)? } else { chunks };
        let (cells, length) = Stored::read(input)?;
        let encoding = is_encoded.then(|| Encoding::read(input).map(Box::new)).transpose()?;
        Ok(NewStripe { stripe, group, data_chunks, parity_chunks, cells, length, encoding })
    }
}

structs! {
    Encoding { stored_length: u32, codec: Codec, lengths: Bytes, key: u64, salt: [u8; 16], tags: Bytes }
    Settings { compression: Codec, key: Option<WrappedKey>, is_converting: bool }
    WrappedKey { id: u64, server: String, wrapped: Bytes }
}

enums! {
    Codec {
        0 => None,
        1 => Lz4,
        2 => Zstd,
    }
    EncodingAction {
        0 => MakeFilesystem { name: String, hash_key: [u8; 16], settings: Settings },
        1 => Set { id: FsId, settings: Settings },
        2 => SetKeyServers { table: String },
    }
}
