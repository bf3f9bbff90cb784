//! The last hour of this node's load, in memory, and its sum over the nodes.
//!
//! Intervals end on multiples of [`INTERVAL_SECONDS`] of the cluster's clock, so the samples of all nodes line up.

use super::State;
use crate::heads_metrics::{Totals, totals};
use admin::{Load, LoadSample, OperationLoad, Performance};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use telemetry::METERS;

pub(super) const SECONDS_DEFAULT: u32 = 300;
pub(super) const SECONDS_MAX: u32 = 3600;
const INTERVAL_SECONDS: u32 = 2;
const INTERVAL_US: i64 = INTERVAL_SECONDS as i64 * 1_000_000;

/// The samples, oldest first, and the operations of the newest.
#[derive(Default)]
pub(super) struct History(Mutex<(VecDeque<LoadSample>, Vec<OperationLoad>)>);

impl History {
    pub(super) fn recent(&self, seconds: u32) -> Performance {
        let history = self.0.lock();
        let (samples, operations) = &*history;
        let skipped = samples.len().saturating_sub(seconds.div_ceil(INTERVAL_SECONDS) as usize);
        Performance {
            interval_seconds: INTERVAL_SECONDS,
            samples: samples.iter().skip(skipped).cloned().collect(),
            operations: operations.clone(),
            unreachable: Vec::new(),
        }
    }

    fn push(&self, sample: LoadSample, operations: Vec<OperationLoad>) {
        let mut history = self.0.lock();
        // The clock may have been set back.
        history.0.retain(|old| old.time < sample.time && sample.time - old.time < i64::from(SECONDS_MAX));
        history.0.push_back(sample);
        history.1 = operations;
    }
}

/// Samples the meters until the task is aborted.
pub(super) async fn run(state: Arc<State>) {
    let read = || (Instant::now(), METERS.map(totals));
    let mut before = read();
    loop {
        let now_us = state.now_us();
        // At least a quarter of an interval ahead, so that an early wake-up does not repeat an interval.
        let end_us = (now_us + INTERVAL_US / 4).div_euclid(INTERVAL_US) * INTERVAL_US + INTERVAL_US;
        tokio::time::sleep(Duration::from_micros(end_us.abs_diff(now_us))).await;
        let after = read();
        let seconds = (after.0 - before.0).as_secs_f64();
        let (mut protocols, mut operations) = (BTreeMap::new(), Vec::new());
        for (meter, (before, after)) in METERS.iter().zip(before.1.iter().zip(&after.1)) {
            let (load, each) = difference(meter.protocol, before, after, seconds);
            protocols.insert(meter.protocol.to_owned(), load);
            operations.extend(each);
        }
        let sample = LoadSample { time: end_us / 1_000_000, protocols };
        state.activity.collect(sample.time - 1);
        state.load_history.push(&sample, seconds).await;
        state.history.push(sample, operations);
        before = after;
        drop(tokio::task::spawn_blocking(telemetry::upkeep).await);
    }
}

fn difference(protocol: &str, before: &Totals, after: &Totals, seconds: f64) -> (Load, Vec<OperationLoad>) {
    let mut load = Load {
        read_bytes_per_second: after.read_bytes.saturating_sub(before.read_bytes) as f64 / seconds,
        write_bytes_per_second: after.written_bytes.saturating_sub(before.written_bytes) as f64 / seconds,
        ..Load::default()
    };
    let (old, mut operations) = (&before.operations, Vec::new());
    for (name, &(count, nanoseconds)) in &after.operations {
        let (old_count, old_nanoseconds) = old.get(name).copied().unwrap_or_default();
        if count > old_count {
            let count = (count - old_count) as f64;
            let operations_per_second = count / seconds;
            let latency_ms = nanoseconds.saturating_sub(old_nanoseconds) as f64 / 1e6 / count;
            add(&mut load, &Load { operations_per_second, latency_ms: Some(latency_ms), ..Load::default() });
            let (protocol, operation) = (protocol.to_owned(), name.to_owned());
            operations.push(OperationLoad { protocol, operation, operations_per_second, latency_ms });
        }
    }
    (load, operations)
}

/// Adds the rates, and weights the latencies by them.
fn add(sum: &mut Load, other: &Load) {
    let busy = |load: &Load| load.latency_ms.unwrap_or(0.0) * load.operations_per_second;
    let operations = sum.operations_per_second + other.operations_per_second;
    sum.latency_ms = (operations > 0.0).then(|| (busy(sum) + busy(other)) / operations);
    sum.operations_per_second = operations;
    sum.read_bytes_per_second += other.read_bytes_per_second;
    sum.write_bytes_per_second += other.write_bytes_per_second;
}

/// The sum of all nodes.
pub(super) fn merge(own: Performance, mut nodes: Vec<Performance>) -> Performance {
    nodes.push(own);
    let ends = || nodes.iter().filter_map(|node| Some(node.samples.last()?.time));
    let newest = ends().max().unwrap_or(0);
    // A node may be just about to take the newest sample, which would show as a dip.
    let is_partial = ends().any(|end| end == newest - i64::from(INTERVAL_SECONDS));
    let length = nodes.iter().map(|node| node.samples.len()).max().unwrap_or(0);
    let mut samples = BTreeMap::<i64, BTreeMap<String, Load>>::new();
    let mut operations = BTreeMap::<(String, String), Load>::new();
    for node in nodes {
        for LoadSample { time, protocols } in
            node.samples.into_iter().filter(|it| !is_partial || it.time < newest)
        {
            let sums = samples.entry(time).or_default();
            protocols.into_iter().for_each(|(name, load)| add(sums.entry(name).or_default(), &load));
        }
        for OperationLoad { protocol, operation, operations_per_second, latency_ms } in node.operations {
            let load = Load { operations_per_second, latency_ms: Some(latency_ms), ..Load::default() };
            add(operations.entry((protocol, operation)).or_default(), &load);
        }
    }
    let report = |((protocol, operation), load): ((String, String), Load)| OperationLoad {
        protocol,
        operation,
        operations_per_second: load.operations_per_second,
        latency_ms: load.latency_ms.unwrap_or(0.0),
    };
    let mut operations: Vec<_> = operations.into_iter().map(report).collect();
    operations.sort_by(|a, b| b.operations_per_second.total_cmp(&a.operations_per_second));
    let skipped = samples.len().saturating_sub(length);
    let samples = samples.into_iter().skip(skipped).map(|(time, protocols)| LoadSample { time, protocols });
    Performance {
        interval_seconds: INTERVAL_SECONDS,
        samples: samples.collect(),
        operations,
        unreachable: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_add_up_over_nodes_and_latency_is_weighted() {
        let node = |count: u64, milliseconds: u64, times: &[i64]| {
            let operations = [("read".to_owned(), (count, count * milliseconds * 1_000_000))].into();
            let after = Totals { read_bytes: 100, written_bytes: 0, operations };
            let (load, operations) = difference("nfs", &Totals::default(), &after, 2.0);
            let history = History::default();
            for time in times {
                history.push(
                    LoadSample { time: *time, protocols: [("nfs".into(), load)].into() },
                    operations.clone(),
                );
            }
            history.recent(10)
        };
        let sum = merge(node(6, 1, &[10, 12]), vec![node(2, 5, &[10])]);
        let load = Load {
            operations_per_second: 4.0,
            read_bytes_per_second: 100.0,
            write_bytes_per_second: 0.0,
            latency_ms: Some(2.0),
        };
        assert_eq!(sum.samples, [LoadSample { time: 10, protocols: [("nfs".into(), load)].into() }]);
        assert_eq!((sum.operations.len(), sum.operations[0].latency_ms), (1, 2.0));
    }
}
