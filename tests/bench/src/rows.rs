//! What is measured: each row's work, and how it is done with programs that everybody has.

use crate::agent::Done;
use crate::client::Client;
use crate::names::{NameWork, NamesDone};
use crate::tree::Tree;
use crate::{BenchError, dbench, dlio};
use clap::ValueEnum;
use serde::Deserialize;
use std::path::Path;

/// Where a guest has the archive of the tree.
pub const GUEST_ARCHIVE: &str = "/tmp/tree.tar";

const MIB: u64 = 1 << 20;
const SMALL: u64 = 4096;
const SAMPLE_BYTES: u64 = 100 << 10;
const WORKERS: u32 = 8;
/// The processes that share the large directory.
const LARGE_PROCESSES: u32 = 4;
/// Stat, rename and unlink take one in so many files of the large directory, which therefore stays large.
const LARGE_STEP: u64 = 20;
/// With fewer files in the large directory, a process would have none to work on.
pub const LARGE_FILES_MIN: u64 = LARGE_PROCESSES as u64 * LARGE_STEP;
/// With less, what each of six disks has beside its chunks is too little for log, map and headroom.
const SPACE_MIN: u64 = 1536 * MIB;

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Row {
    /// One process, 1 MiB at a time, fsync at the end and in the time.
    SequentialWrite,
    /// Another, 4 KiB at a time, fsync at the end and in the time.
    SmallWrite,
    /// The first file, 1 MiB at a time, nothing of it in any memory.
    ColdRead,
    /// 4 KiB anywhere in the same file, 16 at once, O_DIRECT, cold at the start.
    RandomRead,
    /// 4 KiB anywhere in a file that is there, fsync after each.
    SyncedWrite,
    /// The same with O_SYNC and O_DIRECT, 16 at once, as a database or a virtual machine writes.
    DeepSyncedWrite,
    /// Workers read a directory of 100 KiB files in shuffled order, cold.
    ShuffledRead,
    /// The same into a pipe; then a checkpoint is written and synced.
    Training,
    /// Work on names, in so many processes.
    Names(NameWork, u32),
    /// tar -x of a tree.
    Untar,
    /// rm -rf of it.
    Remove,
    /// One cold epoch of DLIO's ResNet-50 workload.
    Dlio,
    /// The office load of dbench.
    Dbench,
    /// Work on names in one large directory.
    Large(NameWork),
}

/// Rows that need no files of other rows, and so can be run alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Group {
    /// Reads and writes
    Data,
    /// Create, stat, list, rename and unlink
    Files,
    /// Mkdir and rmdir
    Directories,
    /// Untar and rm -rf
    Tree,
    /// DLIO, of MLPerf Storage
    Dlio,
    /// The office load of dbench
    Dbench,
    /// The large directory
    Large,
}

/// The rows that share a geometric mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Reads and writes.
    Data,
    /// Operations on names and trees.
    Metadata,
}

impl Class {
    /// Its name in tables.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Class::Data => "data",
            Class::Metadata => "metadata",
        }
    }
}

/// How much of everything.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Bytes of the file that is written and read.
    pub sequential_bytes: u64,
    /// Bytes of the file that is written to in 4 KiB, and synced each time.
    pub synced_bytes: u64,
    /// Bytes of the file that is written in 4 KiB, and synced at its end.
    pub small_bytes: u64,
    /// How long the 4 KiB rows go on.
    pub seconds: u64,
    /// Files of one process alone.
    pub files_alone: u64,
    /// Files of each of four processes.
    pub files_each: u64,
    /// How long stat and list are repeated.
    pub repeat_seconds: f64,
    /// Files of the tree.
    pub tree_files: u64,
    /// Files that the training row reads. Its checkpoint is a quarter of their size.
    pub samples: u64,
    /// Files of the large directory.
    pub large_files: u64,
    /// Samples that DLIO reads, a multiple of its batch of 400.
    pub dlio_samples: u64,
    /// How long dbench is measured. It reports no rate for a single second.
    pub dbench_seconds: u64,
}

impl Load {
    /// For numbers that are published.
    pub const FULL: Load = Load {
        sequential_bytes: 512 * MIB,
        synced_bytes: 64 * MIB,
        small_bytes: 128 * MIB,
        seconds: 5,
        files_alone: 1000,
        files_each: 500,
        repeat_seconds: 1.0,
        tree_files: 1000,
        samples: 2000,
        large_files: 100_000,
        dlio_samples: 3200,
        dbench_seconds: 10,
    };
    /// For the pass that counts: what an operation costs does not need many of them.
    pub const COUNTED: Load = Load {
        sequential_bytes: 256 * MIB,
        synced_bytes: 16 * MIB,
        small_bytes: 64 * MIB,
        seconds: 2,
        files_alone: 500,
        files_each: 250,
        repeat_seconds: 0.5,
        samples: 1000,
        large_files: 10_000,
        ..Load::FULL
    };
    /// For a look whether all of it works.
    pub const QUICK: Load = Load {
        sequential_bytes: 64 * MIB,
        synced_bytes: 8 * MIB,
        small_bytes: 16 * MIB,
        seconds: 1,
        files_alone: 200,
        files_each: 50,
        repeat_seconds: 0.2,
        tree_files: 200,
        samples: 200,
        large_files: 800,
        dlio_samples: 800,
        dbench_seconds: 3,
    };

    /// Bytes that a system must hold for all of it, with room for what it does not clean at once.
    #[must_use]
    pub fn space(&self) -> u64 {
        let data = 3 * self.sequential_bytes + 2 * self.synced_bytes + 2 * self.small_bytes;
        let data = data + 2 * self.samples * SAMPLE_BYTES + dlio::bytes(self.dlio_samples) + dbench::BYTES;
        (data + self.tree_files * (64 << 10) + (512 << 20)).max(SPACE_MIN)
    }

    fn files(&self, processes: u32) -> u64 {
        if processes == 1 { self.files_alone } else { self.files_each }
    }
}

/// What a row did.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Work {
    /// Operations, in the row's unit.
    pub operations: f64,
    /// In how many seconds.
    pub seconds: f64,
    /// Bytes that the user wrote, where it is about those.
    pub user_bytes: Option<u64>,
}

impl Row {
    /// All, in the order in which they must run: each leaves what later ones need.
    #[must_use]
    pub fn all() -> Vec<Row> {
        use NameWork::{Create, List, Mkdir, Rename, Restat, Rmdir, Stat, Unlink};
        let mut rows =
            vec![Row::SequentialWrite, Row::SmallWrite, Row::ColdRead, Row::RandomRead, Row::SyncedWrite];
        rows.extend([Row::DeepSyncedWrite, Row::ShuffledRead, Row::Training]);
        for processes in [1, 4] {
            let works = [Create, Stat, Restat, List, Rename, Unlink, Mkdir, Rmdir];
            rows.extend(works.map(|work| Row::Names(work, processes)));
        }
        rows.extend([Row::Untar, Row::Remove, Row::Dlio, Row::Dbench]);
        // These are last, because the files that they leave would slow down other rows.
        rows.extend([Create, List, Stat, Rename, Unlink].map(Row::Large));
        rows
    }

    /// The group that selects it on the command line.
    #[must_use]
    pub fn group(self) -> Group {
        match self {
            Row::Names(NameWork::Mkdir | NameWork::Rmdir, _) => Group::Directories,
            Row::Names(..) => Group::Files,
            Row::Untar | Row::Remove => Group::Tree,
            Row::Large(_) => Group::Large,
            Row::Dlio => Group::Dlio,
            Row::Dbench => Group::Dbench,
            _ => Group::Data,
        }
    }

    /// Whether the cost of an operation is known. DLIO and dbench also work outside the time that they report.
    #[must_use]
    pub fn has_costs(self) -> bool {
        !matches!(self, Row::Dlio | Row::Dbench)
    }

    /// Its head.
    #[must_use]
    pub fn title(self) -> String {
        match self {
            Row::SequentialWrite => "write, 1 MiB sequential, fsync at the end".into(),
            Row::SmallWrite => "write, 4 KiB sequential, fsync at the end".into(),
            Row::ColdRead => "read, 1 MiB sequential, cold".into(),
            Row::RandomRead => "read, 4 KiB random, 16 deep".into(),
            Row::SyncedWrite => "write, 4 KiB random, each with fsync".into(),
            Row::DeepSyncedWrite => "write, 4 KiB random, O_SYNC, 16 deep".into(),
            Row::ShuffledRead => format!("read, shuffled 100 KiB files, {WORKERS} workers, cold"),
            Row::Training => {
                format!("training: {WORKERS} workers read shuffled 100 KiB files, then a checkpoint")
            }
            Row::Names(work, processes) => {
                let work = match work {
                    NameWork::Stat => "stat, after a remount",
                    NameWork::Restat => "stat, again",
                    _ => work.word(),
                };
                if processes == 1 { work.into() } else { format!("{work}, {processes} processes") }
            }
            Row::Untar => "untar".into(),
            Row::Remove => "rm -rf".into(),
            Row::Dlio => "DLIO, ResNet-50, cold".into(),
            Row::Dbench => format!("dbench, {} clients", dbench::CLIENTS),
            Row::Large(NameWork::List) => "large directory: list, after a remount".into(),
            Row::Large(work) => format!("large directory: {}", Row::Names(work, LARGE_PROCESSES).title()),
        }
    }

    /// What is counted in a second.
    #[must_use]
    pub fn unit(self) -> &'static str {
        match self {
            Row::SequentialWrite | Row::ColdRead => "MiB",
            Row::SmallWrite | Row::RandomRead | Row::SyncedWrite | Row::DeepSyncedWrite => "ops",
            Row::Names(NameWork::List, _) | Row::Large(NameWork::List) | Row::Untar | Row::Remove => {
                "entries"
            }
            Row::Names(NameWork::Mkdir | NameWork::Rmdir, _) => "directories",
            Row::Dlio => "samples",
            Row::Dbench => "MB",
            Row::Names(..) | Row::Large(_) | Row::ShuffledRead | Row::Training => "files",
        }
    }

    /// The mean that it counts for.
    #[must_use]
    pub fn class(self) -> Option<Class> {
        match self {
            // The kernel's cache answers these.
            Row::Names(NameWork::Restat | NameWork::List, _) => None,
            // These are whole applications.
            Row::Dlio | Row::Dbench => None,
            // The means leave out all listings.
            Row::Large(NameWork::List) => None,
            Row::Names(..) | Row::Large(_) | Row::Untar | Row::Remove => Some(Class::Metadata),
            _ => Some(Class::Data),
        }
    }

    /// Runs it with the `command` of library.py.
    ///
    /// # Errors
    /// When that fails, or has no such row.
    pub fn run_with_library(
        self,
        client: &mut Client,
        command: &[String],
        load: &Load,
    ) -> Result<Work, BenchError> {
        let (work, count) = match self {
            Row::SequentialWrite => ("write", load.sequential_bytes.to_string()),
            Row::ColdRead => ("read", load.sequential_bytes.to_string()),
            Row::ShuffledRead => ("shuffled", WORKERS.to_string()),
            _ => return Err(BenchError::Program { program: command.join(" "), what: "no such row".into() }),
        };
        let words: Vec<&str> = command.iter().map(String::as_str).chain([work, count.as_str()]).collect();
        let user_bytes = (self == Row::SequentialWrite).then_some(load.sequential_bytes);
        reported_work(client.must(&words)?, user_bytes)
    }

    /// Whether everything is mounted anew, and all caches are dropped, before it.
    #[must_use]
    pub fn is_cold(self) -> bool {
        matches!(
            self,
            Row::ColdRead
                | Row::RandomRead
                | Row::ShuffledRead
                | Row::Training
                | Row::Dlio
                | Row::Names(NameWork::Stat, _)
                | Row::Large(NameWork::List | NameWork::Stat)
        )
    }

    /// Makes what it needs, below `root`, where `client` is. Not measured.
    ///
    /// # Errors
    /// When that cannot be made.
    pub fn prepare(self, client: &mut Client, root: &Path, load: &Load) -> Result<(), BenchError> {
        match self {
            Row::SyncedWrite => {
                let file = path(root, "synced");
                let size = load.synced_bytes.to_string();
                let options = ["--rw=write", "--bs=1M", "--end_fsync=1"];
                fio(client, &file, &size, &options).map(drop)
            }
            Row::ShuffledRead => {
                let bytes = load.samples * SAMPLE_BYTES;
                let script = format!(
                    "mkdir samples && head -c {bytes} /dev/urandom | split -a 5 -b {SAMPLE_BYTES} - samples/ && \
                     sync samples/*"
                );
                shell(client, root, &script).map(drop)
            }
            Row::Untar => client.must(&["mkdir", "-p", &path(root, "untar")]).map(drop),
            Row::Dlio => dlio::generate(client, root, load.dlio_samples),
            Row::Dbench => dbench::prepare(client),
            _ => Ok(()),
        }
    }

    /// Does it, below `root`, where `client` is.
    ///
    /// # Errors
    /// When a program fails or says what is not understood.
    pub fn run(self, client: &mut Client, root: &Path, load: &Load, tree: &Tree) -> Result<Work, BenchError> {
        let (big, time) = (path(root, "sequential"), format!("--runtime={}", load.seconds));
        let big_size = load.sequential_bytes.to_string();
        match self {
            Row::SequentialWrite => {
                let done = fio(client, &big, &big_size, &["--rw=write", "--bs=1M", "--end_fsync=1"])?;
                done.write.work(MIB, true)
            }
            Row::SmallWrite => {
                let (file, size) = (path(root, "small"), load.small_bytes.to_string());
                fio(client, &file, &size, &["--rw=write", "--bs=4k", "--end_fsync=1"])?
                    .write
                    .work(SMALL, true)
            }
            Row::ColdRead => fio(client, &big, &big_size, &["--rw=read", "--bs=1M"])?.read.work(MIB, false),
            Row::RandomRead => {
                let deep = ["--rw=randread", "--bs=4k", "--ioengine=libaio", "--iodepth=16", "--direct=1"];
                let options = [&deep[..], &["--time_based", &time]].concat();
                fio(client, &big, &big_size, &options)?.read.work(SMALL, false)
            }
            Row::SyncedWrite => {
                let (file, size) = (path(root, "synced"), load.synced_bytes.to_string());
                let options = ["--rw=randwrite", "--bs=4k", "--fsync=1", "--time_based", &time];
                fio(client, &file, &size, &options)?.write.work(SMALL, true)
            }
            Row::DeepSyncedWrite => {
                let (file, size) = (path(root, "synced"), load.synced_bytes.to_string());
                let deep = ["--rw=randwrite", "--bs=4k", "--ioengine=libaio", "--iodepth=16", "--direct=1"];
                let options = [&deep[..], &["--sync=1", "--time_based", &time]].concat();
                fio(client, &file, &size, &options)?.write.work(SMALL, true)
            }
            Row::ShuffledRead => {
                let done = shell(client, root, &format!("{} >/dev/null", read_samples(load)))?;
                Ok(Work { operations: load.samples as f64, seconds: done.seconds, user_bytes: None })
            }
            Row::Training => train(client, root, load),
            Row::Dlio => dlio::train(client, root, load.dlio_samples),
            Row::Dbench => dbench::run(client, root, load.dbench_seconds),
            Row::Names(work, processes) => {
                let (directory, seconds) =
                    (path(root, &format!("names-{processes}")), load.repeat_seconds.to_string());
                names(client, work, &directory, processes, load.files(processes), &["--seconds", &seconds])
            }
            Row::Large(work) => {
                let each = load.large_files / u64::from(LARGE_PROCESSES);
                let (processes, files, step) = match work {
                    NameWork::Create => (LARGE_PROCESSES, each, 1),
                    NameWork::List => (1, each * u64::from(LARGE_PROCESSES), 1),
                    _ => (LARGE_PROCESSES, each / LARGE_STEP, LARGE_STEP),
                };
                let options = ["--seconds", "0", "--shared", &step.to_string()];
                names(client, work, &path(root, "large"), processes, files, &options)
            }
            Row::Untar => {
                let archive = if client.is_guest() { Path::new(GUEST_ARCHIVE) } else { &tree.archive };
                let archive = archive.to_string_lossy();
                let done = client.must(&["tar", "-xf", &archive, "-C", &path(root, "untar")])?;
                Ok(tree_work(&done, tree, Some(tree.bytes)))
            }
            Row::Remove => {
                let done = client.must(&["rm", "-rf", &path(root, "untar/tree")])?;
                Ok(tree_work(&done, tree, None))
            }
        }
    }
}

fn path(root: &Path, name: &str) -> String {
    root.join(name).to_string_lossy().into_owned()
}

fn shell(client: &mut Client, directory: &Path, script: &str) -> Result<Done, BenchError> {
    client.must(&["sh", "-c", &format!("cd \"$0\" && {script}"), &directory.to_string_lossy()])
}

/// The command that prints all samples.
fn read_samples(load: &Load) -> String {
    let each = load.samples.div_ceil(WORKERS.into());
    format!("find samples -type f | shuf | xargs -P {WORKERS} -n {each} cat")
}

/// One epoch. The checkpoint is random, so that it cannot be compressed.
fn train(client: &mut Client, root: &Path, load: &Load) -> Result<Work, BenchError> {
    let bytes = load.samples * SAMPLE_BYTES;
    let read = read_samples(load);
    let script = format!(
        "{read} | wc -c && \
         dd if=/dev/urandom of=checkpoint bs=1M count={} iflag=fullblock,count_bytes conv=fsync status=none",
        bytes / 4
    );
    let done = shell(client, root, &script)?;
    if done.out.trim().parse() != Ok(bytes) {
        return Err(BenchError::Unreadable { what: "the bytes of all samples", text: done.out });
    }
    Ok(Work { operations: load.samples as f64, seconds: done.seconds, user_bytes: None })
}

fn tree_work(done: &Done, tree: &Tree, user_bytes: Option<u64>) -> Work {
    Work { operations: tree.entries as f64, seconds: done.seconds, user_bytes }
}

fn names(
    client: &mut Client,
    work: NameWork,
    directory: &str,
    processes: u32,
    files: u64,
    options: &[&str],
) -> Result<Work, BenchError> {
    let agent = client.agent()?.to_string_lossy().into_owned();
    let (files, processes) = (files.to_string(), processes.to_string());
    let head =
        [agent.as_str(), "names", work.word(), directory, "--files", &files, "--processes", &processes];
    reported_work(client.must(&[&head[..], options].concat())?, None)
}

/// The work of a program that times itself.
fn reported_work(done: Done, user_bytes: Option<u64>) -> Result<Work, BenchError> {
    let done: NamesDone = serde_json::from_str(&done.out)
        .map_err(|_| BenchError::Unreadable { what: "operations and seconds", text: done.out })?;
    Ok(Work { operations: done.operations as f64, seconds: done.seconds, user_bytes })
}

/// What we read of fio's JSON.
#[derive(Debug, Deserialize)]
struct Fio {
    jobs: Vec<FioJob>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct FioJob {
    error: i32,
    read: FioSide,
    write: FioSide,
}

/// Milliseconds, bytes.
#[derive(Clone, Copy, Debug, Deserialize)]
struct FioSide {
    io_bytes: u64,
    runtime: u64,
}

impl FioSide {
    fn work(self, unit: u64, writes: bool) -> Result<Work, BenchError> {
        if self.runtime == 0 || self.io_bytes == 0 {
            return Err(BenchError::Unreadable { what: "what fio did", text: format!("{self:?}") });
        }
        Ok(Work {
            operations: self.io_bytes as f64 / unit as f64,
            seconds: self.runtime as f64 / 1000.0,
            user_bytes: writes.then_some(self.io_bytes),
        })
    }
}

fn fio(client: &mut Client, file: &str, size: &str, options: &[&str]) -> Result<FioJob, BenchError> {
    let (file, size) = (format!("--filename={file}"), format!("--size={size}"));
    let always = ["fio", "--name=row", &file, &size, "--output-format=json", "--fallocate=none"];
    let done = client.must(&[&always[..], options].concat())?;
    parse_fio(&done.out)
}

/// Warnings may stand before the object.
fn parse_fio(text: &str) -> Result<FioJob, BenchError> {
    let object = text.find('{').and_then(|start| text.get(start..));
    let parsed: Option<Fio> = object.and_then(|object| serde_json::from_str(object).ok());
    let job = parsed.and_then(|fio| fio.jobs.first().copied()).filter(|job| job.error == 0);
    job.ok_or_else(|| BenchError::Unreadable {
        what: "what fio says",
        text: text.chars().take(400).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_fio_says_is_read() {
        let text = "fio: a note\n{\"fio version\": \"fio-3.33\", \"jobs\": [{\"jobname\": \"row\", \"error\": 0,\
            \"read\": {\"io_bytes\": 0, \"runtime\": 0}, \"write\": {\"io_bytes\": 8192, \"runtime\": 500}}]}";
        let work = parse_fio(text).unwrap().write.work(SMALL, true).unwrap();
        assert_eq!(work, Work { operations: 2.0, seconds: 0.5, user_bytes: Some(8192) });
        assert!(parse_fio(text).unwrap().read.work(SMALL, false).is_err());
        assert!(parse_fio(&text.replace("\"error\": 0", "\"error\": 5")).is_err());
        assert!(parse_fio("fio: no such file").is_err());
    }

    #[test]
    fn files_are_made_before_they_are_used() {
        let rows = Row::all();
        let place = |row| rows.iter().position(|&other| other == row).unwrap();
        assert!(place(Row::SequentialWrite) < place(Row::ColdRead));
        assert!(place(Row::ShuffledRead) < place(Row::Training));
        assert!(place(Row::Untar) < place(Row::Remove));
        for processes in [1, 4] {
            let of = |work| place(Row::Names(work, processes));
            assert!(of(NameWork::Create) < of(NameWork::List) && of(NameWork::List) < of(NameWork::Rename));
            assert!(of(NameWork::Rename) < of(NameWork::Unlink));
            assert!(of(NameWork::Rename) < of(NameWork::Mkdir) && of(NameWork::Mkdir) < of(NameWork::Rmdir));
        }
        let works = [NameWork::Create, NameWork::List, NameWork::Stat, NameWork::Rename, NameWork::Unlink];
        assert!(works.map(|work| place(Row::Large(work))).is_sorted());
    }
}
