//! The built `plexus` program, and its reference page.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod program;
mod reference;
