//! Carries the records of a heads process to its node, which has the sinks.

use super::OUTBOXES;
use super::line::{self, Fields};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use vfs::audit::{Log, Record};

const BATCH_BYTES_MAX: usize = 8 << 20;

/// Records on their way to the node.
#[derive(Default, Serialize, Deserialize)]
pub struct Batch {
    /// For each filesystem: its records in JSON, and how many more did not fit.
    records: BTreeMap<String, (Vec<String>, u64)>,
    bytes: usize,
}

struct Collector {
    filesystems: RwLock<Vec<String>>,
    batch: Mutex<Batch>,
}

static COLLECTOR: Collector = Collector {
    filesystems: RwLock::new(Vec::new()),
    batch: Mutex::new(Batch { records: BTreeMap::new(), bytes: 0 }),
};

impl Log for Collector {
    fn is_on(&self) -> bool {
        !self.filesystems.read().is_empty()
    }

    fn audits(&self, filesystem: &str) -> bool {
        self.filesystems.read().iter().any(|name| name == filesystem)
    }

    fn record(&self, filesystem: &str, record: &Record) {
        if !self.audits(filesystem) {
            return;
        }
        let text = Value::Object(line::fields(record)).to_string();
        let Batch { records, bytes } = &mut *self.batch.lock();
        let (lines, dropped) = records.entry(filesystem.to_owned()).or_default();
        if *bytes < BATCH_BYTES_MAX {
            *bytes += text.len();
            lines.push(text);
        } else {
            *dropped += 1;
        }
    }
}

/// On the node: the audited filesystems.
pub fn filesystems() -> Vec<String> {
    OUTBOXES.all.read().keys().cloned().collect()
}

/// In the heads process: collects the records of these filesystems. The first call precedes the servers' start.
pub fn collect_for(filesystems: Vec<String>) {
    vfs::audit::install(&COLLECTOR);
    *COLLECTOR.filesystems.write() = filesystems;
}

/// In the heads process: the records since the last call.
pub fn take() -> Batch {
    std::mem::take(&mut *COLLECTOR.batch.lock())
}

impl Batch {
    /// On the node: queues the records for their sinks.
    pub fn record(self) {
        let all = OUTBOXES.all.read();
        for (filesystem, (lines, dropped)) in self.records {
            let Some(outbox) = all.get(&filesystem) else { continue };
            for fields in lines.iter().filter_map(|text| serde_json::from_str::<Fields>(text).ok()) {
                outbox.push(fields);
            }
            if dropped > 0 {
                let mut gap = line::marker("audit_gap");
                gap.insert("dropped".to_owned(), dropped.into());
                outbox.push(gap);
            }
        }
    }
}
