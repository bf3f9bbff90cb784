//! A channel against a peer that reads and writes the records by hand, in virtual time.

use super::*;
use crate::frame::{Frame, Kind};
use crate::outbox::greet;
use tokio::io::{DuplexStream, duplex};
use tokio::time::sleep;

/// A channel with its pump running, and the peer's end of the stream, which buffers `capacity` bytes.
fn open(capacity: usize) -> (Reader, Writer, DuplexStream) {
    let (here, there) = duplex(capacity);
    let (from, to, pump) = channel();
    env::spawn(pump.run(here, Instant::now(), || true));
    (from, to, there)
}

async fn write_record(peer: &mut DuplexStream, credit: usize, data: &[u8]) {
    let record = [&(credit as u32).to_le_bytes()[..], &(data.len() as u32).to_le_bytes(), data].concat();
    peer.write_all(&record).await.unwrap();
}

/// Returns the credit and the data.
async fn read_record(peer: &mut DuplexStream) -> (usize, Vec<u8>) {
    let credit = peer.read_u32_le().await.unwrap() as usize;
    let mut data = vec![0; peer.read_u32_le().await.unwrap() as usize];
    peer.read_exact(&mut data).await.unwrap();
    (credit, data)
}

#[tokio::test(start_paused = true)]
async fn keep_alives_are_sent_only_without_traffic() {
    let (_from, to, mut peer) = open(1 << 16);
    for id in 0..20 {
        write_record(&mut peer, 0, &[]).await;
        sleep(Duration::from_millis(290)).await;
        greet(&to, Frame::bare(Kind::Cancel, id)).await.unwrap();
        assert!(!read_record(&mut peer).await.1.is_empty(), "a keep-alive before frame {id}");
    }
    for _ in 0..3 {
        let last = Instant::now();
        write_record(&mut peer, 0, &[]).await;
        assert_eq!(read_record(&mut peer).await, (0, Vec::new()));
        assert!(last.elapsed() <= SILENCE / 2);
    }
}
