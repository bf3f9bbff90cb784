//! `plexus share`: the directories that SMB clients connect to.

use crate::failure::Failure;
use crate::output::Output;
use crate::text::table;
use admin::{Client, SetShare, ShareReport, Shares};
use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum ShareCommand {
    /// Add a share, or change the one of the same name; omitted options keep their values
    Set {
        /// The name that clients connect to; case is ignored
        name: String,
        /// The filesystem; required for a new share
        #[arg(long, value_name = "FS")]
        filesystem: Option<String>,
        /// An existing directory of the filesystem that becomes the share's root [default: /]
        #[arg(long, value_name = "DIR")]
        path: Option<String>,
        /// Refuse all changes through this share
        #[arg(long)]
        read_only: bool,
        /// Allow changes (the default for a new share)
        #[arg(long, conflicts_with = "read_only")]
        read_write: bool,
        #[command(flatten)]
        options: ShareOptions,
    },
    /// List the shares
    List,
    /// Remove a share; its files stay
    Remove {
        /// The share's name
        name: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct ShareOptions {
    /// Only these users, and the members of --groups, may connect; "" empties the list
    #[arg(long, value_name = "USER,...", value_delimiter = ',')]
    users: Option<Vec<String>>,
    /// Only the members of these groups, by name or id, and --users may connect; "" empties the list
    #[arg(long, value_name = "GROUP,...", value_delimiter = ',')]
    groups: Option<Vec<String>>,
    /// Clients may connect only from these addresses and networks; "" admits all
    #[arg(long, value_name = "NETWORK,...", value_delimiter = ',')]
    clients: Option<Vec<String>>,
    /// Leave the share out of the list that clients browse
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    hidden: Option<bool>,
    /// Refuse requests that are not encrypted
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    require_encryption: Option<bool>,
    /// List only the files that the user may read
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    access_based_enumeration: Option<bool>,
    /// Admit the user guest with an empty password, as nobody (65534)
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    guest: Option<bool>,
    /// Let macOS use the share for Time Machine backups
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    time_machine: Option<bool>,
    /// Grant persistent handles, which survive the loss of a server
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    continuously_available: Option<bool>,
}

/// An empty argument stands for an empty list.
fn entries(list: Option<Vec<String>>) -> Option<Vec<String>> {
    list.map(|list| if list == [""] { Vec::new() } else { list })
}

pub(crate) async fn run(command: ShareCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        ShareCommand::Set { name, filesystem, path, read_only, read_write, options } => {
            let read_only = (read_only || read_write).then_some(read_only);
            let request = SetShare {
                name,
                filesystem,
                path,
                read_only,
                users: entries(options.users),
                groups: entries(options.groups),
                clients: entries(options.clients),
                hidden: options.hidden,
                require_encryption: options.require_encryption,
                access_based_enumeration: options.access_based_enumeration,
                guest: options.guest,
                time_machine: options.time_machine,
                continuously_available: options.continuously_available,
            };
            let share = client.share_set(&request).await?;
            out.report(&share, |share| {
                let ShareReport { name, filesystem, path, .. } = share;
                let line =
                    format!("share {name} serves {path} of filesystem {filesystem}, {}", access(share));
                crate::printable::printable(&line) + "\n"
            })?;
        }
        ShareCommand::List => out.report(&client.shares().await?, list)?,
        ShareCommand::Remove { name } => {
            client.share_remove(&name).await?;
            out.done(&format!("removed share {name}"))?;
        }
    }
    Ok(())
}

/// The access, followed by the options that are set.
fn access(share: &ShareReport) -> String {
    let lists = [("users", &share.users), ("groups", &share.groups), ("clients", &share.clients)];
    let switches = [
        ("hidden", share.hidden),
        ("require-encryption", share.require_encryption),
        ("access-based-enumeration", share.access_based_enumeration),
        ("guest", share.guest),
        ("time-machine", share.time_machine),
        ("continuously-available", share.continuously_available),
    ];
    let mut words = vec![if share.read_only { "read-only" } else { "read-write" }.to_owned()];
    let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
    words.extend(lists.map(|(name, list)| format!("{name}={}", list.join(","))));
    words.extend(switches.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name.to_owned()));
    words.join(" ")
}

fn list(shares: &Shares) -> String {
    let row = |share: &ShareReport| {
        [share.name.clone(), share.filesystem.clone(), share.path.clone(), access(share)]
    };
    table(["NAME", "FILESYSTEM", "PATH", "ACCESS"], &shares.shares.iter().map(row).collect::<Vec<_>>())
}
