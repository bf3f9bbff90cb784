//! Changes the settings of the cluster, and keeps this node in line with them.
//!
//! Every node that answers checks a change before it is stored. A change of the console's address or certificate is
//! stored as a trial, which ends by itself. The connections that the change rules out are closed, so a confirmation
//! shows that the administrator can still get in: over HTTPS, or by a way that no setting changes.

mod pfx;
pub(crate) mod report;
pub(crate) mod uploads;

use crate::peers::Question;
use crate::{Front, State, certificate};
use admin::errors::{conflict, invalid};
use admin::{ChangeSettings, ControlError, Event, SetCertificate, SettingsReport, TlsService};
use config::setting::{self, CONSOLE_LISTEN};
use control::documents::Documents;
use settings::options::{Row, TABLE, TRIAL_SECONDS_MAX, Values};
use settings::table_file;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout_at};
use types::Feature;

/// How often this node retries what has failed, and checks for the end of a trial and for a renewed certificate.
const APPLY_INTERVAL: Duration = Duration::from_secs(1);
/// How often it asks the other nodes for their settings.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const TRIAL_SECONDS_DEFAULT: u32 = 180;

/// Applies the settings until the task is aborted. It never waits for another node.
pub(crate) async fn follow(state: Arc<State>) {
    let mut changes = state.node().map(|node| node.changes());
    loop {
        state.options.apply().await;
        match &mut changes {
            Some(changes) => _ = timeout_at(env::ticks::next(APPLY_INTERVAL), changes.changed()).await,
            None => env::ticks::tick(APPLY_INTERVAL).await,
        }
    }
}

/// Keeps the other nodes' settings known, and deletes and logs a trial that has ended, until the task is aborted.
pub(crate) async fn poll(state: Arc<State>) {
    loop {
        let now = state.options.now();
        let end = move |row: &mut Row| row.trial.take_if(|trial| !trial.is_running(now)).is_some();
        if end(&mut state.options.row()) && matches!(update(&state, move |row| Ok(end(row))).await, Ok(true))
        {
            let details = "the console's new address or certificate was not confirmed in time".to_owned();
            let (actor, source, action) =
                ("(plexus)".to_owned(), "daemon".to_owned(), "settings_undo".to_owned());
            state.log(Event { time: now, node: None, actor, source, action, details, error: None }).await;
        }
        report::fresh(&state).await;
        sleep(POLL_INTERVAL).await;
    }
}

async fn update<T: Send + 'static>(
    state: &State,
    change: impl Fn(&mut Row) -> Result<T, ControlError> + Send + 'static,
) -> Result<T, ControlError> {
    let of_rows = move |rows: &mut Vec<Row>| {
        rows.resize_with(1, Row::default);
        change(&mut rows[0])
    };
    state.options.table.update(of_rows).await
}

fn refuse_during_trial(row: &Row, now: i64) -> Result<(), ControlError> {
    let why = "a change of the console is being tried: run `plexus settings confirm` or `plexus settings undo` first";
    row.trial_at(now).map_or(Ok(()), |_| Err(conflict(why)))
}

/// Why this node could not run with these settings.
pub(crate) fn objection(state: &State, options: BTreeMap<String, String>) -> Option<String> {
    let place = state.node().map(|node| format!("node {}: ", node.id())).unwrap_or_default();
    Some(place + &state.options.objection(options)?)
}

/// Checks the result of `edit` on all nodes, stores it, and puts it in force.
async fn store(
    front: &Front,
    confirm_seconds: Option<u32>,
    edit: impl Fn(&mut Values) + Send + 'static,
) -> Result<SettingsReport, ControlError> {
    let (state, seconds) = (&front.state, confirm_seconds.unwrap_or(TRIAL_SECONDS_DEFAULT));
    if !(1..=TRIAL_SECONDS_MAX).contains(&seconds) {
        return Err(invalid(format!("the time to confirm must be from 1 to {TRIAL_SECONDS_MAX} seconds")));
    }
    let mut row = state.options.row();
    refuse_during_trial(&row, state.options.now())?;
    edit(&mut row.kept);
    let own = objection(state, row.kept.options.clone());
    let (others, _) =
        state.ask_others::<Option<String>>(Question::CheckSettings { options: row.kept.options }).await;
    if let Some(why) = own.or(others.into_iter().flatten().min()) {
        return Err(conflict(format!("{why}; nothing was changed")));
    }
    let now = state.options.now();
    update(state, move |row| {
        refuse_during_trial(row, now)?;
        let mut values = row.kept.clone();
        edit(&mut values);
        *row = row.changed_to(values, now + i64::from(seconds));
        Ok(())
    })
    .await?;
    Ok(report::fresh(state).await)
}

pub(crate) async fn change(front: &Front, request: ChangeSettings) -> Result<SettingsReport, ControlError> {
    let ChangeSettings { set, reset, confirm_seconds } = request;
    let changes = checked(set, reset).map_err(invalid)?;
    let edit = move |values: &mut Values| {
        values.options.retain(|name, _| !changes.contains_key(name));
        values.options.extend(changes.iter().filter_map(|(name, text)| Some((name.clone(), text.clone()?))));
    };
    store(front, confirm_seconds, edit).await
}

/// The new text of each setting that changes; `None` resets it.
fn checked(
    set: BTreeMap<String, String>,
    reset: Vec<String>,
) -> Result<BTreeMap<String, Option<String>>, String> {
    let (set, mut changes) = (set.into_iter().map(|(name, text)| (name, Some(text))), BTreeMap::new());
    for (name, text) in set.chain(reset.into_iter().map(|name| (name, None))) {
        let spec = setting::find(&name)?;
        let text = text.map(|text| spec.normalized(&text)).transpose()?;
        if changes.insert(spec.key.to_owned(), text).is_some() {
            return Err(format!("`{}` is given twice", spec.key));
        }
    }
    Ok(changes)
}

fn service(name: &str) -> Result<TlsService, ControlError> {
    match name.to_ascii_lowercase().as_str() {
        "admin" | "console" => Ok(TlsService::Admin),
        "s3" => Ok(TlsService::S3),
        _ => Err(invalid("a certificate is for `admin`, which is the console and the API, or for `s3`")),
    }
}

pub(crate) async fn set_certificate(
    front: &Front,
    name: &str,
    request: SetCertificate,
) -> Result<SettingsReport, ControlError> {
    let (service, confirm_seconds) = (service(name)?, request.confirm_seconds);
    let unusable = |why: String| invalid(format!("cannot use the certificate: {why}"));
    let upload = uploads::decode(request).await.map_err(unusable)?;
    uploads::check(&upload, front.state.now()).map_err(unusable)?;
    store(front, confirm_seconds, move |values| drop(values.certificates.insert(service, upload.clone())))
        .await
}

pub(crate) async fn remove_certificate(front: &Front, name: &str) -> Result<SettingsReport, ControlError> {
    let service = service(name)?;
    if !front.state.options.values().certificates.contains_key(&service) {
        return Err(crate::not_found("uploaded certificate for", name));
    }
    store(front, None, move |values| drop(values.certificates.remove(&service))).await
}

/// Ends the trial, and keeps its values if it `is_confirmed`.
pub(crate) async fn end_trial(state: &State, is_confirmed: bool) -> Result<SettingsReport, ControlError> {
    let problem = state.options.apply().await.remove(CONSOLE_LISTEN);
    let now = state.options.now();
    update(state, move |row| {
        let trial = row.trial.take().filter(|trial| trial.is_running(now));
        let trial = trial.ok_or_else(|| {
            conflict("no change is being tried; one that was not confirmed in time is undone")
        })?;
        match &problem {
            _ if !is_confirmed => {}
            Some(why) => {
                return Err(conflict(format!("the change is not in force, and so cannot be kept: {why}")));
            }
            None => row.kept = trial.values,
        }
        Ok(())
    })
    .await?;
    Ok(report::fresh(state).await)
}

/// Restarts this daemon, unless nothing waits for that or the cluster may depend on it.
pub(crate) async fn restart(front: &Front) -> Result<(), ControlError> {
    let options = &front.state.options;
    if options.report(None).values().all(|setting| setting.after_restart.is_none()) {
        return Err(conflict("no setting waits for a restart of this node"));
    }
    check_others_are_up(front).await?;
    options.request_restart();
    Ok(())
}

/// Refuses a restart that could cost the cluster its majority.
pub(crate) async fn check_others_are_up(front: &Front) -> Result<(), ControlError> {
    if front.daemon.status().await?.cluster.is_some_and(|cluster| cluster.nodes_up < cluster.nodes) {
        return Err(conflict("another node is down: restart this one when it is back, or has been removed"));
    }
    Ok(())
}

/// Keeps a trial out of the tables of a new backup, and all settings out of one that an earlier release must read.
pub(crate) fn fit_backup(
    front: &Front,
    version: u32,
    tables: &mut BTreeMap<String, String>,
) -> Result<(), ControlError> {
    tables.remove(TABLE);
    if Feature::Settings.is_in(version) {
        let row = Row { trial: None, ..front.state.options.row() };
        tables.insert(TABLE.to_owned(), table_file::encode_as(TABLE, 1, &[row])?);
    }
    Ok(())
}

/// The text to store for a backup's table. An address that this machine lacks must not block a recovery, so it only
/// raises an alert. What concerns the console is put on trial.
pub(crate) async fn restored(front: &Front, text: &str) -> Result<String, ControlError> {
    let mut rows: Vec<Row> = table_file::decode_up_to(TABLE, 1, text).map_err(invalid)?;
    let (values, options) = (rows.pop().unwrap_or_default().kept, &front.state.options);
    if values != Values::default() {
        Feature::Settings.require(front.cluster_version().await?)?;
    }
    checked(values.options.clone(), Vec::new()).map_err(invalid)?;
    for upload in values.certificates.values() {
        certificate::usable(upload.chain.0.as_bytes(), upload.private_key.0.as_bytes())
            .map_err(|why| invalid(format!("cannot use a certificate of the backup: {why}")))?;
    }
    let row = options.row().changed_to(values, options.now() + i64::from(TRIAL_SECONDS_DEFAULT));
    table_file::encode_as(TABLE, 1, &[row])
}
