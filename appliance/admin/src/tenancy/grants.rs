//! The arguments that need more rights than their operation. Every call of every route passes this check.

use crate::{ControlCall, ControlError, ErrorKind, Role, Session};
use serde_json::Value;

/// The fields that a tenant's administrators cannot set, in the body of any operation.
const RESERVED_FIELDS: [&str; 5] = [
    // Such a mount can write data that change in spite of snapshots and retention.
    "direct_writes",
    // The server fetches this URL.
    "issuer",
    // It may be another tenant's.
    "key_server",
    // A locked snapshot holds space that nobody can free.
    "lock_seconds",
    "locked_until",
];

pub(super) fn check(caller: &Session, call: &ControlCall) -> Result<(), ControlError> {
    let denied = |why: String| Err(ControlError::new(ErrorKind::Denied, why));
    if caller.tenant.is_some()
        && let Some(field) = reserved_field(&call.arguments())
    {
        return denied(format!("only a cluster administrator can set {field}"));
    }
    match beyond_operators(call) {
        Some(what) if caller.role != Role::Admin => denied(format!("{what} needs the admin role")),
        _ => Ok(()),
    }
}

fn reserved_field(arguments: &Value) -> Option<&'static str> {
    let is_set = |value: &Value| !matches!(value, Value::Null | Value::Bool(false)) && *value != 0;
    let arguments = arguments.as_object()?;
    RESERVED_FIELDS.into_iter().find(|field| arguments.values().any(|body| is_set(&body[*field])))
}

/// The part of an operator's operation that cannot be undone, or that overrides a safety check.
fn beyond_operators(call: &ControlCall) -> Option<&'static str> {
    match call {
        ControlCall::snapshot_create { request, .. } if request.locked_until.is_some() => {
            Some("locking a snapshot")
        }
        ControlCall::disk_replace { request } if request.erase.is_some() => {
            Some("erasing a disk that is not empty")
        }
        ControlCall::node_maintenance { request, .. } if request.force => Some("forcing a maintenance"),
        _ => None,
    }
}
