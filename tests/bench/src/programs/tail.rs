//! How much longer than the mean the slowest operations of 4 KiB take, one at a time, while what they write is folded and everything is scrubbed;
//! and what a synced write costs the drives. Nothing is left out: the file system below, measured in the same way, shows how quiet the machine is.

use crate::disk;
use clap::Parser;
use harness::{Daemon, DaemonOptions, Mount};
use rustix::fs::OFlags;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

type Failed = Box<dyn std::error::Error + Send + Sync>;

const PAGE: usize = 4096;
/// Of a thousand operations, so many are no slower than the tail.
const TAIL: usize = 995;
/// Everything is read again within two minutes, so that scrub is at work all the time.
const CONFIGURATION: &str = "scrub.period = 120";

#[derive(Parser)]
#[command(about = "The tail of reads and of synced writes of 4 KiB, beside that of the file system below")]
struct Arguments {
    /// Seconds of writes, and of the reads that follow at once
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// MiB of the file
    #[arg(long, default_value_t = 512)]
    file: u64,
    /// Six drives with 4+2
    #[arg(long)]
    six: bool,
    /// Where, and not in the folder for temporary files
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// As direct I/O wants it.
#[repr(align(4096))]
struct Page([u8; PAGE]);

/// What operations have taken, in order.
struct Times(Vec<Duration>);

impl Times {
    /// Does `step` at pages all over the file until the time is up, at least once.
    fn of(arguments: &Arguments, mut step: impl FnMut(u64) -> io::Result<()>) -> io::Result<Times> {
        let pages = (arguments.file << 20) / PAGE as u64;
        let (end, mut all) = (Instant::now() + Duration::from_secs(arguments.seconds), Vec::new());
        while all.is_empty() || Instant::now() < end {
            let begun = Instant::now();
            step(crate::scattered(all.len() as u64, pages) * PAGE as u64)?;
            all.push(begun.elapsed());
        }
        all.sort_unstable();
        Ok(Times(all))
    }

    /// Cells of the table: how many, mean and tail in microseconds, tail over mean.
    fn cells(&self) -> String {
        let count = self.0.len();
        let mean = self.0.iter().sum::<Duration>().as_secs_f64() * 1e6 / count as f64;
        let tail = self.0[(count * TAIL).div_ceil(1000) - 1].as_secs_f64() * 1e6;
        format!("{count} | {mean:.0} | {tail:.0} | {:.2}", tail / mean)
    }
}

/// Two rows of the table, of a file that is made at `path`, and is kept on the disk under `disk`.
fn measure(arguments: &Arguments, title: &str, path: &Path, disk: &Path) -> Result<(), Failed> {
    let (mut whole, mebibyte) = (File::create_new(path)?, vec![1; 1 << 20]);
    (0..arguments.file).try_for_each(|_| whole.write_all(&mebibyte))?;
    whole.sync_all()?;
    let flags = i32::try_from((OFlags::DIRECT | OFlags::DSYNC).bits())?;
    let file = File::options().read(true).write(true).custom_flags(flags).open(path)?;
    let mut page = Box::new(Page([2; PAGE]));
    let before = disk::written_under(disk)?;
    let writes = Times::of(arguments, |at| file.write_all_at(&page.0, at))?;
    let reads = Times::of(arguments, |at| file.read_exact_at(&mut page.0, at))?;
    // With what was folded while it was read.
    let cost = (disk::written_under(disk)? - before) as f64 / (writes.0.len() * PAGE) as f64;
    println!("| {title} | synced writes | {} | {cost:.2} |", writes.cells());
    println!("| {title} | reads | {} | |", reads.cells());
    Ok(std::fs::remove_file(path)?)
}

/// Runs the program with the arguments of this process.
///
/// # Errors
/// If the measurement fails.
pub fn main() -> Result<(), Failed> {
    let arguments = Arguments::parse();
    let folder = tempfile::tempdir_in(arguments.folder.clone().unwrap_or_else(std::env::temp_dir))?;
    let folder = folder.path();
    println!("| system | what | operations | mean, us | 99.5 %, us | over mean | bytes to drives for each |");
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    measure(&arguments, "below", &folder.join("file"), folder)?;
    let flags = crate::drive_flags(arguments.six, 12 * arguments.file);
    let options =
        DaemonOptions { flags, configuration: CONFIGURATION.to_owned(), ..DaemonOptions::default() };
    let daemon = Daemon::start(folder, &options)?;
    let mount = Mount::new(&daemon, &folder.join("mount"))?;
    measure(&arguments, "Plexus", &mount.at.join("file"), folder)?;
    let done = daemon.status()?.background;
    println!("\n{} MiB were folded, {} scrubbed", done.folded.bytes >> 20, done.scrubbed.bytes >> 20);
    Ok(mount.unmount()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_is_the_slowest_but_for_five_of_a_thousand() {
        let times = |slow| {
            let took = |at| Duration::from_micros(if at < 1000 - slow { 100 } else { 10_100 });
            Times((0..1000).map(took).collect()).cells()
        };
        assert_eq!(times(5), "1000 | 150 | 100 | 0.67");
        assert_eq!(times(10), "1000 | 200 | 10100 | 50.50");
    }
}
