//! A shard group's durable list of the sessions that may replay unstable writes to its next owner.
//!
//! With `StoredSessions` it is the record of a reserved client ID. The format is in `docs/formats/cluster-sessions.md`.

use super::Reclaim;
use super::store::{self, Records};
use bytes::{Buf, BufMut, Bytes};
use locking::Holds;
use namespace::records::{Client, Kept};
use std::collections::BTreeMap;
use types::FsError;
use vfs::ClientId;

const ID: u128 = u128::from_be_bytes(*b"plexus-sessions\0");
/// Stands in the record for the number of a head.
pub(super) const HEAD: u8 = 2;
const VERSION: u8 = 1;
const ENTRY_BYTES: usize = 16 + 1;

/// Sessions, each with whether it belongs to a node's heads and not to a mount.
pub type SessionList = BTreeMap<ClientId, bool>;

/// Returns `None` if no list has been stored in a record yet.
pub(super) fn load(records: &Records) -> Result<Option<SessionList>, FsError> {
    let kept = records.get(&ID).and_then(|record| record.kept.as_ref());
    kept.map(|kept| decode(&kept.data).ok_or_else(store::damaged)).transpose()
}

/// The sessions that both lists have.
pub(super) fn merge(present: Option<&[u8]>, inherited: &[u8]) -> Option<Bytes> {
    let (mut list, other) = (decode(inherited)?, decode(present.unwrap_or(inherited))?);
    list.retain(|session, _| other.contains_key(session));
    Some(encode(&list))
}

impl Reclaim<'_> {
    pub(super) async fn store_sessions(self, list: SessionList) -> Result<(), FsError> {
        let record = Client { holds: Holds::NOTHING, kept: Some(Kept { head: HEAD, data: encode(&list) }) };
        self.store(store::put(store::own_slot(self.core.owners()), ID, record)).await?;
        *self.state.sessions.lock() = Some(list);
        Ok(())
    }
}

fn encode(list: &SessionList) -> Bytes {
    let mut bytes = vec![VERSION];
    for (session, is_head) in list {
        bytes.put_u128(session.0);
        bytes.put_u8(u8::from(*is_head));
    }
    bytes.into()
}

fn decode(bytes: &[u8]) -> Option<SessionList> {
    let (entries, rest) = bytes.strip_prefix(&[VERSION])?.as_chunks::<ENTRY_BYTES>();
    let entry = |entry: &[u8; ENTRY_BYTES]| {
        let mut entry = entry.as_slice();
        let (session, kind) = (ClientId(entry.get_u128()), entry.get_u8());
        (kind <= 1).then_some((session, kind == 1))
    };
    if rest.is_empty() { entries.iter().map(entry).collect() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_frozen_and_invalid_lists_are_refused() {
        let (bytes, list) =
            (b"\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x07\x01", SessionList::from([(ClientId(7), true)]));
        assert_eq!(encode(&list), Bytes::from_static(bytes));
        assert_eq!([decode(bytes), decode(&bytes[..ENTRY_BYTES]), decode(b"\x02")], [Some(list), None, None]);
    }

    #[test]
    fn a_fence_in_either_group_survives_a_merge() {
        let list = |ids: &[u128]| encode(&ids.iter().map(|id| (ClientId(*id), false)).collect());
        assert_eq!(merge(Some(&list(&[1, 2])[..]), &list(&[2, 3])), Some(list(&[2])));
        assert_eq!(merge(None, &list(&[2, 3])), Some(list(&[2, 3])));
    }
}
