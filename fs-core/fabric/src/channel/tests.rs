//! A channel against a peer that reads and writes the records by hand, in virtual time.

use super::*;
use crate::frame::Kind;
use crate::outbox::greet;
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

/// A channel with its pump running, and the peer's end of the stream, which buffers `capacity` bytes.
fn open(capacity: usize) -> (Reader, Writer, DuplexStream) {
    let (here, there) = duplex(capacity);
    let (from, to, pump) =
        channel(Box::new(here), Limits { payload_bytes: 2 * WINDOW as u32, ..Limits::default() });
    env::spawn(pump.run(Instant::now(), || true));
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

fn request(id: u64, payload_bytes: usize) -> Frame {
    let mut payload = (0..=250).collect::<Vec<u8>>().repeat(payload_bytes / 251 + 1);
    payload.truncate(payload_bytes);
    Frame { kind: Kind::Request, id, meta: b"meta"[..].into(), payload: payload.into() }
}

fn bytes_of(frame: &Frame) -> Vec<u8> {
    [&frame.header()[..], &frame.meta, &frame.payload].concat()
}

/// The credit and the data of all records that arrive without a further event.
async fn drain(peer: &mut DuplexStream) -> (usize, Vec<u8>) {
    let mut all = (0, Vec::new());
    while let Ok((credit, data)) = timeout(Duration::from_millis(10), read_record(peer)).await {
        all.0 += credit;
        all.1.extend_from_slice(&data);
    }
    all
}

#[tokio::test(start_paused = true)]
async fn frames_arrive_whole_wherever_the_records_end() {
    let frames = [request(1, 9), Frame::bare(Kind::Cancel, 2), request(3, 0)].map(|frame| bytes_of(&frame));
    let stream = frames.concat();
    for record_bytes in 1..=stream.len() {
        let (mut from, _to, mut peer) = open(1 << 16);
        for data in stream.chunks(record_bytes) {
            write_record(&mut peer, 0, data).await;
        }
        drop(peer);
        for frame in &frames {
            assert_eq!(&bytes_of(&from.read().await.unwrap().unwrap()), frame);
        }
        assert!(from.read().await.unwrap().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_oldest_unread_frame_is_credited() {
    let (mut from, _to, mut peer) = open(1 << 16);
    let [first, second] =
        [request(1, WINDOW + WINDOW / 2), request(2, WINDOW / 2)].map(|frame| bytes_of(&frame));
    let mut credit = 0;
    for data in first.chunks(WINDOW / 2).chain([&second[..]]) {
        write_record(&mut peer, 0, data).await;
        credit += drain(&mut peer).await.0;
    }
    assert!(credit > WINDOW && credit <= first.len(), "{credit}");
    assert!(bytes_of(&from.read().await.unwrap().unwrap()) == first);
    assert_eq!(credit + drain(&mut peer).await.0, first.len() + second.len());
    assert!(bytes_of(&from.read().await.unwrap().unwrap()) == second);
}

#[tokio::test(start_paused = true)]
async fn a_frame_over_the_limits_fails_the_reader_and_leaves_the_writer() {
    let (mut from, to, mut peer) = open(1 << 16);
    from.set_limits(Limits { payload_bytes: 10, ..Limits::default() });
    let stream = [request(1, 10), request(2, 11), request(3, 0)].map(|frame| bytes_of(&frame)).concat();
    write_record(&mut peer, 0, &stream).await;
    assert_eq!(from.read().await.unwrap().unwrap().id, 1);
    assert!(matches!(from.read().await, Err(FabricError::TooLarge { bytes: 11, limit: 10 })));
    assert!(from.read().await.unwrap().is_none());
    greet(&to, request(4, 0)).await.unwrap();
    assert_eq!(drain(&mut peer).await.1, bytes_of(&request(4, 0)));
}

#[tokio::test(start_paused = true)]
async fn a_large_payload_is_queued_by_reference_and_counts_against_the_window() {
    let (_from, to, mut peer) = open(1 << 16);
    let (small, large) = (request(1, 100), request(2, WINDOW + 100_000));
    let (expected, payload) =
        ([bytes_of(&small), bytes_of(&large), bytes_of(&small)].concat(), large.payload.clone());
    greet(&to, request(1, 100)).await.unwrap();
    let queued = to.try_write([&large.header()[..], &large.meta[..]], &payload).unwrap();
    assert_eq!(small.wire_bytes() + queued, WINDOW);
    assert_eq!(to.try_write([&[], &[]], &payload).unwrap_err().kind(), ErrorKind::WouldBlock);
    let sent = payload.len() - (large.wire_bytes() - queued);
    drop(large);
    assert!(!payload.is_unique());
    let mut received = drain(&mut peer).await.1;
    assert!(received.len() == WINDOW && payload.is_unique());

    write_record(&mut peer, WINDOW, &[]).await;
    to.writable().await.unwrap();
    assert_eq!(to.try_write([&[], &[]], &payload.slice(sent..)).unwrap(), payload.len() - sent);
    greet(&to, small).await.unwrap();
    received.extend_from_slice(&drain(&mut peer).await.1);
    assert!(received == expected);
}

#[tokio::test(start_paused = true)]
async fn a_small_frame_is_sent_without_the_pump() {
    let (here, mut peer) = duplex(1 << 16);
    let (_from, to, _pump) = channel(Box::new(here), Limits::default());
    greet(&to, request(1, 4096)).await.unwrap();
    assert_eq!(drain(&mut peer).await, (0, bytes_of(&request(1, 4096))));
}

#[tokio::test(start_paused = true)]
async fn the_pump_continues_a_write_that_would_block_and_keeps_the_order() {
    let (_from, to, mut peer) = open(50);
    let mut expected = Vec::new();
    for id in 0..10 {
        expected.extend_from_slice(&bytes_of(&request(id, 100)));
        greet(&to, request(id, 100)).await.unwrap();
        if id % 3 == 2 {
            yield_now().await;
        }
    }
    drop(to);
    let mut received = Vec::new();
    while received.len() < expected.len() {
        received.extend_from_slice(&read_record(&mut peer).await.1);
    }
    assert_eq!(received, expected);
    assert_eq!(peer.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_pump_yields_among_records_without_data() {
    let stream = tokio::io::join(io::Cursor::new(vec![0_u8; 2 * TURN_BYTES]), tokio::io::sink());
    let (_from, _to, pump) = channel(Box::new(stream), Limits::default());
    let mut running = std::pin::pin!(pump.run(Instant::now(), || true));
    assert!(poll_fn(|cx| Poll::Ready(running.as_mut().poll(cx).is_pending())).await);
    assert!(running.await);
}
