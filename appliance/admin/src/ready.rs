//! The route by which a load balancer learns whether this node serves clients.

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;

pub(crate) const PATH: &str = "/ready";

/// `GET /ready`: status 200 if `is_ready`, else 503.
pub fn ready_route<F>(is_ready: impl Fn() -> F + Clone + Send + Sync + 'static) -> Router
where
    F: Future<Output = bool> + Send + 'static,
{
    let answer = move || async move {
        match is_ready().await {
            true => (StatusCode::OK, "ready\n"),
            false => (StatusCode::SERVICE_UNAVAILABLE, "this node serves no clients now\n"),
        }
    };
    Router::new().route(PATH, get(answer))
}
