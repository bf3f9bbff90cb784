//! The messages of replication (`docs/formats/replication.md`). They are encoded and compressed as an archive's blobs.

use crate::format::{decode, digest_of, encode};
use crate::repository::{decompress, stated_length};
use crate::{ArchiveError, Result};
use bytes::Bytes;
use frontend::{Acceptance, Delivery, Offer};
use namespace::replica::{FileRange, Mark};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Bytes of a message, before and after compression.
pub const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Bytes of a message without its file data. Decoding takes up to 30 times as many.
const HEAD_BYTES_MAX: usize = 384 << 10;

/// How the refusal of a source that lacks the replica's newest snapshot begins.
pub const DIVERGED: &str = "it has newer files";
/// How every release ends the refusal of a request that it does not know.
pub(super) const UNKNOWN: &str = "damaged, or of a newer release";

/// From the source to the copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Asks for the snapshot that has partly arrived.
    Incoming,
    /// Begins or resumes a transfer.
    Offer(Offer),
    /// Brings records or data.
    Deliver(Delivery),
    /// The copy has acknowledged all deliveries.
    Finish {
        /// That of the transfer.
        epoch: u64,
    },
    /// Asks for the ranges that the open transfer lacks, because an earlier one could not read them.
    Missing,
}

/// The snapshot that a source last saw arrive. It travels as the data of an offer, which older releases ignore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Confirmed {
    /// Its name.
    pub name: String,
    /// When it was taken, in seconds since 1970.
    pub created: i64,
}

impl Confirmed {
    /// Reads the data of an offer.
    #[must_use]
    pub fn decode(data: &[u8]) -> Option<Confirmed> {
        decode(data).ok()
    }
}

/// From the copy to the source.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Response {
    /// Why the request has failed.
    Refused(String),
    /// To [`Request::Incoming`].
    Incoming(Option<Mark>),
    /// To [`Request::Offer`].
    Accepted(Acceptance),
    /// To the others.
    Done,
    /// To [`Request::Missing`]; `None` without [`types::Feature::MissingBlocks`].
    Missing(Option<Vec<FileRange>>),
}

fn seal(head: &[u8], data: &[u8]) -> Bytes {
    let plain = [&(head.len() as u32).to_le_bytes()[..], head, data].concat();
    let packed = lz4_flex::block::compress_prepend_size(&plain);
    [&digest_of(&packed)[..], &packed].concat().into()
}

fn split(message: &[u8]) -> Option<(Bytes, Bytes)> {
    let (digest, packed) = message.split_first_chunk::<16>()?;
    if message.len().max(stated_length(packed)?.0) > MESSAGE_BYTES_MAX || digest_of(packed) != *digest {
        return None;
    }
    let plain = Bytes::from(decompress(packed)?);
    let (length, rest) = plain.split_first_chunk::<4>()?;
    let (head, data) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    (head.len() <= HEAD_BYTES_MAX).then(|| (plain.slice_ref(head), plain.slice_ref(data)))
}

fn open<T: DeserializeOwned>(message: &[u8]) -> Result<(T, Bytes)> {
    let invalid = |why: &str| ArchiveError::Invalid(format!("a message of replication is {why}"));
    let (head, data) = split(message).ok_or_else(|| invalid("damaged"))?;
    Ok((decode(&head).map_err(|_| invalid(UNKNOWN))?, data))
}

impl Request {
    /// `data` are those of a delivery's ranges.
    ///
    /// # Errors
    /// None that could be.
    pub fn encode(&self, data: &[u8]) -> Result<Bytes> {
        Ok(seal(&encode(self)?, data))
    }

    /// The inverse of [`Self::encode`].
    ///
    /// # Errors
    /// [`ArchiveError::Invalid`].
    pub fn decode(message: &[u8]) -> Result<(Request, Bytes)> {
        open(message)
    }
}

impl Response {
    /// The inverse of [`Self::decode`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        seal(&encode(self).unwrap_or_default(), &[])
    }

    /// Reads a reply.
    ///
    /// # Errors
    /// [`ArchiveError::Invalid`].
    pub fn decode(message: &[u8]) -> Result<Response> {
        open(message).map(|(response, _)| response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_frozen() {
        let message = Request::Finish { epoch: 5 }.encode(b"d").unwrap();
        assert_eq!(hex::encode(&message[16..]), "08000000800300000001030564");
        assert_eq!(message[..16], digest_of(&message[16..]));
    }

    #[test]
    fn a_small_message_cannot_take_much_memory() {
        assert_eq!(split(&seal(&[], &vec![0; MESSAGE_BYTES_MAX])), None);
        assert_eq!(split(&seal(&vec![0; HEAD_BYTES_MAX + 1], &[])), None);
    }
}
