//! SMB shares: validation, storage in the data directory, and the table that the SMB server reads.

use crate::share_options::{StoredOptions, check_accounts};
use crate::table::{Format, Table, TableError};
use crate::{DEFAULT_FILESYSTEM, table_file};
use admin::errors::invalid;
use admin::{ControlError, ErrorKind, SetShare, ShareReport};
use control::documents::Documents;
use identity::LocalUsers;
use serde::{Deserialize, Serialize};
use serve::{Share, Shares};
use std::path::Path;
use std::sync::Arc;
use types::{Cred, Feature, FileId, FileKind, FsError, Name};
use vfs::{Ctx, Lookup, Vfs};

const NAME: &str = "shares";
const SHARES_MAX: usize = 4096;
/// In UTF-16 code units (MS-FSCC 2.1.6).
const NAME_UNITS_MAX: usize = 80;
const NAME_FORBIDDEN: &str = "\"\\/[]:|<>+=;,*?";
const PATH_BYTES_MAX: usize = 4096;
/// A change does not wait longer for the directory, so that access can be taken away during an outage.
const PIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

/// A share as stored. Format: docs/formats/users-and-shares.md.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    name: String,
    filesystem: String,
    path: String,
    read_only: bool,
    /// From version 2 of the table on.
    #[serde(default, skip_serializing_if = "StoredOptions::is_default")]
    options: StoredOptions,
}

impl Row {
    /// The share that exists until it is removed.
    fn initial() -> Row {
        let name = DEFAULT_FILESYSTEM.to_owned();
        Row {
            filesystem: name.clone(),
            name,
            path: "/".into(),
            read_only: false,
            options: StoredOptions::default(),
        }
    }

    fn share(&self) -> Option<Share> {
        let Row { name, filesystem, path, read_only, options } = self.clone();
        Some(Share { name, filesystem, path, read_only, options: options.in_force()? })
    }
}

/// The table has the lowest version that can hold its options, so that earlier releases read it.
fn format() -> Format<Row> {
    Format {
        encode: |name, rows| {
            let version = rows.iter().map(|row| row.options.table_version()).max().unwrap_or(1);
            table_file::encode_as(name, version, rows)
        },
        decode: |name, text| table_file::decode_up_to(name, 4, text),
        ..table_file::format(NAME)
    }
}

/// The stored shares.
pub struct ShareStore {
    rows: Arc<Table<Row>>,
    /// The current shares, for the SMB server.
    pub table: Arc<Shares>,
}

impl ShareStore {
    /// The shares of a single node.
    pub fn open(data: &Path) -> Result<ShareStore, TableError> {
        table_file::open_as(data, format(), vec![Row::initial()]).map(ShareStore::new)
    }

    /// The shares of a cluster.
    pub fn replicated(documents: Arc<dyn Documents>) -> Result<ShareStore, TableError> {
        Table::replicated(documents, format(), vec![Row::initial()]).map(ShareStore::new)
    }

    fn new(rows: Arc<Table<Row>>) -> ShareStore {
        let table = Arc::new(Shares::default());
        let published = table.clone();
        rows.publish_to(move |rows| published.replace(rows.iter().filter_map(Row::share)));
        ShareStore { rows, table }
    }

    /// Puts the changes of other nodes in force.
    pub fn refresh(&self) {
        self.rows.refresh();
    }

    /// All shares.
    pub fn list(&self) -> Vec<ShareReport> {
        self.rows.refresh();
        self.table.list().into_iter().map(ShareReport::from).collect()
    }

    /// The names of the shares of a filesystem.
    pub fn of(&self, filesystem: &str) -> Vec<String> {
        let shares = self.list().into_iter();
        shares.filter(|share| share.filesystem == filesystem).map(|share| share.name).collect()
    }

    /// Adds or changes a share. Its root must be a directory in `files`.
    pub async fn set(
        &self,
        files: &dyn Vfs,
        users: &LocalUsers,
        cluster_version: u32,
        request: SetShare,
    ) -> Result<ShareReport, ControlError> {
        check_name(&request.name)?;
        match StoredOptions::default().changed_by(&request)?.table_version() {
            1 => {}
            2 => Feature::BasicShareOptions.require(cluster_version)?,
            _ => Feature::ShareOptions.require(cluster_version)?,
        }
        let pins = self.table.get(&request.name).map(|old| old.options.pins).unwrap_or_default();
        check_accounts(users, &request, &pins).await?;
        let pin_with = Feature::PinnedAccounts.is_in(cluster_version).then_some(users);
        loop {
            if let Some(report) = self.try_set(files, pin_with, request.clone()).await? {
                return Ok(report);
            }
        }
    }

    /// Returns `None` if the share was changed while its path was being resolved.
    async fn try_set(
        &self,
        files: &dyn Vfs,
        pin_with: Option<&LocalUsers>,
        request: SetShare,
    ) -> Result<Option<ShareReport>, ControlError> {
        let before = find(&self.rows.rows(), &request.name).cloned();
        let old = before.as_ref();
        let options = pinned(old.map(|old| old.options.clone()).unwrap_or_default(), pin_with).await;
        let options = pinned(options.changed_by(&request)?, pin_with).await;
        let SetShare { name, filesystem, path, read_only, .. } = request;
        let Some(filesystem) = filesystem.or(old.map(|old| old.filesystem.clone())) else {
            return Err(invalid(format!("share {name} does not exist yet: give --filesystem")));
        };
        let path = path.as_deref().or(old.map(|old| old.path.as_str())).unwrap_or("/");
        let row = Row {
            name: old.map_or(name, |old| old.name.clone()),
            path: resolve(files, &filesystem, path).await?.0,
            filesystem,
            read_only: read_only.unwrap_or(old.is_some_and(|old| old.read_only)),
            options,
        };
        let store = move |rows: &mut Vec<Row>| {
            if find(rows, &row.name) != before.as_ref() {
                return Ok(None);
            }
            rows.retain(|other| other.name != row.name);
            if rows.len() >= SHARES_MAX {
                let message = format!("the limit of {SHARES_MAX} shares is reached");
                return Err(ControlError::new(ErrorKind::Conflict, message));
            }
            rows.push(row.clone());
            row.share().map(|share| Some(share.into())).ok_or_else(|| invalid("invalid clients"))
        };
        self.rows.update(store).await
    }

    /// Pins the directory's accounts in all shares. It needs [`Feature::PinnedAccounts`].
    #[env::boxed]
    pub async fn pin_accounts(&self, users: &LocalUsers) -> Result<(), ControlError> {
        for old in self.rows.rows() {
            let mut new = old.clone();
            new.options.pin_accounts(users).await;
            if new != old {
                self.rows.replace_row(old, new).await?;
            }
        }
        Ok(())
    }

    /// Puts a tombstone in place of each name that `is_retired` selects. Its second argument is true for a group.
    pub async fn retire(
        &self,
        is_retired: impl Fn(&str, bool) -> bool + Send + 'static,
    ) -> Result<(), ControlError> {
        let retire = move |row: &mut Row| {
            row.options
                .rename(|name, is_group| is_retired(name, is_group).then(|| identity::tombstone(name)));
        };
        self.rows.update_each(retire).await
    }

    /// A share that has exactly this entry for a group.
    pub fn with_group(&self, entry: &str) -> Option<String> {
        let wanted = (entry.to_owned(), true);
        self.rows.rows().into_iter().find(|row| row.options.accounts().contains(&wanted)).map(|row| row.name)
    }

    /// Removes a share.
    pub async fn remove(&self, name: &str) -> Result<(), ControlError> {
        let name = name.to_owned();
        let remove = move |rows: &mut Vec<Row>| {
            let missing = || ControlError::new(ErrorKind::NotFound, format!("there is no share {name:?}"));
            let share = find(rows, &name).cloned().ok_or_else(missing)?;
            rows.retain(|row| *row != share);
            Ok(())
        };
        self.rows.update(remove).await
    }

    /// Removes the shares of a deleted filesystem, so that they do not expose a later one of the same name.
    pub async fn remove_of(&self, filesystem: String) -> Result<(), ControlError> {
        let remove = move |rows: &mut Vec<Row>| {
            rows.retain(|row| row.filesystem != filesystem);
            Ok(())
        };
        self.rows.update(remove).await
    }
}

async fn pinned(mut options: StoredOptions, users: Option<&LocalUsers>) -> StoredOptions {
    if let Some(users) = users {
        // The periodic `ShareStore::pin_accounts` does the rest.
        let _ = tokio::time::timeout(PIN_TIMEOUT, Box::pin(options.pin_accounts(users))).await;
    }
    options
}

/// The share of this name, ignoring case as [`Shares::get`] does.
fn find<'a>(rows: &'a [Row], name: &str) -> Option<&'a Row> {
    let name = name.to_uppercase();
    rows.iter().find(|row| row.name.to_uppercase() == name)
}

fn check_name(name: &str) -> Result<(), ControlError> {
    if name.to_uppercase() == "IPC$" {
        return Err(invalid("the share name IPC$ is reserved"));
    }
    if !(1..=NAME_UNITS_MAX).contains(&name.encode_utf16().count())
        || name.contains(|c: char| c.is_control() || NAME_FORBIDDEN.contains(c))
        || name.starts_with(' ')
        || name.ends_with([' ', '.'])
    {
        return Err(invalid(format!(
            "a share name has 1 to {NAME_UNITS_MAX} characters, no control characters and none of \
             {NAME_FORBIDDEN}, and neither begins with a space nor ends with a space or a dot"
        )));
    }
    Ok(())
}

/// Checks that `path` leads to a directory without passing a symbolic link, and returns it in normal form,
/// with that directory.
pub async fn resolve(
    files: &dyn Vfs,
    filesystem: &str,
    path: &str,
) -> Result<(String, FileId), ControlError> {
    let failed = |what: String, error| match error {
        FsError::NotFound => ControlError::new(ErrorKind::NotFound, format!("there is no {what}")),
        error => ControlError::new(ErrorKind::Failed, format!("cannot look up {what}: {error}")),
    };
    let components: Vec<&str> = path.split('/').filter(|component| !component.is_empty()).collect();
    let names: Result<Vec<Name>, _> =
        components.iter().map(|text| Name::new(text.as_bytes().to_vec())).collect();
    let Some(names) = names.ok().filter(|_| (1..=PATH_BYTES_MAX).contains(&path.len())) else {
        let rule = "and no component that is \".\", \"..\" or not a file name";
        return Err(invalid(format!("a path has 1 to {PATH_BYTES_MAX} bytes {rule}")));
    };
    let ctx = Ctx::new(Cred::root());
    let found = files.filesystem(&ctx, vfs::Filesystem { name: filesystem.to_owned() }).await;
    let mut dir = found.map_err(|error| failed(format!("filesystem {filesystem:?}"), error))?.root;
    for name in names {
        let found = files.lookup(&ctx, Lookup { dir, name }).await;
        let found =
            found.map_err(|error| failed(format!("directory {path:?} in filesystem {filesystem}"), error))?;
        if found.attr.kind != FileKind::Directory {
            return Err(invalid(format!("{path:?} in filesystem {filesystem} is not a directory")));
        }
        dir = found.attr.file;
    }
    Ok((format!("/{}", components.join("/")), dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_clients_cannot_use_are_refused() {
        for bad in ["", "ipc$", "a/b", "a\\b", "a:b", "a\n", " a", "a ", "..", &"x".repeat(81)] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
        for good in ["a", "Büro 2", "hidden$", &"x".repeat(80)] {
            assert_eq!(check_name(good), Ok(()));
        }
    }

    #[tokio::test]
    async fn the_default_share_exists_until_it_is_removed() {
        let data = tempfile::tempdir().unwrap();
        let store = ShareStore::open(data.path()).unwrap();
        assert_eq!(store.of("default"), ["default"]);
        store.remove("DEFAULT").await.unwrap();
        assert_eq!(store.remove("default").await.unwrap_err().kind, ErrorKind::NotFound);
        assert_eq!(ShareStore::open(data.path()).unwrap().list(), []);
    }

    #[tokio::test]
    async fn a_share_that_one_node_removes_is_gone_on_another() {
        let documents = Arc::new(crate::table::tests::MemoryDocuments::default());
        let [one, other] = [(); 2].map(|()| Arc::new(ShareStore::replicated(documents.clone()).unwrap()));
        assert!(other.table.get("default").is_some());
        one.remove("default").await.unwrap();
        other.refresh();
        assert_eq!(other.table.get("default"), None);
    }

    #[test]
    fn version_1_stays_readable() {
        let data = tempfile::tempdir().unwrap();
        let file = concat!(
            "plexus-shares 1 e2ddf22b\n",
            r#"[{"name":"Docs","filesystem":"f","path":"/a/b","read_only":true}]"#,
            "\n"
        );
        std::fs::write(data.path().join("shares"), file).unwrap();
        let docs = Share {
            name: "Docs".into(),
            filesystem: "f".into(),
            path: "/a/b".into(),
            read_only: true,
            options: serve::ShareOptions::default(),
        };
        assert_eq!(ShareStore::open(data.path()).unwrap().table.list(), [docs]);
    }

    #[test]
    fn version_3_is_frozen() {
        let request = SetShare { create_mask: Some("660".into()), homes: Some(true), ..SetShare::default() };
        let rows =
            [Row { options: StoredOptions::default().changed_by(&request).unwrap(), ..Row::initial() }];
        let text = (format().encode)(NAME, &rows).unwrap();
        let frozen = concat!(
            r#""continuously_available":false,"extended":{"comment":"","read_list":[],"write_list":[],"#,
            r#""force_group":"","create_mask":432,"directory_mask":null,"veto":[],"homes":true,"#,
            r#""follow_links":false,"bypass_traverse":false}}}]"#,
            "\n"
        );
        assert!(text.starts_with("plexus-shares 3 ") && text.ends_with(frozen), "{text}");
        assert!((format().decode)(NAME, &text).unwrap() == rows);
    }

    #[test]
    fn version_2_is_frozen_and_written_only_for_options() {
        let request = SetShare { users: Some(vec!["ann".into()]), guest: Some(true), ..SetShare::default() };
        let rows =
            [Row { options: StoredOptions::default().changed_by(&request).unwrap(), ..Row::initial() }];
        let text = (format().encode)(NAME, &rows).unwrap();
        let (header, body) = text.split_once('\n').unwrap();
        assert!(header.starts_with("plexus-shares 2 "));
        let frozen = concat!(
            r#"[{"name":"default","filesystem":"default","path":"/","read_only":false,"options":{"users":["ann"],"#,
            r#""groups":[],"clients":[],"hidden":false,"require_encryption":false,"access_based_enumeration":false,"#,
            r#""guest":true,"time_machine":false,"continuously_available":false}}]"#,
            "\n"
        );
        assert_eq!(body, frozen);
        assert!((format().decode)(NAME, &text).unwrap() == rows);
        assert!((format().encode)(NAME, &[Row::initial()]).unwrap().starts_with("plexus-shares 1 "));
    }
}
