//! SSE-C: the bytes of an object under a key that only its client has. Format: docs/formats/s3.md.
//!
//! An object's size is its file's, so the cipher is AES-256 in counter mode, and the filesystem's encryption beneath it
//! authenticates. Each object or upload has a key of its own. The parts of an upload are encrypted before their offsets
//! are known, so each is a stream of its own, with a nonce made of its number and of random bits that differ when it is
//! sent again. Those bits begin the part's ETag.

use crate::body::{Expected, Received, receive};
use crate::error::from_fs;
use crate::files::Files;
use crate::head::Head;
use crate::object::Object;
use crate::ops::Parts;
use crate::sums::{Algorithm, Claimed};
use crate::uploads::Part;
use bytes::Bytes;
use crypto::md5::Md5;
use crypto::{Key, apply_keystream};
use futures_util::{Stream, StreamExt};
use s3s::dto::{ServerSideEncryption, StreamingBlob};
use s3s::stream::{ByteStream, RemainingLength};
use s3s::{S3Result, StdError, s3_error};
use serde::{Deserialize, Serialize};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use types::FileId;

/// A key as a request has it.
pub(super) struct CustomerKey {
    key: Key,
    md5: String,
}

/// What is stored with an object; nothing in it decrypts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Sealed {
    salt: [u8; 16],
    /// The id of the object's key, which tells a wrong key.
    key_id: u64,
    /// Its parts in order; none if it came in one piece, whose nonce is 0.
    runs: Vec<Run>,
}

/// Parts of equal size with consecutive numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Run {
    first: u16,
    size: u64,
    attempts: Vec<[u8; 4]>,
}

fn nonce(part: u16, attempt: [u8; 4]) -> u64 {
    u64::from(part) << 32 | u64::from(u32::from_be_bytes(attempt))
}

impl CustomerKey {
    /// From the headers with these names: algorithm, key, and the key's MD5.
    pub(super) fn of(parts: &Parts, headers: [&str; 3]) -> S3Result<Option<CustomerKey>> {
        let invalid = |why: &str| s3_error!(InvalidArgument, "{}", why);
        let (algorithm, key, md5) = match headers.map(|name| parts.header(name)) {
            _ if !super::has_any(parts, &headers) => return Ok(None),
            [Some(algorithm), Some(key), Some(md5)] => (algorithm, key, md5),
            _ => {
                return Err(invalid(
                    "A customer's key needs three headers: algorithm, key and the key's MD5.",
                ));
            }
        };
        let peer = parts.context.peer;
        if peer.tls_version.is_none() && !peer.address.ip().to_canonical().is_loopback() {
            return Err(invalid("Requests with a customer's key must be made over a secure connection."));
        }
        if algorithm != ServerSideEncryption::AES256 {
            return Err(invalid("The encryption algorithm for a customer's key must be AES256."));
        }
        let key = crate::sums::decode(key).and_then(|bytes| Key::from_bytes(&bytes));
        let key = key.ok_or_else(|| invalid("The customer's key must be 256 bits in base 64."))?;
        let mut digest = Md5::default();
        digest.update(key.as_bytes());
        if crate::sums::decode(md5).is_none_or(|given| given != digest.finish()) {
            return Err(invalid(
                "The calculated MD5 hash of the key did not match the hash that was provided.",
            ));
        }
        Ok(Some(CustomerKey { key, md5: md5.to_owned() }))
    }

    /// The key of a new object or upload.
    pub(super) fn seal(self) -> (Sealed, Unlocked) {
        let salt = crypto::random();
        let key = self.key.derive("sse-c", &salt);
        (
            Sealed { salt, key_id: key.id(), runs: Vec::new() },
            Unlocked { key, md5: self.md5, runs: Vec::new() },
        )
    }

    pub(super) fn unlock(self, sealed: &Sealed) -> S3Result<Unlocked> {
        let key = self.key.derive("sse-c", &sealed.salt);
        if key.id() != sealed.key_id {
            return Err(s3_error!(
                InvalidRequest,
                "The key provided is not the one that encrypted the object."
            ));
        }
        Ok(Unlocked { key, md5: self.md5, runs: sealed.runs.clone() })
    }
}

impl Sealed {
    /// That of the object which `parts` of this upload become.
    pub(crate) fn of_parts(self, parts: &[Part]) -> Sealed {
        let mut runs: Vec<Run> = Vec::new();
        for Part { number, record, .. } in parts {
            // At most 10,000.
            let (number, [a, b, c, d, ..]) = (*number as u16, record.md5);
            match runs.last_mut() {
                Some(run)
                    if run.size == record.size
                        && usize::from(run.first) + run.attempts.len() == usize::from(number) =>
                {
                    run.attempts.push([a, b, c, d]);
                }
                _ => runs.push(Run { first: number, size: record.size, attempts: vec![[a, b, c, d]] }),
            }
        }
        Sealed { runs, ..self }
    }
}

/// The key of one object or upload.
#[derive(Clone)]
pub(crate) struct Unlocked {
    key: Key,
    /// Of the customer's key, for the response.
    pub(super) md5: String,
    runs: Vec<Run>,
}

impl Unlocked {
    /// For the body of a new object, or with its number for a part. An object's key is new, so it has only one body.
    pub(crate) fn encryptor(&self, part: Option<i32>) -> Encryptor {
        let (part, attempt) = part.map_or((0, [0; 4]), |number| (number as u16, crypto::random()));
        Encryptor { key: self.key.clone(), part, attempt }
    }

    /// The plain form of the object's bytes from `offset` on.
    pub(crate) fn decrypting(&self, stored: StreamingBlob, offset: u64) -> StreamingBlob {
        StreamingBlob::new(Decrypting { stored, key: self.clone(), offset })
    }

    /// The nonce of the stream with the byte at `offset`, its offset there, and the bytes from there to the stream's end.
    fn stream_at(&self, mut offset: u64) -> Option<(u64, u64, u64)> {
        if self.runs.is_empty() {
            return Some((0, offset, u64::MAX));
        }
        for run in self.runs.iter().filter(|run| run.size > 0) {
            let (index, within) = (offset / run.size, offset % run.size);
            match usize::try_from(index).ok().and_then(|index| run.attempts.get(index)) {
                Some(attempt) => {
                    return Some((
                        nonce(run.first.wrapping_add(index as u16), *attempt),
                        within,
                        run.size - within,
                    ));
                }
                None => offset -= run.size * run.attempts.len() as u64,
            }
        }
        None
    }

    fn decrypt(&self, mut offset: u64, mut stored: &[u8]) -> Option<Bytes> {
        let mut pieces = Vec::new();
        while !stored.is_empty() {
            let (nonce, within, left) = self.stream_at(offset)?;
            let piece;
            (piece, stored) = stored.split_at(left.min(stored.len() as u64) as usize);
            pieces.push(apply_keystream(&self.key, nonce, within, piece).into());
            offset += piece.len() as u64;
        }
        Some(env::aligned::joined(pieces))
    }
}

/// Encrypts one body.
pub(crate) struct Encryptor {
    key: Key,
    part: u16,
    attempt: [u8; 4],
}

impl Encryptor {
    pub(crate) fn encrypt(&self, offset: u64, plain: &[u8]) -> Bytes {
        apply_keystream(&self.key, nonce(self.part, self.attempt), offset, plain).into()
    }

    /// What stands for the body's MD5 in ETags, and reveals nothing of it.
    pub(crate) fn tag(&self, md5: [u8; 16]) -> [u8; 16] {
        let mut tag = [0; 16];
        tag.copy_from_slice(&self.key.derive("etag", &md5).as_bytes()[..16]);
        if self.part > 0 {
            tag[..4].copy_from_slice(&self.attempt);
        }
        tag
    }
}

struct Decrypting {
    stored: StreamingBlob,
    key: Unlocked,
    offset: u64,
}

impl Stream for Decrypting {
    type Item = Result<Bytes, StdError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.stored.poll_next_unpin(context));
        Poll::Ready(next.map(|stored| {
            let plain =
                self.key.decrypt(self.offset, &stored?).ok_or("the object is longer than its parts")?;
            self.offset += plain.len() as u64;
            Ok(plain)
        }))
    }
}

impl ByteStream for Decrypting {
    fn remaining_length(&self) -> RemainingLength {
        self.stored.remaining_length()
    }
}

/// A range of an object, with its key if it has one.
pub(crate) struct Source<'a> {
    pub(crate) files: Files,
    pub(crate) object: &'a Object,
    pub(crate) key: Option<&'a Unlocked>,
    pub(crate) range: (u64, u64),
}

impl Head {
    /// Copies bytes that cannot be shared, because the source or the copy has a customer's key.
    pub(crate) async fn copy_bytes(
        &self,
        Source { files: from, object, key, range: (offset, length) }: Source<'_>,
        (to, near): (&Files, FileId),
        encryptor: Option<Encryptor>,
        algorithm: Option<Algorithm>,
    ) -> S3Result<Received> {
        let stored = crate::ops::get_object::content(self, from.clone(), object, (offset, length)).await;
        let mut body = stored.map_err(from_fs)?;
        if let Some(key) = key {
            body = key.decrypting(body, offset);
        }
        let expected = Expected {
            length: i64::try_from(length).ok(),
            md5: None,
            claimed: Claimed(Vec::new()),
            algorithm,
            trailers: None,
            encryptor,
        };
        let received = receive(self, to, near, Some(body), expected).await?;
        let now = from.object_of(object.attr.file).await?;
        if !object.is_directory() && now.is_some_and(|now| now.attr.content != object.attr.content) {
            return Err(s3_error!(ServiceUnavailable, "The source was changed meanwhile. Please try again."));
        }
        Ok(received)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::encode;
    use crate::sse::Record;

    #[test]
    fn records_are_frozen() {
        let runs = vec![Run { first: 2, size: 5, attempts: vec![*b"abcd"] }];
        let sealed = Record::Customer(Sealed { salt: [b's'; 16], key_id: 7, runs });
        assert_eq!(encode(&sealed), b"\x01\x02ssssssssssssssss\x07\x01\x02\x05\x01abcd"[..]);
        assert_eq!(
            [encode(&Record::S3), encode(&Record::Kms("k".into()))],
            [&b"\x01\0"[..], b"\x01\x01\x01k"]
        );
        assert_eq!(nonce(2, [0, 0, 1, 3]), 0x2_0000_0103);
    }
}
