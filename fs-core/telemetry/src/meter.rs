//! Counts and times the operations of the protocol servers.
//!
//! A server holds a [`Timer`] during an operation. The hot path takes no lock and allocates nothing: it reads the
//! clock twice, adds to two atomics and appends to the histogram.

use metrics::{Counter, Histogram};
use std::fmt::Debug;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

pub(crate) const DURATION: &str = "plexus_operation_duration_seconds";
pub(crate) const BYTES: &str = "plexus_protocol_bytes_total";
/// Operations with a higher number are not measured.
const OPERATIONS_MAX: usize = 256;

/// The NFS server's meter.
pub static NFS: Meter = Meter::new("nfs");
/// The SMB server's meter.
pub static SMB: Meter = Meter::new("smb");
/// The S3 server's meter.
pub static S3: Meter = Meter::new("s3");
/// The meter of the requests that FUSE mounts send to this node.
pub static FUSE: Meter = Meter::new("fuse");
/// All meters.
pub static METERS: [&Meter; 4] = [&FUSE, &NFS, &S3, &SMB];

/// The operations and bytes of one protocol since the start of the process.
pub struct Meter {
    /// The protocol's name in metrics.
    pub protocol: &'static str,
    operations: [OnceLock<Operation>; OPERATIONS_MAX],
    read: AtomicU64,
    written: AtomicU64,
}

struct Operation {
    name: String,
    count: AtomicU64,
    nanoseconds: AtomicU64,
    histogram: Histogram,
}

/// A reading of a [`Meter`].
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// File data that clients read.
    pub read_bytes: u64,
    /// File data that clients wrote.
    pub written_bytes: u64,
    /// Each operation that has occurred: its name, its count and the sum of its times in nanoseconds.
    pub operations: Vec<(&'static str, u64, u64)>,
}

/// Records an operation when it is dropped.
#[must_use]
pub struct Timer(Option<(&'static Operation, Instant)>);

impl Meter {
    const fn new(protocol: &'static str) -> Meter {
        let operations = [const { OnceLock::new() }; OPERATIONS_MAX];
        Meter { protocol, operations, read: AtomicU64::new(0), written: AtomicU64::new(0) }
    }

    /// Starts timing the operation with this number, which is below 256. `name` is formatted only the first time,
    /// and converted to snake case.
    pub fn time(&'static self, number: usize, name: &dyn Debug) -> Timer {
        let new = || {
            let name = snake_case(&format!("{name:?}"));
            let histogram =
                metrics::histogram!(DURATION, "protocol" => self.protocol, "operation" => name.clone());
            Operation { name, count: AtomicU64::new(0), nanoseconds: AtomicU64::new(0), histogram }
        };
        Timer(self.operations.get(number).map(|slot| (slot.get_or_init(new), Instant::now())))
    }

    /// Counts file data that a client read.
    pub fn read(&self, bytes: usize) {
        self.read.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts file data that a client wrote.
    pub fn wrote(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Reads the meter.
    #[must_use]
    pub fn totals(&'static self) -> Totals {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let operations = self.operations.iter().filter_map(OnceLock::get);
        Totals {
            read_bytes: get(&self.read),
            written_bytes: get(&self.written),
            operations: operations
                .map(|it| (it.name.as_str(), get(&it.count), get(&it.nanoseconds)))
                .collect(),
        }
    }

    /// Copies the byte counts into the recorder.
    pub(crate) fn publish(&self) {
        for (direction, bytes) in [("read", &self.read), ("write", &self.written)] {
            let counter: Counter =
                metrics::counter!(BYTES, "protocol" => self.protocol, "direction" => direction);
            counter.absolute(bytes.load(Ordering::Relaxed));
        }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        let Some((operation, started)) = self.0 else { return };
        let elapsed = started.elapsed();
        operation.count.fetch_add(1, Ordering::Relaxed);
        operation.nanoseconds.fetch_add(elapsed.as_nanos() as u64, Ordering::Relaxed);
        operation.histogram.record(elapsed.as_secs_f64());
    }
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars().filter(|letter| *letter != '"') {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_counted_by_number_and_named_once() {
        static METER: Meter = Meter::new("test");
        drop([METER.time(3, &"ReadPlus"), METER.time(3, &"ignored"), METER.time(10044, &"Illegal")]);
        METER.wrote(7);
        let totals = METER.totals();
        assert_eq!((totals.read_bytes, totals.written_bytes), (0, 7));
        assert!(matches!(totals.operations[..], [("read_plus", 2, _)]), "{totals:?}");
    }
}
