//! A read that follows a write of the same mount, and finds that another client has truncated the file. The mount then
//! sets the kernel's size, while the read keeps its page locked.

use super::mounted::Mounted;
use super::racing::Racing;
use rustix::fs::{AtFlags, MemfdFlags, StatxFlags, memfd_create, sendfile, statx};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::Duration;

/// The start of a page of any size.
const PAGE: u64 = 64 << 10;

/// Opens a new file, and lets the kernel see each of `sizes`. The kernel does not see its last size, `PAGE + 5`.
fn open_after(racing: &Racing, mounted: &Mounted, sizes: &[u64]) -> File {
    let file = File::options().read(true).write(true).create_new(true).open(mounted.path("file")).unwrap();
    for size in sizes {
        racing.truncate("file", *size);
        statx(&file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::SIZE).unwrap();
    }
    racing.truncate("file", PAGE + 5);
    file
}

/// Unlike read(2), sendfile(2) asks for no attributes, which would correct the size.
fn read(file: &File) -> rustix::io::Result<usize> {
    let (copy, mut offset) = (memfd_create("copy", MemfdFlags::CLOEXEC).unwrap(), PAGE);
    sendfile(copy, file, Some(&mut offset), 100)
}

/// The write leaves an incomplete page. The kernel reads such a page without readahead, and so does not try twice.
fn write_and_read(file: &File) -> rustix::io::Result<usize> {
    file.write_all_at(b"x", PAGE + 1).unwrap();
    read(file)
}

#[test]
fn a_read_ends_at_the_new_size_if_only_a_reply_has_raised_the_kernels_size() {
    let (racing, mounted) = Racing::mount();
    assert_eq!(write_and_read(&open_after(&racing, &mounted, &[2 * PAGE])), Ok(5));
}

#[test]
fn a_read_succeeds_if_the_file_has_grown_beyond_the_kernels_size_again() {
    let (racing, mounted) = Racing::mount();
    assert_eq!(write_and_read(&open_after(&racing, &mounted, &[2 * PAGE, PAGE + 3])), Ok(3));
}

#[test]
fn a_read_waits_for_a_slow_owner_and_outlasts_a_second_truncate() {
    let (racing, mounted) = Racing::mount();
    let file = open_after(&racing, &mounted, &[2 * PAGE]);
    thread::scope(|scope| {
        racing.delay("getattr");
        let reading = scope.spawn(|| write_and_read(&file));
        thread::sleep(Duration::from_secs(1));
        racing.truncate("file", PAGE + 4);
        racing.release("getattr");
        assert!(matches!(reading.join().unwrap(), Ok(4 | 5)));
    });
}

#[test]
fn a_read_of_an_incomplete_page_succeeds_during_the_notification_of_the_truncate() {
    let (racing, mounted) = Racing::mount();
    let file = open_after(&racing, &mounted, &[2 * PAGE]);
    let pause = Duration::from_millis(200);
    file.write_all_at(b"x", PAGE + 4).unwrap();
    thread::sleep(pause);
    thread::scope(|scope| {
        let reading = racing.hold("read", || scope.spawn(|| read(&file)));
        scope.spawn(|| racing.notify("file"));
        thread::sleep(pause);
        racing.release("read");
        assert_eq!(reading.join().unwrap(), Ok(5));
    });
}
