//! Every way a directory can be the wrong one must be told apart.

use super::*;
use env::SystemRandom;

const CLUSTER: [u8; 16] = [1; 16];
const SIZE: u64 = 16 << 20;

async fn make(path: &Path, drive: u32) -> (DriveDirectory, ChunkStore) {
    DriveDirectory::create(path, &CLUSTER, DriveId(drive), SIZE, &Engine::Auto, &SystemRandom).await.unwrap()
}

async fn reopen(
    path: &Path,
    cluster: [u8; 16],
    drive: u32,
) -> Result<(DriveDirectory, ChunkStore), IdentityError> {
    DriveDirectory::open(path, &cluster, DriveId(drive), &Engine::Auto, &SystemRandom).await
}

#[tokio::test]
async fn a_drive_is_made_closed_and_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a/drive0");
    let (made, store) = make(&path, 3).await;
    assert_eq!(std::fs::metadata(path.join("chunks")).unwrap().len(), SIZE);
    assert!(matches!(reopen(&path, CLUSTER, 3).await, Err(IdentityError::InUse { .. })));
    store.close().await;
    let identity = made.identity().clone();
    drop((made, store));
    let (opened, _store) = reopen(&path, CLUSTER, 3).await.unwrap();
    assert_eq!(*opened.identity(), identity);
    let again = DriveDirectory::create(&path, &CLUSTER, DriveId(3), SIZE, &Engine::Auto, &SystemRandom).await;
    assert!(matches!(again, Err(IdentityError::InUse { .. })));
}

#[tokio::test]
async fn missing_foreign_wrong_mixed_and_doubled_drives_are_told_apart() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    assert!(matches!(reopen(&at("none"), CLUSTER, 0).await, Err(IdentityError::Missing { .. })));
    std::fs::create_dir(at("empty")).unwrap();
    assert!(matches!(reopen(&at("empty"), CLUSTER, 0).await, Err(IdentityError::Missing { .. })));
    make_and_close(&at("a"), 1).await;
    make_and_close(&at("b"), 2).await;
    assert!(matches!(reopen(&at("a"), [9; 16], 1).await, Err(IdentityError::Foreign { .. })));
    assert!(matches!(
        reopen(&at("a"), CLUSTER, 2).await,
        Err(IdentityError::WrongDrive { found: 1, wanted: 2, .. })
    ));
    let exists =
        DriveDirectory::create(&at("a"), &CLUSTER, DriveId(1), SIZE, &Engine::Auto, &SystemRandom).await;
    assert!(matches!(exists, Err(IdentityError::Exists { .. })));

    std::fs::copy(at("b").join("chunks"), at("a").join("chunks")).unwrap();
    assert!(matches!(reopen(&at("a"), CLUSTER, 1).await, Err(IdentityError::Mixed { .. })));
}

#[tokio::test]
async fn a_try_that_was_cut_off_is_repeated_and_a_small_drive_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("chunks"), b"half").unwrap();
    make_and_close(dir.path(), 0).await;
    let small = dir.path().join("small");
    let made =
        DriveDirectory::create(&small, &CLUSTER, DriveId(0), 1 << 20, &Engine::Auto, &SystemRandom).await;
    assert!(matches!(made.err(), Some(IdentityError::Chunks { error: DriveError::Invalid(_), .. })));
}

#[test]
fn a_damaged_identity_is_refused_with_the_reason() {
    let identity = DriveIdentity {
        version: VERSION,
        cluster: hex(&CLUSTER),
        drive: 5,
        incarnation: hex(&[0xab; 16]),
        size: SIZE,
    };
    let path = Path::new("x");
    let text = identity.encode();
    assert_eq!(DriveIdentity::decode(path, text.as_bytes()).unwrap(), identity);
    for at in 0..text.len() - 1 {
        let mut bytes = text.clone().into_bytes();
        bytes[at] ^= 1;
        assert!(DriveIdentity::decode(path, &bytes).is_err(), "byte {at}");
    }
    let newer = text.replacen("plexus-drive 1", "plexus-drive 3", 1);
    assert!(matches!(
        DriveIdentity::decode(path, newer.as_bytes()),
        Err(IdentityError::Version { found: 3, .. })
    ));
    for bad in ["", "\n", "plexus-drive", "plexus-drive x crc32c 0\n{}", "\u{fffd}"] {
        assert!(matches!(DriveIdentity::decode(path, bad.as_bytes()), Err(IdentityError::Damaged { .. })));
    }
}

async fn make_and_close(path: &Path, drive: u32) {
    let (_made, store) = make(path, drive).await;
    store.close().await;
}

#[tokio::test]
async fn a_grown_drive_keeps_its_chunks_and_its_fence() {
    use crate::{ChunkKey, Shape, WriteChunk, Writer};
    let (dir, random) = (tempfile::tempdir().unwrap(), env::SeededRandom::new(1));
    let (path, cluster, id) = (dir.path(), [1; 16], DriveId(0));
    let key =
        |n| ChunkKey { chunk: types::ChunkId { stripe: types::StripeId(n), index: 0 }, ..ChunkKey::FIRST };
    let chunk = |n: u64, epoch| {
        let shape = Shape { data: 1, parity: 0, cells: 1, stripe_length: 1 << 20 };
        WriteChunk::new(key(n), shape, Writer { id: 1, epoch }, vec![n as u8; 1 << 20].into())
    };
    let created = DriveDirectory::create(path, &cluster, id, 8 << 20, &Engine::Auto, &random).await.unwrap();
    created.1.close().await;
    drop(created);
    let mut count = 0;
    for mebibytes in [8, 16, 40] {
        // As after a crash in the middle of growing.
        env::space::hold(&path.join("chunks"), (mebibytes + 1) << 20).unwrap();
        DriveDirectory::grow(path, mebibytes << 20, Engine::Auto, &random).await.unwrap();
        assert!(DriveDirectory::grow(path, (mebibytes << 20) + 4096, Engine::Auto, &random).await.is_err());
        let (directory, store) =
            DriveDirectory::open(path, &cluster, id, &Engine::Auto, &random).await.unwrap();
        assert_eq!(directory.identity().size, mebibytes << 20);
        assert!(count == 0 || matches!(store.write(chunk(99, 1)).await, Err(DriveError::Fenced { .. })));
        while store.write(chunk(count, 2)).await.is_ok() {
            count += 1;
        }
        assert!(count * 10 >= mebibytes * 7, "{count} chunks in {mebibytes} MiB");
        for n in 0..count {
            assert!(store.read(key(n), 0, 256).await.unwrap().data == chunk(n, 2).data);
        }
        store.close().await;
    }
}

#[tokio::test]
async fn a_drive_grows_into_several_files_and_needs_all_of_them() {
    use crate::{ChunkKey, Shape, WriteChunk, Writer};
    const FILE_BYTES: u64 = 18 << 20;
    let dir = tempfile::tempdir().unwrap();
    let (path, chunks) = (dir.path(), dir.path().join("chunks"));
    let key =
        |n| ChunkKey { chunk: types::ChunkId { stripe: types::StripeId(n), index: 0 }, ..ChunkKey::FIRST };
    let chunk = |n: u64| {
        let shape = Shape { data: 1, parity: 0, cells: 1, stripe_length: 1 << 20 };
        WriteChunk::new(key(n), shape, Writer { id: 1, epoch: 1 }, vec![n as u8; 1 << 20].into())
    };
    let grow = |size: u64| DriveDirectory::grow_in_files(path, size, FILE_BYTES, Engine::Auto, &SystemRandom);
    make_and_close(path, 0).await;
    assert_eq!(DriveIdentity::read(path).unwrap().version, VERSION);
    // As after a crash in the middle of growing.
    files::resize(&chunks, 60 << 20, FILE_BYTES).unwrap();
    let mut count = 0;
    for size in [SIZE, 40 << 20] {
        grow(size).await.unwrap();
        let (_directory, store) = reopen(path, CLUSTER, 0).await.unwrap();
        while store.write(chunk(count)).await.is_ok() {
            count += 1;
        }
        store.close().await;
    }
    assert!(count > 24, "{count} chunks");
    assert_eq!(files::list(&chunks).unwrap().len(), 3);
    assert!(std::fs::read(path.join("identity")).unwrap().starts_with(b"plexus-drive 2 "));

    let second = files::name(&chunks, FILE_BYTES);
    std::fs::rename(&second, path.join("away")).unwrap();
    assert!(matches!(reopen(path, CLUSTER, 0).await, Err(IdentityError::Chunks { .. })));
    assert!(grow(80 << 20).await.is_err());
    std::fs::rename(path.join("away"), &second).unwrap();
    let (_directory, store) = reopen(path, CLUSTER, 0).await.unwrap();
    for n in 0..count {
        assert!(store.read(key(n), 0, 256).await.unwrap().data == chunk(n).data);
    }
}
