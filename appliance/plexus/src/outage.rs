//! `plexus node maintenance` and `plexus explain failure`.

use crate::failure::Failure;
use crate::output::Output;
use crate::status::Lines;
use admin::{BeginMaintenance, Client, FailureImpact};
use clap::Args;

#[derive(Args, Debug)]
pub(crate) struct MaintenanceOptions {
    /// The node's id
    id: u32,
    /// For how long from now, such as 4h
    #[arg(long = "for", value_name = "DURATION", value_parser = crate::snapshot::duration, required_unless_present = "end")]
    seconds: Option<u64>,
    /// Begin the maintenance even if the node cannot be spared
    #[arg(long)]
    force: bool,
    /// End the maintenance now
    #[arg(long, conflicts_with_all = ["seconds", "force"])]
    end: bool,
}

pub(crate) async fn maintenance(
    options: MaintenanceOptions,
    client: &Client,
    out: &Output,
) -> Result<(), Failure> {
    let MaintenanceOptions { id, seconds, force, end } = options;
    let Some(seconds) = seconds.filter(|_| !end) else {
        let nodes = client.nodes().await?.nodes;
        let has_begun = nodes.iter().any(|node| node.id == id && node.maintenance_until.is_some());
        let state = if has_begun { "is no longer" } else { "is not" };
        client.node_maintenance_end(id).await?;
        return Ok(out.done(&format!("node {id} {state} in maintenance"))?);
    };
    let report = client.node_maintenance(id, &BeginMaintenance { seconds, force }).await?;
    Ok(out.report(&report, |report| {
        let until = crate::events::date(report.until);
        format!("{}node {id} is in maintenance, and is not replaced before {until}\n", impact(&report.impact))
    })?)
}

fn named(nodes: &[u32]) -> String {
    let ids: Vec<String> = nodes.iter().map(u32::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

pub(crate) fn impact(impact: &FailureImpact) -> String {
    let verdict = match impact.can_be_spared {
        true if impact.lost_stripes > 0 => "can be spared, but some files are unreadable already".to_owned(),
        true => "can be spared: all files stay readable and writable".to_owned(),
        false => format!("cannot be spared: {}", impact.reasons.join("; ")),
    };
    let mut lines = Lines(format!("{} {verdict}\n", named(&impact.nodes)));
    if impact.lost_stripes > 0 {
        lines.add("lost", format!("stripes: {}; `plexus fsck` names the files", impact.lost_stripes));
    }
    if !impact.also_absent.is_empty() {
        lines.add("absent", format!("{} too (down or in maintenance)", named(&impact.also_absent)));
    }
    if let Some((data, metadata)) = impact.data_failures_left.zip(impact.metadata_failures_left) {
        lines.add("survives", format!("further failures: {data} for data, {metadata} for metadata"));
    }
    if let Some(line) = crate::layout::data_line(impact.unreadable_bytes, &impact.bytes_by_failures_left) {
        lines.add("data", line);
    }
    match &impact.rebuild_obstacle {
        Some(why) => lines.add("rebuild", format!("cannot finish: {why}")),
        None => lines.add("rebuild", "possible on the other nodes"),
    }
    lines.0
}
