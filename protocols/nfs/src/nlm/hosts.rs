//! The machines that hold NLM locks, and their stored records (`docs/formats/nfs-clients.md`).

use super::blocked::Waiter;
use super::locked;
use super::locks::Target;
use crate::auth::Caller;
use crate::clients::{host_of_record, record_of_host};
use crate::compound::OrStatus;
use crate::rpc_client::Remote;
use crate::server::Shared;
use bytes::Bytes;
use env::{Random, SystemRandom, awake};
use nfs_wire::Status;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;
use types::{ByteRange, Cred, FileId, FsError};
use vfs::{ClientId, Ctx, EndClient, Head, KeepClient};
use xdr::{Decoder, Encoder, XdrError};

const RECORD_VERSION: u32 = 1;
/// Bytes of a host's name that count.
const NAME_BYTES_MAX: usize = 255;

/// Machines behind one address differ by the name that they give themselves.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct HostKey {
    pub(super) ip: IpAddr,
    pub(super) name: Bytes,
}

impl HostKey {
    pub(super) fn new(caller: &Caller, name: &[u8]) -> HostKey {
        HostKey { ip: caller.ip(), name: Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)]) }
    }
}

/// A host's requests run one at a time, under this lock.
pub(super) type Host = Mutex<HostState>;
pub(super) type HostGuard = OwnedMutexGuard<HostState>;

/// What is stored of a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct HostRecord {
    pub(super) key: HostKey,
    /// The server's address that it has mounted.
    pub(super) local: IpAddr,
    /// Its NSM state number, which changes when it restarts.
    pub(super) nsm_state: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Its record is not stored yet.
    New,
    /// It is from the previous run, and may reclaim until this time.
    Reclaiming(Instant),
    Active,
    /// It has restarted or is idle, but its state has not been released yet.
    Ending,
    /// It is out of the table.
    Ended,
}

pub(super) struct HostState {
    pub(super) record: HostRecord,
    pub(super) vfs: ClientId,
    pub(super) phase: Phase,
    /// The time of its latest request.
    pub(super) used: Instant,
    /// The ids of the exports through which it has locked.
    pub(super) exports: HashSet<u32>,
    /// The locked ranges, by file and process.
    pub(super) held: HashMap<(FileId, u32), Vec<ByteRange>>,
    pub(super) waiters: HashMap<Target, Waiter>,
}

impl HostState {
    fn new(record: HostRecord, vfs: ClientId, phase: Phase) -> Arc<Host> {
        let (exports, held, waiters) = Default::default();
        Arc::new(Mutex::new(HostState { record, vfs, phase, used: awake::now(), exports, held, waiters }))
    }

    /// The context for requests about the host itself.
    pub(super) fn ctx(&self) -> Ctx {
        Ctx { client: self.vfs, ..Ctx::new(Cred::root()) }
    }

    /// Where its status monitor listens.
    pub(super) fn monitor(&self) -> Remote {
        Remote { ip: self.record.key.ip, local: self.record.local, is_datagram: true }
    }
}

impl HostRecord {
    fn to_bytes(&self) -> Bytes {
        let mut e = Encoder::new();
        e.u32(RECORD_VERSION);
        for ip in [self.key.ip, self.local] {
            let ip = match ip {
                IpAddr::V4(ip) => ip.to_ipv6_mapped(),
                IpAddr::V6(ip) => ip,
            };
            e.fixed_opaque(&ip.octets());
        }
        e.u32(self.nsm_state);
        e.opaque(&self.key.name);
        e.into_bytes()
    }

    fn from_bytes(bytes: Bytes) -> Result<HostRecord, XdrError> {
        let mut d = Decoder::new(bytes);
        if d.u32()? != RECORD_VERSION {
            return Err(XdrError::Invalid);
        }
        let mut address =
            || <[u8; 16] as xdr::Decode>::decode(&mut d).map(|ip| Ipv6Addr::from(ip).to_canonical());
        let (ip, local) = (address()?, address()?);
        Ok(HostRecord { local, nsm_state: d.u32()?, key: HostKey { ip, name: d.opaque(NAME_BYTES_MAX)? } })
    }
}

impl Shared {
    /// Loads `kept` if it is the record of one of this server's hosts, and says whether it was.
    pub(crate) fn recall_host(&self, vfs: ClientId, kept: &Bytes) -> Result<bool, FsError> {
        let Some(host) = host_of_record(kept, self.config.server()) else { return Ok(false) };
        let record = HostRecord::from_bytes(host).map_err(|error| {
            tracing::error!(%error, "the record of an NLM client is damaged or of an unknown version");
            FsError::Io
        })?;
        let phase = Phase::Reclaiming(awake::now() + self.config.lease);
        locked(&self.nlm.hosts).insert(record.key.clone(), HostState::new(record, vfs, phase));
        Ok(true)
    }

    pub(super) fn hosts(&self) -> Vec<Arc<Host>> {
        locked(&self.nlm.hosts).values().cloned().collect()
    }

    /// The host with this key, if it may hold locks.
    pub(super) async fn known_host(&self, key: &HostKey) -> Option<HostGuard> {
        let host = locked(&self.nlm.hosts).get(key).cloned()?;
        Some(host.lock_owned().await)
            .filter(|host| matches!(host.phase, Phase::Active | Phase::Reclaiming(_)))
    }

    /// The host that `record` describes, stored if it is new. A higher NSM state shows that it has restarted, even if
    /// its notification was lost.
    pub(super) async fn host_for(&self, caller: &Caller, record: HostRecord) -> Result<HostGuard, Status> {
        loop {
            let host = {
                let mut hosts = locked(&self.nlm.hosts);
                if hosts.len() >= self.config.clients && !hosts.contains_key(&record.key) {
                    return Err(Status::Resource);
                }
                let vfs = ClientId(u128::from(SystemRandom.next()) << 64 | u128::from(SystemRandom.next()));
                let new = || HostState::new(record.clone(), vfs, Phase::New);
                Arc::clone(hosts.entry(record.key.clone()).or_insert_with(new))
            };
            let mut host = host.lock_owned().await;
            host.used = awake::now();
            let has_restarted =
                (1..record.nsm_state).contains(&host.record.nsm_state) && self.speaks_for(caller, &host);
            match host.phase {
                Phase::Ended => {}
                phase if phase == Phase::Ending || has_restarted => self.end_host(&mut host).await?,
                Phase::New => {
                    let data = record_of_host(self.config.server(), &host.record.to_bytes());
                    let request = KeepClient { client: host.vfs, head: Head::Nfs, data };
                    self.vfs.keep_client(&host.ctx(), request).await.or_status()?;
                    self.end_reclaims(&mut host).await?;
                    return Ok(host);
                }
                _ => return Ok(host),
            }
        }
    }

    /// Whether the caller may release all locks of `host`: it has its address, and every export in use admits it.
    pub(super) fn speaks_for(&self, caller: &Caller, host: &HostState) -> bool {
        let exports = self.exports();
        let mut in_use = host.exports.iter().filter_map(|id| exports.by_id(*id));
        host.record.key.ip == caller.ip() && in_use.all(|export| export.rules.check(&caller.peer).is_ok())
    }

    /// The host has nothing more to reclaim.
    pub(super) async fn end_reclaims(&self, host: &mut HostState) -> Result<(), Status> {
        self.vfs.reclaimed(&host.ctx(), vfs::Reclaimed { client: host.vfs }).await.or_status()?;
        host.phase = Phase::Active;
        Ok(())
    }

    /// Releases the host's locks and deletes its record. After a failure it stays in [`Phase::Ending`].
    pub(super) async fn end_host(&self, host: &mut HostState) -> Result<(), Status> {
        if host.phase == Phase::Ended {
            return Ok(());
        }
        host.phase = Phase::Ending;
        host.waiters.clear();
        self.vfs.end_client(&host.ctx(), EndClient { client: host.vfs }).await.or_status()?;
        // Only now may a successor be stored, so that a machine never has two records.
        host.phase = Phase::Ended;
        locked(&self.nlm.hosts).remove(&host.record.key);
        self.nlm.released.notify_waiters();
        Ok(())
    }

    pub(crate) async fn end_all_hosts(&self) {
        for host in self.hosts() {
            if let Err(status) = self.end_host(&mut *host.lock().await).await {
                tracing::warn!(?status, "cannot release the locks of an NLM client");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_record_is_frozen() {
        let key = HostKey { ip: [192, 0, 2, 1].into(), name: Bytes::from_static(b"mac") };
        let record = HostRecord { key, local: Ipv6Addr::LOCALHOST.into(), nsm_state: 5 };
        let frozen = Bytes::from_static(
            b"\0\0\0\x01\0\0\0\x3c\0plexus-nlm\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\xff\xff\xc0\0\x02\x01\
              \0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\x05\0\0\0\x03mac\0\
              \0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
        );
        assert_eq!(record_of_host(1, &record.to_bytes()), frozen);
        assert_eq!(HostRecord::from_bytes(host_of_record(&frozen, 1).unwrap()), Ok(record));
        assert_eq!(host_of_record(&frozen, 2), None);
    }
}
