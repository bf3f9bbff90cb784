//! `plexus audit`: records of the changes and refusals in a filesystem.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::table;
use admin::{AuditReport, Audits, Client, SetAudit};
use clap::{ArgGroup, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum AuditCommand {
    /// Record every change and refusal in a filesystem
    #[command(group(ArgGroup::new("sink").required(true)))]
    Set {
        /// The filesystem
        filesystem: String,
        /// Append the records to this file on the server
        #[arg(long, value_name = "PATH", group = "sink")]
        file: Option<String>,
        /// Send them to udp://HOST:PORT, tcp://HOST:PORT, or a socket such as /dev/log
        #[arg(long, value_name = "ADDRESS", group = "sink")]
        syslog: Option<String>,
        /// Post them to this http or https URL
        #[arg(long, value_name = "URL", group = "sink")]
        webhook: Option<String>,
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
        AuditCommand::Set { filesystem, file, syslog, webhook } => {
            client.audit_set(&filesystem, &SetAudit { file, syslog, webhook_url: webhook }).await?;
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
