//! Keeps the settings of sign-on out of backups and restores, until the cluster version can store them.

use serde_json::Value;
use std::collections::BTreeMap;
use types::{Feature, NeedsUpgrade};

/// Drops the tables of sign-on if they are empty, and refuses all other settings of sign-on.
pub(super) fn fit(version: u32, tables: &mut BTreeMap<String, String>) -> Result<(), NeedsUpgrade> {
    if Feature::SignOn.is_in(version) {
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
            return Err(NeedsUpgrade(Feature::SignOn));
        }
    }
    tables.retain(|name, _| !is_new(name));
    Ok(())
}
