//! Runs `tests/system/fuse_transport.py` through /dev/fuse here, and through io_uring in a guest.

use harness::{Guest, isolate, program, repository};
use std::process::Command;
use std::time::Duration;

#[test]
fn requests_through_the_device() {
    let (home, plexusd) = (tempfile::tempdir().unwrap(), program("plexusd").unwrap());
    let mut command = Command::new("python3");
    command.arg("-B").arg(repository().join("tests/system/fuse_transport.py"));
    command.arg(plexusd.parent().unwrap()).arg("rw");
    assert!(isolate(&mut command, home.path()).status().unwrap().success());
}

#[test]
#[ignore = "needs the newest guest, run by the long run newest-kernel"]
fn requests_through_io_uring() {
    let script = "#!/bin/bash\nset -e\nmodprobe fuse\necho Y >/sys/module/fuse/parameters/enable_uring\n\
                  python3 -B /shared/fuse_transport.py /host $1\n! dmesg | grep -E 'WARNING|BUG'\n";
    let plexusd = program("plexusd").unwrap();
    let guest = Guest::qemu().alone().memory_mb(2048).limit(Duration::from_secs(1200));
    let guest = guest.shared(&repository().join("tests/system"));
    let done = guest.host(plexusd.parent().unwrap()).run(script, &["io_uring"]).unwrap();
    assert_eq!(done.status, 0, "{}", done.output);
}
