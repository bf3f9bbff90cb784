//! Learns from inotify whether the data directory has changed, so that an idle daemon rarely examines its files.

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;
use settings::tenants::storage;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::Path;

/// After so many calls without an event, the next reports a change. inotify misses a mount over the directory, a
/// renamed parent, and a change behind a symbolic link.
const QUIET_CALLS_MAX: u32 = 20;

pub(super) struct Changes {
    /// `None` if the user has no inotify instance left.
    inotify: Option<OwnedFd>,
    /// How many more calls may rely on the events. Zero while a directory is not watched.
    quiet_calls_left: u32,
}

impl Changes {
    pub(super) fn new() -> Changes {
        Changes {
            inotify: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok(),
            quiet_calls_left: 0,
        }
    }

    /// Whether a file in `data`, or of a tenant, may have changed since the last call.
    pub(super) fn take(&mut self, data: &Path) -> bool {
        let Some(events) = &self.inotify else { return true };
        // Events that do not fit are left for the next call.
        let mut buffer = [0_u8; 16 << 10];
        let is_quiet = matches!(rustix::io::read(events, &mut buffer[..]), Err(Errno::AGAIN));
        if is_quiet && self.quiet_calls_left > 0 {
            self.quiet_calls_left -= 1;
            return false;
        }
        let entries = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::MOVE_SELF;
        let flags = entries | WatchFlags::MODIFY | WatchFlags::ATTRIB;
        let watch = |directory: &Path| inotify::add_watch(events, directory, flags).is_ok();
        // Before the tenants are listed, so that a later tenant causes an event.
        let has_data = watch(data);
        let tables = storage::tables_in(data);
        let tenants: BTreeSet<&Path> = tables.iter().filter_map(|table| Path::new(table).parent()).collect();
        let has_all = has_data && tenants.into_iter().all(|tenant| watch(&data.join(tenant)));
        self.quiet_calls_left = if has_all { QUIET_CALLS_MAX } else { 0 };
        true
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_reported_once() {
        let data = std::env::temp_dir().join(format!("plexus-changes-{}", std::process::id()));
        let mut changes = Changes::new();
        let mut twice = || [changes.take(&data), changes.take(&data)];
        assert_eq!(twice(), [true, true], "a missing directory cannot be watched");
        std::fs::create_dir(&data).unwrap();
        assert_eq!(twice(), [true, false]);
        let tenant = storage::create_directory(&data, 7).unwrap();
        assert_eq!(twice(), [true, false]);
        for file in [data.join("users"), tenant.join("users")] {
            env::durable::replace_secret(&file, b"renamed into place").unwrap();
            assert_eq!(twice(), [true, false]);
            std::fs::write(&file, b"written in place").unwrap();
            assert_eq!(twice(), [true, false]);
            std::fs::read(&file).unwrap();
            assert_eq!(twice(), [false, false]);
            std::fs::remove_file(&file).unwrap();
            assert_eq!(twice(), [true, false]);
        }
        let reports = (0..=QUIET_CALLS_MAX).filter(|_| changes.take(&data)).count();
        assert_eq!(reports, 1, "a change without an event is found late");
        std::fs::remove_dir_all(&data).unwrap();
    }
}
