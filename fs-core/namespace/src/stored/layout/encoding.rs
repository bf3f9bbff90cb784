//! The layout of new stripes, and of the commands about compression and encryption.

use crate::command::NewStripe;
use crate::encoding::{Codec, Encoding, EncodingAction, Settings, WrappedKey};
use crate::stored::{Decoded, Stored};
use bytes::Bytes;
use types::FsId;

/// Set in the number of parity chunks, which is at most 4, if an encoding follows the stripe.
const IS_ENCODED: u8 = 0x80;

impl Stored for NewStripe {
    fn write(&self, out: &mut Vec<u8>) {
        let NewStripe { stripe, group, data_chunks, parity_chunks, cells, length, encoding } = self;
        let flag = if encoding.is_some() { IS_ENCODED } else { 0 };
        (*stripe, *group).write(out);
        (*data_chunks, (*parity_chunks & !IS_ENCODED) | flag).write(out);
        (*cells, *length).write(out);
        if let Some(encoding) = encoding {
            encoding.write(out);
        }
    }

    fn read(input: &mut &[u8]) -> Decoded<Self> {
        let (stripe, group) = Stored::read(input)?;
        let (data_chunks, parity): (u8, u8) = Stored::read(input)?;
        let (cells, length) = Stored::read(input)?;
        let encoding = (parity & IS_ENCODED != 0).then(|| Encoding::read(input).map(Box::new)).transpose()?;
        let parity_chunks = parity & !IS_ENCODED;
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
