//! The connection through /dev/fuse: requests, replies and notifications.

use super::reply::{Message, Reply, Sink};
use super::request::{Args, HEADER_BYTES, Handler, NodeId, Request, opcode};
use env::AlignedBuf;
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
/// The size of `struct fuse_write_in`.
const WRITE_IN_BYTES: usize = 40;
/// A request is placed in its buffer so that the data of a write start at a page.
const DATA_AT: usize = 4096;
const REQUEST_AT: usize = DATA_AT - WRITE_IN_BYTES - HEADER_BYTES;
/// A write of this length takes the buffer. A shorter one is copied, since budgets count only its data.
const TAKES_BUFFER_FROM: usize = IO_BYTES_MAX / 8 * 7;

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

fn request_buffer() -> AlignedBuf {
    AlignedBuf::used(REQUEST_AT + BUFFER_BYTES)
}

fn decode(message: &[u8]) -> io::Result<(Request, Args<'_>)> {
    let parts = message.split_at_checked(HEADER_BYTES);
    let request = parts.and_then(|(header, args)| Some((Request::decode(header)?, Args::contiguous(args))));
    request.ok_or_else(|| io::Error::other("the kernel sent a truncated request"))
}

/// Passes the request in `buffer` to `handle`. A large write keeps the buffer, which is then replaced.
fn hand_over(
    buffer: &mut AlignedBuf,
    length: usize,
    handle: impl FnOnce(&Request, Args<'_>),
) -> io::Result<()> {
    let end = REQUEST_AT + length;
    let (request, args) = decode(&buffer[REQUEST_AT..end])?;
    if request.opcode != opcode::WRITE || end < DATA_AT + TAKES_BUFFER_FROM {
        handle(&request, args);
        return Ok(());
    }
    let taken = std::mem::replace(buffer, request_buffer()).freeze();
    let fixed = &taken[REQUEST_AT + HEADER_BYTES..DATA_AT];
    handle(&request, Args::split(fixed, &[], Some(taken.slice(DATA_AT..end))));
    Ok(())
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

    /// Waits for a request, and returns its length. `None` once the connection has ended.
    fn read(&self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        loop {
            match rustix::io::read(&self.0, &mut *buffer) {
                Ok(length) => return Ok(Some(length)),
                // ENOENT: the request was withdrawn.
                Err(Errno::INTR | Errno::AGAIN | Errno::NOENT) => {}
                Err(Errno::NODEV | Errno::CONNABORTED) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits for a request. `None` once the connection has ended.
    pub(crate) fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Option<(Request, Args<'a>)>> {
        let Some(length) = self.read(buffer)? else { return Ok(None) };
        decode(&buffer[..length]).map(Some)
    }

    /// Serves requests until the connection ends. Several threads may do so.
    pub(crate) fn serve(self: &Arc<Self>, handler: &dyn Handler) -> io::Result<()> {
        let mut buffer = request_buffer();
        while let Some(length) = self.read(&mut buffer[REQUEST_AT..])? {
            hand_over(&mut buffer, length, |request, args| {
                handler.handle(request, args, Reply::new(request.unique, Sink::Device(self.clone())));
            })?;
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

    /// Raises the kernel's size of a regular file beyond `last_offset`, and changes no cached byte. Waits for the page.
    ///
    /// Only a store with data raises the size, but any stored byte could undo a mapping's change. `fuse_notify_store`
    /// sets the size before it copies the data, so this passes a byte that the kernel cannot read.
    #[allow(unsafe_code, reason = "no slice can stand for unreadable memory")]
    pub(crate) fn raise_size(&self, node: NodeId, last_offset: u64) -> io::Result<()> {
        let mut body = Message::new();
        body.u64s([node.0, last_offset]).u32s([1, 0]);
        let header = out_header(0, STORE, body.0.len() + 1);
        let parts = [(header.as_ptr(), header.len()), (body.0.as_ptr(), body.0.len()), (std::ptr::null(), 1)]
            .map(|(base, iov_len)| libc::iovec { iov_base: base.cast_mut().cast(), iov_len });
        // SAFETY: `parts` has three elements. The kernel only reads their memory, and checks each address.
        if unsafe { libc::writev(self.raw_fd(), parts.as_ptr(), 3) } >= 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        if error.raw_os_error() == Some(libc::EFAULT) { Ok(()) } else { Err(error) }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_write_takes_the_buffer() {
        for (length, takes) in [(IO_BYTES_MAX, true), (IO_BYTES_MAX / 2, false)] {
            let mut buffer = request_buffer();
            buffer.fill(7);
            buffer[REQUEST_AT + 4..REQUEST_AT + 8].copy_from_slice(&opcode::WRITE.to_ne_bytes());
            let (received_at, mut data) = (buffer[DATA_AT..].as_ptr(), None);
            hand_over(&mut buffer, DATA_AT - REQUEST_AT + length, |_, mut args| {
                args.skip(WRITE_IN_BYTES).unwrap();
                data = args.into_data(length as u32);
            })
            .unwrap();
            // The next request must not change the data.
            buffer.fill(0);
            let data = data.unwrap();
            assert_eq!(data.as_ptr() == received_at, takes);
            assert!(data == vec![7_u8; length]);
        }
    }
}
