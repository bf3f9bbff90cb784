//! A client reclaims exactly the locks that no owner has taken from it, over restarts, regroupings and splits. Until
//! it has, its share reservations still protect their files.

use crate::frontend::owners::Tenure;
use crate::frontend::rig::{Real, Rig, read, refused};
use crate::heads::requests::{BOTH, File, NONE, name, of, open, opening, putting, reclaimed};
use env::{Random, SeededRandom};
use sim::weather::Weather;
use std::collections::BTreeMap;
use std::time::Duration;
use types::{FileId, FsError, Mode};
use vfs::audit::{Origin, Protocol};
use vfs::*;

const CLIENTS: u64 = 3;

fn locking(client: u128, file: FileId) -> Lock {
    Lock { open: None, ..File { id: file, open: OpenId(0), client }.locking() }
}

/// Owners, and a counter in each of some files that clients increment under a lock.
struct World {
    rig: Rig,
    tenure: Tenure,
    /// The directory of each file "f", and the file.
    files: Vec<(FileId, FileId)>,
    /// The locks that clients believe to hold, each with the counter that its holder has read. `None`: it is lost.
    locks: BTreeMap<(u128, FileId), Option<u8>>,
    increments: BTreeMap<FileId, u8>,
}

impl World {
    async fn new() -> World {
        let mut rig = Rig::for_owners(0, 4096, &Weather::default());
        rig.options.grace = Duration::from_secs(3600);
        let tenure = rig.start_owners(3).await;
        let files = tenure.file_of_each().await;
        World { rig, tenure, files, locks: BTreeMap::new(), increments: BTreeMap::new() }
    }

    fn owner(&self, file: FileId) -> &Real {
        &self.tenure.files[self.tenure.owner_of(file)]
    }

    async fn restart(&mut self, owners: u16) {
        self.tenure = self.rig.start_owners(owners).await;
    }

    /// One owner fails alone, and its clients reclaim.
    async fn restart_owner(&mut self, owner: usize) {
        self.rig.restart_owner(&mut self.tenure, owner).await;
        self.reclaim_if(|file| self.tenure.owner_of(file) == owner).await;
        for client in 1..=CLIENTS {
            reclaimed(&self.tenure.files[owner], client.into()).await;
        }
    }

    async fn lock(&mut self, client: u128, file: FileId) {
        // The session of a client refuses it new locks until the loss of an earlier one is stored.
        let is_near = |other: FileId| self.tenure.owner_of(other) == self.tenure.owner_of(file);
        if self.locks.iter().any(|(key, seen)| key.0 == client && is_near(key.1) && seen.is_none()) {
            return;
        }
        let outcome = self.owner(file).lock(&of(client), locking(client, file)).await;
        if self.locks.iter().any(|(key, seen)| key.0 != client && key.1 == file && seen.is_some()) {
            return refused(outcome, FsError::LockConflict);
        }
        outcome.unwrap();
        let counter = read(self.owner(file), file, 0, 1).await.first().copied().unwrap_or(0);
        assert_eq!(counter, self.increments.get(&file).copied().unwrap_or(0));
        self.locks.insert((client, file), Some(counter));
    }

    /// Increments the counter and unlocks, if the client holds the lock.
    async fn unlock(&mut self, client: u128, file: FileId) {
        let Some(&Some(counter)) = self.locks.get(&(client, file)) else { return };
        let (offset, data) = (WriteOffset::At(0), vec![counter + 1].into());
        let write = Write { file, open: None, offset, data, durability: Durability::File };
        self.owner(file).write(&of(client), write).await.unwrap();
        let unlock = Lock { kind: LockKind::Unlock, ..locking(client, file) };
        self.owner(file).lock(&of(client), unlock).await.unwrap();
        *self.increments.entry(file).or_default() += 1;
        self.locks.remove(&(client, file));
    }

    /// The owner of `file` ends a client that is cut from it, and the client does not notice.
    async fn expire(&mut self, client: u128, file: FileId) {
        self.owner(file).end_client(&of(client), EndClient { client: ClientId(client) }).await.unwrap();
        for (key, seen) in &mut self.locks {
            if key.0 == client && self.tenure.owner_of(key.1) == self.tenure.owner_of(file) {
                *seen = None;
            }
        }
    }

    /// All clients reclaim what they believe to hold, the lost locks first.
    async fn reclaim(&self) {
        self.reclaim_if(|_| true).await;
    }

    async fn reclaim_if(&self, is_chosen: impl Fn(FileId) -> bool) {
        for is_held in [false, true] {
            let chosen =
                self.locks.iter().filter(|(key, seen)| is_chosen(key.1) && seen.is_some() == is_held);
            for (&(client, file), _) in chosen {
                let reclaim = Lock { reclaim: true, ..locking(client, file) };
                let outcome = self.owner(file).lock(&of(client), reclaim).await;
                assert_eq!(outcome, if is_held { Ok(()) } else { Err(FsError::NoGrace) }, "{client} {file}");
            }
        }
    }

    async fn end_grace(&self) {
        for owner in &self.tenure.files {
            for client in 1..=CLIENTS {
                reclaimed(owner, client.into()).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_lock_stays_lost_when_the_owner_fails_after_a_regrouping() {
    let mut world = World::new().await;
    let [(_, kept), (_, later), (dir, lost)] = world.files[..] else { panic!() };
    world.lock(1, kept).await;
    world.lock(1, lost).await;
    world.expire(1, lost).await;
    // That records the client again.
    open(world.owner(lost), 1, dir, "f", NONE).await.unwrap();
    world.lock(2, lost).await;
    for _ in 0..2 {
        world.restart(1).await;
        world.reclaim().await;
    }
    world.end_grace().await;
    // Client 2 has had no state in this shard.
    world.lock(2, later).await;
    world.restart(1).await;
    world.reclaim().await;
}

#[tokio::test(start_paused = true)]
async fn a_reclaim_succeeds_exactly_if_the_lock_was_never_taken_away() {
    let mut refusals = 0;
    for seed in 0..3 {
        println!("seed {seed}");
        let (mut world, random) = (World::new().await, SeededRandom::new(seed));
        let crashes = SeededRandom::new(100 + seed);
        for round in 0..4 {
            for _ in 0..24 {
                if crashes.below(16) == 0 {
                    world.restart_owner(crashes.below(world.tenure.files.len() as u64) as usize).await;
                }
                let client = u128::from(1 + random.below(CLIENTS));
                let (dir, file) = world.files[random.below(3) as usize];
                match random.below(8) {
                    0..4 => world.lock(client, file).await,
                    4 => world.unlock(client, file).await,
                    5 => {
                        open(&world.tenure.vfs, client, dir, "f", NONE).await.unwrap();
                    }
                    _ => world.expire(client, file).await,
                }
            }
            if (seed, round) == (0, 1) {
                world.rig.split_shards().await;
            }
            // The second restart comes in the grace period of the first.
            for _ in 0..2 {
                world.restart(1 + random.below(3) as u16).await;
                world.reclaim().await;
            }
            world.end_grace().await;
            refusals += world.locks.values().filter(|seen| seen.is_none()).count();
            // Some clients learn of their losses.
            world.locks.retain(|_, seen| seen.is_some() || random.below(2) == 0);
        }
    }
    assert!(refusals > 0);
}

#[tokio::test(start_paused = true)]
async fn a_delete_or_a_put_waits_for_the_reclaim_of_an_open_that_denies_it() {
    let mut rig = Rig::new(4096);
    rig.options.grace = Duration::from_secs(3600);
    let (real, dir) = rig.start().await;
    let file = open(&real, 1, dir, "f", BOTH).await.unwrap().id;
    drop(real);
    let (real, _) = rig.start().await;
    let s3 = Ctx { origin: Some(Origin { protocol: Protocol::S3, address: None, user: None }), ..of(2) };
    let both_fail_with = async |error: FsError| {
        let content = PutSource::Content { data: "new".into(), mode: Mode(0o644) };
        refused(real.put(&s3, Put { only: PutIf::Any, ..putting(dir, "f", content) }).await, error);
        refused(real.remove_if(&s3, RemoveIf { dir, name: name("f"), file }).await, error);
    };
    both_fail_with(FsError::Grace).await;
    let reclaim =
        Open { target: OpenTarget::File(file), create: None, reclaim: true, ..opening(dir, "f", BOTH) };
    real.open(&of(1), reclaim).await.unwrap();
    reclaimed(&real, 1).await;
    both_fail_with(FsError::ShareConflict).await;
}

#[tokio::test(start_paused = true)]
async fn a_persistent_handle_is_not_resumed_on_a_file_that_was_deleted_against_its_share_mode() {
    let mut rig = Rig::new(4096);
    let (real, dir) = rig.start().await;
    // This open keeps the inode.
    let file = open(&real, 1, dir, "f", NONE).await.unwrap().id;
    real.unlink(&of(2), Unlink { dir, name: name("f") }).await.unwrap();
    for (delete, outcome) in [(true, Err(FsError::Stale)), (false, Ok(()))] {
        let mode = HandleMode {
            access: Rights { write: true, ..Rights::NONE },
            deny: Rights { delete, ..Rights::NONE },
        };
        let handle = Handle { id: 1, mode, delete_on_close: None };
        let target = HandleTarget::Resume { file, name: None, locks: Vec::new() };
        let resume = OpenHandle { handle, target, cache: CacheRequest::default() };
        assert_eq!(real.open_handle(&of(3), resume).await.map(drop), outcome);
    }
}
