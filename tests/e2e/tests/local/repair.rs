//! Repairs by the real daemon, after damage to its stopped store.

use drive::map::{DriveMap, MapOptions};
use harness::{Daemon, DaemonOptions, attach, make, run};
use map::{OrderedMap, WriteSet};
use std::path::Path;
use std::time::{Duration, Instant};
use types::{FileId, FsError};

/// Where a stored key has its kind, and the kinds of counters and of an entry by cookie and by name (`docs/formats/keys.md`).
const KIND_AT: usize = 11;
const COUNTERS: u8 = 0x01;
const ENTRY: u8 = 0x20;
const ENTRY_NAME: u8 = 0x21;
const NAME: &str = "victim";

/// Stores what `damage` records for each key and value, and returns the number of changes. All checksums stay valid.
fn damage_stores(data: &Path, damage: impl Fn(&[u8], &[u8], &mut WriteSet)) -> usize {
    let stores = DriveMap::open(&data.join("drive-0/map"), &MapOptions::default()).unwrap();
    let mut damaged = 0;
    for shard in stores.shards() {
        let (store, mut changes) = (stores.newest(shard).unwrap().unwrap(), WriteSet::default());
        let mut visit = |key: &[u8], value: &[u8]| {
            damage(key, value, &mut changes);
            true
        };
        store.scan(&[1], &[2], &mut visit).unwrap();
        if !changes.is_empty() {
            store.commit(&changes, &store.mark().unwrap().unwrap()).unwrap();
            store.persist().unwrap();
            damaged += changes.len();
        }
    }
    stores.release();
    damaged
}

/// Cuts the entry of [`NAME`] short, and deletes its record by name.
fn damage_entry(data: &Path) {
    let has_name = |bytes: &[u8]| bytes.windows(NAME.len()).any(|it| it == NAME.as_bytes());
    let damaged = damage_stores(data, |key, value, changes| match key.get(KIND_AT) {
        Some(&ENTRY) if has_name(value) => changes.record(key, Some(value[..2].to_vec().into())),
        Some(&ENTRY_NAME) if has_name(key) => changes.record(key, None),
        _ => {}
    });
    assert_eq!(damaged, 2);
}

/// A stopped daemon with the file [`NAME`].
fn stopped_with_file(dir: &Path) -> (Daemon, FileId) {
    let flags = ["--drives", "1", "--protection", "none", "--drive-size", "64M"];
    let options = DaemonOptions { flags: flags.map(str::to_owned).to_vec(), ..DaemonOptions::default() };
    let mut daemon = Daemon::start(dir, &options).unwrap();
    let file = run(async {
        let (vfs, top) = attach(&daemon.data()).await.unwrap();
        make(&vfs, top, NAME).await.unwrap()
    });
    assert!(daemon.stop().unwrap().success());
    (daemon, file)
}

#[test]
fn a_file_whose_entry_does_not_decode_goes_to_lost_and_found() {
    let dir = tempfile::tempdir().unwrap();
    let (mut daemon, file) = stopped_with_file(dir.path());
    damage_entry(&daemon.data());
    daemon.revive().unwrap();

    let plexus = |arguments: &[&str], code: i32| {
        let output = daemon.plexus(arguments).unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
        text
    };
    assert!(plexus(&["fsck", "--repair"], 1).contains("LOSS:"));
    assert!(plexus(&["fsck"], 1).contains("cannot be read"), "nothing is changed without a confirmation");
    let done = plexus(&["fsck", "--repair", "--yes"], 0);
    assert!(done.contains(&format!("default/lost+found/#{}: did link", file.ino)), "{done}");
    assert!(plexus(&["fsck", "--repair"], 0).starts_with("clean"));
    assert!(plexus(&["--json", "events"], 0).contains("\"fsck_repair\""));
}

#[test]
fn counters_that_do_not_decode_are_rebuilt_without_an_administrator() {
    let dir = tempfile::tempdir().unwrap();
    let (mut daemon, file) = stopped_with_file(dir.path());
    let place = [&[1][..], &file.ino.slot().0.to_be_bytes()[..], &file.fs.0.to_be_bytes()[..]].concat();
    let damaged = damage_stores(&daemon.data(), |key, value, changes| {
        if key.starts_with(&place) && key.get(KIND_AT) == Some(&COUNTERS) {
            changes.record(key, Some(value[..1].to_vec().into()));
        }
    });
    assert_eq!(damaged, 1);
    daemon.revive().unwrap();

    let later = run(async {
        let (vfs, top) = attach(&daemon.data()).await.unwrap();
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            match make(&vfs, top, "later").await {
                Err(FsError::Io) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(500)).await
                }
                made => return made.unwrap(),
            }
        }
    });
    assert!(later.ino.0 > file.ino.0, "an inode number is used again");
    let checked = daemon.plexus(&["fsck"]).unwrap();
    assert!(checked.status.success(), "{checked:?}");
}
