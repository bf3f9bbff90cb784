//! Runs `transport.py` through /dev/fuse here, and through io_uring in a guest.

use harness::{Guest, isolate, program};
use std::process::Command;
use std::time::Duration;

const SCRIPT: &str = include_str!("transport.py");

#[test]
fn requests_through_the_device() {
    let (home, plexusd) = (tempfile::tempdir().unwrap(), program("plexusd").unwrap());
    let mut command = Command::new("python3");
    command.args(["-c", SCRIPT]).arg(plexusd.parent().unwrap()).arg("rw");
    assert!(isolate(&mut command, home.path()).status().unwrap().success());
}

#[test]
#[ignore = "needs the newest guest, run by the long run newest-kernel"]
fn requests_through_io_uring() {
    let script = "#!/bin/bash\nset -e\nmodprobe fuse\necho Y >/sys/module/fuse/parameters/enable_uring\n\
                  python3 -c \"$1\" /host io_uring\n! dmesg | grep -E 'WARNING|BUG'\n";
    let plexusd = program("plexusd").unwrap();
    let guest = Guest::qemu().alone().memory_mb(2048).limit(Duration::from_secs(1200));
    let done = guest.host(plexusd.parent().unwrap()).run(script, &[SCRIPT]).unwrap();
    assert_eq!(done.status, 0, "{}", done.output);
}
