//! What a shard's log is made of, and how it is laid out (`docs/formats/log.md`).

use super::{BODY_BYTES_MAX, LogError};
use bytes::{Buf, BufMut, Bytes};
use crypto::{Cipher, cluster_key};

/// Version of records and marks.
const VERSION: u8 = 1;
/// The version of a record whose body is encrypted under the cluster key, and bound to its head.
const ENCRYPTED: u8 = 0xe1;

/// Bytes before a record's body: index, version, term.
const HEAD: usize = 8 + 1 + 8;

/// One entry of a shard's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// Position in the shard's log.
    pub index: u64,
    /// Term of the leader that made it.
    pub term: u64,
    /// The shard's business.
    pub body: Bytes,
}

/// A small value of a shard beside its entries; the last one written counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Mark {
    /// The vote of the shard's voter.
    Vote,
    /// The id of the last entry that was purged.
    Purged,
    /// Who this home of the log is.
    Home,
    /// The id of the voter that the log belongs to, in a cluster.
    Voter,
    /// The id of the last entry in the snapshot that the voter installed last.
    Snapshot,
    /// Not empty while the voter may lack entries that it has acknowledged: [`Mark::TAIL_DROPPED`] or
    /// [`Mark::REVERTED`].
    Incomplete,
}

impl Mark {
    /// The log's last record was unreadable. It was either torn or damaged after it had been synced.
    pub const TAIL_DROPPED: &[u8] = &[1];
    /// The log is older than other nodes remember it, or than it has been synced.
    pub const REVERTED: &[u8] = &[2];

    /// The engine's key.
    pub(super) fn key(self) -> &'static [u8] {
        match self {
            Mark::Vote => b"vote",
            Mark::Purged => b"purged",
            Mark::Home => b"home",
            Mark::Voter => b"voter",
            Mark::Snapshot => b"snapshot",
            Mark::Incomplete => b"incomplete",
        }
    }
}

/// The engine's key of the index from which entries were cut off and not yet replaced, or [`NOWHERE`].
pub(super) const CUT_KEY: &[u8] = b"cut";

/// The engine's key of the index before which entries were purged; [`NOWHERE`] where all were.
pub(super) const FLOOR_KEY: &[u8] = b"floor";

/// An index that no entry has. It is written where a key would be removed, or entries: the engine moves what is old to
/// other files, forgets with the rest that it was removed since, and would have it back after a restart.
pub(super) const NOWHERE: u64 = u64::MAX;

impl LogRecord {
    /// The engine finds the index in the first 8 bytes.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_with(cluster_key::get().map(|key| &key.log))
    }

    fn encode_with(&self, cipher: Option<&Cipher>) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEAD + self.body.len() + Cipher::OVERHEAD);
        out.put_u64(self.index);
        out.put_u8(if cipher.is_some() { ENCRYPTED } else { VERSION });
        out.put_u64(self.term);
        let sealed = cipher.map(|cipher| cipher.seal(&out, &self.body));
        out.put_slice(sealed.as_deref().unwrap_or(&self.body));
        out
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<LogRecord, LogError> {
        LogRecord::decode_with(bytes, cluster_key::get().map(|key| &key.log))
    }

    fn decode_with(mut bytes: Bytes, cipher: Option<&Cipher>) -> Result<LogRecord, LogError> {
        if bytes.len() < HEAD || bytes.len() > HEAD + BODY_BYTES_MAX + Cipher::OVERHEAD {
            return Err(LogError::Damaged(format!("a record of {} bytes", bytes.len())));
        }
        let head = bytes.split_to(HEAD);
        let mut fields = &head[..];
        let (index, version, term) = (fields.get_u64(), fields.get_u8(), fields.get_u64());
        let forged = || LogError::Damaged(format!("entry {index} fails authentication"));
        let body = match (version, cipher) {
            (VERSION, _) => bytes,
            (ENCRYPTED, Some(cipher)) => cipher.open(&head, &bytes).ok_or_else(forged)?.into(),
            (other, _) => return Err(LogError::UnknownVersion(other)),
        };
        Ok(LogRecord { index, term, body })
    }
}

/// The index of an encoded record; 0 for what is none, which no encoded record is.
pub(super) fn index_of(encoded: &[u8]) -> u64 {
    encoded.first_chunk().map_or(0, |b| u64::from_be_bytes(*b))
}

pub(super) fn encode_mark(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + value.len());
    out.push(VERSION);
    out.extend_from_slice(value);
    out
}

pub(super) fn decode_mark(stored: &[u8]) -> Result<Bytes, LogError> {
    match stored.split_first() {
        Some((&VERSION, value)) => Ok(Bytes::copy_from_slice(value)),
        Some((&other, _)) => Err(LogError::UnknownVersion(other)),
        None => Err(LogError::Damaged("an empty mark".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_comes_back_and_a_foreign_version_does_not() {
        let record = LogRecord { index: 7, term: 3, body: Bytes::from_static(b"body") };
        let encoded = record.encode();
        assert_eq!(index_of(&encoded), 7);
        assert_eq!(LogRecord::decode(encoded.clone().into()).unwrap(), record);
        let mut newer = encoded.clone();
        newer[8] = 2;
        assert_eq!(LogRecord::decode(newer.into()), Err(LogError::UnknownVersion(2)));
        for cut in 0..HEAD {
            assert!(LogRecord::decode(Bytes::copy_from_slice(&encoded[..cut])).is_err());
        }
    }

    #[test]
    fn an_encrypted_record_needs_its_key_and_is_bound_to_its_place() {
        let cipher = Cipher::new(&crypto::Key::generate(), "log");
        let record = LogRecord { index: 7, term: 3, body: Bytes::from_static(b"body") };
        let mut encoded = record.encode_with(Some(&cipher));
        let head = b"\0\0\0\0\0\0\0\x07\xe1\0\0\0\0\0\0\0\x03";
        assert_eq!(cipher.open(head, encoded.strip_prefix(head).unwrap()).unwrap(), b"body");
        assert_eq!(LogRecord::decode_with(encoded.clone().into(), Some(&cipher)), Ok(record));
        assert_eq!(LogRecord::decode_with(encoded.clone().into(), None), Err(LogError::UnknownVersion(0xe1)));
        encoded[7] = 8;
        assert!(matches!(LogRecord::decode_with(encoded.into(), Some(&cipher)), Err(LogError::Damaged(_))));
    }

    #[test]
    fn a_mark_comes_back_and_a_foreign_version_does_not() {
        assert_eq!(decode_mark(&encode_mark(b"v")).unwrap(), Bytes::from_static(b"v"));
        assert_eq!(decode_mark(&[2, 0]), Err(LogError::UnknownVersion(2)));
        assert!(decode_mark(&[]).is_err());
    }
}
