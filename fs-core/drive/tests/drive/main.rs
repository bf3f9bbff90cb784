//! Drives on real files.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod killed;
mod released;
