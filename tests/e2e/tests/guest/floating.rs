//! Floating addresses on a real cluster. Each test builds its network inside namespaces of its own.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod commands;
#[path = "../smb/copying.rs"]
mod copying;
mod fail_over;
mod persistent;
mod site;
