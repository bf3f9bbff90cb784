//! `plexus audit`: records of the changes and refusals in a filesystem.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::table;
use admin::{AuditReport, Audits, Client, SetAudit};
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum AuditCommand {
    /// Record every change and refusal in a filesystem
    Set {
        /// The filesystem
        filesystem: String,
        #[command(flatten)]
        request: SetAudit,
    },
    /// List the audited filesystems and the state of their sinks
    List,
    /// Stop auditing a filesystem
    Remove {
        /// The filesystem
        filesystem: String,
    },
}

pub(crate) async fn run(command: AuditCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        AuditCommand::Set { filesystem, request } => {
            client.audit_set(&filesystem, &request).await?;
            out.done(&format!("auditing {filesystem}"))?;
        }
        AuditCommand::List => out.report(&client.audits().await?, list)?,
        AuditCommand::Remove { filesystem } => {
            client.audit_remove(&filesystem).await?;
            out.done(&format!("no longer auditing {filesystem}"))?;
        }
    }
    Ok(())
}

fn list(Audits { audits }: &Audits) -> String {
    let row = |it: &AuditReport| {
        let [delivered, waiting, dropped] =
            [it.delivered, it.waiting, it.dropped].map(|count| count.to_string());
        let state = printable(it.problem.as_deref().unwrap_or("ok"));
        [it.filesystem.clone(), it.kind.clone(), printable(&it.target), delivered, waiting, dropped, state]
    };
    let rows: Vec<_> = audits.iter().map(row).collect();
    table(["FILESYSTEM", "SINK", "TARGET", "DELIVERED", "WAITING", "DROPPED", "STATE"], &rows)
}
