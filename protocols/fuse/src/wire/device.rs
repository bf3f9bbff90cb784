//! The connection through /dev/fuse: requests, replies and notifications.

use super::reply::{Message, Reply, Sink};
use super::request::{Args, HEADER_BYTES, Handler, NodeId, Request};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use types::ByteRange;
use types::limits::IO_BYTES_MAX;

/// The size of `struct fuse_out_header`.
const OUT_HEADER_BYTES: usize = 16;
/// Holds the largest write with its headers. The kernel refuses to read into less.
pub(crate) const BUFFER_BYTES: usize = IO_BYTES_MAX + 4096;

// `enum fuse_notify_code`.
const INVAL_INODE: i32 = 2;
const INVAL_ENTRY: i32 = 3;
const STORE: i32 = 4;
const RETRIEVE: i32 = 5;
const EXPIRE_ONLY: u32 = 1;
const OFFSET_MAX: u64 = i64::MAX as u64;

/// `struct fuse_out_header`. A notification has its code in `error`, and 0 in `unique`.
pub(crate) fn out_header(unique: u64, error: i32, body_bytes: usize) -> [u8; OUT_HEADER_BYTES] {
    let mut header = [0; OUT_HEADER_BYTES];
    header[..4].copy_from_slice(&((OUT_HEADER_BYTES + body_bytes) as u32).to_ne_bytes());
    header[4..8].copy_from_slice(&error.to_ne_bytes());
    header[8..].copy_from_slice(&unique.to_ne_bytes());
    header
}

/// The open /dev/fuse of a mount. Closing it aborts the connection.
pub(crate) struct Device(pub(crate) OwnedFd);

impl Device {
    pub(crate) fn raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    pub(crate) fn has_ended(&self) -> bool {
        let mut device = [PollFd::new(&self.0, PollFlags::empty())];
        poll(&mut device, Some(&Timespec::default())).is_ok() && device[0].revents().contains(PollFlags::ERR)
    }

    /// Waits for a request. `None` once the connection has ended.
    pub(crate) fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Option<(Request, Args<'a>)>> {
        let length = loop {
            match rustix::io::read(&self.0, &mut *buffer) {
                Ok(length) => break length,
                // ENOENT: the request was withdrawn.
                Err(Errno::INTR | Errno::AGAIN | Errno::NOENT) => {}
                Err(Errno::NODEV | Errno::CONNABORTED) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        };
        let parts = buffer[..length].split_at_checked(HEADER_BYTES);
        let request =
            parts.and_then(|(header, args)| Some((Request::decode(header)?, Args::contiguous(args))));
        request.map(Some).ok_or_else(|| io::Error::other("the kernel sent a truncated request"))
    }

    /// Serves requests until the connection ends. Several threads may do so.
    pub(crate) fn serve(self: &Arc<Self>, handler: &dyn Handler) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Some((request, args)) = self.receive(&mut buffer)? {
            handler.handle(&request, args, Reply::new(request.unique, Sink::Device(self.clone())));
        }
        Ok(())
    }

    pub(crate) fn send(&self, unique: u64, error: i32, body: &[u8]) -> Result<(), Errno> {
        let header = out_header(unique, error, body.len());
        rustix::io::writev(&self.0, &[IoSlice::new(&header), IoSlice::new(body)]).map(drop)
    }

    pub(crate) fn reply(&self, unique: u64, error: i32, body: &[u8]) {
        match self.send(unique, error, body) {
            // The request or the whole connection was aborted.
            Ok(()) | Err(Errno::NOENT | Errno::NODEV) => {}
            Err(error) => tracing::warn!(%error, "the kernel refused a reply: its request fails"),
        }
    }

    /// Marks the inode's attributes and ACLs as stale, without waiting. `NotFound` if the kernel lacks the inode.
    pub(crate) fn invalidate_attributes(&self, node: NodeId) -> io::Result<()> {
        // A negative offset stands for no pages.
        Ok(self.send(0, INVAL_INODE, &Message::new().u64s([node.0, u64::MAX, 0]).0)?)
    }

    /// Also drops the pages that overlap `range`, which must not be empty. Writes dirty pages back, and waits for those
    /// that are being read or written.
    pub(crate) fn invalidate_pages(&self, node: NodeId, range: ByteRange) -> io::Result<()> {
        // Both numbers are signed, and a length of 0 stands for the rest of the file.
        let (offset, length) =
            (range.offset.min(OFFSET_MAX), if range.end > OFFSET_MAX { 0 } else { range.len() });
        Ok(self.send(0, INVAL_INODE, &Message::new().u64s([node.0, offset, length]).0)?)
    }

    /// Puts data into the page cache of a regular file. Unless they are empty, that raises the kernel's size to their end.
    pub(crate) fn store(&self, node: NodeId, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut message = Message::new();
        message.u64s([node.0, offset]).u32s([data.len() as u32, 0]).bytes(data);
        Ok(self.send(0, STORE, &message.0)?)
    }

    /// Makes the kernel look `name` up again, and keeps the mounts below it. Before Linux 6.2 the kernel drops the
    /// entry. Waits for the directory's lock.
    pub(crate) fn expire(&self, dir: NodeId, name: &OsStr) -> io::Result<()> {
        self.notify_entry(dir, name, EXPIRE_ONLY)
    }

    /// Drops `name`, with the entries and mounts below it. Waits for the directory's lock.
    pub(crate) fn invalidate_entry(&self, dir: NodeId, name: &OsStr) -> io::Result<()> {
        self.notify_entry(dir, name, 0)
    }

    fn notify_entry(&self, dir: NodeId, name: &OsStr, flags: u32) -> io::Result<()> {
        let mut message = Message::new();
        message.u64s([dir.0]).u32s([name.len() as u32, flags]).bytes(name.as_bytes()).bytes(&[0]);
        Ok(self.send(0, INVAL_ENTRY, &message.0)?)
    }

    /// Makes the kernel queue a `NOTIFY_REPLY` numbered `unique` on the caller's CPU, by retrieving no bytes of
    /// `file`. That must be a regular file that the kernel knows.
    pub(crate) fn provoke_request(&self, unique: u64, file: NodeId) -> io::Result<()> {
        Ok(self.send(0, RETRIEVE, &Message::new().u64s([unique, file.0, 0]).u32s([0; 2]).0)?)
    }
}
