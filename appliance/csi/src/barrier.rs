//! Confirms that a changed export is in force on every NFS server. Design: docs/internals/csi.md.

use crate::api::Api;
use crate::records;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tonic::{Result, Status};

/// A node gives up on its heads process after 5 s and does not report that, so only a quicker reply counts.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);
/// A node of Plexus that is silent for this long counts as dead. It is longer than the default NFS lease.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// Since when a detachment has waited, by volume, machine and silent node.
static WAITS: Mutex<BTreeMap<(String, String, u64), Instant>> = Mutex::new(BTreeMap::new());

/// The nodes of Plexus that do not answer. A tenant may not list the nodes, but this report names them.
pub(crate) async fn silent_nodes(api: &Api) -> Result<Vec<u64>> {
    Ok(api.list("usage/busiest?seconds=1", "unreachable").await?.iter().filter_map(Value::as_u64).collect())
}

/// Fails with UNAVAILABLE while a server may still admit `machine`. `silent` is from before the export changed.
pub(crate) async fn confirm(api: &Api, volume: &str, machine: &str, mut silent: Vec<u64>) -> Result<()> {
    // This asks every heads process. One may answer before it installs the documents that came with the question.
    let route = format!("locks?path={}", records::FILESYSTEM);
    for _ in 0..2 {
        let begun = Instant::now();
        api.get(&route).await?;
        if begun.elapsed() >= REPLY_TIMEOUT {
            return Err(Status::unavailable(format!("an NFS server is slow, and may still serve {volume}")));
        }
    }
    silent.extend(silent_nodes(api).await?);
    let mut waits = WAITS.lock();
    silent.retain(|node| {
        let key = (volume.to_owned(), machine.to_owned(), *node);
        waits.entry(key).or_insert_with(Instant::now).elapsed() < SILENCE_MAX
    });
    if let Some(node) = silent.first() {
        return Err(Status::unavailable(format!(
            "node {node} of Plexus does not answer, and may still serve {volume}; it counts as dead after {} s",
            SILENCE_MAX.as_secs()
        )));
    }
    waits.retain(|key, _| key.0 != volume || key.1 != machine);
    Ok(())
}

/// Whether the detachment of `machine` waits for a silent node.
pub(crate) fn waits_for(volume: &str, machine: &str) -> bool {
    WAITS.lock().keys().any(|key| key.0 == volume && key.1 == machine)
}

/// Makes the detachments of a volume wait from the start, because its export admits their machines again.
pub(crate) fn reset(volume: &str) {
    WAITS.lock().retain(|key, _| key.0 != volume);
}
