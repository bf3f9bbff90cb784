//! Copies a tree from any [`Source`] into a directory, through the VFS interface (docs/internals/import.md).
//!
//! A pass walks the source twice: `copy` makes the target equal, and `check` lists what has changed meanwhile and
//! deletes. The target is the only state, so the next pass continues one that was interrupted. A pass opens no files
//! there, and may be dropped at any time.

#![forbid(unsafe_code)]

mod attributes;
mod check;
mod content;
mod copy;
mod error;
mod file;
mod local;
mod origin;
mod pass;
mod permissions;
mod progress;
mod prune;
mod replaced_acl;
mod source;
mod target;

pub use error::{Error, Result};
pub use local::LocalDirectory;
pub use pass::{Options, run};
pub use permissions::{Permissions, PosixEntry};
pub use progress::{Counts, Problem, Progress};
pub use source::{Entry, Inode, Source, Stat, Stream, Xattrs, check_listing, digest};
pub use target::Target;
