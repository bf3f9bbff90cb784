//! The metrics that are read at each scrape. Reference: docs/reference/metrics.md.

use super::{Front, storage_gauges};
use admin::{Drive, DriveHealth, DriveState, Health, Severity, Status};
use node::cluster_node::ClusterNode;
use std::time::Duration;
use telemetry::Scrape;

/// Below Prometheus's default timeout, so that a node without an owner still reports its own figures.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn render(Front { state, daemon }: &Front) -> String {
    let read = async {
        tokio::try_join!(daemon.status(), daemon.drives(), daemon.drive_health(), daemon.filesystems())
    };
    let storage = tokio::time::timeout(STORAGE_TIMEOUT, read).await.ok().and_then(Result::ok);
    let quotas = match storage {
        Some(_) => tokio::time::timeout(STORAGE_TIMEOUT, daemon.all_quotas()).await.ok().and_then(Result::ok),
        None => None,
    };
    let imports = match storage {
        Some(_) => tokio::time::timeout(STORAGE_TIMEOUT, daemon.imports()).await.ok().and_then(Result::ok),
        None => None,
    };
    let tier = match storage {
        Some(_) => {
            tokio::time::timeout(STORAGE_TIMEOUT, daemon.tier_status()).await.ok().and_then(Result::ok)
        }
        None => None,
    };
    let archives = match storage {
        Some(_) => tokio::time::timeout(STORAGE_TIMEOUT, daemon.archives()).await.ok().and_then(Result::ok),
        None => None,
    };
    let replications = match storage {
        Some(_) => {
            tokio::time::timeout(STORAGE_TIMEOUT, daemon.replications()).await.ok().and_then(Result::ok)
        }
        None => None,
    };
    let own = telemetry::render_metrics(|scrape| {
        of_authentication(scrape);
        for (name, help, count) in frontend::metrics::samples() {
            scrape.add(name, help, &[], count as f64);
        }
        scrape.add("plexus_build_info", "The release.", &[("version", env!("CARGO_PKG_VERSION"))], 1.0);
        scrape.add(
            "plexus_storage_up",
            "Whether the state of the storage could be read.",
            &[],
            storage.is_some().into(),
        );
        for alert in super::monitor::active(state) {
            let severity = if alert.severity == Severity::Critical { "critical" } else { "warning" };
            let labels =
                [("kind", alert.kind.as_str()), ("subject", alert.subject.as_str()), ("severity", severity)];
            scrape.add("plexus_alert", "An active alert.", &labels, 1.0);
            if alert.silence.is_some() {
                scrape.add("plexus_alert_silenced", "An active alert that is silenced.", &labels, 1.0);
            }
        }
        if let Some(node) = state.node() {
            for (name, help, labels, value) in direct::metrics::samples() {
                scrape.add(name, help, &labels, value as f64);
            }
            of_node(scrape, node);
            fabric::rdma_usage().iter().for_each(|usage| of_rdma(scrape, usage));
        }
        let Some((status, drives, health, filesystems)) = &storage else { return };
        of_status(scrape, status);
        quotas.iter().for_each(|quotas| super::quota_gauges::add(scrape, quotas));
        imports.iter().for_each(|imports| super::import_gauges::add(scrape, imports));
        tier.iter().for_each(|tier| storage_gauges::of_tier(scrape, tier));
        super::tenants::gauges(scrape, state, &filesystems.filesystems);
        for drive in &drives.drives {
            of_drive(scrape, drive, health.drives.iter().find(|health| health.id == drive.id));
        }
        replications.iter().for_each(|all| storage_gauges::of_replications(scrape, all));
        archives.iter().for_each(|archives| storage_gauges::of_archives(scrape, archives));
        for filesystem in &filesystems.filesystems {
            let labels = [("filesystem", filesystem.name.as_str())];
            filesystem.encoding.iter().for_each(|encoding| of_encoding(scrape, &labels, encoding));
            for (name, help, value) in [
                ("plexus_filesystem_used_bytes", "File data, before protection.", filesystem.used),
                ("plexus_filesystem_inodes", "Files and directories.", filesystem.inodes),
                ("plexus_filesystem_snapshots", "Snapshots.", Some(filesystem.snapshots)),
                (
                    "plexus_filesystem_newest_snapshot_timestamp_seconds",
                    "When the newest snapshot was taken.",
                    filesystem.newest_snapshot.map(i64::unsigned_abs),
                ),
            ] {
                value.into_iter().for_each(|value| scrape.add(name, help, &labels, value as f64));
            }
        }
    });
    crate::heads_metrics::add_to(own)
}

pub(crate) fn of_authentication(scrape: &Scrape) {
    for (result, tickets) in [("accepted", &kerberos::ACCEPTED), ("refused", &kerberos::REFUSED)] {
        let (name, help) = ("plexus_kerberos_tickets_total", "Kerberos tickets that clients presented.");
        scrape.add(name, help, &[("result", result)], tickets.get() as f64);
    }
    for (result, count) in directory::lookups() {
        let (name, help) = ("plexus_directory_lookups_total", "Lookups of directory users and groups.");
        scrape.add(name, help, &[("result", result)], count as f64);
    }
}

fn of_rdma(scrape: &Scrape, usage: &fabric::RdmaUsage) {
    for (name, help, value) in [
        ("plexus_rdma_listening", "Whether the cluster port accepts RDMA.", u64::from(usage.is_listening)),
        ("plexus_rdma_connections", "Open RDMA connections.", usage.connections),
        ("plexus_rdma_fallbacks_total", "Connections that this node had to leave on TCP.", usage.fallbacks),
    ] {
        scrape.add(name, help, &[], value as f64);
    }
    for (direction, bytes) in [("sent", usage.sent_bytes), ("received", usage.received_bytes)] {
        scrape.add(
            "plexus_rdma_bytes_total",
            "Traffic over RDMA.",
            &[("direction", direction)],
            bytes as f64,
        );
    }
}

fn of_encoding(scrape: &Scrape, labels: &[(&'static str, &str)], it: &admin::EncodingReport) {
    for (name, help, value) in [
        ("plexus_filesystem_plain_bytes", "Data in stripes, before compression.", it.plain_bytes),
        ("plexus_filesystem_compressed_bytes", "Data in stripes, after compression.", it.stored_bytes),
        ("plexus_filesystem_encrypted", "Whether it is encrypted.", it.encrypted.into()),
        ("plexus_filesystem_locked", "Whether it waits for its key.", it.locked.is_some().into()),
        (
            "plexus_filesystem_unencrypted_bytes",
            "Older data still to encrypt.",
            it.unencrypted_bytes.unwrap_or(0),
        ),
    ] {
        scrape.add(name, help, labels, value as f64);
    }
}

fn of_status(scrape: &Scrape, status: &Status) {
    let Status { capacity, background, integrity, failures_left, data_cache, .. } = status;
    for (state, health) in
        [("healthy", Health::Healthy), ("degraded", Health::Degraded), ("lost", Health::Lost)]
    {
        scrape.add(
            "plexus_health",
            "1 for the current health.",
            &[("state", state)],
            (status.health == health).into(),
        );
    }
    for (of, left) in [("data", failures_left.data), ("metadata", failures_left.metadata)] {
        scrape.add(
            "plexus_failures_survivable",
            "Failure domains that may still fail.",
            &[("of", of)],
            left.into(),
        );
    }
    status.layout.iter().for_each(|layout| storage_gauges::of_layout(scrape, layout));
    let scrubbed_since = background.scrubbed.since.and_then(|since| u64::try_from(since).ok());
    for (name, help, value) in [
        ("plexus_uptime_seconds", "Time since the daemon started.", Some(status.uptime_seconds)),
        ("plexus_capacity_raw_bytes", "Size of all drives.", Some(capacity.total)),
        ("plexus_capacity_raw_used_bytes", "Used space of all drives, with parity.", Some(capacity.used)),
        ("plexus_capacity_usable_bytes", "Space for file data, net of parity.", capacity.usable),
        ("plexus_capacity_available_bytes", "Usable space that is free.", capacity.available),
        ("plexus_capacity_garbage_bytes", "Space that is about to be freed.", capacity.garbage),
        (
            "plexus_metadata_available_bytes",
            "Space for metadata on the fullest drive.",
            capacity.metadata_left,
        ),
        ("plexus_rebuild_remaining_bytes", "Chunks still to rebuild.", background.rebuilt.left),
        ("plexus_rebuild_bytes_total", "Chunks rebuilt.", Some(background.rebuilt.bytes)),
        ("plexus_scrub_bytes_total", "Chunks verified by the scrubber.", Some(background.scrubbed.bytes)),
        (
            "plexus_scrub_complete_timestamp_seconds",
            "All older data has been verified since.",
            scrubbed_since,
        ),
        ("plexus_stripes_lost", "Stripes with too few chunks.", Some(background.scrubbed.lost)),
        ("plexus_damage_found_total", "Damaged chunks and metadata replicas found.", Some(integrity.found)),
        (
            "plexus_damage_repaired_total",
            "Damaged chunks and metadata replicas repaired.",
            Some(integrity.repaired),
        ),
        ("plexus_cache_hit_bytes_total", "File data read from the cache.", Some(data_cache.found)),
        ("plexus_cache_miss_bytes_total", "File data read from drives.", Some(data_cache.missed)),
    ] {
        value.into_iter().for_each(|value| scrape.add(name, help, &[], value as f64));
    }
}

fn of_drive(scrape: &Scrape, drive: &Drive, health: Option<&DriveHealth>) {
    let (id, node) = (drive.id.to_string(), drive.node.unwrap_or(1).to_string());
    let is_up = !matches!(drive.state, DriveState::Failed | DriveState::Missing);
    for (name, help, value) in [
        ("plexus_drive_up", "Whether the drive is in service.", Some(f64::from(is_up))),
        ("plexus_drive_size_bytes", "Size of the drive.", Some(drive.size as f64)),
        ("plexus_drive_used_bytes", "Used space of the drive.", Some(drive.used as f64)),
        ("plexus_drive_errors_total", "I/O errors.", health.map(|it| it.errors as f64)),
        (
            "plexus_drive_damaged_chunks_total",
            "Chunks found damaged.",
            health.map(|it| it.damaged_chunks as f64),
        ),
        (
            "plexus_drive_latency_seconds",
            "Moving average of reads and writes.",
            health.and_then(|it| Some(it.latency_ms? / 1e3)),
        ),
    ] {
        value.into_iter().for_each(|value| scrape.add(name, help, &[("drive", &id), ("node", &node)], value));
    }
}

fn of_node(scrape: &Scrape, node: &ClusterNode) {
    let (topology, reports, owner) = (node.topology(), node.reports(), node.owner());
    let (mut voters, mut working, shards) = (0, 0, node.shards_by_node());
    for id in topology.members().map(|member| member.id) {
        let is_up = reports.contains_key(&id);
        scrape.add(
            "plexus_node_up",
            "Whether the node answers this one.",
            &[("node", &id.to_string())],
            is_up.into(),
        );
        let owned = shards.get(&id).copied().unwrap_or(0);
        scrape.add(
            "plexus_node_shards",
            "Metadata shards that the node owns.",
            &[("node", &id.to_string())],
            owned.into(),
        );
        if topology.has_voter(id) {
            voters += 1;
            working += u64::from(reports.get(&id).is_some_and(|report| report.failed_voter.is_none()));
        }
    }
    for (group, (owner, serves)) in node.group_owners().into_iter().enumerate() {
        scrape.add(
            "plexus_shard_group_owner",
            "The node that serves the shard group; 0 if this node reaches none.",
            &[("group", &group.to_string())],
            if serves { owner.into() } else { 0.0 },
        );
    }
    let epoch = reports.values().map(|report| report.owner_epoch).max().unwrap_or(0);
    for (name, help, value) in [
        ("plexus_raft_voters", "Voters of the metadata shards.", voters),
        ("plexus_raft_voters_up", "Voters that answer this node and work.", working),
        ("plexus_raft_has_leader", "Whether this node sees an owner.", owner.is_some().into()),
        ("plexus_raft_is_leader", "Whether this node is the owner.", (owner == Some(node.id())).into()),
        ("plexus_raft_leader_epoch", "Grows with each change of owner; 0 without one.", epoch),
    ] {
        scrape.add(name, help, &[], value as f64);
    }
}
