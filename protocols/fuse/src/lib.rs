//! The FUSE head: the kernel's requests in, the contract's requests out, replies back.
//!
//! A request is answered by the thread that read it when the file system answers at once; only what
//! has to wait goes to the runtime. The kernel's write-back cache is not used (it would own sizes and
//! times). Names, attributes and ACLs are cached under the file system's leases, and pages until it reports a change.
//!
//! The kernel decides who may do what; see `rights` and `idmap`. `wire` speaks the protocol, through /dev/fuse or
//! io_uring, and holds all unsafe code.

#![deny(unsafe_code, unsafe_op_in_unsafe_fn)]

mod abandoned;
mod access_times;
mod acl_cache;
mod answer;
mod appends;
mod arrivals;
mod caller;
mod dispatch;
mod entries;
mod expiry;
mod fusermount;
mod gone;
mod head;
mod idmap;
mod interrupts;
mod kernel;
mod killed_callers;
mod late_replies;
mod listings;
mod locked_pages;
mod lockers;
mod mount;
mod moved;
mod options;
mod owners;
mod page_cache;
mod page_state;
mod pages;
mod pins;
mod prefetch;
mod remainders;
mod resize;
mod rights;
mod snapshot_nodes;
mod translate;
mod trusted;
mod waiters;
mod writers;

mod ops {
    //! The requests of the kernel, by what they are about.
    pub(crate) mod acl;
    pub(crate) mod attributes;
    pub(crate) mod data;
    pub(crate) mod directory;
    pub(crate) mod file;
    pub(crate) mod flags;
    pub(crate) mod lock;
    pub(crate) mod names;
    pub(crate) mod space;
    pub(crate) mod xattr;
}

mod wire {
    //! The kernel's protocol and its two transports.
    mod device;
    mod init;
    mod reply;
    pub(crate) mod request;
    mod ring;
    mod ring_entry;
    mod threads;

    pub(crate) use device::Device;
    pub(crate) use init::{Features, negotiate};
    pub(crate) use reply::{CACHE_DIR, DIRECT_IO, Dirents, KEEP_CACHE, Reply, Stat};
    pub(crate) use request::{Args, Handler, NodeId, Request};
}

pub use abandoned::Watched;
pub use idmap::acts_as_root;
pub use mount::{FuseError, Mount, Session, remount};
pub use options::MountOptions;
