//! The router: one handler for all operations, and the guard around the routes that others add.

use crate::event_details::{Edit, details, shortened};
use crate::guard::{CALLER, Guard, Peer};
use crate::tenancy::{Open, Tenant};
use crate::{
    Access, Control, ControlCall, ControlError, Download, ErrorKind, OPERATIONS, Operation, openapi,
};
use axum::body::{Body, to_bytes};
use axum::extract::{FromRequestParts, Query, RawPathParams, Request, State};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE, SET_COOKIE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, get, on};
use axum::{Json, Router};
use serde_json::Value;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use utoipa::openapi::OpenApi;

/// Largest body of a request.
const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Largest backup.
const BACKUP_BYTES_MAX: usize = 64 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Headers of every reply whose handler does not set them.
const DEFAULT_HEADERS: [(&str, &str); 6] = [
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
    ("content-security-policy", "default-src 'none'; sandbox"),
];

pub(crate) fn router(
    control: Arc<dyn Control>,
    guard: Guard,
    added: Vec<(Access, Open, Router)>,
    described: Vec<OpenApi>,
) -> Router {
    let own = Router::new()
        .route(openapi::PATH, document_route(described))
        .fallback(async || ControlError::new(ErrorKind::NotFound, "there is no such route"));
    let mut router =
        own.layer(from_fn_with_state((guard.clone(), Access::ReadOnly, Open::ToItsAdministrators), guarded));
    for operation in OPERATIONS {
        let filter = match operation.verb {
            "GET" => MethodFilter::GET,
            "PUT" => MethodFilter::PUT,
            "PATCH" => MethodFilter::PATCH,
            "DELETE" => MethodFilter::DELETE,
            _ => MethodFilter::POST,
        };
        let (control, guard) = (control.clone(), guard.clone());
        let handler = move |request: Request| handle(operation, control.clone(), guard.clone(), request);
        router = router.route(operation.path, on(filter, handler));
    }
    for (access, open, routes) in added.into_iter().filter(|(.., routes)| routes.has_routes()) {
        router = router.merge(routes.route_layer(from_fn_with_state((guard.clone(), access, open), guarded)));
    }
    router.layer(map_response(with_default_headers)).with_state(())
}

/// The OpenAPI document is built when it is first requested, because building it would be a large part of a start.
fn document_route(described: Vec<OpenApi>) -> MethodRouter {
    let document = Arc::new(LazyLock::new(move || {
        let mut document = openapi();
        for added in described {
            openapi::merge(&mut document, &serde_json::json!(added));
        }
        document
    }));
    get(move || async move {
        let reply = tokio::task::spawn_blocking(move || Json(LazyLock::force(&document)).into_response());
        reply.await.map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))
    })
}

async fn with_default_headers(mut response: Response) -> Response {
    for (name, value) in DEFAULT_HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Guards and logs a route that is not in the table of operations.
async fn guarded(
    State((guard, access, open)): State<(Guard, Access, Open)>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let caller = match guard.admit(access, &parts) {
        Ok(caller) => caller,
        Err(refusal) => return refusal.into_response(),
    };
    let tenant = match Tenant::of(&mut parts, caller.as_ref(), open, guard.tenants.as_ref()) {
        Ok(tenant) => tenant,
        Err(error) => return error.into_response(),
    };
    let is_change = matches!(access, Access::Operator | Access::Admin)
        && !matches!(parts.method, Method::GET | Method::HEAD);
    let (peer, actor) = (Peer::of(&parts), caller.as_ref().map(|it| it.name.clone()).unwrap_or_default());
    let action = shortened(&format!("{} {}", parts.method, parts.uri.path()));
    let query = tenant.in_details(shortened(parts.uri.query().unwrap_or_default()));
    let served = CALLER.scope(caller, tenant.scope(next.run(Request::from_parts(parts, body))));
    if !is_change {
        return served.await;
    }
    // A task of its own, so that the change is finished and logged even if the client disconnects.
    let change = tokio::spawn(async move {
        let response = served.await;
        let error = (!response.status().is_success()).then(|| response.status().to_string());
        guard.record(&actor, peer, &action, query, error).await;
        response
    });
    change
        .await
        .unwrap_or_else(|error| ControlError::new(ErrorKind::Failed, error.to_string()).into_response())
}

async fn handle(
    operation: &'static Operation,
    control: Arc<dyn Control>,
    guard: Guard,
    request: Request,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let caller = match guard.admit(operation.access, &parts) {
        Ok(caller) => caller,
        Err(refusal) => return refusal.into_response(),
    };
    let tenant = match Tenant::of(&mut parts, caller.as_ref(), operation.tenancy.open, guard.tenants.as_ref())
    {
        Ok(tenant) => tenant,
        Err(error) => return error.into_response(),
    };
    let call = match parse(operation, &mut parts, body).await {
        Ok(call) => call,
        Err(error) => return error.into_response(),
    };
    let peer = Peer::of(&parts);
    let result = if operation.is_read() && !matches!(call, ControlCall::backup {}) {
        CALLER.scope(caller, tenant.run(&*control, call)).await
    } else {
        let (mut actor, details) = match &call {
            ControlCall::oidc_login { .. } | ControlCall::user_set_own_password { .. } => {
                ("(unknown)".to_owned(), String::new())
            }
            ControlCall::login { request } => (shortened(&request.name), String::new()),
            ControlCall::first_login { request } => (shortened(&request.name), String::new()),
            _ => {
                let mut arguments = call.arguments();
                if let Some(edit) = Edit::of(&call)
                    && let Ok(before) =
                        CALLER.scope(caller.clone(), tenant.run(&*control, edit.list.clone())).await
                {
                    edit.keep_changes(&mut arguments, &before);
                }
                (caller.as_ref().map(|it| it.name.clone()).unwrap_or_default(), details(&arguments))
            }
        };
        // People type their password into the name field, so the name is logged only once it has proved right.
        let own_name = match &call {
            ControlCall::user_set_own_password { request } => Some(shortened(&request.name)),
            _ => None,
        };
        // A task of its own, so that the change is finished and logged even if the client disconnects.
        let change = tokio::spawn(async move {
            let result = CALLER.scope(caller, tenant.run(&*control, call)).await;
            if let (Some(name), Ok(_)) = (own_name, &result) {
                actor = name;
            }
            if let ("oidc_login", Ok(session)) = (operation.name, &result) {
                actor = shortened(session["name"].as_str().unwrap_or_default());
            }
            let error = result.as_ref().err().map(|error| shortened(&error.message));
            guard.record(&actor, peer, operation.name, tenant.in_details(details), error).await;
            result
        });
        change.await.unwrap_or_else(|error| Err(ControlError::new(ErrorKind::Failed, error.to_string())))
    };
    result.map(|reply| respond(operation, peer, reply)).into_response()
}

async fn parse(operation: &Operation, parts: &mut Parts, body: Body) -> Result<ControlCall, ControlError> {
    let invalid = |why: String| ControlError::new(ErrorKind::Invalid, format!("invalid request: {why}"));
    let path = RawPathParams::from_request_parts(parts, &()).await.map_err(|it| invalid(it.body_text()))?;
    let path: Vec<_> = path.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let Query(query) =
        Query::<Vec<(String, String)>>::try_from_uri(&parts.uri).map_err(|it| invalid(it.body_text()))?;
    let limit = if operation.name == "restore" { BACKUP_BYTES_MAX } else { REQUEST_BYTES_MAX };
    match tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, limit)).await {
        Ok(Ok(body)) => operation.parse(&path, &query, &body),
        _ => Err(invalid(format!("the body is incomplete or longer than {limit} bytes"))),
    }
}

fn respond(operation: &Operation, peer: Peer, mut reply: Value) -> Response {
    if operation.is_download()
        && let Ok(Download { file_name, content_type, content }) = serde_json::from_value(reply.take())
    {
        let saved = file_name.map(|name| [(CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\""))]);
        return (saved, [(CONTENT_TYPE, content_type)], content).into_response();
    }
    // The session's secret goes into the cookie only, where scripts cannot read it.
    let secret = reply.as_object_mut().and_then(|fields| fields.remove("cookie"));
    let cookie = match operation.name {
        "login" | "first_login" | "oidc_login" | "logout" => {
            peer.set_cookie(secret.as_ref().and_then(Value::as_str))
        }
        _ => None,
    };
    (cookie.map(|cookie| [(SET_COOKIE, cookie)]), Json(reply)).into_response()
}
