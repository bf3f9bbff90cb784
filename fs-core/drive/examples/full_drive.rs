//! The memory and the start time of a full drive, whose chunks have records but no data:
//!
//!     cargo run --release -p drive --example full_drive -- DIRECTORY TERABYTES CHUNK_KIB
//!
//! DIRECTORY must not exist, and is removed at the end. Its files are sparse, and take 32 bytes for each chunk. A new
//! process opens the drive as the daemon does, with the same budget for the index.

use drive::{Devices, DriveDirectory};
use env::block::{SharedBlockFile, files};
use env::{BlockError, Engine, SystemRandom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::DriveId;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

type Failed = Box<dyn std::error::Error + Send + Sync>;

const CLUSTER: [u8; 16] = [1; 16];
const FILE_BYTES: u64 = 8 << 40;
/// After so long the allocator has given back what is free.
const SETTLE: Duration = Duration::from_secs(12);

/// Creates files without allocating their space.
struct Sparse;

impl Devices for Sparse {
    fn open(&self, path: PathBuf, create: Option<u64>) -> Result<SharedBlockFile, BlockError> {
        let length = create.unwrap_or(0);
        for start in (0..length).step_by(FILE_BYTES as usize) {
            std::fs::File::create_new(files::name(&path, start))
                .and_then(|file| file.set_len(FILE_BYTES.min(length - start)))
                .map_err(|error| BlockError::Io {
                    operation: "create",
                    code: 0,
                    message: error.to_string(),
                })?;
        }
        Engine::Auto.open(path, None)
    }
}

/// A memory counter of this process, in MiB.
fn memory_mib(name: &str) -> Result<u64, Failed> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.ok_or("no such counter")?.parse::<u64>()? >> 10)
}

async fn open(path: &Path) -> Result<(), Failed> {
    env::share::adopt();
    let (before, begun) = (memory_mib("VmRSS:")?, Instant::now());
    let (_directory, store) =
        DriveDirectory::open(path, &CLUSTER, DriveId(0), &Engine::Auto, &SystemRandom).await?;
    println!("opened {} chunks in {:.1} s", store.stat().chunks, begun.elapsed().as_secs_f64());
    tokio::time::sleep(SETTLE).await;
    let (after, peak, budget) =
        (memory_mib("VmRSS:")?, memory_mib("VmHWM:")?, env::share::index_bytes() >> 20);
    println!("{after} MiB resident, {peak} at the peak, {before} before; the index's budget is {budget} MiB");
    store.close().await;
    Ok(())
}

async fn measure(path: &Path, bytes: u64, blocks: u16) -> Result<(), Failed> {
    let (directory, store) =
        DriveDirectory::create(path, &CLUSTER, DriveId(0), bytes, &Sparse, &SystemRandom).await?;
    store.close().await;
    drop((directory, store));
    let chunks = drive::synthetic::fill(Engine::Auto.open(path.join("chunks"), None)?, blocks).await?;
    println!("recorded {chunks} chunks");
    let status = std::process::Command::new(std::env::current_exe()?).arg("--open").arg(path).status()?;
    if status.success() { Ok(()) } else { Err(format!("opening the drive: {status}").into()) }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<(), Failed> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [flag, path] if flag == "--open" => open(Path::new(path)).await,
        [path, terabytes, chunk_kib] => {
            let bytes = u64::from(terabytes.parse::<u8>()?) * 1_000_000_000_000;
            let blocks = chunk_kib.parse::<u16>()? / 4;
            std::fs::create_dir(path)?;
            let result = measure(Path::new(path), bytes, blocks).await;
            std::fs::remove_dir_all(path)?;
            result
        }
        _ => Err("usage: full_drive DIRECTORY TERABYTES CHUNK_KIB".into()),
    }
}
