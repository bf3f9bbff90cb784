//! Fills a new drive with records of chunks that have no data, so that the example `full_drive` can measure how a full
//! drive opens.

use crate::chunk::{CHUNK_BLOCKS_MAX, ChunkInfo, ChunkKey, Shape};
use crate::index::Located;
use crate::journal::{Journal, Living, Record};
use crate::service::DriveError;
use crate::superblock::Superblock;
use env::block::{IoFuture, SharedBlockFile};
use types::limits::BLOCK_BYTES;
use types::{ChunkId, GroupId, StripeId};

const GROUPS: u64 = 64;
const SLOTS: u64 = 1000;
/// A prime above any number of places, so that multiplying by it permutes them.
const SCATTER: u128 = (1 << 61) - 1;
/// Above the generations of a new drive's journal.
const GENERATION: u64 = 1 << 32;

/// Chunks that are numbered in the order of their keys, and scattered over the drive.
struct Chunks {
    count: u64,
    blocks: u16,
    first_unit: u64,
    /// How many chunks would fit.
    places: u64,
}

impl Chunks {
    fn get(&self, number: u64) -> Located {
        let in_slot = self.count.div_ceil(GROUPS * SLOTS);
        let (group, slot) = (number / in_slot / SLOTS, number / in_slot % SLOTS);
        let stripe = StripeId((slot << 48) | (number % in_slot * GROUPS + group + 1));
        let key = ChunkKey { group: GroupId(group as u16), chunk: ChunkId { stripe, index: 0 } };
        let stripe_length = u32::from(self.blocks) * BLOCK_BYTES as u32;
        let shape = Shape { data: 1, parity: 0, cells: 1, stripe_length };
        let place = (u128::from(number) * SCATTER % u128::from(self.places)) as u64;
        let unit = self.first_unit + place * (u64::from(self.blocks) + 1);
        Located { info: ChunkInfo { key, shape, blocks: self.blocks }, unit, later_runs: Vec::new() }
    }
}

impl Living for Chunks {
    fn chunks(&self, from: ChunkKey, limit: usize) -> IoFuture<Vec<Located>> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low + (high - low) / 2;
            if self.get(middle).info.key < from {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        let chunks: Vec<Located> = (low..self.count).take(limit).map(|number| self.get(number)).collect();
        Box::pin(std::future::ready(Ok(chunks)))
    }

    fn records(&self) -> usize {
        self.count as usize
    }

    fn fences(&self) -> Vec<Record> {
        Vec::new()
    }

    fn sequence(&self) -> u64 {
        self.count
    }
}

/// Replaces the index of the closed store in `file` by chunks of `blocks` blocks that take 97 % of it. Returns their
/// number. What the store held is lost.
///
/// # Errors
/// `Invalid` for a file that is no store or a size that no chunk has, `Failed` for an error of the device.
#[env::boxed]
pub async fn fill(file: SharedBlockFile, blocks: u16) -> Result<u64, DriveError> {
    if !(1..=CHUNK_BLOCKS_MAX).contains(&usize::from(blocks)) {
        return Err(DriveError::Invalid(format!("a chunk of {blocks} blocks")));
    }
    let first = file.read_at(0, BLOCK_BYTES).await?;
    let layout = Superblock::decode(&first, file.len()).map_err(DriveError::Invalid)?;
    let places = (layout.data_end() - layout.data_at()) / (u64::from(blocks) + 1);
    let chunks = Chunks { count: places * 97 / 100, blocks, first_unit: layout.data_at(), places };
    Journal::start(file, layout, 0, GENERATION).turn(&chunks).await?;
    Ok(chunks.count)
}
