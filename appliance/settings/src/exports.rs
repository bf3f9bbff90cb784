//! NFS exports: those of this node's configuration, and over them those of `plexus export set`.

use crate::table::{Format, Table, TableError};
use admin::{ControlError, ErrorKind, ExportReport, ExportSource, SetExport};
use config::{ConfigError, Given};
use control::documents::Documents;
use env::durable;
use nfs::{ExportError, ExportTable, Server};
use parking_lot::Mutex;
use serve::Export;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use vfs::Vfs;

/// The exports that were set. Format: docs/formats/folder.md.
const FILE: &str = "exports";
const FILE_BYTES_MAX: u64 = 1 << 20;

const FORMAT: Format<Export> = Format {
    name: FILE,
    encode: |_, set| {
        config::write_exports(set)
            .ok_or_else(|| ControlError::new(ErrorKind::Conflict, "there are too many exports"))
    },
    decode: |name, text| {
        let set = config::read_exports(name, text).map_err(|error| error.to_string())?;
        ExportTable::new(set.clone()).map(|_| set).map_err(|error| error.to_string())
    },
    write: durable::replace,
};

/// Why the stored exports cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ExportsError {
    /// The file cannot be read.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// An export is invalid.
    #[error(transparent)]
    Damaged(#[from] ConfigError),
    /// A stored export overlaps a configured one.
    #[error("{error}; change the configuration, or remove the export from {path}")]
    Table {
        /// The file.
        path: PathBuf,
        /// The overlap.
        error: ExportError,
    },
    /// The cluster's document cannot be read.
    #[error(transparent)]
    Document(#[from] TableError),
}

impl ExportsError {
    /// Whether the administrator's settings are at fault, and not the machine.
    pub fn is_of_configuration(&self) -> bool {
        !matches!(self, ExportsError::Io { .. } | ExportsError::Document(_))
    }
}

/// The exports of the configuration, and those of `plexus export set`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Lists {
    configured: Vec<Export>,
    set: Vec<Export>,
}

/// The exports before the NFS server has started.
pub struct Loaded {
    rows: Arc<Table<Export>>,
    configured: Vec<Export>,
    table: ExportTable,
}

/// The exports of a running NFS server, which receives every change.
pub struct Exports {
    rows: Arc<Table<Export>>,
    configured: Arc<Mutex<Vec<Export>>>,
    /// Keeps a reload and a change from each being checked against the state before the other.
    changing: tokio::sync::Mutex<()>,
    files: Arc<dyn Vfs>,
}

impl Lists {
    /// The exports in force by path, each with its source.
    fn merged(&self) -> BTreeMap<&str, (&Export, ExportSource)> {
        let configured = self.configured.iter().map(|export| (export, ExportSource::Configuration));
        let set = self.set.iter().map(|export| (export, ExportSource::Set));
        // Later entries replace earlier ones.
        configured.chain(set).map(|(export, source)| (export.path.as_str(), (export, source))).collect()
    }

    fn table(&self) -> Result<ExportTable, ExportError> {
        ExportTable::new(self.merged().values().map(|(export, _)| (*export).clone()).collect())
    }

    /// Drops the configured exports that overlap one that was set, and returns the reasons. Another node of a
    /// cluster can set such an export, since it does not know this node's configuration.
    fn drop_overlapped(&mut self) -> Vec<ExportError> {
        let mut reasons = Vec::new();
        if self.table().is_err() {
            self.configured.retain(|export| {
                let alone = Lists { configured: vec![export.clone()], set: self.set.clone() };
                alone.table().map_err(|reason| reasons.push(reason)).is_ok()
            });
        }
        reasons
    }

    /// The lists that are in force.
    fn in_force(configured: Vec<Export>, set: Vec<Export>) -> Lists {
        let mut lists = Lists { configured, set };
        lists.drop_overlapped();
        lists
    }

    fn warn_of_overruled(&self) {
        for export in
            self.configured.iter().filter(|export| self.set.iter().any(|set| set.path == export.path))
        {
            // No administrator configured the default export.
            if *export != Export::default_filesystem() {
                tracing::warn!(
                    path = export.path,
                    "the configuration of this export is overruled by `plexus export set`"
                );
            }
        }
    }
}

/// Checks that the daemon could start with this stored text beside its configured exports.
pub fn check_with(configured: &[Export], text: &str) -> Result<(), String> {
    let lists = Lists { configured: configured.to_vec(), set: (FORMAT.decode)(FILE, text)? };
    lists.table().map(drop).map_err(|error| error.to_string())
}

impl Loaded {
    /// The exports that were set on a single node, over those of the configuration.
    pub fn read(data: &Path, configured: Vec<Export>) -> Result<Loaded, ExportsError> {
        let (lists, table) = Loaded::check_file(data.join(FILE), configured)?;
        lists.warn_of_overruled();
        Ok(Loaded { rows: Table::in_file(data, FORMAT, lists.set), configured: lists.configured, table })
    }

    /// A single node knows the only configuration, so it refuses an overlap with that.
    fn check_file(file: PathBuf, configured: Vec<Export>) -> Result<(Lists, ExportTable), ExportsError> {
        let set = match read(&file) {
            Ok(text) => config::read_exports(&file.display().to_string(), &text)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(ExportsError::Io { path: file, error }),
        };
        let lists = Lists { configured, set };
        let table = lists.table().map_err(|error| ExportsError::Table { path: file.clone(), error })?;
        Ok((lists, table))
    }

    /// The exports that were set in a cluster, over those of this node's configuration.
    pub fn replicated(
        documents: Arc<dyn Documents>,
        configured: Vec<Export>,
    ) -> Result<Loaded, ExportsError> {
        if let Some(file) = documents.file(FILE) {
            Loaded::check_file(file, configured.clone())?;
        }
        let rows = Table::replicated(documents, FORMAT, Vec::new())?;
        let invalid = |error: ExportError| ConfigError {
            place: "configuration".to_owned(),
            problem: error.to_string(),
        };
        ExportTable::new(configured.clone()).map_err(invalid)?;
        let lists = Lists::in_force(configured.clone(), rows.rows());
        lists.warn_of_overruled();
        Ok(Loaded { rows, configured, table: lists.table().map_err(invalid)? })
    }

    /// The table to start the server with.
    pub fn table(&self) -> ExportTable {
        self.table.clone()
    }

    /// The paths that clients mount.
    pub fn paths(&self) -> Vec<String> {
        let lists = Lists::in_force(self.configured.clone(), self.rows.rows());
        lists.merged().keys().map(|path| (*path).to_owned()).collect()
    }

    /// Served by `server` out of `files` from now on.
    pub fn served(self, server: Server, files: Arc<dyn Vfs>) -> Exports {
        let configured = Arc::new(Mutex::new(self.configured));
        let (current, rows) = (configured.clone(), Arc::downgrade(&self.rows));
        server.refresh_exports_with(move || Some(rows.upgrade()?.refreshed_revision()));
        self.rows.publish_with_predecessor(move |set, before| {
            let mut lists = Lists { configured: current.lock().clone(), set: set.to_vec() };
            for reason in lists.drop_overlapped() {
                tracing::warn!("an export of this node's configuration is not served: {reason}");
            }
            match lists.table() {
                Ok(table) => server.set_exports_after(table, before.revision, before.may_skip),
                Err(error) => tracing::error!(%error, "exports not changed"),
            }
        });
        Exports { rows: self.rows, configured, changing: tokio::sync::Mutex::default(), files }
    }
}

impl Exports {
    /// Puts the changes of other nodes in force.
    pub fn refresh(&self) {
        self.rows.refreshed_revision();
    }

    fn lists(&self) -> Lists {
        let configured = self.configured.lock().clone();
        Lists::in_force(configured, self.rows.rows())
    }

    /// All exports, by path.
    pub async fn list(&self) -> Vec<ExportReport> {
        self.lists().merged().values().map(|(export, source)| ExportReport::new(export, *source)).collect()
    }

    /// Adds an export or changes one: stored first, then served.
    pub async fn set(&self, change: SetExport) -> Result<(), ControlError> {
        let apply = move |lists: &Lists| {
            let known = lists.merged().get(change.path.as_str()).map(|(export, _)| (*export).clone());
            changed(known, change.clone())
        };
        let filesystem = apply(&self.lists())?.filesystem;
        self.must_exist(&filesystem).await?;
        self.update(move |lists| {
            let export = apply(lists)?;
            lists.set.retain(|other| other.path != export.path);
            lists.set.push(export);
            Ok(())
        })
        .await
    }

    /// Removes an export that was set.
    pub async fn remove(&self, path: &str) -> Result<(), ControlError> {
        let path = path.to_owned();
        self.update(move |lists| {
            if !lists.set.iter().any(|export| export.path == path) {
                let (kind, why) = match lists.merged().contains_key(path.as_str()) {
                    true => (
                        ErrorKind::Conflict,
                        "is from the configuration; change it there, or set --no-clients",
                    ),
                    false => (ErrorKind::NotFound, "is not exported"),
                };
                return Err(ControlError::new(kind, format!("{path} {why}")));
            }
            lists.set.retain(|export| export.path != path);
            Ok(())
        })
        .await
    }

    /// Paths under which a filesystem is exported.
    pub async fn of(&self, filesystem: &str) -> Vec<String> {
        let lists = self.lists();
        let merged = lists.merged();
        let of = merged.values().filter(|(export, _)| export.filesystem_name() == filesystem);
        of.map(|(export, _)| export.path.clone()).collect()
    }

    /// Removes the exports that were set for a filesystem.
    pub async fn remove_of(&self, filesystem: &str) -> Result<(), ControlError> {
        let filesystem = filesystem.to_owned();
        self.update(move |lists| {
            lists.set.retain(|export| export.filesystem_name() != filesystem);
            Ok(())
        })
        .await
    }

    /// Takes over a configuration that was read again.
    pub async fn reload(&self, configured: Vec<Export>) -> Result<(), ExportError> {
        let _changing = self.changing.lock().await;
        let lists = Lists { configured, set: self.rows.rows() };
        // In a cluster, as at a start, an overlap with an export that was set only hides the configured one.
        if self.rows.is_replicated() {
            ExportTable::new(lists.configured.clone())?
        } else {
            lists.table()?
        };
        lists.warn_of_overruled();
        *self.configured.lock() = lists.configured;
        self.rows.republish();
        Ok(())
    }

    async fn must_exist(&self, filesystem: &str) -> Result<(), ControlError> {
        match vfs::find_directory(&*self.files, filesystem).await {
            Ok(_) => Ok(()),
            Err(types::FsError::NotFound | types::FsError::NotDirectory) if filesystem.contains('/') => {
                Err(ControlError::new(ErrorKind::NotFound, format!("there is no directory {filesystem}")))
            }
            Err(types::FsError::NotFound) => Err(ControlError::new(
                ErrorKind::NotFound,
                format!("there is no filesystem {filesystem}; `plexus filesystem create` makes one"),
            )),
            Err(error) => Err(ControlError::new(ErrorKind::Failed, format!("{filesystem}: {error}"))),
        }
    }

    /// Changes the exports that were set, unless the result overlaps.
    async fn update(
        &self,
        change: impl Fn(&mut Lists) -> Result<(), ControlError> + Send + 'static,
    ) -> Result<(), ControlError> {
        let _changing = self.changing.lock().await;
        let configured = self.configured.lock().clone();
        let update = move |set: &mut Vec<Export>| {
            let mut lists = Lists::in_force(configured.clone(), set.clone());
            change(&mut lists)?;
            lists.table().map_err(|error| ControlError::new(ErrorKind::Conflict, error.to_string()))?;
            *set = lists.set;
            Ok(())
        };
        self.rows.update(update).await
    }
}

/// The `known` export, or a default one, with the fields of `change`.
fn changed(known: Option<Export>, change: SetExport) -> Result<Export, ControlError> {
    let invalid = |error: ConfigError| ControlError::new(ErrorKind::Invalid, error.to_string());
    let SetExport { path, filesystem, clients, squash, anonymous, access, ports, security } = change;
    if known.is_none() && filesystem.is_none() {
        let why = format!("{path} is not exported yet: specify the filesystem with --filesystem");
        return Err(ControlError::new(ErrorKind::Invalid, why));
    }
    let mut export = known.unwrap_or_else(|| Export::new(path.clone(), ""));
    config::change_export(&mut export, "path", Given::Text(path)).map_err(invalid)?;
    for (key, text) in [
        ("filesystem", filesystem),
        ("squash", squash),
        ("anonymous", anonymous),
        ("access", access),
        ("ports", ports),
    ] {
        if let Some(text) = text {
            config::change_export(&mut export, key, Given::Text(text)).map_err(invalid)?;
        }
    }
    for (key, list) in [("clients", clients), ("security", security)] {
        if let Some(list) = list {
            config::change_export(&mut export, key, Given::List(list)).map_err(invalid)?;
        }
    }
    Ok(export)
}

fn read(file: &Path) -> io::Result<String> {
    let mut text = String::new();
    File::open(file)?.take(FILE_BYTES_MAX + 1).read_to_string(&mut text)?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "over 1 MiB"));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lists(configured: &[&str], set: &[&str]) -> Lists {
        let exports = |paths: &[&str], fs: &str| paths.iter().map(|path| Export::new(*path, fs)).collect();
        Lists { configured: exports(configured, "configured"), set: exports(set, "set") }
    }

    #[test]
    fn what_was_set_counts_over_the_configuration() {
        let lists = lists(&["/a", "/c"], &["/c", "/b"]);
        let merged: Vec<_> = lists
            .merged()
            .values()
            .map(|(e, source)| (e.path.clone(), e.filesystem.clone(), *source))
            .collect();
        let one = |path: &str, fs: &str, source| (path.to_owned(), fs.to_owned(), source);
        let (configuration, set) = (ExportSource::Configuration, ExportSource::Set);
        assert_eq!(
            merged,
            [one("/a", "configured", configuration), one("/b", "set", set), one("/c", "set", set)]
        );
    }

    #[test]
    fn overlapping_exports_end_the_start_and_name_their_file() {
        let data = tempfile::tempdir().unwrap();
        let text = config::write_exports(&lists(&[], &["/a/b"]).set).unwrap();
        std::fs::write(data.path().join(FILE), text).unwrap();
        let loaded = Loaded::read(data.path(), lists(&["/c"], &[]).configured).unwrap();
        assert_eq!(loaded.paths(), ["/a/b", "/c"]);
        let error = Loaded::read(data.path(), lists(&["/a"], &[]).configured).err().unwrap().to_string();
        assert!(error.contains("\"/a\" and \"/a/b\" overlap") && error.ends_with("/exports"), "{error}");
    }

    #[tokio::test]
    async fn in_a_cluster_an_export_that_was_set_hides_an_overlapping_configured_one() {
        let data = tempfile::tempdir().unwrap();
        let Lists { configured, set } = lists(&["/a", "/c"], &["/a/b"]);
        std::fs::write(data.path().join(FILE), config::write_exports(&set).unwrap()).unwrap();
        let documents = crate::table::tests::MemoryDocuments::importing(data.path(), FILE).await;
        assert_eq!(Loaded::replicated(documents, configured).unwrap().paths(), ["/a/b", "/c"]);
    }

    #[test]
    fn fields_that_a_change_omits_stay() {
        let change = |access: &str| SetExport {
            path: "/p".to_owned(),
            access: Some(access.to_owned()),
            ..SetExport::default()
        };
        let known = Export { squash: serve::Squash::All, ..Export::new("/p", "f") };
        let export = changed(Some(known.clone()), change("ro")).unwrap();
        assert_eq!(export, Export { access: serve::ExportAccess::ReadOnly, ..known.clone() });
        assert_eq!(changed(None, change("ro")).unwrap_err().kind, ErrorKind::Invalid);
        assert_eq!(changed(Some(known), change("no")).unwrap_err().kind, ErrorKind::Invalid);
        let new =
            SetExport { path: "/".to_owned(), filesystem: Some("f".to_owned()), ..SetExport::default() };
        assert_eq!(changed(None, new).unwrap_err().kind, ErrorKind::Invalid);
    }
}
