//! A client's chunk goes to the device from the buffer in which it has arrived.

use super::{DISK_BYTES, content, formatted, key, request};
use crate::{ChunkStore, Purpose, WriteChunk};
use bytes::Bytes;
use env::block::SharedBlockFile;
use env::sim::SimDisk;
use env::{AlignedBuf, BlockFile, IoFuture, SeededRandom};
use parking_lot::Mutex;
use std::sync::Arc;

/// Records the addresses of the data that are written with a header.
struct Recording {
    file: SharedBlockFile,
    addresses: Mutex<Vec<usize>>,
}

impl BlockFile for Recording {
    fn len(&self) -> u64 {
        self.file.len()
    }

    fn read_at(&self, offset: u64, length: usize) -> IoFuture<AlignedBuf> {
        self.file.read_at(offset, length)
    }

    fn write_at(&self, offset: u64, data: AlignedBuf) -> IoFuture<()> {
        self.file.write_at(offset, data)
    }

    fn write_with_header(&self, offset: u64, header: AlignedBuf, data: Bytes) -> IoFuture<()> {
        self.addresses.lock().push(data.as_ptr().addr());
        self.file.write_with_header(offset, header, data)
    }

    fn sync(&self) -> IoFuture<()> {
        self.file.sync()
    }

    fn write_synced(&self, offset: u64, data: AlignedBuf) -> IoFuture<()> {
        self.file.write_synced(offset, data)
    }

    fn discard(&self, offset: u64, length: u64) -> IoFuture<()> {
        self.file.discard(offset, length)
    }
}

#[tokio::test(start_paused = true)]
async fn only_unaligned_data_are_copied() {
    let disk = SimDisk::new(1, DISK_BYTES);
    formatted(&disk).await.close().await;
    let file = Arc::new(Recording { file: disk.file(), addresses: Mutex::default() });
    let shared: SharedBlockFile = file.clone();
    let store = ChunkStore::open(shared, &SeededRandom::new(6)).await.unwrap();
    let aligned = AlignedBuf::padded_copy(&content(1, 0, 2)).freeze();
    let unaligned = AlignedBuf::copied(1, &content(2, 0, 2), 0).freeze().slice(1..);
    for (stripe, data) in [(1, aligned.clone()), (2, unaligned)] {
        let write = WriteChunk { purpose: Purpose::Promised, ..request(key(stripe), data.clone()) };
        store.write(write).await.unwrap();
        assert!(store.read(key(stripe), 0, 2).await.unwrap().data == data);
    }
    let addresses = file.addresses.lock().clone();
    assert_eq!(addresses, [aligned.as_ptr().addr()]);
}
