//! `plexus recycle-bin`: keeps a filesystem's deleted files for a time.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::snapshot::{duration, period, utc};
use crate::text::{bytes, table};
use admin::{
    Client, DeletedEntries, DeletedEntry, DeletedTotal, RecycleBin, ResolvedNames, RestoreDeleted,
    SetRecycleBin,
};
use clap::Subcommand;
use std::collections::{BTreeMap, BTreeSet};

/// Follows a restore of files, from the recycle bin or from a snapshot.
pub(crate) const RESTORE_NOTES: &str = "note: restored files have their old permissions, even those revoked since; \
    `plexus acl set FS/DIRECTORY --below inherit` passes on a directory's current ACL\n\
    note: a deleted directory returns without its quota; `plexus quota set` sets it again";

#[derive(Subcommand, Debug)]
pub(crate) enum RecycleBinCommand {
    /// Switch the recycle bin on or off; clients find it as .recycle-bin in each directory
    Set {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// How long to keep entries, including existing ones [default: as before, at first 30d]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        keep: Option<u64>,
        /// Names of files that are not kept, such as '~$*,*.tmp', or '' [default: as before, at first none]
        #[arg(long, value_name = "PATTERNS")]
        exclude: Option<String>,
        /// Keep no further deletions; existing entries stay until they expire
        #[arg(long)]
        off: bool,
    },
    /// Show the settings
    Show {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
    },
    /// List the latest entries by their old paths
    List {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// Only this path and what was below it
        path: Option<String>,
        /// Only paths that contain this text, or names that match a pattern such as '*.pdf', in any case
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
    },
    /// Take files or whole directories back; nothing is overwritten
    Restore {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        #[command(flatten)]
        request: RestoreDeleted,
        /// Further paths, restored in this order until one fails
        #[arg(conflicts_with_all = ["id", "to"])]
        more: Vec<String>,
    },
    /// Delete entries for good
    Empty {
        /// The filesystem
        #[arg(value_name = "FS")]
        filesystem: String,
        /// Only this path and what was below it
        path: Option<String>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

pub(crate) async fn run(command: RecycleBinCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        RecycleBinCommand::Set { filesystem, keep, exclude, off } => {
            let exclude: Option<Vec<String>> =
                exclude.map(|all| all.split_terminator(',').map(|it| it.trim().to_owned()).collect());
            let request = SetRecycleBin { enabled: Some(!off), keep_seconds: keep, exclude };
            out.report(&client.recycle_bin_set(&filesystem, &request).await?, settings)?;
        }
        RecycleBinCommand::Show { filesystem } => {
            out.report(&client.recycle_bin(&filesystem).await?, settings)?
        }
        RecycleBinCommand::List { filesystem, path, search } => {
            let all = client.recycle_bin_entries(&filesystem, path.as_deref(), search.as_deref()).await?;
            // A name with a colon is that of another tenant's filesystem, which has other users.
            let names =
                if filesystem.contains(':') { BTreeMap::new() } else { owner_names(client, &all).await };
            out.report(&all, |all| list(all, &names))?;
        }
        RecycleBinCommand::Restore { filesystem, request, more } => {
            let (mut requests, mut restored) = (vec![request], Vec::new());
            requests.extend(more.into_iter().map(|path| RestoreDeleted { path, id: None, to: None }));
            for request in requests {
                client.recycle_bin_restore(&filesystem, &request).await?;
                if restored.is_empty() {
                    eprintln!("{RESTORE_NOTES}");
                }
                restored.push(request.to.unwrap_or(request.path));
            }
            out.done(&format!("restored {}", restored.join(", ")))?;
        }
        RecycleBinCommand::Empty { filesystem, path, yes } => {
            if !yes {
                let what = printable(path.as_deref().unwrap_or("everything"));
                eprint!("Delete {what} in the recycle bin of {} for good? [y/N] ", printable(&filesystem));
                if !crate::delete::is_answer_yes()? {
                    return Err(std::io::Error::other("nothing was deleted: confirm with --yes").into());
                }
            }
            let purged = client.recycle_bin_empty(&filesystem, path.as_deref()).await?;
            out.report(&purged, |it| format!("deleted {}\n", total(it)))?;
        }
    }
    Ok(())
}

fn settings(it: &RecycleBin) -> String {
    let state = if it.enabled { "on" } else { "off" };
    let patterns = printable(&it.exclude.join(", "));
    let excluded = if patterns.is_empty() { patterns } else { format!("; not kept: {patterns}") };
    format!("the recycle bin is {state}; entries expire after {}{excluded}\n", period(it.keep_seconds))
}

fn total(it: &DeletedTotal) -> String {
    format!("{} {} with {}", it.entries, if it.entries == 1 { "entry" } else { "entries" }, bytes(it.bytes))
}

/// The names of the entries' owners, as far as they can be found.
async fn owner_names(client: &Client, all: &DeletedEntries) -> BTreeMap<u32, String> {
    let uids: Vec<u32> = all.entries.iter().map(|it| it.uid).collect::<BTreeSet<u32>>().into_iter().collect();
    let mut names = BTreeMap::new();
    for batch in uids.chunks(ResolvedNames::COUNT_MAX) {
        let numbers = batch.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        let Ok(found) = client.user_names(&numbers).await else { break };
        names.extend(batch.iter().zip(found.names).filter_map(|(uid, name)| Some((*uid, name?))));
    }
    names
}

fn list(all: &DeletedEntries, names: &BTreeMap<u32, String>) -> String {
    let row = |it: &DeletedEntry| {
        let path = format!("{}{}", it.path, if it.directory { "/" } else { "" });
        [
            utc(it.deleted),
            names.get(&it.uid).cloned().unwrap_or_else(|| it.uid.to_string()),
            bytes(it.bytes),
            it.id.as_deref().unwrap_or("-").to_owned(),
            path,
        ]
    };
    let rows: Vec<_> = all.entries.iter().map(row).collect();
    let more = if all.total.entries > rows.len() as u64 {
        "; name a path or use --search for the older ones"
    } else {
        ""
    };
    format!("{}{}{more}\n", table(["DELETED", "OWNER", "USED", "ID", "PATH"], &rows), total(&all.total))
}
