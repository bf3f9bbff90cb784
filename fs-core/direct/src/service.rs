//! A node's chunk service. It is open to any peer, and a grant is the only way to a drive.
//!
//! The service builds each drive request from the signed terms. A client thus chooses neither the chunk's name
//! nor its shape, and cannot replace, free or list chunks.

mod guests;

use crate::wire::{self, ChunkCall, ChunkReply, Refusal};
use crate::{GrantKey, Permission, Target, Terms, metrics};
use bytes::Bytes;
use data::PeerFuture;
use drive::{DriveError, DriveReply, DriveRequest, Purpose, WriteChunk};
use fabric::{Access, Handler, Limits, Peer, Port, Registration, Who};
use guests::Guests;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use types::DriveId;
use types::limits::BLOCK_BYTES;
use vfs::StripeGrant;

/// The limit on blocks that are being read or sent, and how long a read waits for its share.
const READ_BYTES_MAX: usize = 128 << 20;
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);
/// With the full memory budget. Further clients go through the owners.
const CONNECTIONS_MAX: usize = 8192;

/// What direct I/O needs of a cluster node. No method may block.
pub trait Host: Send + Sync + 'static {
    /// Whether the cluster version and this node's configuration allow new grants.
    fn is_offered(&self) -> bool;

    /// The cluster's current key, once this node has it.
    fn key(&self) -> Option<Arc<GrantKey>>;

    /// The cluster's clock, in seconds.
    fn now(&self) -> i64;

    /// Where a drive is; `None` while its node is down.
    fn locate(&self, drive: DriveId) -> Option<Target>;

    /// Sends a request to a drive of this node; `None` for any other drive.
    fn call(&self, drive: DriveId, request: DriveRequest) -> Option<PeerFuture>;
}

/// Offers the drives of `host` to the holders of grants, until the registration is dropped.
pub fn serve(port: &Port, host: Arc<dyn Host>) -> Registration {
    let memory = [(); 2].map(|()| Arc::new(Semaphore::new(env::share::budget(READ_BYTES_MAX))));
    let service = ChunkService { host, used: Mutex::default(), guests: Guests::default(), memory };
    let connections = env::share::budget(CONNECTIONS_MAX);
    port.register(wire::SERVICE, Access::Anyone, Arc::new(service), Limits { connections, ..wire::limits() })
}

struct ChunkService {
    host: Arc<dyn Host>,
    /// The chunks that have been sent, as signature and index, by the expiry of their grants. Without this, a
    /// client could create them again after their stripe has been freed.
    used: Mutex<BTreeMap<i64, HashSet<GrantedChunk>>>,
    guests: Guests,
    /// For the replies to nodes, and to guests, which thus cannot starve the nodes.
    memory: [Arc<Semaphore>; 2],
}

/// Blocks that count against the memory of the service until they have been sent.
struct Charged {
    data: Bytes,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

fn is_guest(peer: &Peer) -> bool {
    matches!(peer.who, Who::Guest(_))
}

type GrantedChunk = ([u8; 32], u8);

type Outcome = Result<(ChunkReply, Bytes), ChunkReply>;

fn refuse(refusal: Refusal) -> ChunkReply {
    metrics::REFUSED.add(1);
    ChunkReply::Refused(refusal)
}

impl ChunkService {
    fn key(&self) -> Result<Arc<GrantKey>, ChunkReply> {
        self.host.key().ok_or(ChunkReply::Failed(DriveError::Closed))
    }

    /// The terms of a valid grant, and the drive of its chunk `index`.
    fn admit(&self, peer: &Peer, grant: &StripeGrant, index: u8) -> Result<(Terms, DriveId), ChunkReply> {
        let terms = self.key()?.verify(grant).ok_or_else(|| refuse(Refusal::Signature))?;
        if self.host.now() > terms.expires {
            return Err(refuse(Refusal::Expired));
        }
        if is_guest(peer) {
            self.guests.note_grant(peer);
        }
        let target = terms.target(index.into()).ok_or_else(|| refuse(Refusal::Scope))?;
        Ok((terms, target.drive))
    }

    fn use_once(&self, chunk: GrantedChunk, expires: i64) -> Result<(), ChunkReply> {
        let (mut used, now) = (self.used.lock(), self.host.now());
        used.retain(|expires, _| *expires >= now);
        if expires < now {
            return Err(refuse(Refusal::Expired));
        }
        if used.entry(expires).or_default().insert(chunk) { Ok(()) } else { Err(refuse(Refusal::Used)) }
    }

    async fn call(&self, drive: DriveId, request: DriveRequest) -> Result<DriveReply, ChunkReply> {
        let call = self.host.call(drive, request).ok_or(ChunkReply::Failed(DriveError::Closed))?;
        call.await.map_err(ChunkReply::Failed)
    }

    async fn read(&self, peer: &Peer, grant: &StripeGrant, index: u8, (first, count): (u16, u16)) -> Outcome {
        let (terms, drive) = self.admit(peer, grant, index)?;
        let bytes = u32::from(count) * BLOCK_BYTES as u32;
        if terms.permission != Permission::Read || bytes > terms.place.chunk_length() {
            return Err(refuse(Refusal::Scope));
        }
        let memory = self.memory[usize::from(is_guest(peer))].clone().acquire_many_owned(bytes);
        let Ok(Ok(memory)) = timeout(MEMORY_TIMEOUT, memory).await else {
            return Err(ChunkReply::Failed(DriveError::Closed));
        };
        let key = terms.place.key(index.into());
        match self.call(drive, DriveRequest::Read { key, first, count }).await? {
            DriveReply::Data(found) if found.info.shape == terms.place.shape() => {
                metrics::CHUNKS_READ.add(found.data.len() as u64);
                // This node's heads get the buffer itself, and their slow clients must not hold the service's memory.
                let own = terms.target(index.into()).map(|target| target.node);
                if matches!(peer.who, Who::Node(node) if Some(node) == own) {
                    return Ok((ChunkReply::Blocks(found.crcs), found.data));
                }
                Ok((
                    ChunkReply::Blocks(found.crcs),
                    Bytes::from_owner(Charged { data: found.data, _memory: memory }),
                ))
            }
            _ => Err(ChunkReply::Failed(DriveError::NotFound)),
        }
    }

    async fn write(
        &self,
        peer: &Peer,
        grant: &StripeGrant,
        index: u8,
        crcs: Vec<u32>,
        data: Bytes,
    ) -> Outcome {
        let (Terms { place, permission, expires, .. }, drive) = self.admit(peer, grant, index)?;
        let bytes = data.len() as u64;
        let writer = match permission {
            Permission::Write(writer) if bytes == u64::from(place.chunk_length()) => writer,
            _ => return Err(refuse(Refusal::Scope)),
        };
        let write = WriteChunk {
            key: place.key(index.into()),
            shape: place.shape(),
            writer,
            data,
            crcs,
            replace: false,
            // The owner has reserved the space.
            purpose: Purpose::Promised,
            verified: false,
        };
        self.use_once((grant.mac, index), expires)?;
        let begun = Instant::now();
        self.call(drive, DriveRequest::Write(write)).await?;
        metrics::CHUNKS_WRITTEN.add(bytes);
        Ok((ChunkReply::Written(self.key()?.receipt(grant, index, begun.elapsed())), Bytes::new()))
    }
}

impl Handler<ChunkCall, ChunkReply> for ChunkService {
    async fn handle(&self, peer: &Peer, call: ChunkCall, payload: Bytes) -> (ChunkReply, Bytes) {
        let outcome = match call {
            ChunkCall::IsOffered => Ok((ChunkReply::Offered(self.host.is_offered()), Bytes::new())),
            ChunkCall::Read { grant, index, first, count } => {
                drop(payload);
                self.read(peer, &grant, index, (first, count)).await
            }
            ChunkCall::Write { grant, index, crcs } => self.write(peer, &grant, index, crcs, payload).await,
        };
        outcome.unwrap_or_else(|reply| (reply, Bytes::new()))
    }
}
