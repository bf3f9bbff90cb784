//! Backup and restore of the configuration. Format: docs/formats/administration.md.
//!
//! A backup holds each table as the text that is stored, with that table's own version and checksum.

use super::accounts::{self, Account};
use super::{Daemon, TABLES, conflict, failed, invalid};
use crate::heads::Settings;
use crate::table::registry;
use admin::{Backup, Compression, Control, ControlError, CreateFilesystem, Restored};
use config::Config;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

const FORMAT: &str = "plexus-backup";
const VERSION: u32 = 1;

/// The content of version 1.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    /// The node's configuration file as it was in force. It is not restored.
    configuration: String,
    created: i64,
    /// The filesystems that are compressed or encrypted. A backup has no keys, so it creates no encrypted one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    encodings: BTreeMap<String, (Compression, bool)>,
    filesystems: Vec<String>,
    release: String,
    tables: BTreeMap<String, String>,
}

fn names() -> impl Iterator<Item = &'static str> {
    Settings::NAMES.into_iter().chain(TABLES)
}

async fn filesystems(daemon: &Daemon) -> Result<Vec<String>, ControlError> {
    Ok(daemon.filesystems().await?.filesystems.into_iter().map(|filesystem| filesystem.name).collect())
}

pub(super) async fn create(config: &Config, daemon: &Daemon) -> Result<Backup, ControlError> {
    // First, since it waits for the protocol servers, which open their tables.
    let filesystems = filesystems(daemon).await?;
    let mut tables = BTreeMap::new();
    for name in names() {
        let table = registry::find(name).ok_or_else(|| failed(format!("the table {name} is not open")))?;
        tables.insert(name.to_owned(), table.text()?);
    }
    let (configuration, release) = (config::describe(config), env!("CARGO_PKG_VERSION").to_owned());
    let encoding =
        |it: admin::FilesystemReport| Some((it.name, it.encoding.map(|it| (it.compression, it.encrypted))?));
    let encodings = daemon.filesystems().await?.filesystems.into_iter().filter_map(encoding).collect();
    let content =
        Content { configuration, created: admin::unix_now(), encodings, filesystems, release, tables };
    let content = serde_json::from_value(json!(content)).map_err(failed)?;
    Ok(Backup { format: FORMAT.to_owned(), version: VERSION, content })
}

fn content(backup: Backup) -> Result<Content, ControlError> {
    match (backup.format.as_str(), backup.version) {
        (FORMAT, VERSION) => {
            serde_json::from_value(json!(backup.content)).map_err(|_| refused("the backup is damaged"))
        }
        (FORMAT, other) => {
            Err(refused(format!("the backup has version {other}, and this release reads version {VERSION}")))
        }
        _ => Err(refused("this is not a Plexus backup")),
    }
}

fn refused(why: impl std::fmt::Display) -> ControlError {
    invalid(format!("{why}; nothing was changed"))
}

/// Checks everything before it changes anything.
pub(super) async fn restore(
    config: &Config,
    daemon: &Daemon,
    backup: Backup,
) -> Result<Restored, ControlError> {
    let Content { filesystems: mut missing, encodings, tables, .. } = content(backup)?;
    let present = filesystems(daemon).await?;
    missing.retain(|name| !present.contains(name));
    missing.sort();
    missing.dedup();
    if !missing.iter().all(|name| config::is_filesystem_name(name)) {
        return Err(refused("the backup has an invalid filesystem name"));
    }
    if let Some(name) =
        missing.iter().find(|name| encodings.get(*name).is_some_and(|(_, encrypted)| *encrypted))
    {
        return Err(refused(format!(
            "{name} was encrypted: create it first, with `plexus filesystem create --encrypted`"
        )));
    }
    let mut checked = Vec::new();
    for (name, text) in tables {
        let table = names().find(|known| *known == name).and_then(registry::find);
        let table = table.ok_or_else(|| refused("the backup has a table that this release does not know"))?;
        // The reason may quote the table's secrets, and errors go into the event log.
        table.check(&text).map_err(|_| {
            refused(format!("the backup's table {name} is damaged, too large or of a newer release"))
        })?;
        if name == "exports" {
            crate::exports::check_with(&config.exports, &text).map_err(refused)?;
        }
        // A backup from before the first login must not open the first login again.
        let decode = crate::table_file::format::<Account>(accounts::ADMINISTRATORS).decode;
        if name != accounts::ADMINISTRATORS
            || decode(&name, &text).is_ok_and(|rows| accounts::has_admin(&rows))
        {
            checked.push((name, table, text));
        }
    }
    let partly =
        |error: ControlError| conflict(format!("the restore is incomplete and can be repeated: {error}"));
    for name in &missing {
        let compression = encodings.get(name).map(|(compression, _)| *compression);
        daemon
            .filesystem_create(CreateFilesystem { name: name.clone(), compression, ..Default::default() })
            .await
            .map_err(partly)?;
    }
    let mut restored = Vec::new();
    for (name, table, text) in checked {
        table.replace(text).await.map_err(partly)?;
        restored.push(name);
    }
    Ok(Restored { restored, created_filesystems: missing })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_frozen() {
        let text = r#"{"format":"plexus-backup","version":1,"content":{"configuration":"","created":7,"filesystems":["default"],"release":"0.1.0","tables":{"users":"text"}}}"#;
        let read = content(serde_json::from_str(text).unwrap()).unwrap();
        assert!(text.contains(&serde_json::to_string(&read).unwrap()));
    }
}
