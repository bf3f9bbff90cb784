//! The web console in Chromium, and the file routes behind it.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "these are tests, helpers included")]

mod browser;
mod file_routes;
