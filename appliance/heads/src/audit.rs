//! The audited filesystems: their stored table, and an outbox with a sink for each.

pub mod forward;
mod line;
mod outbox;
mod sink;

use admin::{AuditReport, ControlError, ErrorKind, SetAudit};
use control::documents::Documents;
use outbox::Outbox;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use settings::table::{Table, TableError};
use settings::table_file;
use sink::Sink;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use vfs::Vfs;
use vfs::audit::{Log, Record};

/// The table's name.
pub const NAME: &str = "audits";
const AUDITS_MAX: usize = 256;
/// How long a stopping daemon waits for its sinks.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Format: docs/formats/audits.md.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    filesystem: String,
    sink: Sink,
}

/// The outboxes of this process, by filesystem.
struct Outboxes {
    is_on: AtomicBool,
    all: RwLock<BTreeMap<String, Arc<Outbox>>>,
}

static OUTBOXES: Outboxes = Outboxes { is_on: AtomicBool::new(false), all: RwLock::new(BTreeMap::new()) };

impl Log for Outboxes {
    fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    fn audits(&self, filesystem: &str) -> bool {
        self.all.read().contains_key(filesystem)
    }

    fn record(&self, filesystem: &str, record: &Record) {
        if let Some(outbox) = self.all.read().get(filesystem) {
            outbox.push(line::fields(record));
        }
    }
}

impl Outboxes {
    /// Opens and closes outboxes to match `rows`.
    fn apply(&self, rows: &[Row], runtime: &Handle) {
        let mut all = self.all.write();
        all.retain(|name, outbox| {
            let stays = rows.iter().any(|row| row.filesystem == *name && row.sink == outbox.sink);
            if !stays {
                outbox.close();
            }
            stays
        });
        for Row { filesystem, sink } in rows {
            all.entry(filesystem.clone()).or_insert_with(|| Outbox::open(filesystem, sink.clone(), runtime));
        }
        self.is_on.store(!all.is_empty(), Ordering::Release);
    }
}

/// Ends all records with `audit_stop`, and gives the sinks a moment to take them.
#[env::boxed]
pub async fn stop() {
    let all = std::mem::take(&mut *OUTBOXES.all.write());
    all.values().for_each(|outbox| outbox.close());
    let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
    for (filesystem, outbox) in all {
        if tokio::time::timeout_at(deadline, outbox.drained()).await.is_err() {
            tracing::warn!(filesystem, "the audit sink has not taken the last records; they are lost");
        }
    }
}

/// The stored table.
pub struct AuditStore(Arc<Table<Row>>);

impl AuditStore {
    /// Loads the table.
    pub fn replicated(documents: Arc<dyn Documents>) -> Result<AuditStore, TableError> {
        Table::replicated(documents, table_file::format(NAME), Vec::new()).map(AuditStore)
    }

    /// Begins to record. The table of the tenant `default` lists the filesystems of all tenants.
    pub fn start(&self) {
        // A change may be published on the runtime of a tenure, which ends.
        let runtime = Handle::current();
        vfs::audit::install(&OUTBOXES);
        self.0.publish_to(move |rows| OUTBOXES.apply(rows, &runtime));
    }

    /// Puts the changes of other nodes in force.
    pub fn refresh(&self) {
        self.0.refresh();
    }

    /// The audited filesystems, with the state of this node's outboxes.
    pub fn list(&self) -> Vec<AuditReport> {
        self.refresh();
        OUTBOXES.all.read().values().map(|outbox| outbox.report()).collect()
    }

    /// Audits a filesystem, in place of any earlier sink.
    pub async fn set(
        &self,
        files: &dyn Vfs,
        filesystem: String,
        request: SetAudit,
    ) -> Result<(), ControlError> {
        settings::shares::resolve(files, &filesystem, "/").await?;
        let sink = Sink::checked(request).await.map_err(|why| ControlError::new(ErrorKind::Invalid, why))?;
        let set = move |rows: &mut Vec<Row>| {
            rows.retain(|row| row.filesystem != filesystem);
            if rows.len() >= AUDITS_MAX {
                let message = format!("the limit of {AUDITS_MAX} audited filesystems is reached");
                return Err(ControlError::new(ErrorKind::Conflict, message));
            }
            rows.push(Row { filesystem: filesystem.clone(), sink: sink.clone() });
            Ok(())
        };
        self.0.update(set).await
    }

    /// Stops auditing a filesystem.
    pub async fn remove(&self, filesystem: String) -> Result<(), ControlError> {
        let remove = move |rows: &mut Vec<Row>| {
            let missing = || ControlError::new(ErrorKind::NotFound, format!("{filesystem:?} is not audited"));
            rows.remove(rows.iter().position(|row| row.filesystem == filesystem).ok_or_else(missing)?);
            Ok(())
        };
        self.0.update(remove).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_frozen() {
        let frozen = concat!(
            "plexus-audits 1 a0d205b5\n",
            r#"[{"filesystem":"f","sink":{"file":"/a"}},{"filesystem":"f","sink":{"syslog":"udp://h:514"}},{"filesystem":"f","sink":{"webhook":"http://h/"}}]"#,
            "\n"
        );
        let sinks =
            [Sink::File("/a".into()), Sink::Syslog("udp://h:514".into()), Sink::Webhook("http://h/".into())];
        let rows = sinks.map(|sink| Row { filesystem: "f".into(), sink });
        let format = table_file::format::<Row>(NAME);
        assert_eq!((format.encode)(NAME, &rows).unwrap(), frozen);
        assert!((format.decode)(NAME, frozen).unwrap() == rows);
    }
}
