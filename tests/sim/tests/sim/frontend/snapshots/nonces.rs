//! No two encrypted stripes share a key, across crashes, clones, restores and a second run from the same state.
//!
//! A block's nonce is its number, so a repeated salt would be a repeated nonce.

use super::model::Tree;
use crate::frontend::rig::{Real, Rig};
use bytes::Bytes;
use crypto::Key;
use env::{Random, SeededRandom};
use map::{Machine, MapError, OrderedMapMut};
use namespace::encoding::{Settings, WrappedKey};
use namespace::{Action, Command, Namespace, NewStripe};
use sim::parts::MemoryShards;
use sim::weather::{Mishap, Weather};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;
use types::{FileId, StripeId};

/// A stripe, and the tags of its blocks.
type Sealed = (StripeId, Bytes);

/// Notes every encrypted stripe that reaches a shard, whether or not its command takes effect.
#[derive(Default)]
struct Salts(Mutex<BTreeMap<[u8; 16], BTreeSet<Sealed>>>);

impl Machine for Salts {
    fn apply(&self, map: &mut dyn OrderedMapMut, bytes: &Bytes) -> Result<Bytes, MapError> {
        let stripes = match Command::decode(bytes).unwrap().action {
            Action::Commit { stripes, .. } => stripes,
            Action::Relocate { new, .. } => new.into_iter().collect(),
            _ => Vec::new(),
        };
        for NewStripe { stripe, encoding, .. } in stripes {
            let encoding = encoding.unwrap();
            assert_ne!(encoding.key, 0, "{stripe:?} is not encrypted");
            self.0.lock().unwrap().entry(encoding.salt).or_default().insert((stripe, encoding.tags));
        }
        Namespace.apply(map, bytes)
    }

    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        Namespace.required_version(command)
    }

    fn newest_version(&self) -> u32 {
        Namespace.newest_version()
    }
}

async fn start(rig: &mut Rig, key: &Key) -> (Real, FileId) {
    let (real, top) = rig.start().await;
    real.encodings().unlock(key.clone());
    (real, top)
}

/// Returns the salts that were used.
async fn run(seed: u64) -> BTreeSet<[u8; 16]> {
    let (random, weather) = (SeededRandom::new(seed), Weather::delaying(seed, 30));
    let (mut rig, salts) = (Rig::in_weather(4096, &weather), Arc::new(Salts::default()));
    rig.shards = MemoryShards::running(salts.clone(), 2, &weather).unwrap();
    rig.options.grace = Duration::from_millis(50);
    let key = Key::from_bytes(&[7; 32]).unwrap();
    let (mut real, origin) = start(&mut rig, &key).await;
    let wrapped = WrappedKey { id: key.id(), server: String::new(), wrapped: "wrapped".into() };
    real.encodings()
        .change_encoding(origin.fs, |settings: &mut Settings| settings.key = Some(wrapped))
        .await
        .unwrap();
    let mut family = vec![(origin, Tree::read(&real, origin).await.unwrap())];
    for round in 0..6 {
        for _ in 0..40 {
            let chosen = random.below(family.len() as u64) as usize;
            let (top, tree) = &mut family[chosen];
            tree.change(&real, *top, &random).await;
        }
        let name = format!("s{round}");
        real.snapshots().create_snapshot(origin.fs, &name, None, None).await.unwrap();
        let clone = real.snapshots().clone_filesystem(origin.fs, &name, &format!("c{round}")).await.unwrap();
        family.push((FileId::root(clone), family[0].1.clone()));
        real.write_back().flush_all().await.unwrap();
        // Compaction loses commands and replies, and then the owner is replaced.
        [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 20));
        let _ = real.maintenance().compact().await;
        [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 0));
        (real, _) = start(&mut rig, &key).await;
        sleep(Duration::from_secs(1)).await;
    }
    for (top, tree) in &family {
        assert_eq!(tree.differences(&Tree::read(&real, *top).await.unwrap()), BTreeSet::new());
    }
    let salts = salts.0.lock().unwrap();
    assert!(salts.len() > 20, "only {} stripes were written", salts.len());
    assert_eq!(salts.values().find(|stripes| stripes.len() > 1), None, "these stripes share a key");
    salts.keys().copied().collect()
}

#[tokio::test(start_paused = true)]
async fn no_key_of_a_stripe_is_used_twice() {
    // The second run of a seed has the same stripe ids, clock and counters, as a restored copy of the drives has.
    let mut all = BTreeSet::new();
    for seed in [0, 0, 1, 1] {
        assert!(run(seed).await.into_iter().all(|salt| all.insert(salt)), "seed {seed} repeats a key");
    }
}
