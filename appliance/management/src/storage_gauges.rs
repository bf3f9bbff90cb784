//! The metrics of the data's protection, the object tier, archives and replication. Reference: docs/reference/metrics.md.

use admin::{Archives, LayoutStatus, TierStatus};
use telemetry::Scrape;

/// The metrics of the data's protection, and of each node's share.
pub(crate) fn of_layout(scrape: &Scrape, layout: &LayoutStatus) {
    for (left, bytes) in layout.bytes_by_failures_left.iter().flatten().enumerate() {
        let (name, help) =
            ("plexus_data_bytes", "Data in stripes, by the further failures that they survive.");
        scrape.add(name, help, &[("failures_left", &left.to_string())], *bytes as f64);
    }
    for share in &layout.nodes {
        for (name, help, bytes) in [
            ("plexus_node_stored_bytes", "Chunks on the node's drives.", share.stored),
            ("plexus_node_rebuilt_bytes_total", "Chunks that the node has rebuilt.", share.rebuilt),
            ("plexus_node_moved_bytes_total", "Chunks that the node has copied between drives.", share.moved),
            ("plexus_node_reencoded_bytes_total", "Chunks that the node has re-encoded.", share.reencoded),
        ] {
            scrape.add(name, help, &[("node", &share.node.to_string())], bytes as f64);
        }
    }
}

/// The metrics of the object tier and its stores.
pub(crate) fn of_tier(scrape: &Scrape, status: &TierStatus) {
    for filesystem in &status.filesystems {
        let labels = [("filesystem", filesystem.filesystem.as_str())];
        scrape.add("plexus_tier_objects", "Objects in the tier.", &labels, filesystem.objects as f64);
        scrape.add("plexus_tier_bytes", "Bytes of these objects.", &labels, filesystem.object_bytes as f64);
        scrape.add("plexus_tier_live_bytes", "Live stripes in them.", &labels, filesystem.live_bytes as f64);
    }
    for store in &status.stores {
        let (labels, is_up) = ([("store", store.name.as_str())], store.problem.is_none());
        scrape.add("plexus_object_store_up", "Whether the last request succeeded.", &labels, is_up.into());
    }
    for (name, help, value) in [
        ("plexus_tier_uploaded_bytes_total", "Bytes moved to the tier.", status.uploaded_bytes),
        ("plexus_tier_downloaded_bytes_total", "Bytes read from the tier.", status.downloaded_bytes),
        ("plexus_tier_deleted_objects_total", "Objects reclaimed.", status.deleted_objects),
        ("plexus_tier_damaged_objects", "Objects that are missing or damaged.", status.damaged.len() as u64),
    ] {
        scrape.add(name, help, &[], value as f64);
    }
}

/// The metrics of sources and replicas.
pub(crate) fn of_replications(scrape: &Scrape, all: &admin::Replications) {
    for report in &all.replications {
        let source = report.source.as_ref();
        let labels = [
            ("filesystem", report.filesystem.as_str()),
            ("role", if source.is_some() { "source" } else { "replica" }),
        ];
        for (name, help, value) in [
            ("plexus_replication_lag_seconds", "Age of the replica's newest snapshot.", report.lag_seconds),
            (
                "plexus_replication_sent_bytes_total",
                "Bytes sent to the replica.",
                source.map(|it| it.sent_bytes),
            ),
            (
                "plexus_replication_failing",
                "Whether the last attempt failed.",
                source.map(|it| u64::from(it.error.is_some())),
            ),
        ] {
            value.into_iter().for_each(|value| scrape.add(name, help, &labels, value as f64));
        }
    }
}

/// The metrics of archives.
pub(crate) fn of_archives(scrape: &Scrape, all: &Archives) {
    for archive in &all.archives {
        let (labels, snapshots) = ([("filesystem", archive.filesystem.as_str())], &archive.snapshots);
        scrape.add("plexus_archive_snapshots", "Snapshots in the archive.", &labels, snapshots.len() as f64);
        if let Some(missing) = archive.missing_bytes {
            let help = "Bytes that the restore of a served filesystem has yet to fetch.";
            scrape.add("plexus_archive_restore_missing_bytes", help, &labels, missing as f64);
        }
        if let Some(newest) = snapshots.iter().map(|it| it.created).max() {
            let help = "When the newest snapshot in the archive was taken.";
            scrape.add("plexus_archive_newest_snapshot_timestamp_seconds", help, &labels, newest as f64);
        }
    }
}
