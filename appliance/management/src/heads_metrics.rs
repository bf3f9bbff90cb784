//! Adds the measurements of a separate heads process to those of its node.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use settings::tenants::Tenants;
use std::collections::BTreeMap;
use telemetry::Meter;

/// A reading of one protocol's meter.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
    /// The count and the nanoseconds of each operation.
    pub(crate) operations: BTreeMap<String, (u64, u64)>,
}

/// The Prometheus text of the process, and its totals by protocol.
type Reading = (String, BTreeMap<String, Totals>);

static LATEST: Mutex<Reading> = Mutex::new((String::new(), BTreeMap::new()));

/// In the heads process: what it has measured since its start.
pub fn read(tenants: &Tenants) -> String {
    let text = telemetry::render_metrics(|scrape| {
        crate::gauges::of_authentication(scrape);
        tenants.all().iter().for_each(|tenant| crate::tenants::counters(scrape, tenant));
    });
    let reading: Reading =
        (text, telemetry::METERS.map(|meter| (meter.protocol.to_owned(), totals(meter))).into());
    serde_json::to_string(&reading).unwrap_or_default()
}

/// On the node: takes a result of [`read`].
pub fn accept(reading: &str) {
    if let Ok(reading) = serde_json::from_str::<Reading>(reading) {
        *LATEST.lock() = reading;
    }
}

/// The sum of both processes. It falls when the heads process restarts.
pub(crate) fn totals(meter: &'static Meter) -> Totals {
    let own = meter.totals();
    let mut sum = LATEST.lock().1.get(meter.protocol).cloned().unwrap_or_default();
    sum.read_bytes = sum.read_bytes.saturating_add(own.read_bytes);
    sum.written_bytes = sum.written_bytes.saturating_add(own.written_bytes);
    for (name, count, nanoseconds) in own.operations {
        let both = sum.operations.entry(name.to_owned()).or_default();
        *both = (both.0.saturating_add(count), both.1.wrapping_add(nanoseconds));
    }
    sum
}

/// Adds the samples of the heads process to the node's Prometheus text.
pub(crate) fn add_to(own: String) -> String {
    let heads = LATEST.lock().0.clone();
    if heads.is_empty() { own } else { merge([own.as_str(), heads.as_str()]) }
}

/// Sums the series that both texts have. An empty line ends each family.
fn merge(texts: [&str; 2]) -> String {
    let mut families = BTreeMap::<&str, Vec<(&str, Option<f64>)>>::new();
    let mut places = BTreeMap::<(&str, &str), usize>::new();
    for family in texts.into_iter().flat_map(|text| text.split("\n\n")) {
        let Some(kind) = family.lines().find(|line| line.starts_with("# TYPE")) else { continue };
        let lines = families.entry(kind).or_default();
        for line in family.lines() {
            let sample = line.rsplit_once(' ').filter(|_| !line.starts_with('#'));
            let (series, value) =
                sample.map_or((line, None), |(series, value)| (series, value.parse::<f64>().ok()));
            let at = *places.entry((kind, series)).or_insert(lines.len());
            match lines.get_mut(at) {
                Some((_, sum)) => *sum = sum.zip(value).map(|(one, other)| one + other),
                None => lines.push((series, value)),
            }
        }
    }
    let mut text = String::new();
    for lines in families.into_values() {
        for (series, value) in lines {
            text.push_str(series);
            text.extend(value.map(|value| format!(" {value}")));
            text.push('\n');
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_family_and_series_occurs_once() {
        let node = "# TYPE a counter\na{x=\"1 2\"} 1\n\n# TYPE b gauge\nb 0.5\n\n";
        let heads = "# TYPE a counter\na{x=\"3\"} 4\na{x=\"1 2\"} 2\n\n";
        let both = "# TYPE a counter\na{x=\"1 2\"} 3\na{x=\"3\"} 4\n\n# TYPE b gauge\nb 0.5\n\n";
        assert_eq!(super::merge([node, heads]), both);
    }
}
