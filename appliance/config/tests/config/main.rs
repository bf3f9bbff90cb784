//! Loading the configuration, the spellings of its values, and its reference page.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod load;
mod reference;
mod spellings;
