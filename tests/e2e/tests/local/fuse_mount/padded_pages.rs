//! The kernel pads a file's last page with zeros. A reply that raises the size shows them until the kernel has dropped
//! the page, and the kernel drops the pages in their order.

use super::racing::{LEASE, Racing};
use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::thread;
use std::time::Duration;
use tokio::time::Instant;

const SIZE: u64 = (1 << 20) + 3;

/// Unlike read(2), this asks for no attributes.
fn send_file(file: &File, mut offset: u64) -> Vec<u8> {
    let (copy, mut data) = (tempfile::tempfile().unwrap(), [0; 3]);
    let count = rustix::fs::sendfile(&copy, file, Some(&mut offset), data.len()).unwrap();
    copy.read_exact_at(&mut data[..count], 0).unwrap();
    data[..count].to_vec()
}

/// Another client appends, and the owner then answers no read for some seconds. `ask` learns the new size.
fn follow_through_outage(ask: fn(&File)) {
    let (racing, mounted) = Racing::mount();
    File::create(mounted.path("log")).unwrap().write_all_at(b"old", SIZE - 3).unwrap();
    let file = File::open(mounted.path("log")).unwrap();
    assert_eq!(send_file(&file, SIZE - 3), b"old");
    racing.write("log", SIZE, b"new");
    racing.reads_resume.set(Instant::now() + Duration::from_secs(4)).unwrap();
    thread::scope(|scope| {
        // This read keeps the first page locked.
        scope.spawn(|| send_file(&file, 0));
        thread::sleep(LEASE * 10);
        let asking = scope.spawn(|| ask(&file));
        while !asking.is_finished() {
            let tail = send_file(&file, SIZE);
            assert!(b"new".starts_with(&tail), "{tail:?}");
            thread::sleep(LEASE);
        }
    });
    assert_eq!(send_file(&file, SIZE), b"new");
}

#[test]
fn a_stat_shows_no_padding_while_the_owner_is_away() {
    follow_through_outage(|file| assert_eq!(file.metadata().unwrap().len(), SIZE + 3));
}

#[test]
fn a_chmod_shows_no_padding_while_the_owner_is_away() {
    follow_through_outage(|file| file.set_permissions(Permissions::from_mode(0o600)).unwrap());
}
