//! `plexus alert`: the active alerts, and the mail servers and webhooks that receive them.

use crate::cluster::read_token;
use crate::events::date;
use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::{table, word};
use crate::user::read_password;
use admin::{
    Alert, AlertSink, Client, MailSecurity, MailSink, Password, SetAlertSink, Severity, WebhookSink,
};
use clap::{Args, Subcommand, ValueEnum};
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Subcommand, Debug)]
pub(crate) enum AlertCommand {
    /// List the active alerts
    List,
    /// Manage where alerts are sent
    #[command(subcommand)]
    Sink(SinkCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum SinkCommand {
    /// Send alerts by mail; replaces the sink of this name
    Mail {
        #[command(flatten)]
        sink: Sink,
        /// The SMTP server
        #[arg(long, value_name = "HOST")]
        smtp: String,
        /// Its port [default: 587, with tls 465, with none 25]
        #[arg(long, value_name = "N")]
        port: Option<u16>,
        /// How the connection is protected
        #[arg(long, default_value = "starttls")]
        security: Security,
        /// The sender
        #[arg(long, value_name = "ADDRESS")]
        from: String,
        /// A recipient; may be repeated
        #[arg(long, value_name = "ADDRESS", required = true)]
        to: Vec<String>,
        /// The login at the SMTP server
        #[arg(long, value_name = "NAME", requires = "password_stdin")]
        user: Option<String>,
        /// Read its password from the first line of standard input
        #[arg(long, requires = "user")]
        password_stdin: bool,
    },
    /// Post alerts as JSON to a URL; replaces the sink of this name
    Webhook {
        #[command(flatten)]
        sink: Sink,
        /// An http or https URL
        #[arg(long)]
        url: String,
        /// A file with a bearer token for it
        #[arg(long, value_name = "FILE")]
        bearer_file: Option<PathBuf>,
    },
    /// List the sinks
    List,
    /// Send a test message and show the server's reply; exits 1 if it is not accepted
    Test {
        /// The sink
        name: String,
    },
    /// Remove a sink
    Remove {
        /// The sink
        name: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Sink {
    /// A name for the sink
    name: String,
    /// Send only critical alerts
    #[arg(long)]
    critical_only: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub(crate) enum Security {
    Starttls,
    Tls,
    None,
}

pub(crate) async fn run(command: AlertCommand, client: &Client, out: &Output) -> Result<ExitCode, Failure> {
    let set = async |Sink { name, critical_only }, mail, webhook| {
        let min_severity = if critical_only { Severity::Critical } else { Severity::Warning };
        client.alert_sink_set(&SetAlertSink { name: name.clone(), min_severity, mail, webhook }).await?;
        Ok::<(), Failure>(
            out.done(&format!("set alert sink {name}; try it with `plexus alert sink test {name}`"))?,
        )
    };
    match command {
        AlertCommand::List => out.report(&client.alerts().await?, |all| {
            let row = |it: &Alert| [word(&it.severity), it.kind.clone(), date(it.since), it.message.clone()];
            let rows: Vec<_> = all.alerts.iter().map(row).collect();
            if rows.is_empty() {
                "no alerts\n".to_owned()
            } else {
                table(["SEVERITY", "KIND", "SINCE", "MESSAGE"], &rows)
            }
        })?,
        AlertCommand::Sink(SinkCommand::Mail {
            sink,
            smtp,
            port,
            security,
            from,
            to,
            user,
            password_stdin,
        }) => {
            let security = match security {
                Security::Starttls => MailSecurity::Starttls,
                Security::Tls => MailSecurity::Tls,
                Security::None => MailSecurity::None,
            };
            let password = password_stdin.then(|| read_password(io::stdin().lock())).transpose()?;
            set(sink, Some(MailSink { server: smtp, port, security, user, password, from, to }), None)
                .await?;
        }
        AlertCommand::Sink(SinkCommand::Webhook { sink, url, bearer_file }) => {
            let token = bearer_file.map(|path| read_token(&path)).transpose()?;
            set(sink, None, Some(WebhookSink { url, token: token.map(|it| Password(it.trim().to_owned())) }))
                .await?;
        }
        AlertCommand::Sink(SinkCommand::List) => out.report(&client.alert_sinks().await?, |all| {
            let row = |it: &AlertSink| {
                [it.name.clone(), it.kind.clone(), word(&it.min_severity), it.target.clone()]
            };
            table(["NAME", "KIND", "FROM", "TARGET"], &all.sinks.iter().map(row).collect::<Vec<_>>())
        })?,
        AlertCommand::Sink(SinkCommand::Test { name }) => {
            let delivery = client.alert_sink_test(&name).await?;
            let outcome = if delivery.delivered { "delivered" } else { "not delivered" };
            out.report(&delivery, |it| format!("{outcome}: {}\n", printable(&it.reply)))?;
            return Ok(ExitCode::from(u8::from(!delivery.delivered)));
        }
        AlertCommand::Sink(SinkCommand::Remove { name }) => {
            client.alert_sink_remove(&name).await?;
            out.done(&format!("removed alert sink {name}"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
