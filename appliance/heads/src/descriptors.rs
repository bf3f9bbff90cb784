//! How many files and connections this process may have open.

use rustix::process::{Resource, getrlimit, setrlimit};

/// Descriptors reserved for drives, metadata stores, logs, administrators and mounts.
const RESERVED: usize = 1024;
/// Under a low limit, at most one descriptor in so many is reserved.
const RESERVED_DIVISOR: usize = 2;

/// Raises the soft limit on descriptors to the hard one, and returns it.
pub fn raise() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        let raised = rustix::process::Rlimit { current: limit.maximum, ..limit };
        match setrlimit(Resource::Nofile, raised) {
            Ok(()) => limit = raised,
            Err(error) => tracing::warn!(%error, "cannot raise the open file limit"),
        }
    }
    limit.current.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

/// How many of `wanted` connections fit beside the reserved descriptors.
pub(crate) fn connections(wanted: usize, descriptors: usize) -> usize {
    let fit = descriptors.saturating_sub(RESERVED.min(descriptors / RESERVED_DIVISOR));
    if fit < wanted {
        tracing::warn!(
            descriptors,
            wanted,
            fit,
            "the open file limit is too low: accepting fewer connections"
        );
    }
    wanted.min(fit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_for_the_drives() {
        assert_eq!(connections(4000, usize::MAX), 4000);
        assert_eq!(connections(4000, 5024), 4000);
        assert_eq!(connections(4000, 5000), 3976);
        assert_eq!(connections(4000, 1024), 512);
        assert_eq!(connections(4000, 0), 0);
    }

    #[test]
    fn the_limit_is_as_high_as_it_may_be() {
        let most = getrlimit(Resource::Nofile).maximum.map_or(usize::MAX, |most| most as usize);
        assert_eq!(raise(), most);
        assert_eq!(getrlimit(Resource::Nofile).current, getrlimit(Resource::Nofile).maximum);
    }
}
