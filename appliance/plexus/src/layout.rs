//! `plexus drive add`, `drive remove`, `protection` and `upgrade`, and their lines in `status`.

use crate::arguments::with_home;
use crate::failure::Failure;
use crate::output::Output;
use crate::text::{bytes, table};
use admin::{
    AddDrive, Client, Drive, DriveState, LayoutStatus, LayoutWork, NodeReport, SetProtection, UpgradeStatus,
    WorkKind,
};
use clap::Subcommand;
use control::topology::domains::zone_of;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a command waits for the figures of a warning. It goes on without them.
const FORECAST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Subcommand, Debug)]
pub(crate) enum ResizeCommand {
    /// Add a drive to this node; it takes its share of the data in the background
    Add {
        /// An empty directory, on a disk of its own; that of a draining drive cancels its removal
        #[arg(value_name = "DIR")]
        path: PathBuf,
        /// Its size, such as 4T [default: 90 % of the free space if DIR is a mount point, else the node's drive size]
        #[arg(long, value_name = "SIZE", value_parser = size)]
        size: Option<u64>,
    },
    /// Move a drive's data to the other drives in the background, then erase it
    Remove {
        /// The drive's number
        id: u32,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum ProtectionCommand {
    /// Change the protection; existing data are re-encoded in the background
    Set {
        /// Data and parity chunks per stripe, such as 4+2; D cannot be lowered later
        #[arg(value_name = "D+P")]
        protection: String,
        /// Confirm a change to less parity
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum UpgradeCommand {
    /// Show the cluster version in use and each node's release
    Status,
    /// Switch to the newest cluster version; older releases cannot open the data afterwards
    Finish,
}

pub(crate) fn size(text: &str) -> Result<u64, &'static str> {
    text.parse::<config::Size>().map(|size| size.0).map_err(|()| "write a size such as 500G or 4T")
}

pub(crate) async fn resize(command: ResizeCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        ResizeCommand::Add { path, size } => {
            let path = std::path::absolute(with_home(path))?.into_os_string().into_string();
            let path = path.map_err(|_| io::Error::other("the path is not UTF-8"))?;
            out.report(&client.drive_add(&AddDrive { path, size }).await?, |drive| {
                format!(
                    "drive {} of {} is in service; `plexus status` shows it being filled\n",
                    drive.id,
                    bytes(drive.size)
                )
            })?;
        }
        ResizeCommand::Remove { id } => {
            client.drive_remove(id).await?;
            out.done(&format!(
                "drive {id} is being removed; keep it attached while `plexus drive list` shows it"
            ))?;
        }
    }
    Ok(())
}

/// A warning if a drive is on the data directory's file system while others are not, as when no disk is mounted for it.
pub(crate) async fn unmounted_hint(client: &Client, id: u32) -> Option<String> {
    let drives = client.drives().await.ok()?.drives;
    let device = |path: &Path| std::fs::metadata(path).ok().map(|metadata| metadata.dev());
    let path = Path::new(&drives.iter().find(|drive| drive.id == id)?.path);
    let data = device(path.parent()?)?;
    let others_have_disks =
        drives.iter().filter_map(|drive| device(Path::new(&drive.path))).any(|it| it != data);
    (device(path)? == data && others_have_disks).then(|| {
        format!(
            "no disk is mounted at {}, so drive {id} is on the data directory's file system; to correct that, \
             run `plexus drive fail {id}`, mount the disk and replace the drive again",
            path.display()
        )
    })
}

/// The drives that take chunks, by zone and by failure domain. `nodes` is empty on a single node.
fn by_domain<'a>(
    drives: impl Iterator<Item = &'a Drive>,
    nodes: &'a [NodeReport],
) -> BTreeMap<(Option<&'a str>, String), Vec<u64>> {
    let mut sizes = BTreeMap::<_, Vec<u64>>::new();
    for drive in drives.filter(|drive| !matches!(drive.state, DriveState::Failed | DriveState::Draining)) {
        let label = nodes.iter().find(|node| Some(node.id) == drive.node).and_then(|it| it.domain.as_deref());
        let domain = match (label.filter(|label| !label.ends_with('/')), drive.node) {
            (Some(rack), _) => rack.to_owned(),
            (None, Some(node)) => format!("node {node}"),
            (None, None) => format!("drive {}", drive.id),
        };
        sizes.entry((zone_of(label), domain)).or_default().push(drive.size);
    }
    sizes
}

async fn drives_and_nodes(client: &Client) -> Option<(Vec<Drive>, Vec<NodeReport>)> {
    let drives = client.drives().await.ok()?.drives;
    let is_cluster = drives.iter().any(|drive| drive.node.is_some());
    let nodes = if is_cluster { client.nodes().await.ok()?.nodes } else { Vec::new() };
    Some((drives, nodes))
}

/// A warning if the other drives cannot hold all data without those that are `leaving`. Print it only if the daemon
/// accepts the command, so that a refusal stays one line.
pub(crate) async fn partial_rebuild_warning(
    client: &Client,
    leaving: impl Fn(&Drive) -> bool,
) -> Option<&'static str> {
    let fits = Box::pin(async {
        let (drives, nodes) = drives_and_nodes(client).await?;
        if !drives.iter().any(&leaving) {
            return None;
        }
        let status = client.status().await.ok()?;
        let protection = status.layout?.protection.parse::<config::Protection>().ok()?;
        let stored = status.capacity.live? + status.capacity.missing.unwrap_or(0);
        let staying = drives.iter().filter(|drive| !leaving(drive) && drive.state != DriveState::Missing);
        let sizes = by_domain(staying, &nodes);
        let width = u64::from(protection.data + protection.parity);
        Some(control::topology::repair::can_hold(sizes.into_values(), stored, width))
    });
    let is_partial = tokio::time::timeout(FORECAST_TIMEOUT, fits).await == Ok(Some(false));
    is_partial.then_some(
        "the other drives cannot take all its data; the rebuild restores what fits besides the reserve for clients, \
         and then waits for more space or another drive",
    )
}

/// Whether any one zone may fail under `protection`. `zones` has the zone of each failure domain.
fn survives_zone(zones: &[Option<&str>], protection: config::Protection) -> bool {
    let chunks_in = |zone: &Option<&str>| {
        zones.iter().filter(|other| *other == zone).count().min(usize::from(protection.parity))
    };
    let chunks: usize = BTreeSet::from_iter(zones).into_iter().map(chunks_in).sum();
    !zones.contains(&None) && chunks >= usize::from(protection.data + protection.parity)
}

/// Whether any one zone may fail under `old`, but not under `new`.
async fn ends_zone_tolerance(client: &Client, old: config::Protection, new: config::Protection) -> bool {
    let (drives, nodes) = drives_and_nodes(client).await.unwrap_or_default();
    let zones = Vec::from_iter(by_domain(drives.iter(), &nodes).into_keys().map(|(zone, _)| zone));
    survives_zone(&zones, old) && !survives_zone(&zones, new)
}

pub(crate) async fn protection(
    command: ProtectionCommand,
    client: &Client,
    out: &Output,
) -> Result<(), Failure> {
    let ProtectionCommand::Set { protection, yes } = command;
    let parse = |text: &str| text.parse::<config::Protection>().ok();
    let mut warning = None;
    if !yes
        && let Some(LayoutStatus { protection: current, .. }) = client.status().await?.layout
        && let Some((new, old)) = parse(&protection).zip(parse(&current))
    {
        let loses_zone = Box::pin(ends_zone_tolerance(client, old, new)).await;
        if new.parity < old.parity {
            let zone = if loses_zone { " and no failure of a zone" } else { "" };
            let why = format!(
                "{protection} survives fewer failures than {current}{zone}, and D cannot be lowered again: confirm with --yes"
            );
            return Err(io::Error::other(why).into());
        }
        warning = loses_zone.then(|| {
            format!(
                "{protection} does not survive the failure of a zone, unlike {current}; add zones or parity"
            )
        });
    }
    let request = SetProtection { protection };
    client.protection_set(&request).await?;
    if let Some(warning) = warning {
        eprintln!("plexus: warning: {warning}");
    }
    Ok(out.done(&format!(
        "new data get {}; `plexus status` shows the rest being re-encoded",
        request.protection
    ))?)
}

pub(crate) async fn upgrade(command: UpgradeCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    let status = match command {
        UpgradeCommand::Status => client.upgrade_status().await?,
        UpgradeCommand::Finish => client.upgrade_finish().await?,
    };
    Ok(out.report(&status, upgrade_text)?)
}

fn upgrade_text(status: &UpgradeStatus) -> String {
    let row = |node: &admin::NodeRelease| {
        let unknown = if node.up { "older" } else { "down" };
        let version = node.newest_version.map_or("-".to_owned(), |version| version.to_string());
        [node.id.to_string(), node.release.clone().unwrap_or(unknown.to_owned()), version]
    };
    let next = match status.version < status.newest_version {
        true => format!(
            "`plexus upgrade finish` switches to {} and ends the chance to roll back",
            status.newest_version
        ),
        false => "all features of this release are on".to_owned(),
    };
    let nodes = table(["NODE", "RELEASE", "SUPPORTS"], &status.nodes.iter().map(row).collect::<Vec<_>>());
    format!("cluster version {}; {next}\n{nodes}", status.version)
}

/// How many bytes survive how many more failures; `None` without data.
pub(crate) fn data_line(unreadable: u64, by_failures_left: &[u64]) -> Option<String> {
    let amounts = by_failures_left.iter().enumerate().filter(|(_, amount)| **amount > 0);
    let failures = |left: usize| if left == 1 { "1 failure".to_owned() } else { format!("{left} failures") };
    let unreadable = (unreadable > 0).then(|| format!("{} unreadable", bytes(unreadable)));
    let parts = amounts.map(|(left, amount)| format!("{} with {} left", bytes(*amount), failures(left)));
    unreadable.into_iter().chain(parts).reduce(|all, next| format!("{all}, {next}"))
}

/// The lines for `status`, each with its label.
pub(crate) fn status_lines(layout: &LayoutStatus) -> Vec<(&'static str, String)> {
    let mut lines = vec![("protection", layout.protection.clone())];
    let amounts = layout.bytes_by_failures_left.as_deref().unwrap_or_default();
    lines.extend(data_line(layout.unreadable_bytes.unwrap_or(0), amounts).map(|line| ("data", line)));
    if let Some(line) = layout.work.as_ref().and_then(work_line) {
        lines.push(line);
        let done = layout.nodes.iter().map(|it| (it.node, it.rebuilt + it.moved + it.reencoded));
        let done =
            done.filter(|(_, amount)| *amount > 0).map(|(node, amount)| format!("{node}: {}", bytes(amount)));
        lines.extend(done.reduce(|all, next| format!("{all}, {next}")).map(|all| ("by node", all)));
    }
    lines
}

fn work_line(work: &LayoutWork) -> Option<(&'static str, String)> {
    let label = match work.kind {
        WorkKind::Planning if work.waiting.is_none() => return None,
        WorkKind::Planning | WorkKind::Rebalance => "moving",
        WorkKind::Rebuild => "rebuilding",
        WorkKind::Reencode => "encoding",
        WorkKind::Remove => "draining",
    };
    let amounts = format!("{} left, {} done", bytes(work.left), bytes(work.done));
    let text = match (&work.waiting, work.seconds_left) {
        (Some(why), _) if work.left == 0 => format!("waiting: {why}"),
        (Some(why), _) => format!("{amounts}; waiting: {why}"),
        (None, Some(seconds @ ..120)) => format!("{amounts}; about {seconds} s remain"),
        (None, Some(seconds @ ..7200)) => format!("{amounts}; about {} min remain", seconds / 60),
        (None, Some(seconds)) => format!("{amounts}; about {} h remain", seconds / 3600),
        (None, None) => amounts,
    };
    Some((label, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wider_stripe_can_end_the_tolerance_of_a_zone() {
        let zones = ["a", "a", "b", "b", "c", "c"].map(Some);
        let survives =
            |zones: &[Option<&str>], data, parity| survives_zone(zones, config::Protection { data, parity });
        assert!(survives(&zones, 2, 1) && survives(&zones, 4, 2));
        assert!(!survives(&zones, 4, 1));
        assert!(!survives(&[Some("a"), Some("b"), None], 2, 1));
    }
}
