//! The threads that receive the requests of a connection.

use super::device::Device;
use super::request::Handler;
use super::ring::{self, Mailbox, Queue};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{io, thread};

/// Dropping this ends the threads of io_uring. Those that read /dev/fuse end with the connection.
pub(crate) struct Threads {
    queues: Vec<Arc<Mailbox>>,
    /// The result of each thread, when it ends.
    results: Receiver<io::Result<()>>,
}

/// A transport that is ready to serve. Its threads and rings exist before the reply to `FUSE_INIT`, because that
/// reply commits the connection to io_uring. Dropping it ends them.
pub(crate) struct Transport {
    threads: Threads,
    ended: SyncSender<io::Result<()>>,
    starters: Vec<Starter>,
    readers: usize,
}

/// Controls the thread of a queue until it serves.
struct Starter {
    handler: SyncSender<Arc<dyn Handler>>,
    /// A message when the ring exists, and one when it is registered. A thread that fails closes the channel.
    steps: Receiver<()>,
}

impl Transport {
    /// Receives all requests through /dev/fuse.
    pub(crate) fn device(readers: usize) -> Transport {
        Transport::new(0, readers.max(1))
    }

    /// Creates a thread and a ring for each queue of io_uring.
    pub(crate) fn rings(device: &Arc<Device>) -> io::Result<Transport> {
        let queues = ring::queue_count()?;
        let mut transport = Transport::new(queues, 1);
        for number in 0..queues {
            let (device, mailbox) = (device.clone(), Mailbox::new(number)?);
            transport.threads.queues.push(mailbox.clone());
            let (handler, started) = sync_channel::<Arc<dyn Handler>>(1);
            let (step, steps) = sync_channel::<()>(1);
            spawn(format!("fuse-ring-{number}"), &transport.ended, move || {
                let mut queue = Queue::new(device, mailbox)?;
                step.send(()).map_err(io::Error::other)?;
                let handler = started.recv().map_err(io::Error::other)?;
                queue.register()?;
                step.send(()).map_err(io::Error::other)?;
                queue.serve(&*handler)
            })?;
            steps.recv().map_err(|_| transport.failure())?;
            transport.starters.push(Starter { handler, steps });
        }
        Ok(transport)
    }

    fn new(queues: u16, readers: usize) -> Transport {
        let (ended, results) = sync_channel(usize::from(queues) + readers);
        Transport { threads: Threads { queues: Vec::new(), results }, ended, starters: Vec::new(), readers }
    }

    pub(crate) fn has_rings(&self) -> bool {
        !self.starters.is_empty()
    }

    /// Waits for the error of a thread that has closed its channels.
    fn failure(&self) -> io::Error {
        let reason = self.threads.results.iter().find_map(Result::err).map(|error| error.to_string());
        io::Error::other(format!("cannot set up io_uring: {}", reason.unwrap_or_default()))
    }

    /// Starts to serve a connection that has been initialized.
    pub(crate) fn start(self, device: &Arc<Device>, handler: &Arc<dyn Handler>) -> io::Result<Threads> {
        for starter in &self.starters {
            if starter.handler.send(handler.clone()).is_err() || starter.steps.recv().is_err() {
                return Err(self.failure());
            }
        }
        for number in 0..self.readers {
            let (device, handler) = (device.clone(), handler.clone());
            spawn(format!("fuse-{number}"), &self.ended, move || device.serve(&*handler))?;
        }
        Ok(self.threads)
    }
}

impl Threads {
    /// Waits for the end of the connection. If a thread fails, calls `abort` and returns at once: its requests would
    /// wait for ever.
    pub(crate) fn wait(self, abort: impl FnOnce()) -> io::Result<()> {
        // A queue whose entries all hold requests gets no completion when the connection ends.
        let stop_queues = |(): &()| self.queues.iter().for_each(|queue| queue.stop());
        self.results.iter().try_for_each(|result| result.inspect(stop_queues)).inspect_err(|_| abort())
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.queues.iter().for_each(|queue| queue.stop());
    }
}

fn spawn(
    name: String,
    ended: &SyncSender<io::Result<()>>,
    serve: impl FnOnce() -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let ended = ended.clone();
    let run = move || {
        let result = catch_unwind(AssertUnwindSafe(serve));
        // After a failure, the other threads' results are not awaited.
        let _ = ended.send(result.unwrap_or_else(|_| Err(io::Error::other("a thread has panicked"))));
    };
    thread::Builder::new().name(name).spawn(run).map(drop)
}
