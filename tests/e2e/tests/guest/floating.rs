//! Floating addresses on a real cluster. Each test builds its network inside namespaces of its own.

mod commands;
mod fail_over;
mod persistent;
pub(crate) mod site;
