//! `plexus archive`: snapshots in an object store, and restoring them in any cluster.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::snapshot::{qualified, utc};
use crate::text::{bytes, table};
use admin::{
    ArchiveAccess, ArchiveReport, ArchiveVerification, ArchivedSnapshot, Client, Password, RestoreArchive,
    SetArchive, VerifyArchive,
};
use clap::Subcommand;
use std::fmt::Write as _;
use std::io::{self, IsTerminal};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Subcommand, Debug)]
pub(crate) enum ArchiveCommand {
    /// Give a filesystem an archive or change it, and show its locator and key; omitted options keep their values
    Set {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        #[command(flatten)]
        request: SetArchive,
    },
    /// List the archives of this cluster's filesystems, and the restores in progress
    List,
    /// Upload a snapshot; only what the previous upload lacks is sent
    Upload {
        /// The snapshot
        #[arg(value_name = "FS@SNAPSHOT", value_parser = qualified)]
        snapshot: (String, String),
        /// Do not wait for the end
        #[arg(long)]
        background: bool,
    },
    /// Delete a snapshot from the archive
    Delete {
        /// The snapshot
        #[arg(value_name = "FS@SNAPSHOT", value_parser = qualified)]
        snapshot: (String, String),
    },
    /// Stop archiving a filesystem and forget the key; the objects stay in the store
    Remove {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
    },
    /// List the snapshots in any cluster's archive; the key is read from standard input
    Show {
        /// STORE/ID
        locator: String,
    },
    /// Restore a snapshot from any cluster's archive; the key is read from standard input
    Restore {
        /// STORE/ID, where STORE is the name that the object store has in this cluster
        locator: String,
        /// A new or empty filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The snapshot [default: the newest]
        #[arg(long)]
        snapshot: Option<String>,
        /// Do not wait for the end
        #[arg(long)]
        background: bool,
        /// Wait only until users can use the filesystem; its data go on arriving
        #[arg(long, conflicts_with = "background")]
        until_served: bool,
    },
    /// Read an archive whole and check it, without a restore; fails if it is damaged
    Verify {
        /// STORE/ID of any cluster's archive; the key is read from standard input
        #[arg(required_unless_present = "filesystem")]
        locator: Option<String>,
        /// Verify the archive of this filesystem, which needs no key
        #[arg(long, value_name = "FS", conflicts_with = "locator")]
        filesystem: Option<String>,
        /// The snapshot [default: all]
        #[arg(long)]
        snapshot: Option<String>,
    },
}

fn read_key() -> io::Result<Password> {
    if io::stdin().is_terminal() {
        eprint!("The archive's key: ");
    }
    crate::encryption::read_key()
}

pub(crate) async fn run(command: ArchiveCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        ArchiveCommand::Set { filesystem, request } => {
            let access = client.archive_set(&filesystem, &request).await?;
            out.report(&access, |ArchiveAccess { locator, key }| {
                let (locator, key) = (printable(locator), printable(&key.0));
                format!("locator  {locator}\nkey      {key}\nKeep both outside this cluster: a restore needs them.\n")
            })?;
        }
        ArchiveCommand::List => out.report(&client.archives().await?, |all| list(&all.archives))?,
        ArchiveCommand::Upload { snapshot: (filesystem, name), background } => {
            client.archive_upload(&filesystem, &name).await?;
            if background {
                out.done(&format!("the upload of {name} is requested"))?;
                return Ok(());
            }
            let archive = wait(client, &filesystem, "uploading", |it| it.requested.contains(&name)).await?;
            if let Some(archive) = archive.as_ref().filter(|it| it.damaged.contains(&name)) {
                let files = archive.unreadable.join(", ");
                let why = format!("{name} is archived, except for the unreadable parts of files: {files}");
                return Err(io::Error::other(printable(&why)).into());
            }
            let found = archive.into_iter().flat_map(|it| it.snapshots).find(|it| it.name == name);
            let found =
                found.ok_or_else(|| io::Error::other("the snapshot or the archive was deleted meanwhile"))?;
            out.report(&found, |it| {
                format!("archived {}: {} uploaded\n", printable(&it.name), bytes(it.uploaded_bytes))
            })?;
        }
        ArchiveCommand::Delete { snapshot: (filesystem, name) } => {
            client.archive_delete(&filesystem, &name).await?;
            out.done(&format!("deleted {name} from the archive"))?;
        }
        ArchiveCommand::Remove { filesystem } => {
            client.archive_remove(&filesystem).await?;
            out.done(&format!("{filesystem} is no longer archived; the objects stay in the store"))?;
        }
        ArchiveCommand::Show { locator } => {
            let found = client.archive_show(&ArchiveAccess { locator, key: read_key()? }).await?;
            out.report(&found, |found| {
                let add = |text, why: &String| {
                    format!("{text}a further snapshot is unreadable: {}\n", printable(why))
                };
                found.unreadable.iter().fold(snapshots(&found.snapshots), add)
            })?;
        }
        ArchiveCommand::Restore { locator, filesystem, snapshot, background, until_served } => {
            let request = RestoreArchive { locator, key: read_key()?, snapshot };
            let restored = client.archive_restore(&filesystem, &request).await?;
            let mut is_running = background;
            if !background {
                let is_busy = |it: &ArchiveReport| it.restoring.is_some() && !(until_served && it.served);
                let last = wait(client, &filesystem, "restoring", is_busy).await?;
                is_running = last.is_some_and(|it| it.restoring.is_some());
                if !client.filesystems().await?.filesystems.iter().any(|it| it.name == filesystem) {
                    return Err(io::Error::other("the filesystem was deleted meanwhile").into());
                }
            }
            let verb = if is_running { "restoring" } else { "restored" };
            out.report(&restored, |it| printable(&format!("{verb} {} into {filesystem}", it.name)) + "\n")?;
        }
        ArchiveCommand::Verify { locator, filesystem, snapshot } => {
            let key = locator.as_ref().map(|_| read_key()).transpose()?;
            verify(client, out, &VerifyArchive { filesystem, locator, key, snapshot }).await?;
        }
    }
    Ok(())
}

async fn verify(client: &Client, out: &Output, request: &VerifyArchive) -> Result<(), Failure> {
    let (mut report, progress) =
        (client.archive_verify(request).await?, crate::progress::spinner("verifying"));
    while !report.done {
        let (done, total) = (report.snapshots.len(), report.total);
        progress.set_message(format!("verifying: {done} of {total} snapshots, {} read", bytes(report.bytes)));
        tokio::time::sleep(POLL_INTERVAL).await;
        let found =
            client.archive_verifications().await?.verifications.into_iter().find(|it| it.id == report.id);
        report =
            found.ok_or_else(|| io::Error::other("a restart or a fail-over has ended the verification"))?;
    }
    drop(progress);
    out.report(&report, verified)?;
    let damaged = report.snapshots.iter().filter(|it| !it.damage.is_empty()).count();
    match report.error {
        Some(error) => Err(io::Error::other(format!("the verification is incomplete: {error}")).into()),
        None if damaged > 0 => {
            Err(io::Error::other(format!("damaged snapshots: {damaged} of {}", report.total)).into())
        }
        None => Ok(()),
    }
}

fn verified(report: &ArchiveVerification) -> String {
    let mut text = String::new();
    for snapshot in &report.snapshots {
        let state = if snapshot.damage.is_empty() { "intact" } else { "DAMAGED" };
        let _ = writeln!(text, "{}: {state}", printable(&snapshot.name));
        for finding in &snapshot.damage {
            let _ = writeln!(text, "  {}", printable(finding));
        }
    }
    text + &format!("{} read\n", bytes(report.bytes))
}

/// What users can do with a filesystem that is being restored.
fn availability(archive: &ArchiveReport) -> String {
    match archive.missing_bytes {
        _ if !archive.served => "not served yet".to_owned(),
        Some(missing) => format!("served, {} to fetch", bytes(missing)),
        None => "served".to_owned(),
    }
}

/// Waits while `is_busy`, and returns the filesystem's last report. Fails with the daemon's first attempt.
async fn wait(
    client: &Client,
    filesystem: &str,
    verb: &'static str,
    is_busy: impl Fn(&ArchiveReport) -> bool,
) -> Result<Option<ArchiveReport>, Failure> {
    let progress = crate::progress::spinner(verb);
    loop {
        match client.archives().await?.archives.into_iter().find(|it| it.filesystem == filesystem) {
            Some(archive) if is_busy(&archive) => {
                let served = archive.restoring.as_ref().map(|_| format!("; {}", availability(&archive)));
                if let Some(error) = archive.error {
                    return Err(io::Error::other(format!("{error} (the daemon keeps trying)")).into());
                }
                if let Some(activity) = archive.activity {
                    progress.set_message(format!(
                        "{verb}: {} files, {}{}",
                        activity.files,
                        bytes(activity.bytes),
                        served.unwrap_or_default()
                    ));
                }
            }
            done => return Ok(done),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn snapshots(all: &[ArchivedSnapshot]) -> String {
    let row = |it: &ArchivedSnapshot| {
        [
            printable(&it.name),
            utc(it.created),
            it.files.to_string(),
            bytes(it.bytes),
            bytes(it.uploaded_bytes),
        ]
    };
    table(["SNAPSHOT", "CREATED", "FILES", "SIZE", "UPLOADED"], &all.iter().map(row).collect::<Vec<_>>())
}

fn list(archives: &[ArchiveReport]) -> String {
    let mut text =
        if archives.is_empty() { "no filesystem has an archive\n".to_owned() } else { String::new() };
    for archive in archives {
        let (name, mut lines) = (&archive.filesystem, Vec::new());
        lines.extend(archive.locator.as_ref().map(|locator| format!("{name} is archived in {locator}")));
        lines.extend(
            archive
                .schedule
                .as_ref()
                .zip(archive.keep)
                .map(|(it, keep)| format!("  schedule {it}, keeps {keep}")),
        );
        if let Some(days) = archive.verify_days {
            let last = archive.verified.map_or_else(|| "never".to_owned(), utc);
            lines.push(format!("  days between verifications: {days}; last verified: {last}"));
        }
        lines.extend(
            archive
                .restoring
                .as_ref()
                .map(|it| format!("{name} is incomplete: {} is being restored", it.name)),
        );
        lines.extend(archive.restoring.as_ref().map(|_| format!("  {}", availability(archive))));
        lines.extend(archive.requested.iter().map(|it| format!("  the upload of {it} is requested")));
        lines.extend(
            archive
                .activity
                .as_ref()
                .map(|it| format!("  {}: {} files and {} done", it.snapshot, it.files, bytes(it.bytes))),
        );
        lines.extend(archive.error.as_ref().map(|error| format!("  failed, and will be repeated: {error}")));
        lines.extend(archive.schedule_error.as_ref().map(|error| format!("  {error}")));
        lines.extend(
            archive.damaged.iter().map(|it| format!("  {it} is DAMAGED, and cannot be restored in full")),
        );
        lines.extend(
            archive.suspect.iter().map(|it| format!("  {it} may be damaged: run `plexus archive verify`")),
        );
        for line in lines {
            let _ = writeln!(text, "{}", printable(&line));
        }
        if !archive.snapshots.is_empty() {
            text += &snapshots(&archive.snapshots);
        }
    }
    text
}
