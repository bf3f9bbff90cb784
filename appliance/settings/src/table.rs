//! A table of settings: exports, S3 keys, users or shares.
//!
//! A table is a document, which any node changes by compare-and-set, and which a standalone node stores as the file
//! of the same name. Tables that belong to one node, and those of a node without drives, use such a file directly.

pub mod registry;

use admin::{ControlError, ErrorKind};
use bytes::Bytes;
use control::documents::{DocumentError, Documents};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How often a change is tried while other nodes keep changing the same document.
const ATTEMPTS_MAX: usize = 100;

/// Why a table cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[error("cannot load {place}: {reason}")]
pub struct TableError {
    pub(crate) place: String,
    pub(crate) reason: String,
}

/// How a table is stored.
pub struct Format<R> {
    /// The name of its file or document; the first argument of `encode` and `decode`.
    pub(crate) name: &'static str,
    /// Makes the stored text.
    pub encode: fn(&str, &[R]) -> Result<String, ControlError>,
    /// Parses the stored text.
    pub decode: fn(&str, &str) -> Result<Vec<R>, String>,
    /// Replaces the file durably, with the mode that it needs.
    pub(crate) write: fn(&Path, &[u8]) -> io::Result<()>,
}

enum Storage {
    File(PathBuf),
    Cluster(Arc<dyn Documents>),
}

type Change<R> = Box<dyn FnMut(&mut Vec<R>) -> Result<(), ControlError> + Send>;
type Publish<R> = Box<dyn Fn(&[R], Predecessor) + Send + Sync>;

/// What is known of the rows that newly published ones replace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Predecessor {
    /// A revision of the documents at which they were still in force.
    pub(crate) revision: u64,
    /// This node may have missed other rows in between.
    pub(crate) may_skip: bool,
}

struct State<R> {
    /// The last version of the document that was read; 0 for none, and for a file.
    version: u64,
    /// The newest revision of the documents whose changes the rows are known to have.
    revision: u64,
    /// Why the version cannot be decoded. `rows` are then those of an earlier one.
    unreadable: Option<String>,
    rows: Vec<R>,
    publish: Option<Publish<R>>,
}

/// The rows, and the place that stores them.
pub struct Table<R> {
    format: Format<R>,
    storage: Storage,
    state: Mutex<State<R>>,
    /// Held during a change.
    changing: Arc<tokio::sync::Mutex<()>>,
}

impl<R: Clone + PartialEq + Send + 'static> Table<R> {
    /// A table in the data directory `data`, whose file holds `rows`.
    pub(crate) fn in_file(data: &Path, format: Format<R>, rows: Vec<R>) -> Arc<Table<R>> {
        Table::new(Storage::File(data.join(format.name)), format, rows)
    }

    /// A table of the cluster; without a document it holds `initial`.
    pub fn replicated(
        documents: Arc<dyn Documents>,
        format: Format<R>,
        initial: Vec<R>,
    ) -> Result<Arc<Table<R>>, TableError> {
        let (table, loaded) = Table::load(documents, format, initial);
        loaded.map(|()| table)
    }

    /// [`Table::replicated`], but after an error the table holds `initial`, and its next change replaces the document.
    pub(crate) fn load(
        documents: Arc<dyn Documents>,
        format: Format<R>,
        initial: Vec<R>,
    ) -> (Arc<Table<R>>, Result<(), TableError>) {
        let read = documents.load(format.name);
        let table = Table::new(Storage::Cluster(documents), format, initial);
        let read = read.map_err(|error| TableError { place: table.place(), reason: error.to_string() });
        let loaded = read.and_then(|()| table.current().map(drop));
        table.state.lock().unreadable = None;
        (table, loaded)
    }

    fn new(storage: Storage, format: Format<R>, rows: Vec<R>) -> Arc<Table<R>> {
        let state = Mutex::new(State { version: 0, revision: 0, unreadable: None, rows, publish: None });
        let table = Arc::new(Table { format, storage, state, changing: Arc::default() });
        registry::add(table.stored_name(), Arc::<Table<R>>::downgrade(&table));
        table
    }

    /// The table's name, after that of its tenant's directory if it has one.
    pub(crate) fn stored_name(&self) -> String {
        let name = self.format.name;
        let directory = match &self.storage {
            Storage::Cluster(documents) => return documents.stored_name(name),
            Storage::File(path) => path.parent().and_then(|parent| parent.file_name()?.to_str()),
        };
        let of_tenant = directory.filter(|directory| crate::tenants::storage::id_of(directory).is_some());
        of_tenant.map_or_else(|| name.to_owned(), |directory| format!("{directory}/{name}"))
    }

    /// Passes all rows to `publish`, now and after each change. `publish` must not call this table.
    pub fn publish_to(&self, publish: impl Fn(&[R]) + Send + Sync + 'static) {
        self.publish_with_predecessor(move |rows, _| publish(rows));
    }

    /// Like [`Table::publish_to`], and also passes what the rows replace.
    pub(crate) fn publish_with_predecessor(
        &self,
        publish: impl Fn(&[R], Predecessor) + Send + Sync + 'static,
    ) {
        self.refreshed_revision();
        self.state.lock().publish = Some(Box::new(publish));
        self.republish();
    }

    /// Publishes the unchanged rows again.
    pub(crate) fn republish(&self) {
        self.state.lock().publish();
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.file().is_none()
    }

    fn file(&self) -> Option<PathBuf> {
        match &self.storage {
            Storage::File(path) => Some(path.clone()),
            Storage::Cluster(documents) => documents.file(self.format.name),
        }
    }

    /// A copy of the current rows.
    pub fn rows(&self) -> Vec<R> {
        self.refresh();
        self.state.lock().rows.clone()
    }

    /// Refreshes the rows, and returns a revision of the documents whose changes they all have.
    pub(crate) fn refreshed_revision(&self) -> u64 {
        let Storage::Cluster(documents) = &self.storage else { return 0 };
        let revision = *documents.changes().borrow();
        self.refresh_at(revision);
        revision
    }

    /// Publishes this node's copy of the document, if it is newer than the rows.
    pub fn refresh(&self) {
        self.refresh_at(0);
    }

    /// This node has the documents of `revision`.
    fn refresh_at(&self, revision: u64) {
        let Storage::Cluster(documents) = &self.storage else { return };
        let document = documents.get(self.format.name);
        let mut state = self.state.lock();
        let known = state.revision;
        state.revision = known.max(revision);
        let Some(document) = document.filter(|it| it.version > state.version) else { return };
        // A document's version is the revision that its change has made.
        let predecessor = Predecessor { revision: known, may_skip: document.version > known + 1 };
        state.version = document.version;
        state.revision = state.revision.max(document.version);
        let text = str::from_utf8(&document.content).map_err(|error| error.to_string());
        match text.and_then(|text| (self.format.decode)(self.format.name, text)) {
            Ok(rows) => {
                (state.rows, state.unreadable) = (rows, None);
                state.publish_after(predecessor);
            }
            // A file is read only when the table is opened, which then fails.
            Err(reason) if !self.is_replicated() => state.unreadable = Some(reason),
            Err(reason) => {
                tracing::error!(
                    "cannot load {}: {reason}; the previous settings stay in force",
                    self.place()
                );
                state.unreadable = Some(reason);
            }
        }
    }

    /// Applies `change`, makes the result durable, then publishes it. In a cluster `change` runs again if
    /// another node changed the table first.
    ///
    /// This runs to its end even if the caller is cancelled, so the stored and the published rows do not diverge.
    pub async fn update<T: Send + 'static>(
        self: &Arc<Self>,
        mut change: impl FnMut(&mut Vec<R>) -> Result<T, ControlError> + Send + 'static,
    ) -> Result<T, ControlError> {
        let result = Arc::new(Mutex::new(None));
        let latest = result.clone();
        self.apply(Box::new(move |rows| change(rows).map(|value| *latest.lock() = Some(value)))).await?;
        let result = result.lock().take();
        result.ok_or_else(|| self.write_failed(ErrorKind::Failed, &"the change did not run"))
    }

    /// Applies `change` to every row.
    pub(crate) async fn update_each(
        self: &Arc<Self>,
        change: impl Fn(&mut R) + Send + 'static,
    ) -> Result<(), ControlError> {
        let each = move |rows: &mut Vec<R>| {
            rows.iter_mut().for_each(&change);
            Ok(())
        };
        self.update(each).await
    }

    /// Replaces a row, unless it has changed since it was read.
    pub(crate) async fn replace_row(self: &Arc<Self>, old: R, new: R) -> Result<(), ControlError> {
        let replace = move |row: &mut R| {
            if *row == old {
                row.clone_from(&new);
            }
        };
        self.update_each(replace).await
    }

    /// The part of [`Table::update`] that is compiled once for each table, not for each change.
    #[env::boxed]
    async fn apply(self: &Arc<Self>, change: Change<R>) -> Result<(), ControlError> {
        let changing = self.changing.clone().lock_owned().await;
        let table = self.clone();
        let updated = match &self.storage {
            Storage::File(path) => {
                let path = path.clone();
                tokio::task::spawn_blocking(move || {
                    let _changing = changing;
                    table.update_file(&path, change)
                })
            }
            Storage::Cluster(documents) => {
                let documents = documents.clone();
                env::spawn(async move {
                    let _changing = changing;
                    table.update_document(&*documents, change).await
                })
            }
        };
        updated.await.map_err(|error| self.write_failed(ErrorKind::Failed, &error))?
    }

    fn update_file(&self, path: &Path, mut change: Change<R>) -> Result<(), ControlError> {
        let mut rows = self.rows();
        change(&mut rows)?;
        if rows != self.state.lock().rows {
            let text = (self.format.encode)(self.format.name, &rows)?;
            (self.format.write)(path, text.as_bytes())
                .map_err(|error| self.write_failed(ErrorKind::Failed, &error))?;
            let mut state = self.state.lock();
            state.rows = rows;
            state.publish();
        }
        Ok(())
    }

    async fn update_document(
        &self,
        documents: &dyn Documents,
        mut change: Change<R>,
    ) -> Result<(), ControlError> {
        for _ in 0..ATTEMPTS_MAX {
            let (version, mut rows) =
                self.current().map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?;
            change(&mut rows)?;
            // In a cluster, only the put shows that this node's copy was not stale.
            if !self.is_replicated() && rows == self.rows() {
                return Ok(());
            }
            let content = Bytes::from((self.format.encode)(self.format.name, &rows)?);
            match documents.put(self.format.name, version, content).await {
                Ok(()) => {
                    self.refresh();
                    return Ok(());
                }
                Err(DocumentError::Conflict) => {}
                Err(error @ DocumentError::TooLarge(_)) => {
                    return Err(self.write_failed(ErrorKind::Conflict, &error));
                }
                Err(DocumentError::Unavailable(why)) if !self.is_replicated() => {
                    return Err(self.write_failed(ErrorKind::Failed, &why));
                }
                Err(error @ DocumentError::Unavailable(_)) => {
                    return Err(ControlError::new(
                        ErrorKind::Failed,
                        format!("{error}; it may still take effect"),
                    ));
                }
            }
        }
        Err(self.write_failed(ErrorKind::Conflict, &"other nodes keep changing them; try again"))
    }

    /// The newest version that this node has, with its rows.
    fn current(&self) -> Result<(u64, Vec<R>), TableError> {
        self.refreshed_revision();
        let state = self.state.lock();
        match &state.unreadable {
            None => Ok((state.version, state.rows.clone())),
            Some(reason) => Err(TableError { place: self.place(), reason: reason.clone() }),
        }
    }

    fn place(&self) -> String {
        match self.file() {
            Some(path) => path.display().to_string(),
            None => format!("the cluster's {}", self.format.name),
        }
    }

    fn write_failed(&self, kind: ErrorKind, error: &dyn std::fmt::Display) -> ControlError {
        ControlError::new(kind, format!("cannot write {}: {error}", self.place()))
    }
}

impl<R> State<R> {
    fn publish(&self) {
        self.publish_after(Predecessor { revision: self.revision, may_skip: false });
    }

    fn publish_after(&self, predecessor: Predecessor) {
        if let Some(publish) = &self.publish {
            publish(&self.rows, predecessor);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use control::documents::{DOCUMENT_BYTES_MAX, Document, PutFuture};
    use std::collections::BTreeMap;
    use tokio::sync::watch;

    /// Documents in memory. A put yields first, so that concurrent changes conflict.
    #[derive(Default)]
    pub(crate) struct MemoryDocuments {
        documents: Mutex<BTreeMap<String, Document>>,
        revision: watch::Sender<u64>,
    }

    impl MemoryDocuments {
        /// Documents that hold the file `name` of a single node.
        pub(crate) async fn importing(data: &Path, name: &str) -> Arc<MemoryDocuments> {
            let documents = Arc::new(MemoryDocuments::default());
            documents.put(name, 0, std::fs::read(data.join(name)).unwrap().into()).await.unwrap();
            documents
        }
    }

    impl Documents for MemoryDocuments {
        fn get(&self, name: &str) -> Option<Document> {
            self.documents.lock().get(name).cloned()
        }

        fn put<'a>(&'a self, name: &'a str, expected: u64, content: Bytes) -> PutFuture<'a> {
            Box::pin(async move {
                tokio::task::yield_now().await;
                if content.len() > DOCUMENT_BYTES_MAX {
                    return Err(DocumentError::TooLarge(content.len()));
                }
                if self.get(name).map_or(0, |document| document.version) != expected {
                    return Err(DocumentError::Conflict);
                }
                self.documents.lock().insert(name.to_owned(), Document { version: expected + 1, content });
                self.revision.send_modify(|revision| *revision += 1);
                tokio::task::yield_now().await;
                Ok(())
            })
        }

        fn changes(&self) -> watch::Receiver<u64> {
            self.revision.subscribe()
        }
    }

    fn numbers(documents: &Arc<MemoryDocuments>) -> Result<Arc<Table<u32>>, TableError> {
        Table::replicated(documents.clone(), crate::table_file::format("numbers"), Vec::new())
    }

    async fn push(table: &Arc<Table<u32>>, number: u32, count: usize) -> Result<(), ControlError> {
        let push = move |rows: &mut Vec<u32>| {
            rows.resize(rows.len() + count, number);
            Ok(())
        };
        table.update(push).await
    }

    #[tokio::test]
    async fn a_node_knows_when_it_may_have_missed_a_change() {
        let documents = Arc::default();
        let [writer, reader] = [(); 2].map(|()| numbers(&documents).unwrap());
        let seen = Arc::new(Mutex::new(Vec::new()));
        let published = seen.clone();
        reader.publish_with_predecessor(move |_, before| {
            published.lock().push((before.revision, before.may_skip))
        });
        for changes in [1, 2, 1] {
            for _ in 0..changes {
                push(&writer, 1, 1).await.unwrap();
            }
            reader.refreshed_revision();
        }
        assert_eq!(*seen.lock(), [(0, false), (0, false), (1, true), (3, false)]);
    }

    #[tokio::test]
    async fn concurrent_changes_on_several_nodes_are_all_kept() {
        let documents = Arc::default();
        let [a, b, c] = [(); 3].map(|()| numbers(&documents).unwrap());
        tokio::try_join!(push(&a, 1, 1), push(&b, 2, 1), push(&c, 3, 1), push(&a, 4, 1)).unwrap();
        for table in [a, b, c] {
            let mut rows = table.rows();
            rows.sort_unstable();
            assert_eq!(rows, [1, 2, 3, 4]);
        }
    }

    #[tokio::test]
    async fn an_oversized_or_unreadable_document_changes_nothing() {
        let documents = Arc::default();
        let table = numbers(&documents).unwrap();
        push(&table, 1, 1).await.unwrap();
        assert_eq!(push(&table, 2, DOCUMENT_BYTES_MAX).await.unwrap_err().kind, ErrorKind::Conflict);
        documents.put("numbers", 1, Bytes::from("plexus-numbers 2 0\n")).await.unwrap();
        assert!(push(&table, 3, 1).await.unwrap_err().message.contains("format version 2"));
        assert_eq!((table.rows(), documents.get("numbers").unwrap().version), (vec![1], 2));
        assert!(numbers(&documents).is_err());
    }
}
