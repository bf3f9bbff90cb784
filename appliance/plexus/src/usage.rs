//! `plexus usage` and `plexus du`: who uses the space and the load.

use crate::events::date;
use crate::failure::Failure;
use crate::output::Output;
use crate::snapshot::duration;
use crate::status::Lines;
use crate::text::{bytes, table};
use admin::{
    BusiestReport, BusyEntry, Client, DirectorySize, DirectorySizes, Growth, Load, LoadSample, Performance,
    ScanSpace, SpaceReport,
};
use clap::Subcommand;
use std::io;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The history is summed into about this many rows.
const HISTORY_ROWS: usize = 32;

#[derive(Subcommand, Debug)]
pub(crate) enum UsageCommand {
    /// Measure a filesystem or directory, and show its largest directories and owners
    Space {
        /// FILESYSTEM or FILESYSTEM/DIRECTORY
        #[arg(default_value = "default")]
        path: String,
        /// List directories down to this depth
        #[arg(long, value_name = "N", default_value_t = 2)]
        depth: usize,
        /// The number of directories, and of owners
        #[arg(long, short = 'n', value_name = "N", default_value_t = 20)]
        limit: usize,
        /// Show the last measurement, if there is one
        #[arg(long)]
        cached: bool,
    },
    /// Show how fast the space fills, and when it will be full
    Growth,
    /// Show the busiest clients, users and paths
    Busiest {
        /// The period, up to 1d
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
        last: u64,
    },
    /// Show the past load of all protocols together
    History {
        /// The period, up to 31d
        #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = duration)]
        last: u64,
    },
}

pub(crate) async fn run(command: UsageCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    let seconds = |last: u64| Some(u32::try_from(last).unwrap_or(u32::MAX));
    match command {
        UsageCommand::Space { path, depth, limit, cached } => {
            let mut report = client.space(&path).await?;
            if !cached || report.measured.is_none() {
                report = measure(&path, client).await?;
            }
            report.directories.retain(|it| it.path.split('/').count() <= depth);
            report.directories.truncate(limit);
            report.owners.truncate(limit);
            out.report(&report, space)?;
        }
        UsageCommand::Growth => out.report(&client.growth().await?, growth)?,
        UsageCommand::Busiest { last } => out.report(&client.busiest(seconds(last)).await?, busiest)?,
        UsageCommand::History { last } => out.report(&client.performance(seconds(last)).await?, history)?,
    }
    Ok(())
}

async fn measure(path: &str, client: &Client) -> Result<SpaceReport, Failure> {
    client.space_scan(&ScanSpace { path: path.to_owned() }).await?;
    let progress = crate::progress::spinner("measuring");
    loop {
        let report = client.space(path).await?;
        if let Some(entries) = report.scanning {
            progress.set_message(format!("measuring: {entries} files"));
            tokio::time::sleep(POLL_INTERVAL).await;
        } else if report.error.is_none() && report.measured.is_some() {
            return Ok(report);
        } else {
            let why = report.error.as_deref().unwrap_or("a restart or fail-over ended the scan; try again");
            return Err(io::Error::other(format!("cannot measure {path}: {why}")).into());
        }
    }
}

fn space(report: &SpaceReport) -> String {
    let row = |size: u64, files: u64, name: String| {
        let share = format!("{:.0} %", size as f64 * 100.0 / report.bytes.max(1) as f64);
        [bytes(size), share, files.to_string(), name]
    };
    let directories: Vec<_> =
        report.directories.iter().map(|it| row(it.bytes, it.files, it.path.clone())).collect();
    let owners = report.owners.iter();
    let owners: Vec<_> = owners
        .map(|it| row(it.bytes, it.files, it.name.clone().unwrap_or_else(|| it.uid.to_string())))
        .collect();
    let mut lines = Lines::default();
    lines.add("total", format!("{} in {} files and directories", bytes(report.bytes), report.files));
    lines.add("measured", report.measured.map(date).unwrap_or_default());
    if report.skipped > 0 {
        lines.add("skipped", format!("directories that are nested too deeply: {}", report.skipped));
    }
    let directories = table(["SIZE", "SHARE", "FILES", "DIRECTORY"], &directories);
    format!("{}\n{directories}\n{}", lines.0, table(["SIZE", "SHARE", "FILES", "OWNER"], &owners))
}

pub(crate) fn sizes(report: &DirectorySizes) -> String {
    let row = |it: &DirectorySize| {
        let name =
            if it.uncounted > 0 { format!("{} (still being counted)", it.name) } else { it.name.clone() };
        [bytes(it.used), bytes(it.bytes), it.files.to_string(), it.directories.to_string(), name]
    };
    let rows: Vec<_> = [&report.total].into_iter().chain(&report.subdirectories).map(row).collect();
    let more = if report.truncated {
        "further subdirectories are not listed; the total includes them\n"
    } else {
        ""
    };
    table(["USED", "LENGTH", "FILES", "DIRECTORIES", "NAME"], &rows) + more
}

fn growth(report: &Growth) -> String {
    let signed = |rate: i64| format!("{}{}", if rate < 0 { "-" } else { "+" }, bytes(rate.unsigned_abs()));
    let of_capacity = report.capacity.map(|it| format!(" of {}", bytes(it))).unwrap_or_default();
    let mut lines = Lines::default();
    lines.add("used", format!("{}{of_capacity}", bytes(report.used)));
    match report.bytes_per_day {
        Some(rate) => lines.add("growth", format!("{} a day", signed(rate))),
        None => lines.add("growth", "not known before there is a day of history"),
    }
    if report.capacity.is_some() && report.bytes_per_day.is_some() {
        let day =
            report.full_at.map_or("not within ten years".to_owned(), |time| format!("on {:.10}", date(time)));
        lines.add("full", format!("{day}, at this rate"));
    }
    let rows = report.filesystems.iter();
    let rows: Vec<_> = rows
        .map(|it| [it.name.clone(), bytes(it.used), it.bytes_per_day.map_or("-".to_owned(), signed)])
        .collect();
    format!("{}\n{}", lines.0, table(["FILESYSTEM", "USED", "PER DAY"], &rows))
}

fn without(unreachable: &[u32]) -> String {
    unreachable.iter().map(|node| format!("node {node} does not answer, and is not included\n")).collect()
}

fn busiest(report: &BusiestReport) -> String {
    let row = |it: &BusyEntry| {
        let details = [it.protocols.join(", "), it.logins.join(", ")].join(" as ");
        let details = details.trim_end_matches(" as ");
        let name = if details.is_empty() { it.name.clone() } else { format!("{} ({details})", it.name) };
        [it.operations.to_string(), bytes(it.read_bytes), bytes(it.written_bytes), name]
    };
    let tables =
        [("CLIENT", &report.clients), ("USER", &report.users), ("PATH", &report.paths)].map(|(what, all)| {
            table(["REQUESTS", "READ", "WRITTEN", what], &all.iter().map(row).collect::<Vec<_>>())
        });
    format!("since {}\n{}\n{}", date(report.since), without(&report.unreachable), tables.join("\n"))
}

fn history(report: &Performance) -> String {
    let row = |samples: &[LoadSample]| {
        let mean = |pick: fn(&Load) -> f64| {
            samples.iter().flat_map(|it| it.protocols.values()).map(pick).sum::<f64>() / samples.len() as f64
        };
        [
            samples.last().map(|it| date(it.time)).unwrap_or_default(),
            format!("{:.1}", mean(|it| it.operations_per_second)),
            format!("{}/s", bytes(mean(|it| it.read_bytes_per_second) as u64)),
            format!("{}/s", bytes(mean(|it| it.write_bytes_per_second) as u64)),
        ]
    };
    let rows: Vec<_> =
        report.samples.chunks(report.samples.len().div_ceil(HISTORY_ROWS).max(1)).map(row).collect();
    without(&report.unreachable) + &table(["UNTIL", "OPS/S", "READ", "WRITE"], &rows)
}

/// The lines of `plexus status` about drives that share a device. An older daemon reports none.
pub(crate) async fn shared_devices(client: &Client) -> String {
    let (mut lines, reply) =
        (Lines::default(), tokio::time::timeout(Duration::from_secs(1), client.shared_devices()).await);
    for group in reply.ok().and_then(Result::ok).map(|it| it.groups).unwrap_or_default() {
        let drives = group.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
        lines.add("devices", format!("drives {drives} share one device and would fail together"));
    }
    lines.0
}
