//! Stripes in three zones: the loss of one, and the traffic between them.

use super::*;
use placement::Location;

const LENGTHS: [usize; 4] = [1, 9000, 17_000, 65_536];

/// Drive N is in zone N modulo 3.
struct ZonedDrive {
    store: Arc<ChunkStore>,
    reader_zone: u32,
    far_reads: Arc<AtomicU64>,
}

impl ChunkPeer for ZonedDrive {
    fn call(&self, request: DriveRequest) -> PeerFuture {
        if !self.is_near() && matches!(request, DriveRequest::Read { .. }) {
            count(&self.far_reads);
        }
        ChunkPeer::call(&self.store, request)
    }

    fn is_near(&self) -> bool {
        self.store.drive().0 % 3 == self.reader_zone
    }
}

async fn zoned() -> Bench {
    let mut bench = Bench::new(1, 9, "4+2", 16 << 20).await;
    let location = |drive: &DriveInfo| Location { zone: Some(DomainId(drive.id.0 % 3)), rack: drive.domain };
    let locations = bench.map.drives.iter().map(|drive| (drive.id, location(drive))).collect();
    bench.map =
        ClusterMap::create_in_zones([1; 16], bench.map.scheme, bench.map.drives.clone(), locations).unwrap();
    bench
}

/// Gives the store the drives that are up, with no history. Returns the count of reads from other zones.
fn connect(bench: &Bench, reader_zone: u32, is_up: impl Fn(u32) -> bool) -> Arc<AtomicU64> {
    let (mut peers, far_reads) =
        (BTreeMap::<DriveId, Arc<dyn ChunkPeer>>::new(), Arc::new(AtomicU64::new(0)));
    for store in bench.stores.iter().filter(|store| is_up(store.drive().0)) {
        let drive = ZonedDrive { store: store.clone(), reader_zone, far_reads: far_reads.clone() };
        peers.insert(store.drive(), Arc::new(drive));
    }
    bench.stripes.update(bench.map.clone(), peers).unwrap();
    far_reads
}

/// Writes with all zones and without each, and counts the reads that fail without any one zone.
async fn failed_reads(bench: &Bench) -> usize {
    let (mut places, mut failed) = (Vec::new(), 0);
    for id in 0..32u32 {
        connect(bench, 0, |drive| drive % 3 != id / 4);
        places.push(bench.write(id.into(), LENGTHS[id as usize % 4]).await);
    }
    for lost in 0..3 {
        connect(bench, (lost + 1) % 3, |drive| drive % 3 != lost);
        for place in &places {
            let read = bench.stripes.read(place, 0..place.length).await;
            failed += usize::from(read != Ok(content(place.stripe.0, place.length as usize)));
        }
    }
    failed
}

#[tokio::test(start_paused = true)]
async fn losing_one_of_three_zones_loses_no_stripe() {
    assert_eq!(failed_reads(&zoned().await).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_planner_that_ignores_zones_is_found() {
    assert!(failed_reads(&Bench::new(1, 9, "4+2", 16 << 20).await).await > 0);
}

#[tokio::test(start_paused = true)]
async fn reads_use_all_chunks_in_their_zone() {
    let bench = zoned().await;
    connect(&bench, 0, |_| true);
    for (id, length) in (0..12).zip([9000, 65_000].into_iter().cycle()) {
        let place = bench.write(id, length).await;
        let range = if place.scheme.data() == 1 { 4100..8200 } else { 0..length };
        for zone in 0..3 {
            let far_reads = connect(&bench, zone, |_| true);
            let read = bench.stripes.read(&place, range.start as u32..range.end as u32).await.unwrap();
            assert!(read == content(id, length).slice(range.clone()));
            let near =
                place.cells(&bench.map).unwrap().iter().filter(|cell| cell.drive.0 % 3 == zone).count();
            assert_eq!(far_reads.load(Ordering::Relaxed) as usize, place.scheme.data().saturating_sub(near));
        }
    }
    assert_eq!(bench.stripes.counters().reconstructed, 0);
}

#[tokio::test(start_paused = true)]
async fn damage_in_the_own_zone_is_read_around() {
    let bench = zoned().await;
    connect(&bench, 0, |_| true);
    for index in 0..6 {
        let place = bench.write(index as u64, 65_536).await;
        let (drive, at) = bench.locate(&place, index);
        bench.disks[drive].flip_bit(at + 5000, 3);
        connect(&bench, drive as u32 % 3, |_| true);
        bench.check(&place).await;
    }
    assert!(bench.stripes.counters().found >= 6);
}
