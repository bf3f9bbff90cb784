//! The data path on real drives, and its erasure code compared with ISA-L.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod isal;
mod real;
