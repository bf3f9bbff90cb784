//! The FUSE head: the kernel's requests in, the contract's requests out, replies back.
//!
//! A request is answered by the thread that read it when the file system answers at once; only what
//! has to wait goes to the runtime. The kernel's write-back cache is not used (it would own sizes and
//! times). Names are not cached beyond a call, because other heads change the same folders; attributes are for as long
//! as the file system lets them be trusted.
//!
//! The kernel decides who may do what; see `rights`. `O_TMPFILE`, `RENAME_WHITEOUT` and reflink ioctls are
//! refused.

#![forbid(unsafe_code)]

mod abandoned;
mod access_times;
mod answer;
mod caller;
mod entries;
mod gone;
mod head;
mod interrupts;
mod kernel;
mod listings;
mod lockers;
mod mount;
mod options;
mod owners;
mod pages;
mod rights;
mod snapshot_nodes;
mod status;
mod translate;
mod trusted;
mod waiters;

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

pub use abandoned::Watched;
pub use mount::{FuseError, Mount, Session, remount};
pub use options::MountOptions;
