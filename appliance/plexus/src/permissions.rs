//! `plexus group` and `plexus explain access`.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::table;
use admin::{AccessReport, Client, CreateGroup, Groups};
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum GroupCommand {
    /// Create a group
    Create {
        /// Its name: letters, digits, ".", "_" and "-"
        name: String,
        /// The group id for file access
        #[arg(long, value_name = "N")]
        gid: u32,
    },
    /// List the groups and their members
    List,
    /// Delete a group and end its memberships; files and ACLs keep its id
    Delete {
        /// The group's name
        name: String,
    },
    /// Add a local user to a group
    AddMember {
        /// The group's name
        name: String,
        /// The user's name
        user: String,
    },
    /// Remove a local user from a group
    RemoveMember {
        /// The group's name
        name: String,
        /// The user's name
        user: String,
    },
}

pub(crate) async fn group(command: GroupCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        GroupCommand::Create { name, gid } => {
            let group = client.group_create(&CreateGroup { name, gid }).await?;
            out.report(&group, |group| format!("created group {}\n", printable(&group.name)))?;
        }
        GroupCommand::List => out.report(&client.groups().await?, groups)?,
        GroupCommand::Delete { name } => {
            client.group_delete(&name).await?;
            out.done(&format!("deleted group {name}"))?;
        }
        GroupCommand::AddMember { name, user } => {
            client.group_add_member(&name, &user).await?;
            out.done(&format!("{user} is a member of {name}"))?;
        }
        GroupCommand::RemoveMember { name, user } => {
            client.group_remove_member(&name, &user).await?;
            out.done(&format!("{user} is not a member of {name}"))?;
        }
    }
    Ok(())
}

fn groups(groups: &Groups) -> String {
    let row =
        |group: &admin::GroupReport| [group.name.clone(), group.gid.to_string(), group.members.join(",")];
    table(["NAME", "GID", "MEMBERS"], &groups.groups.iter().map(row).collect::<Vec<_>>())
}

pub(crate) fn access(report: &AccessReport) -> String {
    let AccessReport { uid, owner, group, mode, .. } = report;
    let groups: Vec<_> = report.groups.iter().map(u32::to_string).collect();
    let mut lines = vec![
        format!("user: uid {uid}, groups {}", groups.join(",")),
        format!("file: owner {owner}, group {group}, mode {mode}"),
    ];
    lines.extend(report.entries.iter().map(|entry| format!("  {entry}")));
    lines.extend(report.blocked_by.iter().map(|why| format!("the user cannot reach the file: {why}")));
    let row = |right: &admin::RightReport| {
        [
            right.right.clone(),
            if right.allowed { "allowed" } else { "denied" }.to_owned(),
            right.reason.clone(),
        ]
    };
    let head: String = lines.iter().map(|line| format!("{}\n", printable(line))).collect();
    head + "\n"
        + &table(["RIGHT", "RESULT", "DECIDED BY"], &report.rights.iter().map(row).collect::<Vec<_>>())
}
