//! The web console in Chromium, and the file routes behind it.

mod browser;
mod file_routes;
