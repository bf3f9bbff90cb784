//! `fsck` on an idle cluster: the stores of all shards against the chunks of all drives.

use super::site::Site;
use drive::{ChunkKey, DriveReply, DriveRequest};
use fsck::{Chunks, Damage, Kind, Shards};
use futures_util::FutureExt;
use futures_util::future::join_all;
use map::{MemoryMap, OrderedMap, OrderedMapMut};
use node::cluster_node::{Ownership, StoredShard};
use std::sync::Arc;
use std::time::Duration;
use types::ShardId;

const ATTEMPTS: usize = 20;
/// After a long outage, the usage audit frees orphan chunks: it tries once a minute, and confirms after 30 s.
const ORPHAN_ATTEMPTS: usize = 60;
const PAUSE: Duration = Duration::from_secs(2);

/// Background work is not stopped, so damage counts only if it stays.
#[track_caller]
pub(crate) fn assert_clean(site: &mut Site) {
    let mut found = None;
    for attempt in 1..=ORPHAN_ATTEMPTS {
        let task = site.owner(0).map(|(ownership, runtime)| runtime.spawn(damage(ownership)));
        site.wait(PAUSE);
        site.until(10 * PAUSE, |_| task.as_ref().is_none_or(|task| task.is_finished()));
        found = task.and_then(|task| task.now_or_never()?.ok()?);
        if found.as_ref().is_some_and(Vec::is_empty) {
            return;
        }
        let has_only_orphans =
            found.as_ref().is_some_and(|all| all.iter().all(|it| it.kind == Kind::OrphanChunk));
        if attempt >= ATTEMPTS && !has_only_orphans {
            break;
        }
    }
    panic!("fsck: {found:#?}");
}

async fn copy_of(ownership: &Ownership, shard: ShardId) -> Option<MemoryMap> {
    let mut copy = MemoryMap::default();
    let mut add = |key: &[u8], value: &[u8]| {
        copy.put(key, value.to_vec().into());
        true
    };
    if ownership.node().topology().groups.is_some() {
        StoredShard::pin(ownership.node(), shard).await.ok()?.walk(&[0], &[0xff], true, add).await.ok()?;
    } else {
        ownership.tenure().replica_view(shard, 0).await.ok()?.stored().scan(&[0], &[0xff], &mut add).ok()?;
    }
    Some(copy)
}

/// `None` if a drive or a replica does not answer.
async fn damage(ownership: Arc<Ownership>) -> Option<Vec<Damage>> {
    let mut chunks = Chunks::new(ownership.node().topology().layout.as_ref()?.map.clone());
    for (drive, peer) in ownership.peers() {
        let mut next = Some(ChunkKey::FIRST);
        while let Some(from) = next {
            let Ok(DriveReply::Chunks(listed)) = peer.call(DriveRequest::List { from, limit: 100 }).await
            else {
                return None;
            };
            chunks.add(drive, &listed);
            next = listed.last().and_then(|last| last.key.next());
        }
        chunks.listed(drive);
    }
    let ids = ownership.slots().shards();
    let copies: Vec<_> = ids.iter().map(|shard| copy_of(&ownership, *shard)).collect();
    let copies: Option<Vec<MemoryMap>> = join_all(copies).await.into_iter().collect();
    let stores = ids.into_iter().zip(copies?).collect();
    let shards = Shards::new(ownership.slots().clone(), stores).unwrap();
    let mut checked = fsck::check(&shards, chunks).unwrap();
    checked.look_at_shards(&shards).unwrap();
    Some(checked.finish(&shards).unwrap().damage)
}
