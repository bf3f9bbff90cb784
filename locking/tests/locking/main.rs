//! Locks, opens and handles through the public interface: single cases, and properties against models.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod cases;
mod handles;
mod model;
