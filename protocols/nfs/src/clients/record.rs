//! What is kept of a client over restarts of the server (`docs/formats/nfs-clients.md`).

use super::peers::PEERS_MAX;
use super::{Client, SESSIONS_MAX, Table};
use crate::config::FIRST_SERVER;
use crate::session::Session;
use bytes::Bytes;
use nfs_wire::{ChannelAttrs, OWNER_BYTES_MAX, SessionId, Verifier};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use xdr::{Decode, Decoder, Encode, Encoder, List, Opaque, XdrError, xdr_struct};

/// The version of the first server's records.
const WITHOUT_SERVER: u32 = 1;
/// The version that begins with a server id.
const WITH_SERVER: u32 = 2;
/// The version that begins with a server id and the client's connections.
const WITH_PEERS: u32 = 3;

mod on_drive {
    use super::*;

    xdr_struct! {
        /// A client.
        pub struct Record {
            pub owner: Opaque<OWNER_BYTES_MAX>,
            pub verifier: Verifier,
            pub principal: List<u32, 1>,
            pub next_ordinal: u32,
            pub sessions: List<KeptSession, { 2 * SESSIONS_MAX }>,
        }
        /// The remote end of a connection.
        pub struct KeptPeer { pub ip: [u8; 16], pub port: u32 }
        /// A session.
        pub struct KeptSession { pub id: SessionId, pub ordinal: u32, pub fore: ChannelAttrs }
    }
}

use on_drive::KeptPeer;
pub(super) use on_drive::{KeptSession, Record};

impl KeptPeer {
    fn of(peer: &SocketAddr) -> KeptPeer {
        let ip = match peer.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        KeptPeer { ip: ip.octets(), port: peer.port().into() }
    }

    fn address(&self) -> Result<SocketAddr, XdrError> {
        let port = self.port.try_into().map_err(|_| XdrError::Invalid)?;
        Ok(SocketAddr::new(Ipv6Addr::from(self.ip).to_canonical(), port))
    }
}

/// Why a record cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error("version {0} is unknown")]
    Version(u32),
    #[error("damaged: {0}")]
    Damaged(#[from] XdrError),
}

impl Record {
    pub(super) fn to_bytes(&self, server: u32, peers: &[SocketAddr]) -> Bytes {
        let mut e = Encoder::new();
        if !peers.is_empty() {
            e.u32(WITH_PEERS);
            e.u32(server);
            List::<_, PEERS_MAX>(peers.iter().map(KeptPeer::of).collect()).encode(&mut e);
        } else if server == FIRST_SERVER {
            e.u32(WITHOUT_SERVER);
        } else {
            e.u32(WITH_SERVER);
            e.u32(server);
        }
        self.encode(&mut e);
        e.into_bytes()
    }

    /// The record and the client's connections; `None` if it belongs to a server other than `server`.
    pub(super) fn from_bytes(
        bytes: Bytes,
        server: u32,
    ) -> Result<Option<(Record, Vec<SocketAddr>)>, RecordError> {
        let mut d = Decoder::new(bytes);
        let version = d.u32()?;
        let kept_by = match version {
            WITHOUT_SERVER => FIRST_SERVER,
            WITH_SERVER | WITH_PEERS => d.u32()?,
            version => return Err(RecordError::Version(version)),
        };
        if kept_by != server {
            return Ok(None);
        }
        let peers: List<KeptPeer, PEERS_MAX> =
            if version == WITH_PEERS { List::decode(&mut d)? } else { List(Vec::new()) };
        let peers = peers.0.iter().map(KeptPeer::address).collect::<Result<_, _>>()?;
        let record = Record::decode(&mut d)?;
        if d.remaining() > 0 {
            return Err(XdrError::Invalid.into());
        }
        Ok(Some((record, peers)))
    }
}

/// Begins the owner in the record of an NLM host. No NFSv4 client may use such a name.
pub(crate) const HOST_PREFIX: &[u8] = b"\0plexus-nlm\0";

/// The record of an NLM host that `host` describes. A release without NLM reads it as that of a client that never
/// returns.
pub(crate) fn record_of_host(server: u32, host: &[u8]) -> Bytes {
    let owner = Bytes::from([HOST_PREFIX, host].concat()).into();
    let (principal, sessions) = (List::default(), List::default());
    Record { owner, verifier: Verifier::default(), principal, next_ordinal: 0, sessions }
        .to_bytes(server, &[])
}

/// The description of a host, if `kept` is the record of an NLM host of `server`.
pub(crate) fn host_of_record(kept: &Bytes, server: u32) -> Option<Bytes> {
    let (record, _) = Record::from_bytes(kept.clone(), server).ok()??;
    record.owner.strip_prefix(HOST_PREFIX).map(Bytes::copy_from_slice)
}

impl Table {
    /// The client with its persistent sessions, those of former lives, and `more`.
    pub(super) fn kept_of(&self, server: u32, client: &Client, more: Option<&Arc<Session>>) -> Bytes {
        let former = self.former.get(&client.owner);
        let former = former.filter(|former| former.vfs == client.vfs && !std::ptr::eq(&***former, client));
        let of_former = former.map(|former| former.state().former_sessions.clone()).unwrap_or_default();
        let state = client.state();
        let former: Vec<_> = of_former.iter().chain(&state.former_sessions).collect();
        // The oldest are those that nobody has asked for in several lives.
        let former = &former[former.len().saturating_sub(SESSIONS_MAX)..];
        let ids = former.iter().copied().chain(&state.sessions);
        let sessions = ids.filter_map(|id| self.sessions.get(id)).chain(more);
        let sessions = sessions.filter(|session| session.persistent).map(|session| KeptSession {
            id: session.id,
            ordinal: session.ordinal,
            fore: session.fore.clone(),
        });
        // RFC 8881 section 8.4.3: with another verifier, the next run takes it for a new client, which reclaims nothing.
        let is_barred = state.table.has_unacknowledged_loss();
        let record = Record {
            owner: client.owner.clone().into(),
            verifier: if is_barred { client.verifier.map(|byte| !byte) } else { client.verifier },
            principal: client.principal.into_iter().map(|id| id as u32).collect::<Vec<_>>().into(),
            next_ordinal: state.next_ordinal,
            sessions: sessions.collect::<Vec<_>>().into(),
        };
        record.to_bytes(server, &state.peers.addresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::limits::CLIENT_RECORD_BYTES_MAX;

    fn record(sessions: usize) -> Record {
        let fore = ChannelAttrs {
            header_pad_size: 0,
            max_request_size: 1,
            max_response_size: 2,
            max_response_size_cached: 3,
            max_operations: 4,
            max_requests: 5,
            rdma_ird: List::default(),
        };
        let session = KeptSession { id: *b"0123456789abcdef", ordinal: 6, fore };
        Record {
            owner: Bytes::from_static(b"own").into(),
            verifier: *b"verifier",
            principal: vec![7].into(),
            next_ordinal: 8,
            sessions: vec![session; sessions].into(),
        }
    }

    #[test]
    fn records_on_drives_are_frozen() {
        let bytes = b"\0\0\0\x01\0\0\0\x03own\0verifier\0\0\0\x01\0\0\0\x07\0\0\0\x08\0\0\0\x010123456789abcdef\0\0\0\x06\
            \0\0\0\0\0\0\0\x01\0\0\0\x02\0\0\0\x03\0\0\0\x04\0\0\0\x05\0\0\0\0";
        let with_server = Bytes::from([b"\0\0\0\x02\0\x01\0\x03", &bytes[4..]].concat());
        let head = b"\0\0\0\x03\0\x01\0\x03\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\xff\xff\xc0\0\x02\x01\0\0\x03\xff";
        let with_peers = Bytes::from([&head[..], &bytes[4..]].concat());
        for (server, peers, bytes) in [
            (1, vec![], Bytes::from_static(bytes)),
            (0x1_0003, vec![], with_server),
            (0x1_0003, vec![SocketAddr::from(([192, 0, 2, 1], 1023))], with_peers),
        ] {
            assert_eq!(record(1).to_bytes(server, &peers), bytes);
            assert_eq!(Record::from_bytes(bytes.clone(), server).unwrap(), Some((record(1), peers)));
            assert_eq!(Record::from_bytes(bytes, 2).unwrap(), None);
        }
    }

    #[test]
    fn the_largest_record_is_small_enough() {
        let mut largest = record(2 * SESSIONS_MAX);
        largest.owner = Bytes::from(vec![1; OWNER_BYTES_MAX]).into();
        assert!(
            largest.to_bytes(2, &[SocketAddr::from(([0; 4], 0)); PEERS_MAX]).len() <= CLIENT_RECORD_BYTES_MAX
        );
    }

    #[test]
    fn what_is_no_record_is_refused() {
        let good = record(2).to_bytes(2, &[SocketAddr::from(([0; 4], 0))]);
        for cut in 0..good.len() {
            assert!(Record::from_bytes(good.slice(..cut), 2).is_err(), "{cut}");
        }
        let mut other = good.to_vec();
        other[3] = 4;
        assert!(matches!(Record::from_bytes(other.into(), 2), Err(RecordError::Version(4))));
        let long: Bytes = [&good[..], b"0000"].concat().into();
        assert!(Record::from_bytes(long, 2).is_err());
    }
}
