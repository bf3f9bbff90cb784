//! The kernel discards the reply to a getattr if the inode was invalidated since the request (`attr_version` in
//! `fs/fuse/inode.c`). The read that has asked then goes on with its cached pages, so a lock must have dropped them.

use super::racing::{LEASE, Racing};
use rustix::fs::{FlockOperation, fcntl_lock};
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

#[test]
fn a_read_under_a_lock_is_current_although_the_kernel_discards_its_attributes() {
    let (racing, mounted) = Racing::mount();
    fs::write(mounted.path("counter"), [1]).unwrap();
    let counter = OpenOptions::new().read(true).write(true).open(mounted.path("counter")).unwrap();
    let read = || {
        // The kernel asks for the attributes only after their lease.
        std::thread::sleep(LEASE * 5);
        let mut byte = [0];
        counter.read_exact_at(&mut byte, 0).unwrap();
        byte[0]
    };
    assert_eq!(read(), 1);

    // Another client increments the counter.
    racing.write("counter", 0, &[2]);

    fcntl_lock(&counter, FlockOperation::NonBlockingLockExclusive).unwrap();
    racing.is_armed.store(true, Ordering::SeqCst);
    assert_eq!(read(), 2);
    assert!(!racing.is_armed.load(Ordering::SeqCst), "the read has asked for the attributes");
}
