//! The FUSE head on this machine's kernel, over the reference: real mounts, real programs.
//!
//! Needs the superuser and /dev/fuse, and git, tar, sqlite3, fio and python3.

mod discarded_reply;
mod late_replies;
mod mounted;
mod padded_pages;
mod programs;
mod racing;
mod rights;
mod semantics;
mod short_reads;
mod transport;
