//! `plexus fsck`, with its progress, and its repair.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text;
use admin::{Client, ClientError, FsckRepair, FsckStep};
use indicatif::ProgressBar;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// As many ids as fit into a request. The other steps that lose data wait for the next repair.
const ACCEPTED_MAX: usize = 1500;

/// Checks, and prints the report.
pub(crate) async fn check(client: &Client, out: &Output) -> Result<ExitCode, Failure> {
    let report = with_progress(client, "checking", client.fsck()).await?;
    out.report(&report, text::fsck)?;
    Ok(ExitCode::from(u8::from(!report.damage.is_empty())))
}

/// Shows the damage and the steps, asks unless `yes`, and repairs.
pub(crate) async fn repair(yes: bool, client: &Client, out: &Output) -> Result<ExitCode, Failure> {
    let mut outcome = with_progress(client, "checking", client.fsck_repair_plan()).await?;
    if !outcome.steps.is_empty() {
        write!(io::stderr(), "{}{}", text::fsck(&outcome.check), steps("will", &outcome.steps))?;
        if !yes && !is_agreed()? {
            return Err(io::Error::other("nothing was changed; to repair, add --yes").into());
        }
        let lossy = outcome.steps.into_iter().filter(|step| step.loses_data);
        let request = FsckRepair { accepted: lossy.take(ACCEPTED_MAX).map(|step| step.id).collect() };
        outcome = with_progress(client, "repairing", client.fsck_repair(&request)).await?;
    }
    out.report(&outcome, |outcome| steps("did", &outcome.steps) + &text::fsck(&outcome.check))?;
    Ok(ExitCode::from(u8::from(!outcome.check.damage.is_empty())))
}

fn steps(verb: &str, steps: &[FsckStep]) -> String {
    let line = |step: &FsckStep| {
        let loss = if step.loses_data { "LOSS: " } else { "" };
        let path = step.path.as_ref().map(|path| format!("{path}: ")).unwrap_or_default();
        printable(&format!("{loss}{path}{verb} {}", step.what)) + "\n"
    };
    steps.iter().map(line).collect()
}

fn is_agreed() -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Ok(false);
    }
    write!(io::stderr(), "Repair the metadata? This cannot be undone. [y/N] ")?;
    crate::delete::is_answer_yes()
}

async fn with_progress<T>(
    client: &Client,
    what: &'static str,
    call: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let progress = crate::progress::spinner(what);
    tokio::select! {
        reply = call => reply,
        never = show(client, what, &progress), if !progress.is_hidden() => match never {},
    }
}

async fn show(client: &Client, what: &str, progress: &ProgressBar) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(status) = client.status().await
            && let Some(read) = status.checking
        {
            progress.set_message(format!("{what}: {read} records read"));
        }
    }
}
