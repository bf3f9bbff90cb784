//! Commands that may take effect only while other owners keep guards for them.
//!
//! The executor hands everything that can lead to an effect to a [`Courier`]: the command itself, or its `Prepare`
//! and `Commit` records. The shard's owner checks its guards and calls [`ShardSet::accept`].

use super::{Inner, Run, ShardSet};
use crate::remote::wire::Failure;
use crate::{Member, MetadataError, Record};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use types::{ShardId, Slot};

/// Takes proposals to the owners of their shards.
pub trait Courier: Send + Sync + 'static {
    /// Passes `proposal` to [`ShardSet::accept`] at the owner of `slot`, at most once. [`MetadataError::Busy`] means
    /// that it never gets there.
    fn deliver(&self, slot: Slot, proposal: Proposal) -> BoxFuture<'_, Result<Verdict, MetadataError>>;
}

/// A command or a transaction record for one shard.
#[derive(Serialize, Deserialize)]
pub struct Proposal {
    from: Run,
    shard: ShardId,
    is_record: bool,
    bytes: Bytes,
}

/// A shard's reply to a [`Proposal`].
#[derive(Serialize, Deserialize)]
pub struct Verdict(Result<Bytes, Failure>);

impl<M: Member> Inner<M> {
    pub(super) async fn send_by(
        &self,
        courier: &dyn Courier,
        shard: ShardId,
        is_record: bool,
        bytes: Bytes,
    ) -> Result<Bytes, MetadataError> {
        let slot = self.slots.runs().find(|run| run.2 == shard).map(|run| run.0);
        let slot = slot.ok_or_else(|| MetadataError::Config(format!("shard {} has no slot", shard.0)))?;
        let proposal = Proposal { from: self.active.run(), shard, is_record, bytes };
        Ok(courier.deliver(slot, proposal).await?.0?)
    }

    async fn accept(&self, mut runs: Vec<Run>, proposal: Proposal) -> Result<Bytes, MetadataError> {
        let Proposal { from, shard, is_record, bytes } = proposal;
        if !self.own.contains(&shard) {
            return Err(MetadataError::Busy);
        }
        runs.push(from);
        let (_admitted, member) = (self.fence.admit(runs)?, self.member(shard)?);
        if is_record {
            Ok(member.tell(Record::decode(&bytes)?).await?.encode())
        } else {
            member.submit(bytes, false).await
        }
    }
}

impl<M: Member> ShardSet<M> {
    /// Logs a proposal in a shard of this group, unless its executor or any of `holders` has a successor. Must not be
    /// cancelled.
    pub async fn accept(&self, holders: Vec<Run>, proposal: Proposal) -> Verdict {
        Verdict(self.inner.accept(holders, proposal).await.map_err(Failure::from))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use crate::sim::MemoryShard;
    use crate::{Course, Locking, ShardSetConfig};
    use map::{Machine, MapError, OrderedMap, OrderedMapMut};
    use placement::SlotTable;
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    /// One key in each of two shards.
    const KEYS: [&[u8]; 2] = [b"\0\0key", b"\xff\xffkey"];
    const VALUE: &[u8] = b"value";

    struct PutBoth;

    impl Machine for PutBoth {
        fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
            KEYS.iter().for_each(|key| map.put(key, command.clone()));
            Ok(Bytes::new())
        }
    }

    /// The owners of two groups. The first fails at one of the four messages: `Prepare`, `Commit` and their replies.
    struct TwoOwners {
        sets: Vec<ShardSet<MemoryShard>>,
        messages_left: AtomicUsize,
    }

    impl TwoOwners {
        async fn new(messages: usize) -> Arc<TwoOwners> {
            let (slots, machine) = (Arc::new(SlotTable::even(2).unwrap()), Arc::new(PutBoth));
            let shard = |id| (id, MemoryShard::new(id, slots.clone(), machine.clone()).unwrap());
            let members: BTreeMap<_, _> = slots.shards().into_iter().map(shard).collect();
            let mut sets = Vec::new();
            for (executor, own) in (1..).zip(slots.shards()) {
                let (slots, members, machine) = (slots.clone(), members.clone(), machine.clone());
                let clock = Arc::new(env::SystemClock::new());
                let config = ShardSetConfig { slots, members, machine, executor, epoch: 1, clock };
                sets.push(
                    ShardSet::open_group(config, [own].into(), &env::SeededRandom::new(1)).await.unwrap(),
                );
            }
            Arc::new(TwoOwners { sets, messages_left: AtomicUsize::new(messages) })
        }

        async fn pass_message(&self) {
            if self.messages_left.fetch_sub(1, Ordering::Relaxed) == 0 {
                self.sets[0].end();
                std::future::pending::<()>().await;
            }
        }

        async fn put(self: &Arc<Self>) -> Result<Bytes, MetadataError> {
            let courier: Arc<dyn Courier> = self.clone();
            self.sets[0].submit_by(Some(courier), Slot(0), Bytes::from_static(VALUE), Course::Across).await
        }

        /// Panics if a key is still locked after the time that recovery needs.
        async fn stored(&self) -> [bool; 2] {
            tokio::time::sleep(Duration::from_secs(4)).await;
            KEYS.map(|key| self.sets[1].view(Locking::AllOthers(None)).get(key).unwrap().is_some())
        }
    }

    impl Courier for TwoOwners {
        fn deliver(&self, slot: Slot, proposal: Proposal) -> BoxFuture<'_, Result<Verdict, MetadataError>> {
            Box::pin(async move {
                self.pass_message().await;
                let verdict = self.sets[usize::from(slot != Slot(0))].accept(Vec::new(), proposal).await;
                self.pass_message().await;
                Ok(verdict)
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_participant_resolves_what_a_lost_executor_has_prepared() {
        for messages in 0..=4 {
            let owners = TwoOwners::new(messages).await;
            assert_eq!(owners.put().await.is_ok(), messages == 4);
            assert_eq!(owners.stored().await, [messages >= 3; 2], "lost after {messages} messages");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_executor_with_a_successor_changes_nothing() {
        for informed in 0..2 {
            let owners = TwoOwners::new(usize::MAX).await;
            owners.sets[informed].inner.fence.advance(Run { executor: 1, epoch: 2 }).await;
            assert!(matches!(owners.put().await, Err(MetadataError::Busy)));
            assert_eq!(owners.stored().await, [false; 2]);
        }
    }
}
