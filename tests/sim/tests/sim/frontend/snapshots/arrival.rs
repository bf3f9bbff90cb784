//! Filesystems that are used while their data arrive from an archive, and the verification of archives.

use super::model::Tree;
use crate::frontend::owners::Tenure;
use crate::frontend::rig::{Rig, attr, close, commit, file, name, open, read, refused, root, unlink, write};
use crate::frontend::seeds::run_seeds;
use crate::replay::chosen_seeds;
use ::archive::{Archiver, Status};
use env::{Random, SeededRandom};
use frontend::{ArchiveReader, ArchivedRuns, ArrivalError};
use futures_util::future::BoxFuture;
use namespace::arrival::Archived;
use objects::{Faults, Store, Stores};
use sim::weather::{Mishap, Weather};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;
use types::{ByteRange, FileId, FsError, FsId};
use vfs::*;

/// Delays the reads of the restore, so that the test's changes meet its own.
struct Slow(Arc<dyn ArchiveReader>);

impl ArchiveReader for Slow {
    fn read<'a>(
        &'a self,
        stores: &'a Stores,
        origin: u64,
        range: ByteRange,
    ) -> BoxFuture<'a, Result<ArchivedRuns, ArrivalError>> {
        self.0.read(stores, origin, range)
    }

    fn read_parts<'a>(
        &'a self,
        stores: &'a Stores,
        parts: &'a [Archived],
    ) -> BoxFuture<'a, Result<Vec<Result<ArchivedRuns, ArrivalError>>, ArrivalError>> {
        Box::pin(async move {
            let slots: BTreeSet<_> = parts.iter().map(|part| part.ino.slot()).collect();
            sleep(Duration::from_secs(3 * slots.len() as u64)).await;
            self.0.read_parts(stores, parts).await
        })
    }
}

fn open_slow(record: &[u8]) -> Option<Arc<dyn ArchiveReader>> {
    Some(Arc::new(Slow(::archive::open_archive(record)?)))
}

struct Site {
    rig: Rig,
    owners: u16,
    faults: Arc<Faults>,
    store: Store,
}

/// A tenure with its archiver.
struct Run {
    tenure: Tenure,
    archiver: Archiver,
}

impl Site {
    fn new(seed: u64, weather: &Weather) -> Site {
        let (mut rig, faults) = (
            Rig::for_owners(seed, [20_000, 1 << 20][seed as usize % 3 % 2], weather),
            Arc::new(Faults::default()),
        );
        rig.options.grace = Duration::from_millis(50);
        rig.options.open_archive = Some(open_slow);
        Site { rig, owners: [1, 3][seed as usize % 2], store: Store::in_memory(faults.clone()), faults }
    }

    async fn start(&mut self) -> Run {
        let tenure = self.rig.start_owners(self.owners).await;
        for files in &tenure.files {
            files.tier().object_stores().replace([("s".to_owned(), self.store.clone())].into());
        }
        let first = Arc::new(tenure.files[0].clone());
        Run {
            archiver: Archiver::start(&first, &tenure.shared[0], first.tier().object_stores().clone()),
            tenure,
        }
    }

    /// The largest object.
    async fn pack(&self) -> (String, bytes::Bytes) {
        let all = self.store.list("snapshots", 100).await.unwrap();
        let (key, length) = all.into_iter().max_by_key(|it| it.1).unwrap();
        let content = self.store.get(&key, length).await.unwrap();
        (key, content)
    }

    async fn damage(&self, key: &str, content: &[u8]) {
        let mut changed = content.to_vec();
        changed[content.len() / 2] ^= 1;
        self.store.put(key, vec![changed.into()]).await.unwrap();
    }
}

impl Run {
    async fn wait(&self, fs: FsId, is_done: impl Fn(Option<Status>) -> bool) {
        for _ in 0..5000 {
            if is_done(self.archiver.status(fs).await.unwrap()) {
                return;
            }
            sleep(Duration::from_millis(200)).await;
        }
        panic!("{:?}", self.archiver.status(fs).await);
    }

    /// Returns the locator and the key.
    async fn upload(&self, name: &str) -> (String, String) {
        let fs = self.tenure.top.fs;
        let access = self.archiver.set(fs, Some("s".to_owned()), None).await.unwrap();
        self.tenure.shared[0].create_snapshot(fs, name, None).await.unwrap();
        self.archiver.upload(fs, name).await.unwrap();
        self.wait(fs, |status| status.unwrap().requested.is_empty()).await;
        access
    }

    async fn restore(&self, (locator, key): &(String, String)) -> FileId {
        let fs = self.tenure.files[0].make_filesystem("copy", &SeededRandom::new(3)).await.unwrap();
        let summary = self.archiver.find(locator, key, None).await.unwrap();
        self.archiver.restore(fs, locator, key, summary).await.unwrap();
        FileId::root(fs)
    }

    async fn missing(&self, top: FileId) -> u64 {
        self.tenure.files[0].archive_restore().count_archived(top.fs).await.unwrap().0
    }

    async fn compare(&self, top: FileId, model: &Tree) {
        let differences = Tree::read(&self.tenure.vfs, top).await.map(|found| model.differences(&found));
        assert_eq!(differences, Ok(BTreeSet::new()));
    }

    /// The findings in each snapshot.
    async fn verify(&self) -> Vec<Vec<String>> {
        let id = self.archiver.verify_own(self.tenure.top.fs, None).await.unwrap().id;
        sleep(Duration::from_secs(1)).await;
        let found = self.archiver.verifications().into_iter().find(|it| it.id == id).unwrap();
        assert_eq!(found.result, Some(Ok(())));
        found.checked.into_iter().map(|(_, findings)| findings).collect()
    }
}

fn is_served(status: Option<Status>) -> bool {
    status.is_none_or(|it| it.is_served)
}

fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut data = vec![0; length];
    SeededRandom::new(seed).fill(&mut data);
    data
}

/// Returns the number of changes that were made while data were missing.
async fn run(seed: u64) -> u32 {
    let (random, weather) = (SeededRandom::new(seed), Weather::delaying(seed, 30));
    let mut site = Site::new(seed, &weather);
    let mut run = site.start().await;
    let mut source = Tree::read(&run.tenure.vfs, run.tenure.top).await.unwrap();
    for _ in 0..200 {
        source.change(&run.tenure.vfs, run.tenure.top, &random).await;
    }
    let access = run.upload("one").await;
    let top = run.restore(&access).await;
    let mut crash = async |run: Run| {
        // The restore loses commands and replies first.
        [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 20));
        sleep(Duration::from_millis(random.below(4000))).await;
        [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 0));
        drop(run);
        site.start().await
    };
    run = crash(run).await;
    run.wait(top.fs, is_served).await;
    let (mut live, mut early) = (Tree::read(&run.tenure.vfs, top).await.unwrap(), 0);
    assert!(live.is_copy_of(&source));
    for _ in 0..100 {
        match random.below(40) {
            0 => {
                for files in &run.tenure.files {
                    files.write_back().flush_all().await.unwrap();
                }
                run = crash(run).await;
                run.compare(top, &live).await;
            }
            1..4 => sleep(Duration::from_millis(random.below(1000))).await,
            _ => {
                let status = run.archiver.status(top.fs).await.unwrap();
                early += u32::from(status.is_some_and(|it| it.missing_bytes > Some(0)));
                live.change(&run.tenure.vfs, top, &random).await;
            }
        }
    }
    run.compare(top, &live).await;
    run.wait(top.fs, |status| status.is_none()).await;
    assert_eq!(run.missing(top).await, 0);
    site.faults.is_away.store(true, Ordering::Relaxed);
    run.compare(top, &live).await;
    site.rig.audit().await;
    early
}

#[tokio::test(start_paused = true)]
async fn a_filesystem_that_changes_while_its_data_arrive_equals_the_model() {
    assert!(run(0).await + run(1).await > 20, "the data arrived too early");
}

#[test]
#[ignore = "run by the long run feature-seeds"]
fn arrivals_of_many_seeds() {
    run_seeds(chosen_seeds(2..42), async |seed| {
        run(seed).await;
    });
}

#[tokio::test(start_paused = true)]
async fn missing_data_fail_reads_and_keep_snapshots_and_pruning_waiting() {
    let mut site = Site::new(1, &Weather::default());
    let run = site.start().await;
    let (vfs, shared, data) = (&run.tenure.vfs, &run.tenure.shared[0], noise(1, 600_000));
    let large = file(vfs, run.tenure.top, "large").await;
    write(vfs, large, 0, &data).await.unwrap();
    // So many blocks that they have pages of their own.
    let sparse = file(vfs, run.tenure.top, "sparse").await;
    for number in 0..70 {
        write(vfs, sparse, (number << 20) + 7, b"far").await.unwrap();
    }
    // These become two extents, since they are in two pages.
    write(vfs, sparse, (64 << 20) - 3, b"across").await.unwrap();
    commit(vfs, sparse).await.unwrap();
    let access = run.upload("one").await;
    let (key, pack) = site.pack().await;
    site.damage(&key, &pack).await;
    let top = run.restore(&access).await;
    run.wait(top.fs, |status| status.unwrap().error.is_some()).await;
    let find =
        async |text| vfs.lookup(&root(), Lookup { dir: top, name: name(text) }).await.unwrap().attr.file;
    let (large, sparse) = (find("large").await, find("sparse").await);
    let read_at = async |offset| vfs.read(&root(), Read { file: large, open: None, offset, length: 9 }).await;

    // Only the damaged block is left.
    assert_eq!((run.missing(top).await, attr(vfs, sparse).await.unwrap().used), (256 << 10, 216));
    site.rig.audit().await;
    assert_eq!(read(vfs, sparse, (69 << 20) + 5, 9).await, b"\0\0far"[..]);
    assert_eq!(read_at(0).await.unwrap().data, data[..9]);
    refused(read_at(300_000).await, FsError::Io);
    let hole = vfs.seek(&root(), Seek { file: large, offset: 0, what: SeekWhat::Hole }).await.unwrap();
    assert_eq!(hole.offset, 600_000);
    refused(vfs.clone_range(&root(), CloneRange::whole(large, sparse)).await, FsError::Io);
    refused(shared.create_snapshot(top.fs, "early", None).await, FsError::Busy);

    site.store.put(&key, vec![pack]).await.unwrap();
    site.faults.is_away.store(true, Ordering::Relaxed);
    refused(read_at(300_000).await, FsError::Io);
    write(vfs, large, 300_000, &data[300_000..][..9]).await.unwrap();
    assert_eq!(read_at(300_000).await.unwrap().data, data[300_000..][..9]);
    let opened = open(vfs, large).await;
    unlink(vfs, top, "large").await.unwrap();
    run.archiver.delete(run.tenure.top.fs, "one").await.unwrap();
    site.faults.is_away.store(false, Ordering::Relaxed);
    // The archive keeps its objects until the open file has its data too.
    run.wait(top.fs, |status| status.is_none()).await;
    sleep(Duration::from_secs(100)).await;
    assert_eq!(site.store.list("snapshots", 10).await, Ok(Vec::new()));
    assert!(read(vfs, large, 0, 1 << 20).await == data);
    close(vfs, opened).await;
    shared.create_snapshot(top.fs, "late", None).await.unwrap();
    site.rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn a_verification_finds_each_damaged_object_in_the_snapshots_that_need_it() {
    let mut site = Site::new(0, &Weather::default());
    let run = site.start().await;
    let (vfs, top) = (&run.tenure.vfs, run.tenure.top);
    write(vfs, file(vfs, top, "old").await, 0, &noise(1, 600_000)).await.unwrap();
    run.upload("one").await;
    let of_first = site.store.list("snapshots", 100).await.unwrap();
    write(vfs, file(vfs, top, "new").await, 0, &noise(2, 50_000)).await.unwrap();
    run.upload("two").await;
    assert_eq!(run.verify().await, [[""; 0]; 2]);
    assert!(run.archiver.verifications()[0].bytes < 700_000, "shared blocks are read once");
    for (key, length) in site.store.list("snapshots", 100).await.unwrap() {
        let content = site.store.get(&key, length).await.unwrap();
        site.damage(&key, &content).await;
        let (changed, upload) = (run.verify().await, usize::from(!of_first.contains(&(key.clone(), length))));
        assert_eq!(changed[upload], [format!("the object {key} has been changed")]);
        assert_eq!(changed[1 - upload].is_empty(), length < 600_000, "{key}");
        site.store.put(&key, vec![content.slice(..content.len() - 1)]).await.unwrap();
        assert_eq!(run.verify().await[upload].len(), 1, "{key} is too short");
        site.store.delete(&key).await.unwrap();
        assert_eq!(run.verify().await[upload], [format!("the object {key} is missing")]);
        site.store.put(&key, vec![content]).await.unwrap();
    }
}
