//! Refuses the settings of sign-on before the cluster version that can store them.

use admin::{Control, ControlCall, ControlError, Role};
use serde_json::Value;
use settings::sign_on::require_version;
use std::collections::BTreeMap;

pub(super) async fn check(daemon: &dyn Control, call: &ControlCall) -> Result<(), ControlError> {
    match new_feature(call) {
        Some(feature) => require_version(daemon.upgrade_status().await?.version, feature),
        None => Ok(()),
    }
}

/// The feature, if `call` stores something of cluster version 8. The heads check their own calls, since those
/// of a tenant do not pass here.
fn new_feature(call: &ControlCall) -> Option<&'static str> {
    let role = match call {
        ControlCall::oidc_set { .. } => return Some("OpenID Connect"),
        ControlCall::session_totp_key {}
        | ControlCall::session_totp_enable { .. }
        | ControlCall::administrator_totp_enable { .. } => {
            return Some("a second factor");
        }
        ControlCall::administrator_create { request } => request.role,
        ControlCall::administrator_set { request, .. } => request.role?,
        ControlCall::api_token_create { request } => request.role,
        _ => return None,
    };
    (role == Role::Operator).then_some("the operator role")
}

/// Before cluster version 8, keeps the tables of a backup to what the previous release reads: it drops the new
/// tables if they are empty, and refuses all other settings of sign-on.
pub(super) async fn fit_backup(
    daemon: &dyn Control,
    tables: &mut BTreeMap<String, String>,
) -> Result<(), ControlError> {
    let version = daemon.upgrade_status().await?.version;
    if version >= namespace::VERSION_8 {
        return Ok(());
    }
    let local = |stored: &str| stored.rsplit('/').next().unwrap_or_default().to_owned();
    let is_new =
        |stored: &str| [settings::OIDC_TABLE, settings::S3_ROLES_TABLE].contains(&local(stored).as_str());
    let is_operator = |row: &Value| row["role"] == "operator";
    let has_new_field = |row: &Value| {
        is_operator(row)
            || !row["totp_changes"].is_null()
            || row["roles"].as_array().is_some_and(|all| all.iter().any(is_operator))
    };
    for (name, text) in tables.iter() {
        let rows: Vec<Value> =
            settings::table_file::decode_up_to(&local(name), u32::MAX, text).unwrap_or_default();
        if rows.iter().any(|row| is_new(name) || has_new_field(row)) {
            return require_version(version, &format!("the backup's table {name}"));
        }
    }
    tables.retain(|name, _| !is_new(name));
    Ok(())
}
