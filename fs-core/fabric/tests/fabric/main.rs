//! Calls and ports of the fabric, through its public interface.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod calls;
mod port;
