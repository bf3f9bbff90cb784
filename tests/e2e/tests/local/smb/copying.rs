//! A copy through the kernel's cifs client with a persistent handle, which goes on while a test fails its server.

use admin::FileLocks;
use harness::{Daemon, Guest, RunningGuest};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(280);

pub(crate) struct Copying(RunningGuest);

/// Adds the share that the guest mounts.
pub(crate) fn add_share(daemon: &Daemon) {
    let share = ["share", "set", "always", "--filesystem", "default", "--continuously-available"];
    assert!(daemon.plexus(&share).unwrap().status.success());
}

impl Copying {
    pub(crate) fn start(guest: Guest, server: &str, options: &str) -> Copying {
        Copying(guest.limit(2 * TIMEOUT).start(include_str!("persistent.sh"), &[server, options]).unwrap())
    }

    fn progress(&self) -> u64 {
        let text = std::fs::read_to_string(self.0.job().unwrap().join("progress"));
        text.map_or(0, |blocks| blocks.parse().unwrap_or(0))
    }

    /// Checks that the copy goes on, through its one handle and with its lock.
    pub(crate) fn goes_on(&mut self, daemon: &Daemon) {
        let (goal, deadline) = (self.progress() + 20, Instant::now() + TIMEOUT);
        while self.progress() < goal {
            assert!(
                !self.0.has_ended().unwrap() && Instant::now() < deadline,
                "{}\n{}",
                self.0.cut(),
                daemon.log()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
        let output = daemon.plexus(&["--json", "explain", "locks", "default/copy"]).unwrap();
        let holders = serde_json::from_slice::<FileLocks>(&output.stdout).unwrap().holders;
        let count = |kind| holders.iter().filter(|holder| holder.kind == kind).count();
        assert_eq!((count("open"), count("lock")), (1, 1), "{holders:?}\n{}", daemon.log());
    }

    /// Checks that the copy equals its source.
    pub(crate) fn finish(self) {
        std::fs::write(self.0.job().unwrap().join("stop"), "").unwrap();
        let done = self.0.wait().unwrap();
        assert_eq!(done.status, 0, "{}", done.output);
    }
}
