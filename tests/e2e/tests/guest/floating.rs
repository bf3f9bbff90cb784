//! Floating addresses on a real cluster. Each test builds its network inside namespaces of its own.

mod commands;
#[path = "../local/smb/copying.rs"]
mod copying;
mod fail_over;
mod persistent;
pub(crate) mod site;
