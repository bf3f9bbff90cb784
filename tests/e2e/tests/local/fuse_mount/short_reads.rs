//! A read that follows a write of the same mount, and finds that another client has truncated the file. The mount then
//! sets the kernel's size, while the read keeps its page locked.

use super::racing::Racing;
use rustix::fs::{AtFlags, MemfdFlags, StatxFlags, memfd_create, sendfile, statx};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

/// The start of a page of any size.
const PAGE: u64 = 64 << 10;

/// Opens a new file, and lets the kernel see each of `sizes`. Its last size, which the kernel has not seen, is `PAGE + 5`.
fn open_after(racing: &Racing, path: PathBuf, sizes: &[u64]) -> File {
    let file = File::options().read(true).write(true).create_new(true).open(path).unwrap();
    for size in sizes {
        racing.truncate("file", *size);
        statx(&file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::SIZE).unwrap();
    }
    racing.truncate("file", PAGE + 5);
    file
}

/// Unlike read(2), sendfile(2) asks for no attributes, which would correct the size.
fn write_and_read(file: &File) -> rustix::io::Result<usize> {
    let (copy, mut offset) = (memfd_create("copy", MemfdFlags::CLOEXEC).unwrap(), PAGE);
    file.write_all_at(b"x", 0).unwrap();
    sendfile(copy, file, Some(&mut offset), 100)
}

#[test]
fn a_read_ends_at_the_new_size_if_only_a_reply_has_raised_the_kernels_size() {
    let (racing, mounted) = Racing::mount();
    assert_eq!(write_and_read(&open_after(&racing, mounted.path("file"), &[2 * PAGE])), Ok(5));
}

#[test]
fn a_read_succeeds_if_the_file_has_grown_beyond_the_kernels_size_again() {
    let (racing, mounted) = Racing::mount();
    assert_eq!(write_and_read(&open_after(&racing, mounted.path("file"), &[2 * PAGE, PAGE + 3])), Ok(3));
}

#[test]
fn a_read_waits_for_a_slow_owner_to_tell_the_size() {
    let (racing, mounted) = Racing::mount();
    let file = open_after(&racing, mounted.path("file"), &[]);
    file.set_len(2 * PAGE).unwrap();
    racing.truncate("file", PAGE + 5);
    thread::scope(|scope| {
        racing.delay("getattr");
        let reading = scope.spawn(|| write_and_read(&file));
        thread::sleep(Duration::from_millis(1500));
        racing.release("getattr");
        assert_eq!(reading.join().unwrap(), Ok(5));
    });
}
