//! Commands and cluster versions of a newer release: refused before the log, fatal in it, never skipped.

use crate::shard::cluster::{Cluster, close};
use crate::shard::counter::{Counter, Drive, add, total};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMapMut};
use metadata::{MetadataError, Refused};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A release that implements cluster versions up to this one. Adding to the key `new` needs version 2.
struct Release(u32);

impl Machine for Release {
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        self.required_version(command).map_err(MapError::Broken)?;
        Counter.apply(map, command)
    }

    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        let required = if command.ends_with(b"new") { 2 } else { 1 };
        if required <= self.0 { Ok(required) } else { Err("unknown command".to_owned()) }
    }

    fn newest_version(&self) -> u32 {
        self.0
    }
}

/// Admits one command that it cannot apply, which leaves the log as a newer release would.
struct AdmitsOnce(AtomicBool);

impl Machine for AdmitsOnce {
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        Release(1).apply(map, command)
    }

    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        if self.0.swap(false, Ordering::SeqCst) { Ok(1) } else { Release(1).required_version(command) }
    }
}

#[tokio::test]
async fn what_this_release_cannot_apply_is_not_logged() {
    let dir = tempfile::tempdir().unwrap();
    let drive = Drive::open(dir.path());
    let shard = drive.shard(Arc::new(Release(1))).await.unwrap();
    let unreadable = |error| matches!(error, MetadataError::Refused(Refused::Unreadable));
    assert!(unreadable(shard.submit(add(b"new", 1)).await.unwrap_err()));
    assert!(unreadable(shard.raise_cluster_version(2).await.unwrap_err()));
    shard.submit(add(b"old", 1)).await.unwrap();
    assert_eq!(shard.cluster_version(), 1);
    shard.close().await.unwrap();
}

#[tokio::test]
async fn a_logged_command_that_does_not_decode_stops_the_shard_and_is_kept() {
    let mut cluster = Cluster::new(3, 1000);
    cluster.machine = Arc::new(AdmitsOnce(AtomicBool::new(true)));
    let (logs, stores, shard) = cluster.open(&[0, 1, 2]).await;
    let shard = shard.unwrap();
    let error = shard.submit(add(b"new", 5)).await.unwrap_err().to_string();
    assert!(error.contains("log entry") && error.contains("unknown command"), "{error}");
    assert!(shard.close().await.is_err());
    drop((shard, stores));
    close(logs).await;

    cluster.machine = Arc::new(Release(1));
    let (logs, stores, shard) = cluster.open(&[0, 1, 2]).await;
    let error = shard.err().unwrap().to_string();
    assert!(error.contains("unknown command"), "{error}");
    drop(stores);
    close(logs).await;

    cluster.machine = Arc::new(Release(2));
    let (_logs, _maps, shard) = cluster.open(&[0, 1, 2]).await;
    let shard = shard.unwrap();
    assert_eq!(total(&shard.view().unwrap(), b"new"), 5);
    shard.close().await.unwrap();
}

#[tokio::test]
async fn the_cluster_version_switches_commands_on_and_older_releases_off() {
    let dir = tempfile::tempdir().unwrap();
    let drive = Drive::open(dir.path());
    let shard = drive.shard(Arc::new(Release(2))).await.unwrap();
    let early = shard.submit(add(b"new", 1)).await;
    assert!(matches!(early, Err(MetadataError::Refused(Refused::NeedsVersion(2)))));
    shard.raise_cluster_version(2).await.unwrap();
    shard.raise_cluster_version(1).await.unwrap();
    shard.submit(add(b"new", 1)).await.unwrap();
    shard.close().await.unwrap();
    drop(shard);
    drive.close().await;

    let drive = Drive::open(dir.path());
    let error = drive.shard(Arc::new(Release(1))).await.err().unwrap().to_string();
    assert!(error.contains("cluster version 2 is newer than this release supports (1)"), "{error}");
    drive.close().await;

    let drive = Drive::open(dir.path());
    let shard = drive.shard(Arc::new(Release(2))).await.unwrap();
    assert_eq!((shard.cluster_version(), total(&shard.view().unwrap(), b"new")), (2, 1));
    shard.close().await.unwrap();
}
