//! `plexus tier`: policies that move cold data to an object store, and jobs that move a tree now.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::setting::Setting;
use crate::snapshot::period;
use crate::text::{bytes, table, word};
use admin::{
    Client, SetTierPolicy, StartTierJob, TierJob, TierJobKind, TierJobs, TierStatus, TieredFilesystem,
};
use clap::Subcommand;
use std::io;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Subcommand, Debug)]
pub(crate) enum TierCommand {
    /// Move a filesystem's cold data to an object store; omitted options keep their values
    Set {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The object store
        #[arg(long)]
        store: String,
        /// Move data that were neither written nor read for this long, such as 30d [default: none, so only when the drives fill]
        #[arg(long, value_name = "DURATION", value_parser = Setting::duration)]
        age: Option<Setting>,
        /// Move the coldest data while the drives are this full [default: 80]
        #[arg(long, value_name = "PERCENT")]
        full: Option<u8>,
        /// The most that its objects may take, such as 200T; df adds it to the drives [default: 1024T]
        #[arg(long, value_name = "SIZE", value_parser = size)]
        capacity: Option<u64>,
    },
    /// Stop moving a filesystem's data; what has moved stays readable
    Remove {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
    },
    /// Show policies, usage and stores, or where the data of a file or directory are
    Status {
        /// FS/PATH
        path: Option<String>,
    },
    /// Move the data of a file or directory to the drives; it goes on if this command is interrupted
    Fetch {
        /// FS/PATH
        path: String,
    },
    /// Move the data of a file or directory to the object store now; it goes on if this command is interrupted
    Release {
        /// FS/PATH
        path: String,
    },
    /// List the running and recent fetches and releases
    Jobs,
    /// Let a server that was copied or moved delete objects again; the original must be gone for good
    Adopt {
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
}

fn size(text: &str) -> Result<u64, String> {
    text.parse()
        .map(|config::Size(bytes)| bytes)
        .map_err(|()| "expected a size such as 500G or 200T".to_owned())
}

pub(crate) async fn run(command: TierCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        TierCommand::Set { filesystem, store, age, full, capacity } => {
            let all = client.tier_status().await?.filesystems;
            let old = all.iter().find(|it| it.filesystem == filesystem).and_then(|it| it.policy.as_ref());
            let request = SetTierPolicy {
                store,
                age_seconds: Setting::over(age, old.and_then(|old| old.age_seconds)),
                full_percent: full.or(old.map(|old| old.full_percent)),
                capacity: capacity.or(old.map(|old| old.capacity)),
            };
            client.tier_policy_set(&filesystem, &request).await?;
            out.done(&format!("cold data of {filesystem} move to {}", request.store))?;
        }
        TierCommand::Remove { filesystem } => {
            client.tier_policy_remove(&filesystem).await?;
            out.done(&format!(
                "data of {filesystem} no longer move; `plexus tier fetch {filesystem}` brings them back"
            ))?;
        }
        TierCommand::Status { path: None } => out.report(&client.tier_status().await?, status)?,
        TierCommand::Status { path: Some(path) } => {
            out.report(&job(client, TierJobKind::Count, path).await?, |job| {
                format!("{} on the drives, {} in the tier\n", bytes(job.drive_bytes), bytes(job.tier_bytes))
            })?
        }
        TierCommand::Fetch { path } => {
            let job = job(client, TierJobKind::Fetch, path).await?;
            out.report(&job, |job| format!("fetched {}\n", bytes(job.moved_bytes)))?;
        }
        TierCommand::Release { path } => {
            let job = job(client, TierJobKind::Release, path).await?;
            out.report(&job, |job| format!("released {}\n", bytes(job.moved_bytes)))?;
        }
        TierCommand::Adopt { yes } => {
            if !yes {
                eprint!(
                    "Delete objects that the original of this server would need? Only if it is gone for good. [y/N] "
                );
                if !crate::delete::is_answer_yes()? {
                    return Err(io::Error::other("the tier is left as it is").into());
                }
            }
            client.tier_adopt().await?;
            out.done("this server deletes the objects that it no longer needs")?;
        }
        TierCommand::Jobs => out.report(&client.tier_jobs().await?, jobs)?,
    }
    Ok(())
}

fn bytes_to_move(job: &TierJob) -> u64 {
    match job.kind {
        TierJobKind::Count => 0,
        TierJobKind::Fetch => job.tier_bytes,
        TierJobKind::Release => job.drive_bytes,
    }
}

/// Starts a job, and shows its progress until it has ended.
async fn job(client: &Client, kind: TierJobKind, path: String) -> Result<TierJob, Failure> {
    let mut job = client.tier_job_start(&StartTierJob { kind, path }).await?;
    let progress = match kind {
        TierJobKind::Count => crate::progress::spinner("counting"),
        TierJobKind::Fetch => crate::progress::bar("fetching", 1),
        TierJobKind::Release => crate::progress::bar("releasing", 1),
    };
    while !job.finished {
        tokio::time::sleep(POLL_INTERVAL).await;
        let found = client.tier_jobs().await?.jobs.into_iter().find(|other| other.id == job.id);
        job = found.ok_or_else(|| io::Error::other("a restart has ended the job; run the command again"))?;
        progress.set_length(bytes_to_move(&job).max(1));
        progress.set_position(job.moved_bytes);
    }
    drop(progress);
    for path in &job.unreadable {
        eprintln!("plexus: cannot read {}", printable(path));
    }
    match &job.error {
        Some(error) => Err(io::Error::other(format!("{}: {error}", job.path)).into()),
        None => Ok(job),
    }
}

fn status(status: &TierStatus) -> String {
    let row = |it: &TieredFilesystem| {
        let [store, age, full, capacity] = it.policy.as_ref().map_or(["-"; 4].map(str::to_owned), |policy| {
            let age = policy.age_seconds.map_or("-".to_owned(), period);
            [printable(&policy.store), age, format!("{} %", policy.full_percent), bytes(policy.capacity)]
        });
        let (stored, live) = (bytes(it.object_bytes), bytes(it.live_bytes));
        [printable(&it.filesystem), store, age, full, capacity, it.objects.to_string(), stored, live]
    };
    let rows: Vec<_> = status.filesystems.iter().map(row).collect();
    let mut text =
        table(["FILESYSTEM", "STORE", "AGE", "FULL", "CAPACITY", "OBJECTS", "STORED", "LIVE"], &rows);
    text += &format!("\n{}", crate::object_store::list(&status.stores));
    for object in &status.damaged {
        text += &format!("missing or damaged in {}: {}\n", printable(&object.store), printable(&object.key));
    }
    text.extend(status.damaged_files.iter().map(|path| format!("affected file: {}\n", printable(path))));
    if status.searching {
        text += "the search for affected files is still running; run this command again\n";
    }
    if status.is_copy {
        text += "this server has been copied or moved, and deletes no objects; see `plexus tier adopt`\n";
    }
    text
}

fn jobs(TierJobs { jobs }: &TierJobs) -> String {
    let row = |job: &TierJob| {
        let state = job.error.as_deref().unwrap_or(if job.finished { "done" } else { "running" });
        [
            word(&job.kind),
            printable(&job.path),
            bytes(job.moved_bytes),
            bytes(bytes_to_move(job)),
            printable(state),
        ]
    };
    let rows: Vec<_> = jobs.iter().filter(|job| job.kind != TierJobKind::Count).map(row).collect();
    table(["JOB", "PATH", "MOVED", "OF", "STATE"], &rows)
}
