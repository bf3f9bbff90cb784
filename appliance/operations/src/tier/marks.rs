//! Finds copies of this server through the object stores that they share with it. Format: docs/formats/tier.md.
//!
//! A mark is an object that is named after a generation and a random number. It is recorded before it is written, so
//! a mark beyond the record is that of a copy. A server writes a *call* when it starts and before it deletes, and then
//! waits. A running copy writes an *answer*, and so each knows of the other.
//!
//! Each generation also has a *signal*, an object without the random number, so that polling needs no listing.
//! All owners of a cluster share one record.

use admin::{ControlError, ObjectStoreReport};
use bytes::Bytes;
use env::{Random, SpawnIn, SystemRandom};
use frontend::Frontend;
use objects::{Clearance, Store, StoreError, Stores};
use settings::object_stores::ObjectStoreTable;
use settings::store_marks::{MarkRecord, MarkTable};
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(500);
/// How often the next signal is looked for, and how long a call waits for an answer.
const POLL_PERIOD: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// How often the marks are listed without a signal, which may have been deleted already.
const LIST_PERIOD: Duration = Duration::from_secs(60);
/// How often an idle server calls. An older copy is recognised even if its original is switched off.
const CALL_PERIOD: Duration = Duration::from_secs(900);
const GENERATIONS_KEPT: u64 = 4;
const LISTED_MAX: usize = 1000;
const DELETIONS_MAX: usize = 8;
const CALL: &str = "call";
const ANSWER: &str = "answer";
const SIGNAL: &str = "signal";
const CONTENT: &[u8] = b"plexus-mark 1\n";

/// The generations and names of a store's marks and signals.
type Listing = BTreeSet<(u64, String)>;

/// The newest come first in a listing, which a bucket with a retention can make long.
fn file_name(generation: u64, name: &str) -> String {
    format!("{:016x}-{name}", !generation)
}

fn parse(key: &str) -> Option<(u64, String)> {
    let (inverse, name) = key.rsplit('/').next()?.split_once('-')?;
    let generation = !u64::from_str_radix(inverse, 16).ok()?;
    (generation < 1 << 62 && name.len() <= 64).then(|| (generation, name.to_owned()))
}

fn is_foreign(record: &MarkRecord, (generation, name): &(u64, String)) -> bool {
    name != SIGNAL
        && (*generation > record.generation
            || (*generation == record.generation && !record.marks.contains(name)))
}

fn unrecorded(error: ControlError) -> StoreError {
    StoreError::Failed(error.message)
}

/// Watches each store from its first use, until the frontend is dropped. Call it before the stores are loaded.
pub(super) fn start(files: &Arc<Frontend>, table: MarkTable) {
    let stores = files.tier().object_stores().clone();
    stores.require_clearances();
    env::spawn(supervise(Arc::downgrade(files), stores, table));
}

async fn supervise(files: Weak<Frontend>, stores: Stores, table: MarkTable) {
    let (mut tasks, mut watched) = (JoinSet::<()>::new(), BTreeSet::new());
    while files.strong_count() > 0 {
        table.records().iter().for_each(|record| drop(stores.clearance(&record.store)));
        for (name, clearance) in stores.clearances() {
            if watched.insert(name.clone()) {
                tasks.spawn_boxed(Watcher::new(name, table.clone(), clearance).run(stores.clone()));
            }
        }
        env::ticks::tick(TICK).await;
    }
}

/// Forgets the copies that have left marks so far. One that still runs answers the next call.
pub(super) async fn adopt(stores: &Stores, table: &ObjectStoreTable) -> Result<(), ControlError> {
    let mut surveys = JoinSet::<()>::new();
    for ObjectStoreReport { name, .. } in table.list(stores) {
        let Ok(store) = stores.get(&name) else { continue };
        let mut watcher = Watcher::new(name, table.marks().clone(), Arc::default());
        // The marks in a store that is away need another adoption.
        surveys.spawn_boxed(async move {
            drop(tokio::time::timeout(ANSWER_TIMEOUT, watcher.survey(&store)).await)
        });
    }
    while surveys.join_next().await.is_some() {}
    table.marks().adopt().await?;
    stores.clearances().values().for_each(|clearance| clearance.set_rival(false));
    Ok(())
}

/// Exchanges the marks of one store.
struct Watcher {
    name: String,
    table: MarkTable,
    clearance: Arc<Clearance>,
    /// When the open call ends, and the sightings before it.
    call: Option<(Instant, u64)>,
    owes_answer: bool,
    sightings: u64,
    next_poll: Instant,
    next_list: Instant,
    next_call: Instant,
}

impl Watcher {
    fn new(name: String, table: MarkTable, clearance: Arc<Clearance>) -> Watcher {
        let [next_poll, next_list, next_call] = [Instant::now(); 3];
        Watcher {
            name,
            table,
            clearance,
            call: None,
            owes_answer: false,
            sightings: 0,
            next_poll,
            next_list,
            next_call,
        }
    }

    async fn run(mut self, stores: Stores) {
        let (mut failing_since, mut _report) = (None, None);
        loop {
            self.record();
            // A server that knows itself for a copy deletes nothing, and must not stop its original.
            let store =
                stores.get(&self.name).ok().filter(|it| it.require_writable().is_ok() && !stores.is_copy());
            if let Some(store) = store
                && let Err(error) = self.step(&store).await
            {
                tracing::debug!(store = self.name, %error, "cannot check for copies of this server; will retry");
                self.clearance.note_failure();
                // The outage may have kept a copy from answering.
                self.call = None;
                let lasts = failing_since.get_or_insert_with(Instant::now).elapsed() > ANSWER_TIMEOUT;
                _report = (lasts && self.clearance.is_check_due()).then(|| store.report_failure(error));
                sleep(POLL_PERIOD).await;
            } else {
                (failing_since, _report) = (None, None);
                sleep(TICK).await;
            }
        }
    }

    /// Reads the record, and passes on what any owner has found.
    fn record(&mut self) -> MarkRecord {
        let record = self.table.get(&self.name);
        if std::mem::replace(&mut self.sightings, record.sightings) != record.sightings {
            self.clearance.revoke();
        }
        self.clearance.set_rival(record.has_rival);
        record
    }

    fn directory(&self) -> String {
        format!("marks/{}/{}", hex::encode(self.table.cluster), hex::encode(&self.name))
    }

    fn key(&self, generation: u64, name: &str) -> String {
        format!("{}/{}", self.directory(), file_name(generation, name))
    }

    async fn step(&mut self, store: &Store) -> Result<(), StoreError> {
        let now = Instant::now();
        if self.call.is_none() && (now >= self.next_call || self.clearance.is_check_due()) {
            let record = self.mark(store, CALL).await?;
            // A running copy would have written the first mark.
            let wait = if record.generation == 1 { Duration::ZERO } else { ANSWER_TIMEOUT };
            self.call = Some((Instant::now() + wait, record.sightings));
        }
        if let Some((_, sightings)) = self.call.take_if(|(end, _)| *end <= Instant::now()) {
            let (record, _) = self.survey(store).await?;
            self.clearance.note_result(record.sightings == sightings);
            self.next_call = now + CALL_PERIOD;
        } else if now >= self.next_list || (now >= self.next_poll && self.has_signal(store).await?) {
            self.survey(store).await?;
        }
        if self.owes_answer {
            self.mark(store, ANSWER).await?;
        }
        Ok(())
    }

    async fn has_signal(&mut self, store: &Store) -> Result<bool, StoreError> {
        self.next_poll = Instant::now() + POLL_PERIOD;
        let next = self.record().generation + 1;
        match store.size(&self.key(next, SIGNAL)).await {
            Err(StoreError::NotFound) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Records the marks of copies. The record is read last, so that it has all of this cluster's that were listed.
    async fn survey(&mut self, store: &Store) -> Result<(MarkRecord, Listing), StoreError> {
        let listed = store.list(&self.directory(), LISTED_MAX).await?;
        let listed: Listing = listed.iter().filter_map(|(key, _)| parse(key)).collect();
        let mut record = self.record();
        let foreign: Listing = listed.iter().filter(|mark| is_foreign(&record, mark)).cloned().collect();
        if let Some(&(generation, _)) = foreign.last() {
            let old = record.clone();
            if generation > old.generation {
                record.marks.clear();
            }
            record.marks.extend(foreign.iter().filter(|it| it.0 == generation).map(|it| it.1.clone()));
            (record.generation, record.sightings, record.has_rival) = (generation, old.sightings + 1, true);
            self.clearance.revoke();
            self.table.replace(old, record.clone()).await.map_err(unrecorded)?;
            self.record();
            self.owes_answer |= foreign.iter().any(|(_, name)| name.starts_with(CALL));
        }
        self.next_list = Instant::now() + LIST_PERIOD;
        Ok((record, listed))
    }

    /// Writes a mark of the next generation, and returns its record.
    async fn mark(&mut self, store: &Store, kind: &str) -> Result<MarkRecord, StoreError> {
        let (old, listed) = self.survey(store).await?;
        // A record that ran ahead of the store would account for the marks of a copy.
        if old.generation > 0 {
            self.publish(store, &old, &listed).await?;
        }
        // Clones of a running machine may draw the same random numbers.
        let nanoseconds = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.subsec_nanos());
        let name = format!("{kind}-{:016x}", SystemRandom.next() ^ u64::from(nanoseconds));
        let new = MarkRecord { generation: old.generation + 1, marks: [name].into(), ..old.clone() };
        self.table.replace(old, new.clone()).await.map_err(unrecorded)?;
        self.publish(store, &new, &listed).await?;
        // A copy may have written the same generation, for which no further signal comes.
        (self.owes_answer, self.next_list) = (false, Instant::now());
        for (generation, name) in listed.iter().take(DELETIONS_MAX) {
            // An old mark does no harm, and a bucket may forbid deletions.
            if generation + GENERATIONS_KEPT > new.generation
                || store.delete(&self.key(*generation, name)).await.is_err()
            {
                break;
            }
        }
        Ok(new)
    }

    /// Writes what the store lacks of the record's generation, the signal last.
    async fn publish(&self, store: &Store, record: &MarkRecord, listed: &Listing) -> Result<(), StoreError> {
        let names: Vec<String> = record.marks.iter().cloned().chain([SIGNAL.to_owned()]).collect();
        for name in names {
            let key = self.key(record.generation, &name);
            if !listed.contains(&(record.generation, name)) {
                store.put(&key, vec![Bytes::from_static(CONTENT)]).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_are_frozen() {
        assert_eq!(file_name(2, "call-07"), "fffffffffffffffd-call-07");
        assert_eq!(parse("marks/c/s/fffffffffffffffd-call-07"), Some((2, "call-07".to_owned())));
        assert_eq!([parse("marks/c/s/0-call"), parse("marks/c/s/other")], [None, None]);
    }

    #[test]
    fn a_mark_beyond_or_beside_the_record_is_foreign() {
        let record = MarkRecord { generation: 5, marks: ["own".to_owned()].into(), ..MarkRecord::default() };
        let marks = [(4, "other"), (5, "own"), (6, SIGNAL), (5, "other"), (6, "own")];
        let found = marks.map(|(generation, name)| is_foreign(&record, &(generation, name.to_owned())));
        assert_eq!(found, [false, false, false, true, true]);
    }
}
