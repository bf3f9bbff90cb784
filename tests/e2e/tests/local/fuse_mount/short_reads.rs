//! A read that finds that another client has truncated the file. The mount then sets the kernel's size, while the read
//! keeps its page locked.

use super::mounted::Mounted;
use super::racing::Racing;
use rustix::fs::{AtFlags, MemfdFlags, Mode, OFlags, StatxFlags, memfd_create, open, sendfile, statx};
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;
use types::ByteRange;

/// The start of a page of any size.
const PAGE: u64 = 64 << 10;

fn create(mounted: &Mounted) -> File {
    File::options().read(true).write(true).create_new(true).open(mounted.path("file")).unwrap()
}

/// Lets the kernel see each of `sizes`. The kernel does not see the file's last size, `PAGE + 5`.
fn show_sizes(racing: &Racing, file: &File, sizes: &[u64]) {
    for size in sizes {
        racing.truncate("file", *size);
        statx(file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::SIZE).unwrap();
    }
    racing.truncate("file", PAGE + 5);
}

/// Unlike read(2), sendfile(2) asks for no attributes, which would correct the size.
fn read(file: &File) -> rustix::io::Result<usize> {
    let (copy, mut offset) = (memfd_create("copy", MemfdFlags::CLOEXEC).unwrap(), PAGE);
    sendfile(copy, file, Some(&mut offset), 100)
}

/// The write leaves an incomplete page. The kernel reads such a page without readahead, and so does not try twice.
fn kernel_size(file: &File) -> u64 {
    statx(file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::SIZE).unwrap().stx_size
}

fn append_elsewhere(racing: &Racing, offset: u64) {
    racing.write("file", offset, b"x");
    racing.notify_of("file", ByteRange::new(offset, 1));
}

fn write_and_read(file: &File) -> rustix::io::Result<usize> {
    file.write_all_at(b"x", PAGE + 1).unwrap();
    read(file)
}

#[test]
fn a_read_ends_at_the_new_size_if_only_a_reply_has_raised_the_kernels_size() {
    let (racing, mounted) = Racing::mount();
    let file = create(&mounted);
    show_sizes(&racing, &file, &[2 * PAGE]);
    assert_eq!(write_and_read(&file), Ok(5));
}

#[test]
fn a_read_ends_at_the_new_size_if_notifications_overlap_each_of_the_kernels_attempts() {
    let (racing, mounted) = Racing::mount();
    let file = create(&mounted);
    // Otherwise each notification would raise the size, and wait for the read that waits for it.
    file.set_len(1).unwrap();
    show_sizes(&racing, &file, &[2 * PAGE]);
    racing.overtakes_reads.store(true, Ordering::SeqCst);
    assert_eq!(read(&file), Ok(5));
}

#[test]
fn a_read_ends_at_the_new_size_if_the_kernel_has_seen_a_larger_one_before_the_open() {
    let (racing, mounted) = Racing::mount();
    drop(create(&mounted));
    let inode = open(mounted.path("file"), OFlags::PATH, Mode::empty()).unwrap();
    // The release follows the close in the background.
    thread::sleep(Duration::from_millis(200));
    racing.truncate("file", 2 * PAGE);
    let reopen = || File::open(format!("/proc/self/fd/{}", inode.as_raw_fd())).unwrap();
    let file = thread::scope(|scope| {
        let opening = racing.hold("getattr", || scope.spawn(reopen));
        racing.truncate("file", PAGE + 5);
        racing.release("getattr");
        opening.join().unwrap()
    });
    racing.overtakes_reads.store(true, Ordering::SeqCst);
    assert_eq!(read(&file), Ok(5));
}

#[test]
fn a_read_succeeds_if_the_file_has_grown_beyond_the_kernels_size_again() {
    let (racing, mounted) = Racing::mount();
    let file = create(&mounted);
    show_sizes(&racing, &file, &[2 * PAGE, PAGE + 3]);
    assert_eq!(write_and_read(&file), Ok(3));
}

#[test]
fn a_read_waits_for_a_slow_owner_and_outlasts_a_second_truncate() {
    let (racing, mounted) = Racing::mount();
    let file = create(&mounted);
    show_sizes(&racing, &file, &[2 * PAGE]);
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
    let (file, pause) = (create(&mounted), Duration::from_millis(200));
    // The second read must not be taken for the kernel's repetition of the first.
    for _ in 0..2 {
        file.set_len(0).unwrap();
        show_sizes(&racing, &file, &[2 * PAGE]);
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
}

#[test]
fn a_notification_raises_the_size_although_a_reply_has_set_an_older_size_meanwhile() {
    let (racing, mounted) = Racing::mount();
    let file = create(&mounted);
    thread::scope(|scope| {
        let setting = racing.hold("setattr", || scope.spawn(|| file.set_len(5).unwrap()));
        racing.hold("read", || scope.spawn(|| append_elsewhere(&racing, 5)));
        racing.release("setattr");
        setting.join().unwrap();
        racing.release("read");
    });
    assert_eq!(kernel_size(&file), 6);
}

#[test]
fn a_late_resize_does_not_hide_an_append_that_has_been_notified() {
    let (racing, mounted) = Racing::mount();
    create(&mounted).set_len(2 * PAGE).unwrap();
    let mut file = File::options().read(true).append(true).open(mounted.path("file")).unwrap();
    // This append lands below the kernel's size, which starts a resize.
    racing.truncate("file", 5);
    racing.hold("getattr", || file.write_all(b"x").unwrap());
    append_elsewhere(&racing, 3 * PAGE);
    racing.release("getattr");
    for _ in 0..200 {
        assert_eq!(kernel_size(&file), 3 * PAGE + 1);
        thread::sleep(Duration::from_millis(1));
    }
}
