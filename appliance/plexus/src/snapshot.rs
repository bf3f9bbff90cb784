//! `plexus snapshot`: read-only images of a filesystem, and their schedules.

mod restore_files;

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::setting::Setting;
use crate::text::{table, word};
use admin::{
    Client, ClientError, CreateSnapshot, DiffChange, DiffKind, ErrorKind, LockSnapshot, RestoreSnapshot,
    ScheduleCalendar, SetSnapshotSchedule, SnapshotDiff, SnapshotList, SnapshotReport, SnapshotSchedule,
    Weekday,
};
use clap::Subcommand;
use serde::Serialize;
use std::fmt::Write as _;
use std::io::{self, BufRead, IsTerminal};
use time::macros::format_description;
use time::{Date, OffsetDateTime};

#[derive(Subcommand, Debug)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot; clients read it as .snapshots/NAME in every directory
    Create {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The snapshot's name [default: the time in UTC, such as 2030-01-31T174500]
        name: Option<String>,
        /// Let nobody delete it or its filesystem for a time (30d) or before a date (2030-01-31, UTC)
        #[arg(long, value_name = "UNTIL", value_parser = deadline)]
        lock: Option<i64>,
    },
    /// List the snapshots and schedules of a filesystem, or of all
    List {
        /// The filesystem [default: all]
        #[arg(value_name = "FS")]
        filesystem: Option<String>,
    },
    /// Delete a snapshot; its space is freed in the background
    Delete {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The snapshot
        name: String,
    },
    /// Lock a snapshot or extend its lock; this cannot be undone
    Lock {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The snapshot
        name: String,
        /// A time from now (30d) or a date (2030-01-31, UTC)
        #[arg(value_parser = deadline)]
        until: i64,
    },
    /// List the paths that were added (+), removed (-) or modified (M) since a snapshot
    Diff {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The older snapshot
        from: String,
        /// The newer snapshot [default: the live filesystem]
        to: Option<String>,
    },
    /// Make the filesystem equal to a snapshot; all snapshots stay
    Restore {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The snapshot
        name: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Restore although files are open
        #[arg(long)]
        force: bool,
    },
    /// Restore one directory or file with its old permissions; changed files are kept, and none is deleted
    RestoreFiles(restore_files::RestoreFilesArguments),
    /// Manage schedules
    #[command(subcommand)]
    Schedule(ScheduleCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum ScheduleCommand {
    /// Add a schedule, or change the one of the same name
    Set {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The schedule's name; its snapshots are named NAME-YYYYMMDD-HHMMSS, in UTC
        name: String,
        /// The period, such as 15m, 1h or 1d
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        every: u64,
        /// How many of its snapshots to keep
        #[arg(long, value_name = "N")]
        keep: u32,
        /// Lock each snapshot for this long, or none [default: as before]
        #[arg(long, value_name = "DURATION", value_parser = Setting::duration)]
        lock: Option<Setting>,
        #[command(flatten)]
        calendar: CalendarArguments,
    },
    /// Remove a schedule; its snapshots stay
    Remove {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The schedule
        name: String,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct CalendarArguments {
    /// Take the day's first snapshot at this time, and one in each period until midnight [default: as before]
    #[arg(long, value_name = "HH:MM", requires = "time_zone")]
    at: Option<String>,
    /// The time zone of --at, such as Europe/Berlin or UTC
    #[arg(long, value_name = "ZONE", requires = "at")]
    time_zone: Option<String>,
    /// The days of --at [default: as before, or all]
    #[arg(long, value_name = "DAY,...", value_delimiter = ',', ignore_case = true, requires = "at")]
    weekdays: Option<Vec<Weekday>>,
    /// Remove the time of day and the weekdays
    #[arg(long, conflicts_with_all = ["at", "time_zone", "weekdays"])]
    any_time: bool,
}

#[derive(clap::Args, Debug)]
pub(crate) struct CloneArguments {
    /// The snapshot
    #[arg(value_name = "FS@SNAPSHOT", value_parser = qualified)]
    snapshot: (String, String),
    /// The name of the new filesystem
    name: String,
}

/// A filesystem and one of its snapshots.
pub(crate) fn qualified(text: &str) -> Result<(String, String), String> {
    let both = text.split_once('@').filter(|(fs, snapshot)| !fs.is_empty() && !snapshot.is_empty());
    let (fs, snapshot) = both.ok_or("expected a filesystem and a snapshot, such as home@monday")?;
    Ok((fs.to_owned(), snapshot.to_owned()))
}

pub(crate) async fn clone(arguments: CloneArguments, client: &Client, out: &Output) -> Result<(), Failure> {
    let CloneArguments { snapshot: (filesystem, snapshot), name } = arguments;
    let made = client.snapshot_clone(&filesystem, &snapshot, &admin::CreateClone { name }).await?;
    out.report(&made, |made| format!("filesystem {} is created\n", printable(&made.name)))?;
    Ok(())
}

/// One line for each clone among the filesystems.
pub(crate) fn origins(all: &admin::Filesystems) -> String {
    let line = |clone: &admin::FilesystemReport| {
        let origin = match clone.origin.as_ref()? {
            admin::CloneOrigin { filesystem, snapshot: Some(name), .. } => format!("{filesystem}@{name}"),
            admin::CloneOrigin { filesystem, deleted: true, .. } => {
                format!("the deleted filesystem {filesystem}")
            }
            admin::CloneOrigin { filesystem, .. } => format!("a deleted snapshot of {filesystem}"),
        };
        Some(printable(&format!("{} is a clone of {origin}", clone.name)) + "\n")
    };
    all.filesystems.iter().filter_map(line).collect()
}

pub(crate) fn duration(text: &str) -> Result<u64, String> {
    config::duration_seconds(text).ok_or_else(|| "expected a duration such as 15m, 12h or 30d".to_owned())
}

/// Seconds since 1970.
fn deadline(text: &str) -> Result<i64, String> {
    if let Some(seconds) = config::duration_seconds(text) {
        return Ok(OffsetDateTime::now_utc().unix_timestamp().saturating_add_unsigned(seconds));
    }
    let date = Date::parse(text, format_description!("[year]-[month]-[day]"));
    let date = date.map_err(|_| "expected a duration such as 30d, or a date such as 2030-01-31")?;
    Ok(date.midnight().assume_utc().unix_timestamp())
}

pub(crate) fn utc(seconds: i64) -> String {
    let format = format_description!("[year]-[month]-[day] [hour]:[minute]:[second] UTC");
    let text = OffsetDateTime::from_unix_timestamp(seconds).ok().and_then(|time| time.format(format).ok());
    text.unwrap_or_else(|| seconds.to_string())
}

/// In the largest unit that divides it.
pub(crate) fn period(seconds: u64) -> String {
    let mut units = [(86_400, 'd'), (3600, 'h'), (60, 'm')].into_iter();
    let (factor, unit) = units.find(|(factor, _)| seconds.is_multiple_of(*factor)).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / factor)
}

pub(crate) async fn run(command: SnapshotCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    let line = |verb: &'static str| {
        move |it: &SnapshotReport| {
            let lock = it.locked_until.map(|until| format!(", locked until {}", utc(until)));
            printable(&format!("{verb} snapshot {}{}", it.name, lock.unwrap_or_default())) + "\n"
        }
    };
    match command {
        SnapshotCommand::Create { filesystem, name, lock } => {
            let name = match name {
                Some(name) => name,
                None => free_name(&client.snapshots(&filesystem).await?)?,
            };
            let request = CreateSnapshot { name, locked_until: lock };
            out.report(&client.snapshot_create(&filesystem, &request).await?, line("created"))?;
        }
        SnapshotCommand::List { filesystem: None } => out.report(&of_all(client).await?, list_all)?,
        SnapshotCommand::List { filesystem: Some(filesystem) } => {
            out.report(&client.snapshots(&filesystem).await?, list)?
        }
        SnapshotCommand::Delete { filesystem, name } => {
            out.report(&client.snapshot_delete(&filesystem, &name).await?, line("deleted"))?;
        }
        SnapshotCommand::Lock { filesystem, name, until } => {
            let request = LockSnapshot { locked_until: until };
            out.report(&client.snapshot_lock(&filesystem, &name, &request).await?, line("kept"))?;
        }
        SnapshotCommand::Diff { filesystem, from, to } => {
            let (mut all, mut count) = (SnapshotDiff { changes: Vec::new(), more: true, next: None }, 0usize);
            while all.more {
                // Servers of earlier releases know only `skip`, and any page may come from one.
                let skip = u32::try_from(count).ok();
                let page = client
                    .snapshot_diff(&filesystem, &from, to.as_deref(), skip, all.next.as_deref())
                    .await?;
                count += page.changes.len();
                if out.json {
                    all.changes.extend(page.changes);
                } else {
                    out.report(&page, diff)?;
                }
                (all.more, all.next) = (page.more, page.next);
            }
            out.report(&all, diff)?;
        }
        SnapshotCommand::RestoreFiles(arguments) => restore_files::run(arguments, client, out).await?,
        SnapshotCommand::Restore { filesystem, name, yes, force } => {
            if !yes && !confirmed(&filesystem, &name)? {
                return Err(Failure::NotConfirmed(filesystem));
            }
            let restored = client.snapshot_restore(&filesystem, &name, &RestoreSnapshot { force }).await?;
            out.report(&restored, line("restored"))?;
        }
        SnapshotCommand::Schedule(ScheduleCommand::Set { filesystem, name, every, keep, lock, calendar }) => {
            let lock_seconds = lock.map(|Setting(seconds)| seconds.unwrap_or(0));
            let CalendarArguments { at, time_zone, mut weekdays, any_time: no_calendar } = calendar;
            if at.is_some() && weekdays.is_none() {
                let schedules = client.snapshots(&filesystem).await?.schedules;
                let before = schedules.into_iter().find(|it| it.name == name);
                weekdays = before.and_then(|it| it.calendar).map(|it| it.weekdays);
            }
            let weekdays = weekdays.unwrap_or_else(|| Weekday::ALL.to_vec());
            let calendar =
                at.zip(time_zone).map(|(at, time_zone)| ScheduleCalendar { at, weekdays, time_zone });
            let request =
                SetSnapshotSchedule { every_seconds: every, keep, lock_seconds, calendar, no_calendar };
            out.report(&client.snapshot_schedule_set(&filesystem, &name, &request).await?, schedule)?;
        }
        SnapshotCommand::Schedule(ScheduleCommand::Remove { filesystem, name }) => {
            let removed = client.snapshot_schedule_remove(&filesystem, &name).await?;
            out.report(&removed, |it| format!("removed schedule {}\n", printable(&it.name)))?;
        }
    }
    Ok(())
}

/// The current time, with a number if a snapshot has that name.
fn free_name(existing: &SnapshotList) -> io::Result<String> {
    let format = format_description!("[year]-[month]-[day]T[hour][minute][second]");
    let now = OffsetDateTime::now_utc().format(format).map_err(io::Error::other)?;
    let (mut name, mut number) = (now.clone(), 1);
    while existing.snapshots.iter().any(|it| it.name == name) {
        number += 1;
        name = format!("{now}-{number}");
    }
    Ok(name)
}

#[derive(Serialize)]
struct AllSnapshots {
    filesystems: Vec<FilesystemSnapshots>,
}

#[derive(Serialize)]
struct FilesystemSnapshots {
    name: String,
    #[serde(flatten)]
    list: SnapshotList,
}

async fn of_all(client: &Client) -> Result<AllSnapshots, ClientError> {
    let mut filesystems = Vec::new();
    for admin::FilesystemReport { name, .. } in client.filesystems().await?.filesystems {
        let reply = client.snapshots(&name).await;
        match reply {
            // It was deleted meanwhile.
            Err(ClientError::Refused(error)) if error.kind == ErrorKind::NotFound => {}
            reply => filesystems.push(FilesystemSnapshots { name, list: reply? }),
        }
    }
    Ok(AllSnapshots { filesystems })
}

fn list_all(all: &AllSnapshots) -> String {
    let section =
        |it: &FilesystemSnapshots| format!("filesystem {}\n{}", printable(&it.name), list(&it.list));
    all.filesystems.iter().map(section).collect::<Vec<_>>().join("\n")
}

/// Asks on the terminal for the filesystem's name.
fn confirmed(filesystem: &str, snapshot: &str) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Err(io::Error::other(
            "a restore discards all changes that are in no snapshot: confirm with --yes",
        ));
    }
    let (name, snapshot) = (printable(filesystem), printable(snapshot));
    eprint!(
        "This undoes all changes to {name} since snapshot {snapshot}. Type the filesystem's name to go on: "
    );
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(answer.trim() == filesystem)
}

fn schedule(it: &SnapshotSchedule) -> String {
    let lock = if it.lock_seconds > 0 {
        format!(", each locked for {}", period(it.lock_seconds))
    } else {
        String::new()
    };
    let calendar = it.calendar.as_ref().map_or_else(String::new, |calendar| {
        let days: Vec<String> = calendar.weekdays.iter().map(word).collect();
        printable(&format!(" from {} {} on {}", calendar.at, calendar.time_zone, days.join(",")))
    });
    format!(
        "schedule {}: every {}{calendar}, keeps {}{lock}\n",
        printable(&it.name),
        period(it.every_seconds),
        it.keep
    )
}

fn list(list: &SnapshotList) -> String {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let row = |it: &SnapshotReport| {
        [it.name.clone(), utc(it.created), or_dash(it.locked_until.map(utc)), or_dash(it.schedule.clone())]
    };
    let rows: Vec<_> = list.snapshots.iter().map(row).collect();
    let mut text = table(["NAME", "CREATED", "LOCKED UNTIL", "SCHEDULE"], &rows);
    for it in list.snapshots.iter().filter(|it| it.damaged) {
        let _ = writeln!(text, "{} is DAMAGED by a recovery of the cluster", printable(&it.name));
    }
    text.extend(list.schedules.iter().map(schedule));
    if list.preserved_bytes > 0 {
        let _ = writeln!(
            text,
            "up to {} are stored only for snapshots",
            crate::text::bytes(list.preserved_bytes)
        );
    }
    if list.deleting > 0 {
        let _ = writeln!(text, "deleted snapshots whose space is being freed: {}", list.deleting);
    }
    if list.kept_for_clones > 0 {
        let _ = writeln!(text, "deleted snapshots whose data stay for clones: {}", list.kept_for_clones);
    }
    if let Some(name) = &list.restoring {
        let _ = writeln!(text, "snapshot {} is being restored", printable(name));
    }
    text
}

fn diff(diff: &SnapshotDiff) -> String {
    let mut text = String::new();
    for entry in &diff.changes {
        let sign = match entry.change {
            DiffChange::Added => '+',
            DiffChange::Removed => '-',
            DiffChange::Modified => 'M',
        };
        let slash = if entry.kind == DiffKind::Directory && entry.path != "/" { "/" } else { "" };
        let _ = writeln!(text, "{sign} {}{slash}", printable(&entry.path));
    }
    text
}
