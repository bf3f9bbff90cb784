//! Writes granted stripes: encodes them, and sends all chunks in parallel.

use super::{DEADLINE, DirectClient, DirectError};
use crate::Terms;
use crate::wire::{ChunkCall, ChunkReply};
use bytes::Bytes;
use data::Parts;
use futures_util::future::try_join_all;
use tokio::time::timeout;
use vfs::{ChunkReceipt, StripeGrant};

impl DirectClient {
    /// Stores `data` in the granted stripes, and returns the receipts of all chunks in order.
    ///
    /// # Errors
    /// [`DirectError`]. The owner frees what was written.
    #[env::boxed]
    pub async fn write(
        &self,
        stripes: &[StripeGrant],
        data: Parts,
    ) -> Result<Vec<ChunkReceipt>, DirectError> {
        let (mut writes, mut rest) = (Vec::new(), data);
        for grant in stripes {
            let terms = Terms::of(grant).filter(|terms| terms.place.length as usize <= rest.len());
            let terms = terms.ok_or(DirectError::Malformed)?;
            let part = rest.take_front(terms.place.length as usize);
            writes.push(self.write_stripe(grant, terms, part));
        }
        if !rest.is_empty() {
            return Err(DirectError::Malformed);
        }
        let receipts =
            timeout(DEADLINE, try_join_all(writes)).await.map_err(|_| DirectError::Unreachable)??;
        Ok(receipts.concat())
    }

    async fn write_stripe(
        &self,
        grant: &StripeGrant,
        terms: Terms,
        data: Parts,
    ) -> Result<Vec<ChunkReceipt>, DirectError> {
        let chunks = terms.place.encode(&self.codec, data).map_err(|_| DirectError::Malformed)?;
        let terms = &terms;
        let write = |(index, (chunk, crcs)): (usize, (Bytes, Vec<u32>))| async move {
            let target = terms.target(index).ok_or(DirectError::Malformed)?;
            let call = ChunkCall::Write { grant: grant.clone(), index: index as u8, crcs };
            match self.call(target, call, chunk).await? {
                (ChunkReply::Written(receipt), _) => Ok(receipt),
                _ => Err(DirectError::Malformed),
            }
        };
        try_join_all(chunks.into_iter().enumerate().map(write)).await
    }
}
