//! A drive in simulation: chunks, log and map in memory, and what may be wrong with it.

use data::{ChunkPeer, PeerFuture};
use drive::DriveRequest;
use drive::log::sim::SimLog;
use drive::map::sim::SimMaps;
use env::sim::SimDisk;
use env::{Random, SeededRandom};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const CHUNK_FILE_BYTES: u64 = 8 << 20;
/// The longest that a request or an answer is on its way.
const WAY_MAX: Duration = Duration::from_micros(300);

/// The part of a drive that fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part {
    All,
    Chunks,
    Log,
    Store,
}

/// How a drive fares in one life of the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    Fine,
    /// Everything takes so much longer.
    Slow(Duration),
    /// From this time on, all I/O of the part fails.
    Dies(Duration, Part),
    /// It is not there.
    Away,
    /// From this time on it acknowledges writes that it loses or puts elsewhere.
    Lies(Duration),
}

#[derive(Clone)]
pub(crate) struct Drive {
    pub(crate) chunks: SimDisk,
    pub(crate) log: SimLog,
    pub(crate) maps: SimMaps,
    pub(crate) fate: Fate,
}

impl Drive {
    /// An empty one.
    pub(crate) fn new(random: &SeededRandom) -> Drive {
        let own = || -> Arc<dyn Random> { Arc::new(SeededRandom::new(random.next())) };
        Drive {
            chunks: SimDisk::new(random.next(), CHUNK_FILE_BYTES),
            log: SimLog::new(own()),
            maps: SimMaps::new(own()),
            fate: Fate::Fine,
        }
    }

    /// A fate, with more than one way to be fine. A drive that dies does so at `death`.
    pub(crate) fn some_fate(random: &SeededRandom, death: Duration) -> Fate {
        match random.below(8) {
            0 => Fate::Slow(Duration::from_micros(random.below(40_000))),
            1 => Fate::Dies(death, Part::All),
            2 => Fate::Away,
            3 => Fate::Lies(Duration::from_micros(random.below(30_000))),
            4 => Fate::Dies(death, [Part::Chunks, Part::Log, Part::Store][random.below(3) as usize]),
            _ => Fate::Fine,
        }
    }

    /// As it is at the beginning of a life, in which syncs of its log take so much longer than those of others.
    pub(crate) fn begin(&self, lag: Duration) {
        let delay = if let Fate::Slow(delay) = self.fate { delay } else { Duration::ZERO };
        let is_away = self.fate == Fate::Away;
        self.chunks.set_faults(|faults| (faults.dead, faults.delay) = (is_away, delay));
        self.log.set_faults(|faults| (faults.dead, faults.delay) = (is_away, delay + lag));
        self.maps.set_dead(is_away);
    }

    /// Carries out its fate; goes on for ever.
    pub(crate) async fn fare(&self, random: &SeededRandom) {
        match self.fate {
            Fate::Fine | Fate::Slow(_) | Fate::Away => {}
            Fate::Dies(at, part) => {
                tokio::time::sleep(at).await;
                let dies = |which: Part| part == which || part == Part::All;
                self.chunks.set_faults(|faults| faults.dead = dies(Part::Chunks));
                self.log.set_faults(|faults| faults.dead = dies(Part::Log));
                self.maps.set_dead(dies(Part::Store));
            }
            Fate::Lies(at) => {
                tokio::time::sleep(at).await;
                loop {
                    let by = random.below(64) as i64 - 32;
                    self.chunks.set_faults(|faults| match random.below(2) {
                        0 => faults.lose_next_write = true,
                        _ => faults.misdirect_next_write = Some(by * 4096),
                    });
                    tokio::time::sleep(Duration::from_micros(1 + random.below(5000))).await;
                }
            }
        }
        std::future::pending().await
    }

    /// The power goes, and comes back; of the log's group that was on its way all is kept, or nothing.
    pub(crate) fn lose_power(&self, keeps: bool) {
        self.chunks.cut_power();
        self.chunks.power_on();
        self.chunks.set_faults(|faults| {
            (faults.lose_next_write, faults.misdirect_next_write) = (false, None);
        });
        self.log.cut_power(keeps);
        self.maps.cut_power();
    }

    /// Some of what it has rots.
    pub(crate) fn rot(&self, random: &SeededRandom) {
        for _ in 0..1 + random.below(20) {
            self.chunks.flip_bit(random.below(CHUNK_FILE_BYTES), random.below(8) as u8);
        }
    }
}

/// The way to a drive: not at once.
pub(crate) struct Way {
    pub(crate) peer: Arc<dyn ChunkPeer>,
    pub(crate) random: Arc<SeededRandom>,
}

impl ChunkPeer for Way {
    fn call(&self, request: DriveRequest) -> PeerFuture {
        let takes = || Duration::from_micros(self.random.below(WAY_MAX.as_micros() as u64));
        let (there, back, peer) = (takes(), takes(), self.peer.clone());
        Box::pin(async move {
            tokio::time::sleep(there).await;
            let answer = peer.call(request).await;
            tokio::time::sleep(back).await;
            answer
        })
    }
}
