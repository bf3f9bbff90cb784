//! `plexus disk` and `plexus setup`: whole disks as drives.

use crate::failure::Failure;
use crate::output::Output;
use crate::text::{bytes, table, word};
use admin::{AddDisk, Client, DiskReport, Disks, ReplaceDisk, Setup, SetupReport};
use clap::{Args, Subcommand};
use std::path::Path;
use std::time::Duration;

/// How long `setup` waits for the daemon to serve.
const START_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Subcommand, Debug)]
pub(crate) enum DiskCommand {
    /// List this node's disks with model, serial number, SMART state and contents
    List,
    /// Format a whole disk and add it as a drive
    Add(AddDisk),
    /// Format a whole disk and rebuild a failed drive on it
    Replace(ReplaceDisk),
}

#[derive(Args, Debug)]
#[command(arg_required_else_help = true)]
pub(crate) struct SetupArguments {
    #[command(flatten)]
    request: Setup,
    /// Read the recovery key of an encrypted set from standard input
    #[arg(long, requires = "recover")]
    recovery_key_stdin: bool,
    /// Only tell whether the daemon has its drives
    #[arg(long, conflicts_with_all = ["disks", "erase", "protection", "size", "recover"])]
    status: bool,
}

/// Follows links such as those in `/dev/disk/by-id`, which the packaged daemon cannot see.
fn resolved(name: String, client: &Client) -> String {
    let path = Path::new(&name);
    let target = path.canonicalize().ok().filter(|_| client.is_local() && path.starts_with("/dev"));
    target.and_then(|target| target.to_str().map(str::to_owned)).unwrap_or(name)
}

pub(crate) async fn run(command: DiskCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    let resolve = |name| resolved(name, client);
    match command {
        DiskCommand::List => out.report(&client.disks().await?, list)?,
        DiskCommand::Add(AddDisk { disk, erase }) => {
            let request = AddDisk { disk: resolve(disk), erase: erase.map(resolve) };
            client.disk_add(&request).await?;
            out.done(&format!("{} is formatted and added as a drive", request.disk))?;
        }
        DiskCommand::Replace(ReplaceDisk { drive, disk, erase }) => {
            let request = ReplaceDisk { drive, disk: resolve(disk), erase: erase.map(resolve) };
            client.disk_replace(&request).await?;
            out.done(&format!("drive {drive} is now on {} and being rebuilt", request.disk))?;
        }
    }
    Ok(())
}

pub(crate) async fn setup(arguments: SetupArguments, client: &Client, out: &Output) -> Result<(), Failure> {
    let SetupArguments { request, recovery_key_stdin, status } = arguments;
    if status {
        let text = |configured| if configured { "configured\n" } else { "waiting for its disks\n" };
        return Ok(out.report(&client.setup_state().await?, |state| text(state.configured).to_owned())?);
    }
    let resolve = |names: Vec<String>| names.into_iter().map(|name| resolved(name, client)).collect();
    let recovery_secret = recovery_key_stdin.then(crate::encryption::read_key).transpose()?;
    let request =
        Setup { disks: resolve(request.disks), erase: resolve(request.erase), recovery_secret, ..request };
    let report = client.setup(&request).await?;
    let ended = async {
        loop {
            match client.setup_state().await {
                Ok(state) if state.configured || state.failure.is_some() => return state.failure,
                _ => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
    };
    let late = "the drives are set up, but the daemon has not started on them; see its log";
    match tokio::time::timeout(START_TIMEOUT, ended).await {
        Ok(None) => {}
        Ok(Some(reason)) => {
            return Err(std::io::Error::other(format!("the setup has failed: {reason}")).into());
        }
        Err(_) => return Err(std::io::Error::other(late).into()),
    }
    Ok(out.report(&report, |report| match report {
        SetupReport { drives, drive_bytes: Some(size), protection: Some(protection) } => {
            format!("drives: {drives} of {} each, with protection {protection}\n", bytes(*size))
        }
        SetupReport { drives, .. } => format!("recovered drives: {drives}\n"),
    })?)
}

fn list(disks: &Disks) -> String {
    let row = |disk: &DiskReport| {
        let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
        let contents = match (disk.drive, &disk.set) {
            (Some(id), _) => format!("drive {id}"),
            (None, Some(set)) => format!("set {set}"),
            (None, None) => or_dash(&disk.contents),
        };
        let (serial, model, size) = (or_dash(&disk.serial), or_dash(&disk.model), bytes(disk.bytes));
        [disk.path.clone(), serial, model, size, word(&disk.smart), word(&disk.state), contents]
    };
    let rows: Vec<_> = disks.disks.iter().map(row).collect();
    table(["PATH", "SERIAL", "MODEL", "SIZE", "SMART", "STATE", "CONTENTS"], &rows)
}
