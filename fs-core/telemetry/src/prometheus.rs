//! The Prometheus text of this process. Any crate may add to it with the macros of the `metrics` crate.

use crate::meter::{BYTES, DURATION, METERS};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use std::sync::OnceLock;

/// The upper bounds of the latency histograms, in seconds.
const BUCKETS: [f64; 14] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 30.0];

static RECORDER: OnceLock<Option<PrometheusHandle>> = OnceLock::new();

/// Starts recording metrics. The process must then call [`upkeep`] every few seconds.
pub fn record_metrics() {
    RECORDER.get_or_init(|| PrometheusBuilder::new().set_buckets(&BUCKETS).ok()?.install_recorder().ok());
    metrics::describe_histogram!(DURATION, "Time that this node took for an operation of a protocol.");
    metrics::describe_counter!(BYTES, "File data that clients read and wrote through this node.");
}

/// Sorts the recorded times into their buckets, which frees their memory.
pub fn upkeep() {
    RECORDER.get().into_iter().flatten().for_each(PrometheusHandle::run_upkeep);
}

/// Figures that are read at each scrape. They go into a recorder of their own, so that the series of a drive or an
/// alert that is gone disappears.
pub struct Scrape(());

impl Scrape {
    /// Adds a sample. A name that ends in `_total` is a counter, any other a gauge.
    pub fn add(&self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)], value: f64) {
        let labels: Vec<_> =
            labels.iter().map(|(key, value)| metrics::Label::new(*key, value.to_string())).collect();
        if name.ends_with("_total") {
            metrics::describe_counter!(name, help);
            metrics::counter!(name, labels).absolute(value as u64);
        } else {
            metrics::describe_gauge!(name, help);
            metrics::gauge!(name, labels).set(value);
        }
    }
}

/// The recorded metrics, followed by those that `read` adds.
pub fn render_metrics(read: impl FnOnce(&Scrape)) -> String {
    METERS.iter().for_each(|meter| meter.publish());
    let recorded = RECORDER.get().into_iter().flatten().map(PrometheusHandle::render).collect::<String>();
    let scraped = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&scraped, || read(&Scrape(())));
    recorded + &scraped.handle().render()
}
