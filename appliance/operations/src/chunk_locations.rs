//! `plexus explain placement`. The cluster map names the drive of each chunk, and that drive's node knows its offset.

use crate::filesystems::CoreAdmin;
use admin::errors::failed;
use admin::{ChunkPlace, ChunkPlaces, ControlError, ErrorKind};
use bytes::Bytes;
use control::topology::{drive_number, node_of_drive};
use drive::ChunkKey;
use fabric::{Access, FabricError, Handler, Limits, Link, Peer, Query, Registration};
use node::cluster_node::ClusterNode;
use placement::ClusterMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::limits::BLOCK_BYTES;
use types::{ChunkId, DriveId};

const SERVICE: &str = "placement/1";
const TIMEOUT: Duration = Duration::from_secs(10);
/// The chunks in one request. Its reply fits a message even with the longest paths.
const BATCH: usize = 200;

/// The file that holds a chunk, and the offset of the block before its data; `None` if the drive is closed or lacks
/// the chunk. The offset wraps around if the data begin a file.
type Location = Option<(String, u64)>;

/// A chunk, with the drive that should hold it.
pub(crate) struct Chunk {
    pub(crate) drive: DriveId,
    pub(crate) key: ChunkKey,
    length: u64,
}

impl Chunk {
    fn at(&self, location: Location, run_length: Option<u64>) -> Option<ChunkPlace> {
        location.map(|(file, header)| ChunkPlace {
            stripe: self.key.chunk.stripe.0,
            index: self.key.chunk.index,
            drive: drive_number(self.drive),
            file,
            offset: header.wrapping_add(BLOCK_BYTES as u64),
            length: run_length.unwrap_or(self.length),
        })
    }
}

/// The chunks of the file at `path`, in the order of its stripes.
pub(crate) async fn chunks_of(
    core: &CoreAdmin,
    map: &ClusterMap,
    path: &str,
) -> Result<Vec<Chunk>, ControlError> {
    let file = core.find(path).await.map_err(|error| failed(path, error))?;
    let mut chunks = Vec::new();
    for stripe in core.files.stripes_of(file).await.map_err(|error| failed(path, error))? {
        let Some(group) = map.row(stripe.group, stripe.stripe) else { continue };
        let blocks = stripe.length.div_ceil(u32::from(stripe.data_chunks) * BLOCK_BYTES as u32);
        let cells = group.cells.iter().enumerate().filter(|(n, _)| stripe.cells >> n & 1 == 1);
        for (index, (_, cell)) in (0u8..).zip(cells) {
            let key = ChunkKey { group: stripe.group, chunk: ChunkId { stripe: stripe.stripe, index } };
            chunks.push(Chunk { drive: cell.drive, key, length: u64::from(blocks) * BLOCK_BYTES as u64 });
        }
    }
    Ok(chunks)
}

/// Asks the nodes where `chunks` are. Those of a node that is down are left out, like those of a missing drive.
pub(crate) async fn locate(node: &ClusterNode, chunks: &[Chunk]) -> Result<ChunkPlaces, ControlError> {
    let mut positions: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for (position, chunk) in chunks.iter().enumerate() {
        // A standalone node may have more drives than the numbers of one node.
        let holder = if node.is_standalone() { node.id() } else { node_of_drive(chunk.drive) };
        positions.entry(holder).or_default().push(position);
    }
    let mut places: Vec<Option<ChunkPlace>> = vec![None; chunks.len()];
    for (id, positions) in positions {
        let Some(address) = node.address_of(id).filter(|_| node.is_up(id)) else { continue };
        let link: Link<Locate, Vec<Location>> = Link::new(address, SERVICE.to_owned(), Limits::default());
        for batch in positions.chunks(BATCH) {
            let request = Locate(batch.iter().map(|&at| (chunks[at].drive, chunks[at].key)).collect());
            let reply = link.call(request, Bytes::new(), Some(TIMEOUT)).await;
            let (locations, lengths) = reply.map_err(|error| unanswered(id, &error))?;
            let mut lengths = lengths.as_chunks::<8>().0.iter().copied().map(u64::from_le_bytes);
            for (&at, location) in batch.iter().zip(locations) {
                places[at] = chunks[at].at(location, lengths.next());
            }
        }
    }
    Ok(ChunkPlaces { chunks: places.into_iter().flatten().collect() })
}

fn unanswered(node: u32, error: &FabricError) -> ControlError {
    let why = match error {
        FabricError::Refused(why) if *why == fabric::not_offered(node, SERVICE) => {
            "it is still starting, or runs an older release".to_owned()
        }
        error => format!("{error}; try again"),
    };
    ControlError::new(ErrorKind::Conflict, format!("node {node} does not report where its chunks are: {why}"))
}

/// Asks a node for the [`Location`] of each chunk. The reply's payload has the length of each chunk's first run
/// of data, in eight bytes. Release 0.12, which splits no chunks, neither sends nor reads the payload.
#[derive(Serialize, Deserialize)]
struct Locate(Vec<(DriveId, ChunkKey)>);

impl Query for Locate {}

/// Answers for the drives of `node`, until the result is dropped.
pub(crate) fn serve(node: &Arc<ClusterNode>) -> Registration {
    node.port().register(SERVICE, Access::Nodes, Arc::new(Service(node.clone())), Limits::default())
}

struct Service(Arc<ClusterNode>);

impl Handler<Locate, Vec<Location>> for Service {
    async fn handle(&self, _: &Peer, Locate(chunks): Locate, _: Bytes) -> (Vec<Location>, Bytes) {
        let (mut locations, mut lengths) = (Vec::new(), Vec::<u8>::new());
        for (drive, key) in chunks.into_iter().take(BATCH) {
            let found = self.0.locate_chunk(drive, key);
            lengths.extend(found.as_ref().map_or(0, |(_, run)| run.end - run.start).to_le_bytes());
            locations.push(found.map(|(file, run)| (file, run.start.wrapping_sub(BLOCK_BYTES as u64))));
        }
        (locations, lengths.into())
    }
}
