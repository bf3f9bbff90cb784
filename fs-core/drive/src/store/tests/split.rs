//! Chunks that are split over several runs, on drives whose free space is in small holes.

use super::*;
use futures_util::future::join_all;

/// The chunks that must be on a drive: the blocks of each stripe.
type Chunks = BTreeMap<u64, usize>;

/// The first stripe of the chunks that only take space.
const FILLER: u64 = 10_000;

/// Writes a chunk that may use all free units.
async fn write(store: &ChunkStore, stripe: u64, blocks: usize) -> Result<(), DriveError> {
    let chunk = request(key(stripe), content(stripe, 0, blocks));
    store.write(WriteChunk { purpose: Purpose::Essential, ..chunk }).await
}

/// Writes chunks concurrently, in one batch if possible.
async fn write_all(store: &ChunkStore, chunks: &Chunks) {
    for result in join_all(chunks.iter().map(|(&stripe, &blocks)| write(store, stripe, blocks))).await {
        result.unwrap();
    }
}

async fn free_some(store: &ChunkStore, chunks: &mut Chunks, is_freed: impl Fn(u64) -> bool) {
    let stripes: Vec<u64> = chunks.keys().copied().filter(|stripe| is_freed(*stripe)).collect();
    chunks.retain(|stripe, _| !stripes.contains(stripe));
    store.free(stripes.into_iter().map(key).collect(), WRITER).await.unwrap();
}

fn free_units(store: &ChunkStore) -> usize {
    store.stat().free as usize / BLOCK_BYTES
}

fn longest_run(store: &ChunkStore) -> usize {
    store.shared.state.lock().space.longest() as usize
}

fn runs(store: &ChunkStore, stripe: u64) -> usize {
    store.shared.index.get(key(stripe)).unwrap().unwrap().runs().count()
}

/// Fills an empty drive, but for `holes` holes of two units and a few single units.
pub(super) async fn perforate(store: &ChunkStore, holes: u64) -> Chunks {
    let mut chunks: Chunks = (FILLER..FILLER + 2 * holes).map(|stripe| (stripe, 1)).collect();
    write_all(store, &chunks).await;
    let first = store.shared.layout.data_at() * 4096;
    while longest_run(store) > 1 {
        let (stripe, blocks) = (FILLER + chunks.len() as u64, longest_run(store) - 1);
        write(store, stripe, blocks).await.unwrap();
        chunks.insert(stripe, blocks);
    }
    let is_hole = |stripe: u64| {
        stripe < FILLER + 2 * holes && (store.locate(key(stripe)).unwrap() - first).is_multiple_of(4 * 4096)
    };
    free_some(store, &mut chunks, is_hole).await;
    assert_eq!(longest_run(store), 2);
    chunks
}

/// Reads all chunks, whole and in part. Returns the units that they take.
async fn read_all(store: &ChunkStore, chunks: &Chunks) -> usize {
    for (&stripe, &blocks) in chunks {
        let expected = content(stripe, 0, blocks);
        // The header is not cached for the first range.
        for (first, end) in [(blocks / 3, blocks - blocks / 4), (0, blocks)] {
            let read = store.read(key(stripe), first as u16, (end - first) as u16).await.unwrap();
            assert!(read.data == expected.slice(first * BLOCK_BYTES..end * BLOCK_BYTES), "{stripe}");
        }
    }
    chunks.values().map(|blocks| blocks + 1).sum()
}

/// As [`read_all`], and checks that all other units are free.
async fn check(store: &ChunkStore, chunks: &Chunks) {
    let (units, stat) = (read_all(store, chunks).await, store.stat());
    assert_eq!((stat.total - stat.free, stat.chunks), ((units * BLOCK_BYTES) as u64, chunks.len() as u64));
}

async fn destroy_journal(disk: &SimDisk, layout: Superblock) {
    let zeros = env::AlignedBuf::zeroed(2 * layout.journal_units as usize * BLOCK_BYTES);
    disk.file().write_synced(layout.journal_at(0) * 4096, zeros).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_aged_drive_takes_largest_chunks_up_to_its_free_space() {
    for seed in 0..3 {
        let (disk, random) = (SimDisk::new(seed, 2 * DISK_BYTES), SeededRandom::new(seed));
        let (mut store, mut chunks, mut stripe) = (formatted(&disk).await, Chunks::new(), 0u64);
        for _ in 0..3 {
            while free_units(&store) > 1 {
                let most = [3, 3, 3, 12, 12, 40, 40, 120][random.below(8) as usize];
                let blocks = (1 + random.below(most) as usize).min(free_units(&store) - 1);
                stripe += 1;
                write(&store, stripe, blocks).await.unwrap();
                chunks.insert(stripe, blocks);
            }
            free_some(&store, &mut chunks, |_| random.below(2) == 0).await;
        }
        let (aged, stat) = (stripe, store.stat());
        for _ in 0..(stat.free - stat.held_back) as usize / (LARGEST * BLOCK_BYTES) {
            assert_eq!(store.stat().longest as usize, LARGEST * BLOCK_BYTES);
            stripe += 1;
            store.write(request(key(stripe), content(stripe, 0, 256))).await.unwrap();
            chunks.insert(stripe, 256);
        }
        assert!((aged + 1..=stripe).any(|stripe| runs(&store, stripe) > 1), "seed {seed}");
        let beyond = request(key(stripe + 1), content(stripe + 1, 0, 256));
        assert_eq!(store.write(beyond).await, Err(DriveError::NoSpace));

        disk.cut_power();
        store.close().await;
        disk.power_on();
        store = reopened(&disk).await;
        check(&store, &chunks).await;

        store.close().await;
        store = reopened(&disk).await;
        check(&store, &chunks).await;

        store.close().await;
        destroy_journal(&disk, store.shared.layout).await;
        // The second opening reads the checkpoint of the first. Freed chunks may have reappeared.
        for _ in 0..2 {
            store = reopened(&disk).await;
            let listed = store.list(ChunkKey::FIRST, 4096).unwrap().into_iter().map(|chunk| chunk.key);
            let freed = listed.filter(|key| !chunks.contains_key(&key.chunk.stripe.0));
            store.free(freed.collect(), WRITER).await.unwrap();
            check(&store, &chunks).await;
            store.close().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_split_before_the_gate_opens() {
    let (disk, gate) = (SimDisk::new(1, DISK_BYTES), SplitGate::default());
    let store = formatted(&disk).await;
    store.set_split_gate(gate.clone());
    perforate(&store, 20).await;
    let before = store.stat();
    assert_eq!(before.longest, 2 * 4096);
    assert_eq!((write(&store, 1, 2).await, store.stat()), (Err(DriveError::NoSpace), before));
    let bytes = disk.peek(0, DISK_BYTES as usize);
    let is_new =
        |unit: &[u8]| (unit.starts_with(b"PLXCHUNK") || unit.starts_with(b"PLXINDEX")) && unit[8] != 1;
    assert!(!bytes.chunks(BLOCK_BYTES).any(is_new), "release 0.12 reads only version 1");

    gate.open();
    assert_eq!(store.stat().longest, before.free);
    write(&store, 1, 2).await.unwrap();
    write(&store, 2, 1).await.unwrap();
    assert_eq!((runs(&store, 1), runs(&store, 2)), (2, 1));
    store.close().await;

    let closed = ChunkStore::open(disk.file(), &SeededRandom::new(77)).await.unwrap();
    assert_eq!(closed.verify(key(1)).await.map(|info| info.blocks), Ok(2));
    assert_eq!(write(&closed, 3, 2).await, Err(DriveError::NoSpace));
}

#[tokio::test(start_paused = true)]
async fn a_largest_chunk_fits_into_holes_of_one_unit() {
    let disk = SimDisk::new(1, DISK_BYTES);
    let store = formatted(&disk).await;
    // A chunk of two units in each hole of three leaves a hole of one.
    let mut chunks: Chunks = (0..600).map(|stripe| (stripe, 2)).collect();
    write_all(&store, &chunks).await;
    let rest = free_units(&store) - 1;
    write(&store, 600, rest).await.unwrap();
    let first = store.shared.layout.data_at() * 4096;
    let is_hole = |stripe: u64| (store.locate(key(stripe)).unwrap() - first) / 4096 % 6 < 3;
    free_some(&store, &mut chunks, is_hole).await;
    let small: Chunks = (1000..1300).map(|stripe| (stripe, 1)).collect();
    write_all(&store, &small).await;
    chunks.extend(small);
    chunks.extend([(600, rest), (2000, 256)]);

    write(&store, 2000, 256).await.unwrap();
    assert_eq!(runs(&store, 2000), LARGEST);
    // Enough batches for the journal to change its half.
    for epoch in 1..70 {
        store.fence(Writer { id: 2, epoch }).await.unwrap();
    }
    disk.cut_power();
    disk.power_on();
    let directory = tempfile::tempdir().unwrap();
    let paging = crate::index::Paging::new(directory.path(), 0);
    let store = ChunkStore::open_paged(disk.file(), &SeededRandom::new(77), Some(&paging)).await.unwrap();
    check(&store, &chunks).await;
    free_some(&store, &mut chunks, |stripe| stripe == 2000).await;
    assert_eq!(free_units(&store), 300);
}

#[tokio::test(start_paused = true)]
async fn damage_in_a_later_run_is_found_and_replaced() {
    let disk = SimDisk::new(1, DISK_BYTES);
    let store = formatted(&disk).await;
    let mut chunks = perforate(&store, 80).await;
    write(&store, 1, 40).await.unwrap();
    chunks.insert(1, 40);
    let places = store.locate_data(key(1)).unwrap();
    assert_eq!(places.iter().map(|place| place.end - place.start).sum::<u64>(), 40 * 4096);
    disk.flip_bit(places.last().unwrap().end - 1, 0);
    assert!(store.read(key(1), 0, 39).await.is_ok());
    assert!(matches!(store.verify(key(1)).await, Err(DriveError::Corrupt(_))));
    let again = request(key(1), content(1, 0, 40));
    store.write(WriteChunk { replace: true, purpose: Purpose::Essential, ..again }).await.unwrap();
    store.verify(key(1)).await.unwrap();
    check(&store, &chunks).await;
}

#[tokio::test(start_paused = true)]
async fn a_stale_header_loses_when_a_later_run_was_reused() {
    let disk = SimDisk::new(1, DISK_BYTES);
    let store = formatted(&disk).await;
    let mut chunks = perforate(&store, 3).await;
    // The best fit is the first hole, so the stale chunk's header goes to the second.
    write(&store, 1, 1).await.unwrap();
    write(&store, 2, 3).await.unwrap();
    let stale = store.shared.index.get(key(2)).unwrap().unwrap();
    store.free(vec![key(2)], WRITER).await.unwrap();
    // The unit of the stale header is kept from the next chunk.
    assert_eq!(store.shared.state.lock().space.take(2), Some(stale.unit));
    write(&store, 3, 1).await.unwrap();
    assert_eq!(store.locate(key(3)), Some(stale.later_runs[0].offset()));
    chunks.extend([(1, 1), (3, 1)]);
    store.close().await;
    destroy_journal(&disk, store.shared.layout).await;
    check(&reopened(&disk).await, &chunks).await;
}

#[test]
fn contiguous_chunks_never_reach_the_capacity_of_the_journal() {
    // The reserve for fences weighs most on the smallest drives.
    for units in (2048..20_000u64).chain([1 << 36]) {
        let layout = Superblock::plan(DriveId(0), Incarnation([3; 16]), units * BLOCK_BYTES as u64);
        let smallest_chunks = (layout.data_end() - layout.data_at()) as usize / 2;
        assert!(smallest_chunks + WRITERS_MAX <= crate::journal::Journal::capacity(&layout), "{units} units");
    }
}
