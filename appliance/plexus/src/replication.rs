//! `plexus replication`: a read-only copy of a filesystem at another site, and failing over to it.

use crate::arguments::with_home;
use crate::cluster::read_token;
use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::setting::Setting;
use crate::snapshot::{duration, period};
use crate::text::{bytes, table, word};
use admin::{
    AcceptReplica, CarriedSetting, CarriedSettings, Client, CreateClone, Password, ReplicaPolicy,
    ReplicationReport, ReplicationState, Replications, SetReplication,
};
use clap::{Args, Subcommand};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Subcommand, Debug)]
pub(crate) enum ReplicationCommand {
    /// List the sources and replicas of this cluster, with their lag
    List,
    /// At the receiver: make a filesystem a replica, and print its token; an earlier token ends
    Accept {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        #[command(flatten)]
        request: AcceptReplica,
        #[command(flatten)]
        policy: PolicyOptions,
    },
    /// At the source: start replicating a filesystem
    Create {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// Nodes of the receiver, tried in this order; the default port is 7440
        #[arg(long, value_name = "HOST[:PORT],...", value_delimiter = ',', required = true)]
        to: Vec<String>,
        /// The file with the token from `plexus replication accept`
        #[arg(long, value_name = "FILE")]
        token_file: PathBuf,
        #[command(flatten)]
        options: SourceOptions,
    },
    /// At the source: change a replication; omitted options keep their values
    Set {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// Nodes of the receiver, tried in this order
        #[arg(long, value_name = "HOST[:PORT],...", value_delimiter = ',')]
        to: Option<Vec<String>>,
        /// The file with a new token
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
        #[command(flatten)]
        options: SourceOptions,
    },
    /// At the source: send nothing until `resume`
    Pause(Target),
    /// At the source: go on after `pause`
    Resume(Target),
    /// At the source: take a snapshot now, and wait until it has arrived
    Sync(Transfer),
    /// At the source: make it read-only and send the rest, so that the replica can be promoted without loss
    Switch(Transfer),
    /// Stop sending a filesystem, or forget that a promoted one was a replica; no data are deleted
    Delete(Target),
    /// At the receiver: change a replica's retention or alert; omitted options keep their values
    Retain {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        #[command(flatten)]
        policy: PolicyOptions,
    },
    /// At the receiver: revoke a replica's token; its snapshots no longer expire
    Revoke(Target),
    /// At the receiver: make a replica writable, and revoke its token
    Promote {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// Also if the source has not switched; its later changes are then missing here
        #[arg(long)]
        force: bool,
    },
    /// At the receiver: show the shares, exports, quotas, users and groups that have come along
    Settings(Target),
    /// At the receiver: switch those on; nothing that exists is changed
    Activate(Target),
    /// At the receiver: make a writable clone of the newest snapshot, while replication goes on
    Rehearse {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The name of the clone
        clone: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Target {
    /// The filesystem
    #[arg(value_name = "FS")]
    filesystem: String,
}

#[derive(Args, Debug)]
pub(crate) struct Transfer {
    /// The filesystem
    #[arg(value_name = "FS")]
    filesystem: String,
    /// Do not wait for the end
    #[arg(long)]
    background: bool,
}

#[derive(Args, Debug)]
pub(crate) struct SourceOptions {
    /// The time between snapshots [at first: 5m]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    every: Option<u64>,
    /// The limit on bytes per second, such as 10M, or none
    #[arg(long, value_name = "SIZE", value_parser = Setting::size)]
    bandwidth: Option<Setting>,
    /// The lag that raises an alert [at first: three periods, and at least 15m]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    alert_after: Option<u64>,
    /// Send the tenant's local users and groups too, with the hashes of their passwords
    #[arg(long)]
    users: bool,
    /// Do not send them
    #[arg(long, conflicts_with = "users")]
    no_users: bool,
}

#[derive(Args, Debug)]
pub(crate) struct PolicyOptions {
    /// How long each snapshot stays after the next has arrived, or none [at first: 1d]
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    keep: Option<Setting>,
    /// The same for the last snapshot of each day [at first: 30d]
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    keep_daily: Option<Setting>,
    /// Lock each new snapshot for this long, also against this cluster's administrators, or none
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    lock: Option<Setting>,
    /// The lag that raises an alert here, or none [at first: 1d]
    #[arg(long, value_name = "DURATION", value_parser = Setting::duration)]
    alert_after: Option<Setting>,
}

/// Other commands take a count for `--keep`, which must not pass for seconds here.
fn retention(text: &str) -> Result<Setting, String> {
    if text.parse::<f64>().is_ok() {
        return Err("expected a duration with its unit, such as 12h or 30d".to_owned());
    }
    Setting::duration(text)
}

/// The API takes 0 for none.
fn number(setting: Option<Setting>) -> Option<u64> {
    setting.map(|Setting(value)| value.unwrap_or(0))
}

impl SourceOptions {
    fn request(&self, to: Option<Vec<String>>, token_file: Option<PathBuf>) -> io::Result<SetReplication> {
        Ok(SetReplication {
            to,
            token: token_file.map(|file| read_token(&with_home(file))).transpose()?.map(Password),
            every_seconds: self.every,
            bandwidth: number(self.bandwidth),
            alert_seconds: self.alert_after,
            users: (self.users || self.no_users).then_some(self.users),
            paused: None,
        })
    }
}

impl PolicyOptions {
    fn request(&self) -> ReplicaPolicy {
        ReplicaPolicy {
            keep_seconds: number(self.keep),
            keep_daily_seconds: number(self.keep_daily),
            lock_seconds: number(self.lock),
            alert_seconds: number(self.alert_after),
        }
    }
}

pub(crate) async fn run(command: ReplicationCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    let paused = |paused: bool| SetReplication { paused: Some(paused), ..SetReplication::default() };
    match command {
        ReplicationCommand::List => out.report(&client.replications().await?, list)?,
        ReplicationCommand::Accept { filesystem, mut request, policy } => {
            request.policy = policy.request();
            let accepted = client.replica_accept(&filesystem, &request).await?;
            out.report(&accepted, |it| format!("{}\n", it.token.0))?;
            if let Some(kept) = &accepted.kept {
                eprintln!("plexus: what {filesystem} held is kept in the snapshot {}", printable(kept));
            }
        }
        ReplicationCommand::Create { filesystem, to, token_file, options } => {
            client.replication_create(&filesystem, &options.request(Some(to), Some(token_file))?).await?;
            out.done(&format!(
                "{filesystem} is being replicated; `plexus replication list` shows how far it is"
            ))?;
        }
        ReplicationCommand::Set { filesystem, to, token_file, options } => {
            client.replication_set(&filesystem, &options.request(to, token_file)?).await?;
            let note = read_only_note(client, &filesystem).await;
            out.done(&format!("changed the replication of {filesystem}{note}"))?;
        }
        ReplicationCommand::Pause(Target { filesystem }) => {
            client.replication_set(&filesystem, &paused(true)).await?;
            out.done(&format!("paused the replication of {filesystem}"))?;
        }
        ReplicationCommand::Resume(Target { filesystem }) => {
            client.replication_set(&filesystem, &paused(false)).await?;
            out.done(&format!("resumed the replication of {filesystem}"))?;
        }
        ReplicationCommand::Sync(transfer) => send(&transfer, false, client, out).await?,
        ReplicationCommand::Switch(transfer) => send(&transfer, true, client, out).await?,
        ReplicationCommand::Delete(Target { filesystem }) => {
            client.replication_delete(&filesystem).await?;
            let note = read_only_note(client, &filesystem).await;
            out.done(&format!("{filesystem} is no longer replicated; its snapshots stay{note}"))?;
        }
        ReplicationCommand::Retain { filesystem, policy } => {
            client.replica_set(&filesystem, &policy.request()).await?;
            out.done(&format!("changed the policy of {filesystem}"))?;
        }
        ReplicationCommand::Revoke(Target { filesystem }) => {
            client.replica_revoke(&filesystem).await?;
            out.done(&format!("revoked the token of {filesystem}"))?;
        }
        ReplicationCommand::Promote { filesystem, force } => {
            client.replica_promote(&filesystem, force).await?;
            out.done(&printable(&format!(
                "{filesystem} is writable{}",
                promoted(client, &filesystem).await
            )))?;
        }
        ReplicationCommand::Settings(Target { filesystem }) => {
            out.report(&client.replica_settings(&filesystem).await?, |all| {
                settings(all, "DETAILS", |it| it.details.clone())
            })?;
        }
        ReplicationCommand::Activate(Target { filesystem }) => {
            out.report(&client.replica_activate(&filesystem).await?, |all| settings(all, "RESULT", outcome))?;
        }
        ReplicationCommand::Rehearse { filesystem, clone } => {
            let snapshot = find(client, &filesystem).await?.snapshot;
            let snapshot = snapshot.ok_or_else(|| io::Error::other("no snapshot has arrived yet"))?;
            let made = client.snapshot_clone(&filesystem, &snapshot, &CreateClone { name: clone }).await?;
            out.report(&made, |it| {
                printable(&format!("{} is a writable clone of {snapshot}", it.name)) + "\n"
            })?;
            // The clone exists, so a failure to compare the sites does not fail the command.
            let carried = client.replica_settings(&filesystem).await;
            for setting in carried.map(|all| all.settings).unwrap_or_default() {
                let Some(why) = setting.skipped else { continue };
                let note = format!("keep {} {} out of {}: {why}", setting.kind, setting.name, made.name);
                eprintln!("plexus: {}", printable(&note));
            }
        }
    }
    Ok(())
}

async fn find(client: &Client, filesystem: &str) -> Result<ReplicationReport, Failure> {
    let found = client.replications().await?.replications.into_iter().find(|it| it.filesystem == filesystem);
    found.ok_or_else(|| io::Error::other(format!("{filesystem} is not replicated")).into())
}

/// The end of a message about a source, if a switch has left it read-only.
async fn read_only_note(client: &Client, filesystem: &str) -> String {
    match find(client, filesystem).await.map(|it| it.state) {
        Ok(ReplicationState::Switching | ReplicationState::Switched | ReplicationState::Revoked) => {
            format!(
                "; {filesystem} is read-only here until `plexus replication promote {filesystem} --force`"
            )
        }
        _ => String::new(),
    }
}

fn lacking(files: &[String]) -> Option<String> {
    (!files.is_empty()).then(|| format!("lacks data that the source could not read: {}", files.join(", ")))
}

/// The end of the message about a promoted filesystem: what it serves.
async fn promoted(client: &Client, filesystem: &str) -> String {
    let Some(report) = find(client, filesystem).await.ok().filter(|it| it.source.is_none()) else {
        return " again".to_owned();
    };
    let Some(snapshot) = report.snapshot else {
        return ", but no snapshot has arrived: it is empty, or has only what it held before `accept`"
            .to_owned();
    };
    let lacks = lacking(&report.missing_files).map(|it| format!(", which {it}")).unwrap_or_default();
    format!(
        ", with the files of snapshot {snapshot}{lacks}; `plexus replication activate` switches on the source's shares"
    )
}

async fn send(transfer: &Transfer, is_switch: bool, client: &Client, out: &Output) -> Result<(), Failure> {
    let name = transfer.filesystem.as_str();
    let mut older = Vec::new();
    if let Ok(ReplicationReport { snapshot, source: Some(source), .. }) = find(client, name).await {
        older.extend(snapshot.into_iter().chain(source.pending));
    }
    let pending = if is_switch {
        client.replication_switch(name).await?
    } else {
        client.replication_sync(name).await?
    };
    let state = if transfer.background {
        "is being sent"
    } else {
        wait(client, name, &pending.snapshot, &older, is_switch).await?;
        if is_switch {
            "has arrived, and this side is read-only; now promote the replica"
        } else {
            "has arrived"
        }
    };
    Ok(out.report(&pending, |it| format!("{} {state}\n", printable(&it.snapshot)))?)
}

/// Waits until `snapshot` or another that is not `older` has arrived whole. Fails as soon as the daemon reports an error.
async fn wait(
    client: &Client,
    filesystem: &str,
    snapshot: &str,
    older: &[String],
    is_switch: bool,
) -> Result<(), Failure> {
    let (progress, mut first) = (crate::progress::spinner("sending"), None);
    let expected = if is_switch { ReplicationState::Switching } else { ReplicationState::Sending };
    loop {
        let ReplicationReport { state, source, snapshot: arrived, missing_files, .. } =
            find(client, filesystem).await?;
        if state == ReplicationState::Switched {
            return Ok(());
        }
        let Some(source) = source.filter(|_| state == expected) else {
            return Err(io::Error::other(format!(
                "the state of {filesystem} has changed to {}",
                word(&state)
            ))
            .into());
        };
        if !is_switch && source.pending.iter().all(|it| it != snapshot) {
            if let Some(arrived) = arrived.filter(|it| !older.contains(it)) {
                let Some(lacks) = lacking(&missing_files) else { return Ok(()) };
                return Err(
                    io::Error::other(printable(&format!("{arrived} has arrived, but {lacks}"))).into()
                );
            }
            if source.pending.iter().all(|it| older.contains(it)) {
                return Err(io::Error::other(format!("{snapshot} was deleted before it arrived")).into());
            }
        }
        if let Some(error) = source.error {
            let note = read_only_note(client, filesystem).await;
            return Err(
                io::Error::other(printable(&format!("{error} (the daemon keeps trying){note}"))).into()
            );
        }
        let sent = source.sent_bytes.saturating_sub(*first.get_or_insert(source.sent_bytes));
        progress.set_message(format!("sending: {}", bytes(sent)));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn outcome(setting: &CarriedSetting) -> String {
    match (&setting.skipped, &setting.adjusted) {
        (Some(why), _) => format!("skipped: {why}"),
        (None, Some(how)) => format!("switched on; {how}"),
        (None, None) => "switched on".to_owned(),
    }
}

fn settings(all: &CarriedSettings, heading: &str, last: fn(&CarriedSetting) -> String) -> String {
    let row = |it: &CarriedSetting| [printable(&it.kind), printable(&it.name), printable(&last(it))];
    table(["KIND", "NAME", heading], &all.settings.iter().map(row).collect::<Vec<_>>())
}

fn describe(report: &ReplicationReport) -> String {
    let mut parts = Vec::new();
    if let Some(source) = &report.source {
        parts.push(format!("to {} every {}", source.to.join(","), period(source.every_seconds)));
        parts.extend((source.bandwidth > 0).then(|| format!("at most {}/s", bytes(source.bandwidth))));
        parts.extend(source.users.then(|| "with users".to_owned()));
        parts.push(format!("{} sent", bytes(source.sent_bytes)));
        parts.extend(source.pending.last().map(|name| format!("{name} waits")));
    } else if let Some(policy) = report.policy.filter(|_| report.state == ReplicationState::Receiving) {
        for (what, seconds) in [
            ("keeps all", policy.keep_seconds),
            ("daily", policy.keep_daily_seconds),
            ("locked", policy.lock_seconds),
        ] {
            parts.extend(seconds.filter(|it| *it > 0).map(|it| format!("{what} {}", period(it))));
        }
    }
    printable(&parts.join(", "))
}

fn list(all: &Replications) -> String {
    let row = |it: &ReplicationReport| {
        let lag = it.lag_seconds.map(|lag| format!("{}:{:02}:{:02}", lag / 3600, lag / 60 % 60, lag % 60));
        let [lag, snapshot] =
            [lag.as_deref(), it.snapshot.as_deref()].map(|text| printable(text.unwrap_or("-")));
        [printable(&it.filesystem), word(&it.state), lag, snapshot, describe(it)]
    };
    let rows: Vec<_> = all.replications.iter().map(row).collect();
    let mut text = table(["FILESYSTEM", "STATE", "LAG", "SNAPSHOT", "DETAILS"], &rows);
    for report in &all.replications {
        let missing = lacking(&report.missing_files).map(|it| format!("the replica {it}"));
        // A source shows a divergence as its error.
        for note in missing.iter().chain(report.diverged.iter().filter(|_| report.source.is_none())) {
            text += &(printable(&format!("{}: {note}", report.filesystem)) + "\n");
        }
        let Some(source) = &report.source else { continue };
        for (what, error) in [
            ("the last attempt failed", &source.error),
            ("its settings were not sent", &source.settings_error),
        ] {
            text.extend(
                error
                    .as_ref()
                    .map(|error| printable(&format!("{}: {what}: {error}", report.filesystem)) + "\n"),
            );
        }
    }
    text
}
