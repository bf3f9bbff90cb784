//! The records of one filesystem on their way to its sink.
//!
//! Requests only append to a bounded queue. While that is full, records are dropped, and an `audit_gap` record takes
//! their place. One task delivers the queue in order, and repeats a batch until the sink takes it.

use super::line::{Fields, marker};
use super::sink::{Connection, Sink};
use admin::AuditReport;
use env::{Random, SpawnOn, SystemRandom};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use telemetry::alerts::{self, Severity};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The kind of the alert.
const SINK_DOWN: &str = "audit_sink_down";
const QUEUE_BYTES_MAX: usize = 8 << 20;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Records gather for this long, so that a busy filesystem does not cause a sync or a request for each.
const GATHER: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Outbox {
    filesystem: String,
    pub(super) sink: Sink,
    /// Separates this outbox's sequence numbers from those of other runs and nodes.
    stream: String,
    queue: Mutex<Queue>,
    pushed: Notify,
}

#[derive(Default)]
struct Queue {
    lines: VecDeque<String>,
    bytes: usize,
    sequence: u64,
    /// The `audit_gap` record, from the first dropped record on, and the number dropped since.
    gap: Option<(Fields, u64)>,
    delivered: u64,
    dropped: u64,
    problem: Option<String>,
    is_closed: bool,
}

impl Outbox {
    pub(super) fn open(filesystem: &str, sink: Sink, runtime: &Handle) -> Arc<Outbox> {
        let outbox = Arc::new(Outbox {
            filesystem: filesystem.to_owned(),
            sink,
            stream: format!("{:016x}", SystemRandom.next()),
            queue: Mutex::default(),
            pushed: Notify::new(),
        });
        outbox.push(marker("audit_start"));
        runtime.spawn_boxed(outbox.clone().deliver());
        outbox
    }

    pub(super) fn push(&self, fields: Fields) {
        let mut queue = self.queue.lock();
        if queue.gap.is_none() && queue.bytes < QUEUE_BYTES_MAX {
            return self.append(&mut queue, fields);
        }
        queue.gap.get_or_insert_with(|| (marker("audit_gap"), 0)).1 += 1;
        queue.dropped += 1;
    }

    fn append(&self, queue: &mut Queue, mut fields: Fields) {
        queue.sequence += 1;
        fields.insert("filesystem".to_owned(), self.filesystem.as_str().into());
        fields.insert("stream".to_owned(), self.stream.as_str().into());
        fields.insert("sequence".to_owned(), queue.sequence.into());
        let line = Value::Object(fields).to_string();
        queue.bytes += line.len();
        queue.lines.push_back(line);
        self.pushed.notify_one();
    }

    fn end_gap(&self, queue: &mut Queue) {
        if let Some((mut gap, dropped)) = queue.gap.take() {
            gap.insert("dropped".to_owned(), dropped.into());
            self.append(queue, gap);
        }
    }

    /// Appends the last record. Delivery goes on until the queue is empty or the sink fails.
    pub(super) fn close(&self) {
        let mut queue = self.queue.lock();
        self.end_gap(&mut queue);
        self.append(&mut queue, marker("audit_stop"));
        queue.is_closed = true;
        alerts::clear(SINK_DOWN, &self.filesystem);
    }

    pub(super) async fn drained(&self) {
        while !self.queue.lock().lines.is_empty() {
            sleep(GATHER / 4).await;
        }
    }

    pub(super) fn report(&self) -> AuditReport {
        let (queue, (kind, target)) = (self.queue.lock(), self.sink.describe());
        AuditReport {
            filesystem: self.filesystem.clone(),
            kind: kind.to_owned(),
            target,
            delivered: queue.delivered,
            waiting: queue.lines.len() as u64,
            dropped: queue.dropped,
            problem: queue.problem.clone(),
        }
    }

    /// The oldest records, and whether the outbox is closed.
    fn batch(&self) -> (Vec<String>, bool) {
        let (queue, mut bytes) = (self.queue.lock(), 0);
        let fits = |line: &&String| {
            let before = bytes;
            bytes += line.len();
            before < BATCH_BYTES_MAX
        };
        (queue.lines.iter().take_while(fits).cloned().collect(), queue.is_closed)
    }

    /// Takes in the result of delivering the oldest `count` records.
    fn settle(&self, count: usize, problem: Option<String>) {
        let mut queue = self.queue.lock();
        match (&problem, &queue.problem) {
            (Some(problem), None) if !queue.is_closed => {
                let message = format!("the audit sink of {} takes no records: {problem}", self.filesystem);
                tracing::warn!("{message}");
                alerts::raise(SINK_DOWN, &self.filesystem, Severity::Warning, message);
            }
            (None, Some(_)) if !queue.is_closed => alerts::clear(SINK_DOWN, &self.filesystem),
            _ => {}
        }
        if problem.is_none() {
            let bytes: usize = queue.lines.drain(..count).map(|line| line.len()).sum();
            queue.bytes -= bytes;
            queue.delivered += count as u64;
            self.end_gap(&mut queue);
        }
        queue.problem = problem;
    }

    async fn deliver(self: Arc<Self>) {
        let mut connection = Connection::default();
        loop {
            let (lines, is_closed) = self.batch();
            let count = lines.len();
            if count == 0 {
                if is_closed {
                    return;
                }
                self.pushed.notified().await;
                sleep(GATHER).await;
                continue;
            }
            let problem = self.sink.send(&mut connection, lines).await.err();
            let has_failed = problem.is_some();
            self.settle(count, problem);
            if has_failed && is_closed {
                let lost = self.queue.lock().lines.len();
                return tracing::warn!(
                    filesystem = self.filesystem,
                    lost,
                    "a removed audit sink has not taken all records"
                );
            }
            if has_failed {
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_sink_that_is_down_loses_only_what_its_gap_record_counts() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("later/audit");
        let outbox = Outbox::open("f", Sink::File(file.display().to_string()), &Handle::current());
        for _ in 0..100 {
            outbox.push(marker(&"x".repeat(QUEUE_BYTES_MAX / 64)));
        }
        while outbox.report().problem.is_none() {
            sleep(GATHER).await;
        }
        std::fs::create_dir(file.parent().unwrap()).unwrap();
        outbox.drained().await;
        outbox.push(marker("after"));
        outbox.drained().await;
        let text = std::fs::read_to_string(file).unwrap();
        let records: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let [_start, kept @ .., gap, after] = &records[..] else { panic!("{} records", records.len()) };
        assert_eq!((kept.len(), &gap["dropped"], &after["operation"]), (64, &36.into(), &"after".into()));
        assert!(records.iter().zip(1..).all(|(record, sequence)| record["sequence"] == sequence));
    }
}
