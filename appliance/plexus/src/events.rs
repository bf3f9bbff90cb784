//! `plexus events`: the event log, oldest first.

use crate::failure::Failure;
use crate::output::Output;
use crate::text::table;
use admin::{Client, Event};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(crate) async fn run(limit: u32, client: &Client, out: &Output) -> Result<(), Failure> {
    let events = client.events(Some(limit)).await?;
    for node in &events.unreachable {
        eprintln!("plexus: node {node} does not answer, so its events are missing");
    }
    let row = |event: &Event| {
        let error = event.error.as_ref().map(|error| format!(" FAILED: {error}")).unwrap_or_default();
        let details = format!("{}{error}", event.details).trim().to_owned();
        let node = event.node.map_or("-".to_owned(), |node| node.to_string());
        [date(event.time), node, event.actor.clone(), event.source.clone(), event.action.clone(), details]
    };
    let heading = ["TIME", "NODE", "ACTOR", "SOURCE", "ACTION", "DETAILS"];
    Ok(out.report(&events, |all| table(heading, &all.events.iter().rev().map(row).collect::<Vec<_>>()))?)
}

/// Seconds since 1970 as a date and time in UTC.
pub(crate) fn date(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| seconds.to_string())
}
