//! Reads a layout: fetches chunks in parallel, verifies them, and reconstructs those of slow or absent drives.
//!
//! A damaged chunk is not reconstructed here. The read fails, so that the owner finds the damage and repairs it.

use super::{DEADLINE, DirectClient, DirectError};
use crate::Terms;
use crate::wire::{ChunkCall, ChunkReply};
use bytes::Bytes;
use data::{Codec, NearRead};
use env::aligned::joined;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use types::limits::{BLOCK_BYTES, IO_BYTES_MAX};
use vfs::{Layout, LayoutRun, StripeGrant};

/// A chunk is reconstructed when its read takes this many times the average, within these bounds.
const HEDGE_FACTOR: u32 = 4;
const HEDGE_MIN: Duration = Duration::from_millis(10);
const HEDGE_MAX: Duration = Duration::from_millis(500);
/// How long reads avoid a drive that was slower than reconstruction.
const SLOW_FOR: Duration = Duration::from_secs(1);

/// The same blocks of each chunk of a stripe.
#[derive(Clone, Copy)]
struct Blocks<'a> {
    grant: &'a StripeGrant,
    terms: &'a Terms,
    first: u16,
    count: u16,
}

impl DirectClient {
    /// Returns the verified bytes of a layout.
    ///
    /// # Errors
    /// [`DirectError`].
    #[env::boxed]
    pub async fn read(&self, layout: &Layout) -> Result<Bytes, DirectError> {
        if layout.length as usize > IO_BYTES_MAX {
            return Err(DirectError::Malformed);
        }
        let runs = try_join_all(layout.runs.iter().map(|run| self.read_run(run)));
        let runs = timeout(DEADLINE, runs).await.map_err(|_| DirectError::Unreachable)??;
        let zeros = |bytes: u32| (bytes > 0).then(|| Bytes::from(vec![0; bytes as usize]));
        let (mut parts, mut position) = (Vec::new(), 0);
        for (run, read) in layout.runs.iter().zip(runs) {
            let end = run.position.checked_add(run.length).filter(|end| *end <= layout.length);
            let (Some(hole), Some(end)) = (run.position.checked_sub(position), end) else {
                return Err(DirectError::Malformed);
            };
            parts.extend(zeros(hole));
            parts.extend(read);
            position = end;
        }
        parts.extend(zeros(layout.length - position));
        Ok(joined(parts))
    }

    /// Returns the run's part of each chunk, in order.
    async fn read_run(&self, run: &LayoutRun) -> Result<Vec<Bytes>, DirectError> {
        const BLOCK: u32 = BLOCK_BYTES as u32;
        let terms = &Terms::of(&run.grant).ok_or(DirectError::Malformed)?;
        let end =
            run.at.checked_add(run.length).filter(|end| (run.at + 1..=terms.place.length).contains(end));
        let (end, chunk) = (end.ok_or(DirectError::Malformed)?, terms.place.chunk_length());
        let is_near = |index: usize| {
            terms.target(index).is_some_and(|it| self.is_near(it) && !self.is_avoided(it.drive))
        };
        if let Some(near) = NearRead::plan(&terms.place, run.at..end, is_near) {
            let (first, count) = (near.blocks.start, near.blocks.end - near.blocks.start);
            let blocks = Blocks { grant: &run.grant, terms, first, count };
            let reads: Vec<_> = near.chunks.iter().map(|index| self.read_chunk(blocks, *index)).collect();
            let fetched = try_join_all(reads).await?;
            return near.decode(&self.codec, fetched).map_err(|_| DirectError::Malformed);
        }
        let part = |index: u32| async move {
            let origin = index * chunk;
            let (from, to) = (run.at.max(origin) - origin, (end - origin).min(chunk));
            let (first, count) = (from / BLOCK, to.div_ceil(BLOCK) - from / BLOCK);
            // A chunk has at most 256 blocks.
            let blocks = Blocks { grant: &run.grant, terms, first: first as u16, count: count as u16 };
            let data = self.read_chunk(blocks, index as usize).await?;
            Ok::<_, DirectError>(data.slice((from - first * BLOCK) as usize..(to - first * BLOCK) as usize))
        };
        try_join_all((run.at / chunk..=(end - 1) / chunk).map(part)).await
    }

    async fn read_chunk(&self, blocks: Blocks<'_>, index: usize) -> Result<Bytes, DirectError> {
        let Some(target) = blocks.terms.target(index) else { return self.reconstruct(blocks, index).await };
        let mut fetch = pin!(self.fetch(blocks, index));
        if self.is_avoided(target.drive) {
            return match self.reconstruct(blocks, index).await {
                Err(DirectError::Unreachable) => fetch.await,
                done => done,
            };
        }
        let average = *self.latency.lock();
        let delay = average.map_or(HEDGE_MAX, |average| (average * HEDGE_FACTOR).clamp(HEDGE_MIN, HEDGE_MAX));
        let hedge = async {
            sleep(delay).await;
            self.reconstruct(blocks, index).await
        };
        let fetched = tokio::select! {
            biased;
            fetched = &mut fetch => fetched,
            Ok(data) = hedge => {
                self.avoid(target.drive, SLOW_FOR);
                return Ok(data);
            }
        };
        match fetched {
            Err(DirectError::Unreachable) => self.reconstruct(blocks, index).await,
            done => done,
        }
    }

    async fn fetch(&self, blocks: Blocks<'_>, index: usize) -> Result<Bytes, DirectError> {
        let Blocks { grant, terms, first, count } = blocks;
        let target = terms.target(index).ok_or(DirectError::Unreachable)?;
        let call = ChunkCall::Read { grant: grant.clone(), index: index as u8, first, count };
        let begun = Instant::now();
        let (ChunkReply::Blocks(crcs), data) = self.call(target, call, Bytes::new()).await? else {
            return Err(DirectError::Malformed);
        };
        let took = begun.elapsed();
        {
            let mut latency = self.latency.lock();
            *latency = Some(latency.map_or(took, |average| (average * 7 + took) / 8));
        }
        let chunk = terms.place.key(index).chunk;
        if crcs.len() == usize::from(count) && drive::chunk::verify(chunk, first.into(), &data, &crcs) {
            Ok(data)
        } else {
            Err(DirectError::BadChunk)
        }
    }

    /// Computes the blocks of chunk `index` from the first D other chunks that arrive.
    async fn reconstruct(&self, blocks: Blocks<'_>, index: usize) -> Result<Bytes, DirectError> {
        let scheme = blocks.terms.place.scheme;
        let is_usable = |other: &usize| {
            *other != index && blocks.terms.target(*other).is_some_and(|it| !self.is_avoided(it.drive))
        };
        let others: Vec<usize> = (0..scheme.width()).filter(is_usable).collect();
        if others.len() < scheme.data() {
            return Err(DirectError::Unreachable);
        }
        let fetch = |other: usize| async move { (other, self.fetch(blocks, other).await) };
        let mut fetches: FuturesUnordered<_> = others.into_iter().map(fetch).collect();
        let mut chunks: Vec<Option<Bytes>> = vec![None; scheme.width()];
        while chunks.iter().flatten().count() < scheme.data() {
            match fetches.next().await.ok_or(DirectError::Unreachable)? {
                (other, Ok(data)) => chunks[other] = Some(data),
                (_, Err(DirectError::Unreachable)) => {}
                (_, Err(error)) => return Err(error),
            }
        }
        let present: Vec<Option<&[u8]>> = chunks.iter().map(Option::as_deref).collect();
        let made = self.codec.reconstruct(scheme, &present, &[index]).ok().and_then(|mut made| made.pop());
        made.map(Bytes::from).ok_or(DirectError::Malformed)
    }
}
