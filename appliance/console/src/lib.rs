//! Serves the web console's files, which are embedded at build time. The console itself is in `web`.

#![forbid(unsafe_code)]

use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::routing::get;

/// Names and contents; empty in a build without Node.js.
static ASSETS: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

const PAGE: &str = "index.html";
const NOT_BUILT: &[u8] = include_bytes!("not-built.html");

/// Allows only the console's own files, no inline script or style, and no conversion of strings to markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// The page at `/`, and its files under `/console`. They hold no secrets and need no login.
pub fn routes() -> Router {
    let serve = |name: &str, content: &'static [u8], caching: &'static str| {
        let headers =
            [(CONTENT_TYPE, media_type(name)), (CACHE_CONTROL, caching), (CONTENT_SECURITY_POLICY, POLICY)];
        get(move || async move { (headers, content) })
    };
    let page = ASSETS.iter().find(|(name, _)| *name == PAGE).map_or(NOT_BUILT, |(_, content)| content);
    let mut router = Router::new().route("/", serve(PAGE, page, "no-store"));
    for (name, content) in ASSETS.iter().filter(|(name, _)| *name != PAGE) {
        // The name contains a hash of the content.
        router =
            router.route(&format!("/console/{name}"), serve(name, content, "max-age=31536000, immutable"));
    }
    router
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}
