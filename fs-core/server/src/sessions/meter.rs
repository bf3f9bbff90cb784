//! Measures the requests of FUSE mounts where they arrive, so that mounts of every release and machine count.

use frontend::activity::{read_bytes, written_bytes};
use frontend::metrics::MOUNT_CALLS;
use rpc::wire::Call;
use std::sync::atomic::Ordering;
use telemetry::{FUSE, Timer};
use vfs::{FsResult, Reply, Request};

macro_rules! numbers {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $reply:ty;)*) => {
        /// The operations' places in the meter.
        enum Number {
            Batch,
            $($request,)*
        }

        /// A request's place in the meter, and the bytes that it writes.
        fn describe(request: &Request) -> (Number, u64) {
            match request {
                $(Request::$request(it) => (Number::$request, written_bytes(it)),)*
            }
        }
    };
}

vfs::with_operations!(numbers);

/// A request in progress.
pub(super) struct Measurement {
    /// `None` for a lock that may wait, since that time is not latency.
    _timer: Option<Timer>,
    written: u64,
}

impl Measurement {
    pub(super) fn begin(request: &Request) -> Measurement {
        let (number, written) = describe(request);
        let may_wait = matches!(request, Request::Lock(lock) if lock.wait);
        Measurement { _timer: (!may_wait).then(|| FUSE.time(number as usize, &request.name())), written }
    }

    pub(super) fn end(self, reply: &FsResult<Reply>) {
        match reply {
            Ok(Reply::Read(read)) => FUSE.read(read.data.len()),
            Ok(Reply::ReadLayout(layout)) => FUSE.read(read_bytes(layout) as usize),
            Ok(_) if self.written > 0 => FUSE.wrote(self.written as usize),
            _ => {}
        }
    }
}

/// Times a call of metadata write-behind that carries `bytes` of file data.
pub(super) fn batch(bytes: usize) -> Timer {
    FUSE.wrote(bytes);
    FUSE.time(Number::Batch as usize, &"batch")
}

tokio::task_local! {
    /// Set while the parts of one call are served as calls of their own.
    static IS_COUNTED: ();
}

/// Counts a call, unless idle sessions send it too.
pub(super) fn count_call(call: &Call) {
    if !matches!(
        call,
        Call::PollCallbacks { .. }
            | Call::Sequence { .. }
            | Call::Probe
            | Call::Suspend
            | Call::CachesPages { .. }
            | Call::PollEpochs(_)
    ) && IS_COUNTED.try_with(|()| ()).is_err()
    {
        MOUNT_CALLS.fetch_add(1, Ordering::Relaxed);
    }
}

/// Counts all calls that `parts` serves as one.
pub(crate) fn as_one_call<F: Future>(parts: F) -> impl Future<Output = F::Output> {
    MOUNT_CALLS.fetch_add(1, Ordering::Relaxed);
    IS_COUNTED.scope((), parts)
}
