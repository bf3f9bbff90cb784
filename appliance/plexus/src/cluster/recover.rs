//! `plexus cluster recover`.

use crate::failure::Failure;
use crate::output::Output;
use admin::{Client, ConfirmRecovery, RecoverCluster};
use std::io::{self, IsTerminal, Write};

/// Shows what may be lost, asks unless `yes`, and recovers.
pub(super) async fn begin(yes: bool, client: &Client, out: &Output) -> Result<(), Failure> {
    let plan = client.cluster_recovery_plan().await?;
    writeln!(io::stderr(), "{}", plan.warnings.join("\n"))?;
    if !yes && !is_agreed()? {
        return Err(io::Error::other("nothing was changed; to recover the cluster, add --yes").into());
    }
    let done = client.cluster_recover(&RecoverCluster { lost_nodes: plan.lost_nodes }).await?;
    Ok(out.report(&done, |done| {
        format!(
            "recovered the cluster from node {}; repeat recent revocations, remount the clients and run `plexus fsck`\n\
             a recently deleted snapshot may be back, but incomplete: delete it again\n\
             no space is freed until you run `plexus cluster recover --confirm`\n",
            done.node
        )
    })?)
}

fn is_agreed() -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Ok(false);
    }
    write!(io::stderr(), "Recover the cluster? This cannot be undone. [y/N] ")?;
    crate::delete::is_answer_yes()
}

/// Checks the recovered cluster, and ends the recovery.
pub(super) async fn confirm(accept_damage: bool, client: &Client, out: &Output) -> Result<(), Failure> {
    let progress = crate::progress::spinner("checking");
    let report = client.cluster_recovery_confirm(&ConfirmRecovery { accept_damage }).await?;
    drop(progress);
    if !accept_damage && !report.damage.is_empty() {
        out.report(&report, crate::text::fsck)?;
        let why = "the recovery is not confirmed; copy out what you need, then accept this damage with --yes";
        return Err(io::Error::other(why).into());
    }
    Ok(out.report(&report, |report| {
        crate::text::fsck(report) + "the recovery is confirmed; space is freed again\n"
    })?)
}
