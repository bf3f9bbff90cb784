//! `FUSE_INIT`: agrees on the protocol version and the features of a connection.

use super::device::{BUFFER_BYTES, Device};
use super::reply::Message;
use super::request::opcode;
use super::threads::Transport;
use crate::options::MountOptions;
use std::io;
use std::sync::Arc;
use types::limits::IO_BYTES_MAX;

const MAJOR: u32 = 7;
/// The version that added io_uring.
const MINOR: u32 = 42;
/// From this version (Linux 3.15) on, the structures that the head uses have today's size.
const MINOR_MIN: u32 = 23;

const ASYNC_READ: u64 = 1 << 0;
const POSIX_LOCKS: u64 = 1 << 1;
const EXPORT_SUPPORT: u64 = 1 << 4;
const BIG_WRITES: u64 = 1 << 5;
const DONT_MASK: u64 = 1 << 6;
const FLOCK_LOCKS: u64 = 1 << 10;
const AUTO_INVAL_DATA: u64 = 1 << 12;
const DO_READDIRPLUS: u64 = 1 << 13;
const READDIRPLUS_AUTO: u64 = 1 << 14;
const ASYNC_DIO: u64 = 1 << 15;
const PARALLEL_DIROPS: u64 = 1 << 18;
const POSIX_ACL: u64 = 1 << 20;
const MAX_PAGES: u64 = 1 << 22;
const HANDLE_KILLPRIV_V2: u64 = 1 << 28;
const INIT_EXT: u64 = 1 << 30;
const HAS_EXPIRE_ONLY: u64 = 1 << 35;
const DIRECT_IO_ALLOW_MMAP: u64 = 1 << 36;
const ALLOW_IDMAP: u64 = 1 << 40;
const OVER_IO_URING: u64 = 1 << 41;

/// The features that every mount takes if the kernel has them.
///
/// `FUSE_ATOMIC_O_TRUNC` must stay out. The kernel can still refuse an open after the reply, for example because the
/// file is a running program, and the file would be empty by then.
const WANTED: u64 = ASYNC_READ
    | POSIX_LOCKS
    | EXPORT_SUPPORT
    | BIG_WRITES
    | DONT_MASK
    | FLOCK_LOCKS
    | AUTO_INVAL_DATA
    | DO_READDIRPLUS
    | READDIRPLUS_AUTO
    | ASYNC_DIO
    | PARALLEL_DIROPS
    | POSIX_ACL
    | MAX_PAGES
    | HANDLE_KILLPRIV_V2
    | INIT_EXT
    | HAS_EXPIRE_ONLY
    | DIRECT_IO_ALLOW_MMAP;

const BACKGROUND_MAX: u16 = 64;
const CONGESTION_THRESHOLD: u16 = 48;

// SAFETY: the C library's function has this signature and no preconditions.
#[allow(unsafe_code, reason = "the standard library does not tell the page size")]
unsafe extern "C" {
    safe fn getpagesize() -> std::ffi::c_int;
}

/// The features that differ between kernels and change what the head does.
#[derive(Clone, Copy)]
pub(crate) struct Features {
    /// A name can be expired without dropping the mounts below it.
    pub(crate) names_expire: bool,
    /// The kernel marks the writes that must clear setuid and setgid bits.
    pub(crate) marks_setid_kills: bool,
    /// An open that bypasses the page cache can still be mapped shared (Linux 6.6).
    pub(crate) maps_uncached: bool,
}

/// Answers the first request. With io_uring, the kernel then holds all others until every queue is registered.
pub(crate) fn negotiate(device: &Arc<Device>, options: &MountOptions) -> io::Result<(Features, Transport)> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let first = device.receive(&mut buffer)?.filter(|(request, _)| request.opcode == opcode::INIT);
    let (request, mut args) = first.ok_or_else(|| io::Error::other("the kernel sent no FUSE_INIT"))?;
    let [major, minor, readahead, low, high] = [(); 5].map(|()| args.u32().unwrap_or(0));
    if major != MAJOR || minor < MINOR_MIN {
        return Err(io::Error::other(format!("the kernel's FUSE protocol {major}.{minor} is not supported")));
    }
    let offered = u64::from(low) | u64::from(high) << 32;
    let mut flags = offered & WANTED;
    for (is_asked, flag, refusal) in [
        (options.idmap, ALLOW_IDMAP, "the option 'idmap' needs Linux 6.12 or later"),
        (
            options.io_uring,
            OVER_IO_URING,
            "the option 'io_uring' needs Linux 6.14 or later, and Y in /sys/module/fuse/parameters/enable_uring",
        ),
    ] {
        if is_asked && offered & flag == 0 {
            return Err(io::Error::other(refusal));
        }
        flags |= if is_asked { flag } else { 0 };
    }
    let transport = if options.io_uring {
        Transport::rings(device)?
    } else if offered & OVER_IO_URING == 0 {
        Transport::device(options.threads)
    } else {
        super::ring::check_limits().and_then(|()| Transport::rings(device)).unwrap_or_else(|error| {
            tracing::info!(%error, "io_uring is unavailable: receiving requests through /dev/fuse");
            Transport::device(options.threads)
        })
    };
    flags |= if transport.has_rings() { OVER_IO_URING } else { 0 };
    let pages = (IO_BYTES_MAX / getpagesize() as usize) as u16;
    let mut message = Message::new();
    message.u32s([MAJOR, MINOR, readahead, flags as u32]).u16s([BACKGROUND_MAX, CONGESTION_THRESHOLD]);
    // The largest write, and the granularity of times in nanoseconds.
    message.u32s([IO_BYTES_MAX as u32, 1]).u16s([pages, 0]).u32s([(flags >> 32) as u32]).u32s([0; 7]);
    device.send(request.unique, 0, &message.0)?;
    let features = Features {
        names_expire: flags & HAS_EXPIRE_ONLY != 0,
        marks_setid_kills: flags & HANDLE_KILLPRIV_V2 != 0,
        maps_uncached: flags & DIRECT_IO_ALLOW_MMAP != 0,
    };
    Ok((features, transport))
}
