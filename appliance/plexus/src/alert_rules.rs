//! `plexus alert silence`, `unsilence`, `silences` and `threshold`.

use crate::events::date;
use crate::failure::Failure;
use crate::output::Output;
use crate::text::table;
use admin::{AlertSilence, AlertThreshold, Client, SetAlertThreshold, SilenceAlert};
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum RuleCommand {
    /// Stop sending alerts of a kind for a time; they stay in the list
    Silence {
        #[command(flatten)]
        request: SilenceAlert,
        /// For how long, up to a year
        #[arg(long = "for", value_name = "DURATION", default_value = "1d", value_parser = crate::snapshot::duration)]
        seconds: u64,
    },
    /// End a silence; alerts that are still active are sent
    Unsilence {
        /// The silence's kind
        kind: String,
        /// Its subject, if it has one
        subject: Option<String>,
    },
    /// List the silences
    Silences,
    /// Show and change when alerts are raised
    #[command(subcommand)]
    Threshold(ThresholdCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum ThresholdCommand {
    /// List the thresholds
    List,
    /// Change a threshold
    Set {
        /// Its name, such as nearly_full.percent
        name: String,
        /// The new value
        value: u32,
    },
    /// Give a threshold its default value
    Reset {
        /// Its name
        name: String,
    },
}

fn silences(all: &[AlertSilence]) -> String {
    let row = |it: &AlertSilence| {
        let subject = it.subject.clone().unwrap_or_else(|| "(all)".to_owned());
        let covers = if it.warnings_only { "warnings" } else { "all" };
        [it.kind.clone(), subject, covers.to_owned(), date(it.until), it.comment.clone().unwrap_or_default()]
    };
    table(["KIND", "SUBJECT", "SILENCES", "UNTIL", "COMMENT"], &all.iter().map(row).collect::<Vec<_>>())
}

pub(crate) async fn run(command: RuleCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        RuleCommand::Silence { request, seconds } => {
            let request = SilenceAlert { seconds, ..request };
            out.report(&client.alert_silence(&request).await?, |it| silences(std::slice::from_ref(it)))?;
        }
        RuleCommand::Unsilence { kind, subject } => {
            client.alert_unsilence(&kind, subject.as_deref()).await?;
            out.done(&format!("ended the silence of {kind}"))?;
        }
        RuleCommand::Silences => out.report(&client.alert_silences().await?, |it| silences(&it.silences))?,
        RuleCommand::Threshold(ThresholdCommand::List) => {
            out.report(&client.alert_thresholds().await?, |all| {
                let row = |it: &AlertThreshold| {
                    [it.name.clone(), it.value.to_string(), it.default.to_string(), it.description.clone()]
                };
                table(
                    ["NAME", "VALUE", "DEFAULT", "MEANING"],
                    &all.thresholds.iter().map(row).collect::<Vec<_>>(),
                )
            })?
        }
        RuleCommand::Threshold(ThresholdCommand::Set { name, value }) => {
            client.alert_threshold_set(&name, &SetAlertThreshold { value: Some(value) }).await?;
            out.done(&format!("set {name} to {value}"))?;
        }
        RuleCommand::Threshold(ThresholdCommand::Reset { name }) => {
            client.alert_threshold_set(&name, &SetAlertThreshold { value: None }).await?;
            out.done(&format!("reset {name}"))?;
        }
    }
    Ok(())
}
