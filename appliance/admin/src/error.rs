//! The error of every operation.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why something was not done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// Nothing behind this yet.
    NotYet,
    /// There is no such thing.
    NotFound,
    /// The request makes no sense.
    Invalid,
    /// It does not fit the present state.
    Conflict,
    /// The caller may not.
    Denied,
    /// It went wrong.
    Failed,
    /// The daemon is busy or cannot reach its cluster; try again.
    Unavailable,
}

/// Why something was not done, and what to do about it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[error("{message}")]
pub struct ControlError {
    /// For programs.
    pub kind: ErrorKind,
    /// For people: one sentence.
    pub message: String,
}

impl ControlError {
    /// An error of a kind with its sentence.
    #[must_use]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> ControlError {
        ControlError { kind, message: message.into() }
    }

    /// For what this daemon does not do yet.
    #[must_use]
    pub fn not_yet(what: &str) -> ControlError {
        ControlError::new(ErrorKind::NotYet, format!("{what}: not supported in this version"))
    }
}

impl From<types::NeedsUpgrade> for ControlError {
    fn from(refusal: types::NeedsUpgrade) -> ControlError {
        ControlError::new(ErrorKind::Conflict, refusal.to_string())
    }
}

impl IntoResponse for ControlError {
    fn into_response(self) -> Response {
        let status = match self.kind {
            ErrorKind::NotYet => StatusCode::NOT_IMPLEMENTED,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            ErrorKind::Conflict => StatusCode::CONFLICT,
            ErrorKind::Denied => StatusCode::FORBIDDEN,
            ErrorKind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
            ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, Json(self)).into_response()
    }
}
