//! The table of imports from other servers, and its operations. Format: docs/formats/imports.md.
//!
//! The handlers only change the table. The first owner's node runs the passes that it marks as running, so they go on
//! after a restart or a fail-over.

mod passes;

use admin::errors::{conflict, invalid};
use admin::{
    ControlError, ErrorKind, ImportCounts, ImportDetails, ImportHandler, ImportPass, ImportProblem,
    ImportReport, ImportState, Imports, StartImport, unix_now,
};
use env::{Random, SystemRandom};
use heads::TenantHeads;
use import::{Counts, Problem, Progress};
use node::cluster_node::ClusterNode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use settings::table::{Table, TableError};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, watch};
use types::{Feature, FileId};

/// The table's name.
pub const IMPORTS_TABLE: &str = "imports";
/// With room for the result of each import, the table fits a cluster's document.
const TABLE_BYTES_MAX: usize = 240 << 10;
const RESULT_BYTES_MAX: usize = 4 << 10;
const REQUEST_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Row {
    id: u32,
    request: StartImport,
    /// The root of the target's filesystem. A later filesystem of the same name has another.
    root: FileId,
    /// Identifies the pass.
    nonce: u64,
    state: ImportState,
    started: i64,
    ended: Option<i64>,
    counts: ImportCounts,
    error: Option<String>,
    problems: Vec<ImportProblem>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// The imports of the cluster.
pub struct Importer {
    node: Arc<ClusterNode>,
    heads: watch::Receiver<Option<Arc<TenantHeads>>>,
    table: Arc<Table<Row>>,
    changed: Notify,
    /// Of the passes that have run here, by their nonces.
    progress: Mutex<BTreeMap<u64, Arc<Progress>>>,
}

fn counts_of(progress: &Progress) -> ImportCounts {
    let Counts { found, copied, updated, checked, deleted, extra, problems, bytes, verified_bytes } =
        progress.counts();
    ImportCounts { found, copied, updated, checked, deleted, extra, problems, bytes, verified_bytes }
}

fn problem(Problem { path, reason }: Problem) -> ImportProblem {
    ImportProblem { path, reason }
}

fn json_bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |text| text.len())
}

fn find(rows: &mut [Row], id: u32) -> Result<&mut Row, ControlError> {
    let found = rows.iter_mut().find(|row| row.id == id);
    found.ok_or_else(|| ControlError::new(ErrorKind::NotFound, format!("there is no import {id}")))
}

/// Adds a pass. It replaces the last one with the same source and target, and takes its number.
fn add(rows: &mut Vec<Row>, mut new: Row) -> Result<Row, ControlError> {
    let own = format!("{}/", new.request.target);
    for row in rows.iter().filter(|row| row.state == ImportState::Running) {
        // The same command again only follows the pass.
        if row.request == new.request {
            return Ok(row.clone());
        }
        let other = format!("{}/", row.request.target);
        if own.starts_with(&other) || other.starts_with(&own) {
            return Err(conflict(format!(
                "import {} is running into {}; wait for it, or stop it",
                row.id, row.request.target
            )));
        }
    }
    let last = rows
        .iter()
        .find(|row| row.request.url == new.request.url && row.request.target == new.request.target);
    new.id = last.map_or(rows.last().map_or(1, |row| row.id + 1), |row| row.id);
    rows.retain(|row| row.id != new.id);
    rows.push(new.clone());
    rows.sort_unstable_by_key(|row| row.id);
    if rows.iter().map(|row| json_bytes(&row.request) + RESULT_BYTES_MAX).sum::<usize>() > TABLE_BYTES_MAX {
        return Err(conflict("there are too many imports; remove some with `plexus import remove`"));
    }
    Ok(new)
}

/// The table of imports has a limited size. The log has all entries of a replaced ACL.
fn shortened(warning: String) -> String {
    const CHARS_MAX: usize = 600;
    if warning.chars().count() > CHARS_MAX { format!("{warning:.CHARS_MAX$} ...") } else { warning }
}

impl Importer {
    /// Loads the table.
    pub fn open(
        node: Arc<ClusterNode>,
        heads: watch::Receiver<Option<Arc<TenantHeads>>>,
    ) -> Result<Importer, TableError> {
        let table = Table::replicated(node.clone(), settings::table_file::format(IMPORTS_TABLE), Vec::new())?;
        Ok(Importer { node, heads, table, changed: Notify::new(), progress: Mutex::default() })
    }

    fn progress_of(&self, row: &Row) -> Option<Arc<Progress>> {
        self.progress.lock().get(&row.nonce).cloned()
    }

    fn report(&self, row: Row) -> ImportReport {
        let progress = self.progress_of(&row);
        let counts = progress.as_deref().map_or(row.counts, counts_of);
        let Row {
            id, request: StartImport { url, target, .. }, state, started, ended, error, warnings, ..
        } = row;
        let warnings = progress.as_deref().map_or(warnings, Progress::warnings);
        ImportReport { id, url, target, state, started, ended, counts, error, warnings }
    }

    async fn change(&self, mut change: Change) -> Result<ImportReport, ControlError> {
        let row = self.table.update(move |rows: &mut Vec<Row>| change(rows)).await;
        self.changed.notify_one();
        Ok(self.report(row?))
    }

    async fn begin(&self, request: StartImport, root: FileId) -> Result<ImportReport, ControlError> {
        let new = Row {
            id: 0,
            request,
            root,
            nonce: SystemRandom.next(),
            state: ImportState::Running,
            started: unix_now(),
            ended: None,
            counts: ImportCounts::default(),
            error: None,
            problems: Vec::new(),
            warnings: Vec::new(),
        };
        self.change(Box::new(move |rows| add(rows, new.clone()))).await
    }

    /// Stores the result of a pass, unless that has ended already.
    async fn end(
        &self,
        mut new: Row,
        state: ImportState,
        error: Option<String>,
    ) -> Result<ImportReport, ControlError> {
        (new.state, new.ended) = (state, Some(unix_now()));
        new.error = error.map(|text| text.chars().take(500).collect());
        if let Some(progress) = self.progress_of(&new) {
            new.counts = counts_of(&progress);
            new.warnings = progress.warnings().into_iter().map(shortened).collect();
            new.problems = progress.problems().into_iter().take(40).map(problem).collect();
            while json_bytes(&new) > json_bytes(&new.request) + RESULT_BYTES_MAX
                && new.problems.pop().is_some()
            {}
        }
        self.change(Box::new(move |rows| {
            let row = find(rows, new.id)?;
            if row.nonce == new.nonce && row.state == ImportState::Running {
                row.clone_from(&new);
            }
            Ok(row.clone())
        }))
        .await
    }

    fn row(&self, id: u32) -> Result<Row, ControlError> {
        let mut rows = self.table.rows();
        Ok(find(&mut rows, id)?.clone())
    }
}

/// Changes the table, and returns the row concerned.
type Change = Box<dyn FnMut(&mut Vec<Row>) -> Result<Row, ControlError> + Send>;

#[env::boxed]
impl ImportHandler for Importer {
    async fn imports(&self) -> Result<Imports, ControlError> {
        Ok(Imports { imports: self.table.rows().into_iter().map(|row| self.report(row)).collect() })
    }

    async fn import_start(&self, mut request: StartImport) -> Result<ImportReport, ControlError> {
        if json_bytes(&request) > REQUEST_BYTES_MAX {
            return Err(invalid("the settings of an import have at most 16 KiB"));
        }
        if request.session_token.is_some() || request.virtual_hosted {
            self.node.require(Feature::ImportAccessOptions)?;
        }
        request.target =
            request.target.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
        let (_, target, _) = self.prepare(&request).await.map_err(|error| invalid(error.to_string()))?;
        self.begin(request, target.root()).await
    }

    async fn import_show(&self, id: u32) -> Result<ImportDetails, ControlError> {
        let row = self.row(id)?;
        let problems = match self.progress_of(&row) {
            Some(progress) => progress.problems().into_iter().map(problem).collect(),
            None => row.problems.clone(),
        };
        Ok(ImportDetails { report: self.report(row), problems })
    }

    async fn import_repeat(&self, id: u32, pass: ImportPass) -> Result<ImportReport, ControlError> {
        let row = self.row(id)?;
        self.begin(StartImport { pass, ..row.request }, row.root).await
    }

    async fn import_stop(&self, id: u32) -> Result<ImportReport, ControlError> {
        self.end(self.row(id)?, ImportState::Stopped, None).await
    }

    async fn import_remove(&self, id: u32) -> Result<(), ControlError> {
        let remove: Change = Box::new(move |rows| {
            let removed = find(rows, id)?.clone();
            rows.retain(|row| row.id != id);
            Ok(removed)
        });
        self.change(remove).await.map(drop)
    }
}
