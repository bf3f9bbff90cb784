//! Chooses the data server of a client's next layout, or none after the errors that the client has reported.
//!
//! After any error of a data server, Linux asks for a new layout and tries again, without a limit. Only a refusal
//! makes it use the metadata server, where the request succeeds or gets its true error.

use super::DataServer;
use nfs_wire::Status;
use nfs_wire::layout::DeviceError;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;
use types::FileId;

/// Data servers of one client. Each takes up to 16 of its privileged ports, of which Linux has about 350.
const SERVERS_MAX: usize = 16;
/// How long a client that cannot reach a data server gets no layouts: at first, and at most. Each further attempt
/// may stall its I/O until the connection times out.
const PAUSE: (Duration, Duration) = (Duration::from_secs(600), Duration::from_secs(7 * 86_400));
/// A file gets no layout after so many failures in a row. The first may only show that its owner has changed.
const FILE_FAILURES_MAX: usize = 2;
/// No file gets a layout while so many failures are remembered.
const FAILURES_MAX: usize = 1024;
/// How long a failure counts. Linux asks again 120 s after a refusal.
const FAILURE_TTL: Duration = Duration::from_secs(100);

/// A data server that is up, and to which the client could not connect.
struct Unreachable {
    server: DataServer,
    since: Instant,
    pause: Duration,
}

/// The history of one client.
#[derive(Default)]
pub(crate) struct ServerChoice {
    turn: usize,
    unreachable: Option<Unreachable>,
    /// The oldest first.
    failures: VecDeque<(FileId, Instant)>,
    /// The client is known to repeat the writes that fail at a data server. Linux 6.1 drops direct ones.
    pub(crate) retries_writes: bool,
}

impl ServerChoice {
    /// Takes `servers` in turn, from a position that depends on the client's id.
    pub(crate) fn choose(
        &mut self,
        client: u64,
        file: FileId,
        servers: &[DataServer],
        now: Instant,
    ) -> Option<DataServer> {
        self.failures.retain(|(_, at)| now < *at + FAILURE_TTL);
        if servers.len() < 2
            || self.is_paused(servers, now)
            || self.failures.len() >= FAILURES_MAX
            || self.failures.iter().filter(|(failed, _)| *failed == file).count() >= FILE_FAILURES_MAX
        {
            return None;
        }
        self.turn = (self.turn + 1) % servers.len().min(SERVERS_MAX);
        let first = (client.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize;
        Some(servers[(first + self.turn) % servers.len()])
    }

    fn is_paused(&mut self, servers: &[DataServer], now: Instant) -> bool {
        // If the server has failed or restarted since, the client's network was not the cause.
        self.unreachable.take_if(|it| !servers.contains(&it.server));
        self.unreachable.as_ref().is_some_and(|it| now < it.since + it.pause)
    }

    /// Records one report of errors with a layout of `file`.
    pub(crate) fn note_errors(
        &mut self,
        file: FileId,
        errors: &[DeviceError],
        servers: &[DataServer],
        now: Instant,
    ) {
        if self.failures.len() < FAILURES_MAX {
            self.failures.push_back((file, now));
        }
        if let Some(error) = errors.iter().find(|error| error.status == Status::NxIo.number())
            && !self.is_paused(servers, now)
            && let Some(&server) = servers.iter().find(|server| server.device() == error.device)
        {
            let pause = self.unreachable.as_ref().map_or(PAUSE.0, |it| (it.pause * 4).min(PAUSE.1));
            tracing::info!(server = %server.address, ?pause, "a client cannot reach a data server: it gets no layouts");
            self.unreachable = Some(Unreachable { server, since: now, pause });
        }
    }

    /// The client has returned the whole layout of `file` without an error.
    pub(crate) fn note_success(&mut self, file: FileId) {
        self.failures.retain(|(failed, _)| *failed != file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use types::{FsId, InodeId};

    const FILE: FileId = FileId { fs: FsId(1), ino: InodeId(7) };

    fn servers(count: u16) -> Vec<DataServer> {
        (0..count).map(|port| DataServer { address: ([192, 0, 2, 1], port).into(), generation: 1 }).collect()
    }

    #[test]
    fn a_client_uses_few_servers_and_all_clients_use_all() {
        let (servers, now) = (servers(64), Instant::now());
        let used_by = |client: u64| {
            let mut choice = ServerChoice::default();
            (0..100).filter_map(|_| choice.choose(client, FILE, &servers, now)).collect::<BTreeSet<_>>()
        };
        assert_eq!(used_by(1).len(), SERVERS_MAX);
        assert_eq!((0..100).flat_map(used_by).collect::<BTreeSet<_>>().len(), servers.len());
    }

    #[test]
    fn the_pause_grows_while_a_server_is_up_and_out_of_reach() {
        let (servers, mut now, mut choice) = (servers(3), Instant::now(), ServerChoice::default());
        let errors = [DeviceError { device: servers[0].device(), status: Status::NxIo.number(), opnum: 0 }];
        for pause in [PAUSE.0, PAUSE.0 * 4] {
            choice.note_errors(FILE, &errors, &servers, now);
            choice.note_errors(FILE, &errors, &servers, now);
            assert_eq!(choice.choose(1, FILE, &servers, now + pause / 2), None);
            now += pause;
            assert!(choice.choose(1, FILE, &servers, now).is_some());
        }
    }
}
