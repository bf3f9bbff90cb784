//! Checks that all doors see one truth, with as many operations as told.

use clap::Args;
use harness::{CacheWorker, ClusterPlan, Coherence};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Runs plexusd with two FUSE mounts here and two NFS mounts in a guest, does random operations at all of them on the
/// same few files and names, and checks that one order explains what they have seen
#[derive(Args)]
pub(crate) struct Arguments {
    /// Of all workers together
    #[arg(long, default_value_t = 20_000)]
    operations: u64,
    /// Decides operations and faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Stop and kill the daemon, mounts, workers and the guest meanwhile
    #[arg(long)]
    faults: bool,
    /// Cut the power of the daemon's disk, too; needs root
    #[arg(long)]
    power_cuts: bool,
    /// Do not sync most of what is written at FUSE mounts, and kill none of them
    #[arg(long)]
    unsynced: bool,
    /// Workers at each FUSE mount
    #[arg(long, default_value_t = 1)]
    at_fuse: u32,
    /// Workers at each NFS mount
    #[arg(long, default_value_t = 2)]
    at_nfs: u32,
    /// Operations on the same files
    #[arg(long, default_value_t = 2000)]
    generation: u64,
    /// Also a worker on a cifs mount
    #[arg(long, conflicts_with = "fuse")]
    cifs: bool,
    /// Also a worker that reads over S3
    #[arg(long)]
    s3: bool,
    /// Only these workers in addition to the random operations, instead of all
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..)]
    workers: Option<Vec<CacheWorker>>,
    /// Only the FUSE mounts
    #[arg(long)]
    fuse: bool,
    /// The guest in QEMU, in place of 6.1 in User Mode Linux
    #[arg(long, conflicts_with = "fuse")]
    qemu: bool,
    /// Minor version of NFS, 1 or 2, at the mount with defaults; the other mount has the other
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=2))]
    minor: u32,
    /// A cluster of D+P nodes in network namespaces, of which at most P are killed, stopped or cut off; needs root
    #[arg(long, value_name = "D+P", value_parser = protection, conflicts_with_all = ["power_cuts", "operations", "flags"])]
    cluster: Option<(u8, u8)>,
    /// How long a run on a cluster lasts
    #[arg(long, default_value_t = 60, requires = "cluster")]
    seconds: u64,
    /// The size of each node's drive in a cluster, instead of 1G
    #[arg(long, requires = "cluster")]
    drive_size: Option<String>,
    /// Flags of plexusd
    #[arg(long, default_value = "--drive-size 4G", allow_hyphen_values = true)]
    flags: String,
    /// Keep what all workers say in this folder, which must not be there yet
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Do nothing but check what was kept in this folder
    #[arg(long)]
    weigh: Option<PathBuf>,
}

fn protection(text: &str) -> Result<(u8, u8), String> {
    let count = |text: &str| text.parse().ok().filter(|count| (1..=16).contains(count));
    let counts = text.split_once('+').and_then(|(data, parity)| count(data).zip(count(parity)));
    counts.ok_or_else(|| "expected D+P, each from 1 to 16".to_owned())
}

pub(crate) fn main(arguments: Arguments) -> ExitCode {
    let mut coherence = Coherence::plexus(arguments.seed, arguments.operations);
    coherence.faults = arguments.faults || arguments.power_cuts;
    coherence.power_cuts = arguments.power_cuts;
    coherence.options.flags = arguments.flags.split_whitespace().map(str::to_owned).collect();
    if let Some((data, parity)) = arguments.cluster {
        let duration = Duration::from_secs(arguments.seconds);
        coherence = Coherence::cluster(arguments.seed, ClusterPlan { data, parity, duration });
    }
    if let Some(size) = arguments.drive_size {
        coherence.options.configuration = format!("drive_size = {size:?}");
    }
    if let Some(workers) = arguments.workers {
        coherence.cache_workers = workers;
    }
    coherence.unsynced = arguments.unsynced;
    coherence.at_fuse = arguments.at_fuse;
    coherence.at_nfs = arguments.at_nfs;
    coherence.cifs = arguments.cifs;
    coherence.s3 = arguments.s3;
    coherence.generation = arguments.generation;
    coherence.minor = arguments.minor;
    if arguments.qemu {
        coherence.guest = Some(harness::Guest::qemu());
    }
    if arguments.fuse {
        coherence.guest = None;
    }
    coherence.kept = arguments.keep;
    let done = match &arguments.weigh {
        Some(folder) => Coherence::weigh(folder),
        None => coherence.run(),
    };
    match done {
        Ok(report) => {
            println!(
                "{} operations {:?} in {:.0} s, {} with unknown outcome, {} interrupted, {} histories undecided, clocks known to {:.2} ms, faults {:?}; \
                 one order explains them, found in {:.1} s",
                report.total(),
                report.operations,
                report.took.as_secs_f64(),
                report.unknown,
                report.interrupted,
                report.undecided,
                report.clock.as_secs_f64() * 1e3,
                report.faults,
                report.checked.as_secs_f64()
            );
            for (worker, checks) in &report.cache_checks {
                let total: u64 = checks.passed.values().sum();
                println!(
                    "{worker}: {total} checks {:?}, {} disturbed rounds",
                    checks.passed, checks.disturbed_rounds
                );
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("coherence: {error}");
            ExitCode::from(1)
        }
    }
}
