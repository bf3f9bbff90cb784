//! The cluster version of all shards together (`docs/formats/README.md`).

use super::ShardSet;
use crate::{Member, MetadataError, Refused};
use bytes::Bytes;
use futures_util::future::try_join_all;
use map::Machine;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use types::ShardId;

/// Completes a raise that a crash has interrupted, and returns the version that all shards then have.
pub(super) async fn level<M: Member>(
    members: &BTreeMap<ShardId, M>,
    machine: &dyn Machine,
) -> Result<u32, MetadataError> {
    let Some(highest) = members.values().filter_map(Member::cluster_version).max() else {
        return Ok(machine.newest_version());
    };
    raise(members, highest).await?;
    Ok(highest)
}

async fn raise<M: Member>(members: &BTreeMap<ShardId, M>, version: u32) -> Result<(), MetadataError> {
    let lower = members.values().filter(|member| member.cluster_version().is_some_and(|own| own < version));
    let raises: Vec<_> = lower.map(|member| member.raise_cluster_version(version)).collect();
    try_join_all(raises).await.map(drop)
}

impl<M: Member> ShardSet<M> {
    /// The cluster version that all shards have. Costs one atomic load.
    #[must_use]
    pub fn cluster_version(&self) -> u32 {
        self.inner.version.load(Ordering::Acquire)
    }

    /// Raises all shards to at least `version`, durably. Older releases cannot open them afterwards.
    ///
    /// # Errors
    /// Those of the shards. Some may have the version then; the next [`ShardSet::open`] raises the others.
    pub async fn raise_cluster_version(&self, version: u32) -> Result<(), MetadataError> {
        raise(&self.inner.members, version).await?;
        self.inner.version.fetch_max(version, Ordering::AcqRel);
        Ok(())
    }

    /// Raises all shards to the newest version that their machine implements.
    ///
    /// # Errors
    /// Those of [`ShardSet::raise_cluster_version`].
    pub async fn raise_to_newest(&self) -> Result<(), MetadataError> {
        self.raise_cluster_version(self.inner.machine.newest_version()).await
    }

    /// Refuses a command that needs a version which some shard lacks. A transaction must not get as far as its
    /// coordinator, whose refusal would look like a lost reply and be retried.
    pub(super) fn admit(&self, command: &Bytes) -> Result<(), Refused> {
        let (machine, version) = (&self.inner.machine, self.cluster_version());
        if version < machine.newest_version()
            && let Ok(required) = machine.required_version(command)
            && required > version
        {
            return Err(Refused::NeedsVersion(required));
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use crate::sim::{MemoryShard, MemoryView};
    use crate::{Answer, Course, Locking, Record, ShardSetConfig, TxId, UnderWay};
    use map::{MapError, OrderedMapMut};
    use placement::SlotTable;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU32;
    use types::Slot;

    /// A command is one byte: the version that it needs.
    struct Versioned;

    impl Machine for Versioned {
        fn apply(&self, _: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
            Ok(command.clone())
        }

        fn required_version(&self, command: &Bytes) -> Result<u32, String> {
            Ok(command[0].into())
        }

        fn newest_version(&self) -> u32 {
            2
        }
    }

    struct At(MemoryShard, AtomicU32);

    impl Member for At {
        type View = MemoryView;

        async fn submit(&self, command: Bytes, background: bool) -> Result<Bytes, MetadataError> {
            self.0.submit(command, background).await
        }

        async fn tell(&self, record: Record) -> Result<Answer, MetadataError> {
            self.0.tell(record).await
        }

        fn view(&self, locking: Locking) -> Result<MemoryView, MetadataError> {
            self.0.view(locking)
        }

        async fn under_way(&self) -> Result<UnderWay, MetadataError> {
            self.0.under_way().await
        }

        async fn ended(&self, tx: TxId) -> Result<(), MetadataError> {
            self.0.ended(tx).await
        }

        fn cluster_version(&self) -> Option<u32> {
            Some(self.1.load(Ordering::Relaxed))
        }

        async fn raise_cluster_version(&self, version: u32) -> Result<(), MetadataError> {
            self.1.store(version, Ordering::Relaxed);
            Ok(())
        }
    }

    async fn open(versions: [u32; 2]) -> ShardSet<At> {
        let (slots, machine) = (Arc::new(SlotTable::even(2).unwrap()), Arc::new(Versioned));
        let member = |(id, version)| {
            (id, At(MemoryShard::new(id, slots.clone(), machine.clone()).unwrap(), AtomicU32::new(version)))
        };
        let members = slots.shards().into_iter().zip(versions).map(member).collect();
        let clock = Arc::new(env::SystemClock::new());
        let config = ShardSetConfig { slots, members, machine, executor: 1, epoch: 1, clock };
        ShardSet::open(config, &env::SeededRandom::new(1)).await.unwrap()
    }

    #[tokio::test]
    async fn a_newer_command_is_refused_on_every_course_until_the_raise() {
        let shards = open([1, 1]).await;
        for course in [Course::Home, Course::Aside, Course::Across] {
            let refused = shards.submit(Slot(0), Bytes::from_static(&[2]), course).await;
            assert!(matches!(refused, Err(MetadataError::Refused(Refused::NeedsVersion(2)))));
            shards.submit(Slot(0), Bytes::from_static(&[1]), course).await.unwrap();
        }
        shards.raise_to_newest().await.unwrap();
        shards.submit(Slot(0), Bytes::from_static(&[2]), Course::Across).await.unwrap();
    }

    #[tokio::test]
    async fn opening_completes_an_interrupted_raise() {
        let shards = open([1, 2]).await;
        assert_eq!(shards.cluster_version(), 2);
        assert!(shards.members().all(|(_, member)| member.cluster_version() == Some(2)));
    }
}
