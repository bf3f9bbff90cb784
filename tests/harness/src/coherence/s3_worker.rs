//! A worker that reads over S3 what the others write: blocks with ranged GETs, and the size with HEAD.

use super::history::{Act, BLOCK_BYTES, Kind, Line, Object, Outcome, now};
use super::places::tag_of;
use super::worker::{BLOCKS, CoherenceWorker, DATA, SIZE, append_line};
use crate::daemon::Daemon;
use crate::s3_request::{self, S3Answer, S3Request, exchange};
use admin::S3KeyReport;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use suites::Random;

const BUCKET: &str = "coherence";
/// The file in the job's directory with the endpoint and the key.
const ACCESS_FILE: &str = "s3.json";
/// A request is repeated for so long, as SDKs repeat it while a server restarts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(150);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

type Access = (SocketAddr, S3KeyReport);

/// Publishes the filesystem through `daemon`, which the worker reaches at `endpoint`.
pub(super) fn prepare(daemon: &Daemon, endpoint: SocketAddr, job: &Path) -> io::Result<()> {
    let key = daemon.s3_key("worker", &["--user", &rustix::process::getuid().as_raw().to_string()])?;
    let published = daemon.plexus(&["bucket", "set", BUCKET, "--filesystem", "default"])?;
    if !published.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&published.stderr)));
    }
    Ok(serde_json::to_writer(File::create(job.join(ACCESS_FILE))?, &(endpoint, key))?)
}

/// Works until the job is stopped.
pub(super) fn run(worker: &CoherenceWorker, mut log: File, mut random: Random) -> io::Result<()> {
    let access: Access = serde_json::from_slice(&std::fs::read(worker.job.join(ACCESS_FILE))?)?;
    let mut generation = 0;
    while !worker.job.join("stop").exists() {
        generation = worker.generation_after(generation);
        let target = |name: &str| format!("/{BUCKET}/g{generation}/{name}");
        let (file, block) = (random.below(2) as u8, random.below(BLOCKS) as u8);
        let (kind, act, request) = if random.chance(25) {
            (Kind::Size, Act::Stat, S3Request::new("HEAD", &target(SIZE)))
        } else {
            let start = usize::from(block) * BLOCK_BYTES;
            let range = format!("bytes={start}-{}", start + BLOCK_BYTES - 1);
            let get = S3Request::new("GET", &target(DATA[usize::from(file)])).header("range", &range);
            (Kind::Block { file, block }, Act::Read { block }, get)
        };
        append_line(&mut log, &Line::Began(now(), Object { generation, kind }, act))?;
        let outcome = request_until_answered(&access, &request, act)?;
        append_line(&mut log, &Line::Ended(now(), outcome))?;
    }
    Ok(())
}

fn request_until_answered((endpoint, key): &Access, request: &S3Request, act: Act) -> io::Result<Outcome> {
    let begun = Instant::now();
    loop {
        let answer = exchange(*endpoint, &request.clone().signed(*endpoint, key, &s3_request::now()));
        if let Some(outcome) = answer.as_ref().ok().and_then(|answer| outcome(answer, act)) {
            return Ok(outcome);
        }
        if begun.elapsed() > RETRY_TIMEOUT {
            let last = answer.map(|answer| (answer.status, answer.code()));
            return Err(io::Error::other(format!("S3 has not answered {act:?}: {last:?}")));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// `None` for an error, or a reply that was cut short. A file that does not exist yet counts as empty.
fn outcome(answer: &S3Answer, act: Act) -> Option<Outcome> {
    let length = || answer.header("content-length")?.parse::<u64>().ok();
    match (act, answer.status) {
        (Act::Stat, 200) => length().map(Outcome::Number),
        // A HEAD does not tell a missing key from a bucket that its node has yet to learn of.
        (Act::Stat, 404) => Some(Outcome::Failed(nix::libc::ENOENT)),
        (Act::Read { .. }, 206) if length() == Some(answer.body.len() as u64) => Some(tag_of(&answer.body)),
        (Act::Read { .. }, _) if matches!(&*answer.code(), "NoSuchKey" | "InvalidRange") => {
            Some(Outcome::Tag(None))
        }
        _ => None,
    }
}
