//! `plexus group` and `plexus explain access`.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::table;
use admin::{AccessReport, Client, CreateGroup, Groups};
use clap::Subcommand;

const ADMINISTRATORS: &str = "administrators";
const BUILTIN: &str = "BUILTIN\\administrators";

#[derive(Subcommand, Debug)]
pub(crate) enum GroupCommand {
    /// Create a group
    Create(CreateGroup),
    /// List the groups and their members
    List,
    /// Delete a group and end its memberships; files and ACLs keep its id
    Delete {
        /// The group's name
        name: String,
    },
    /// Add a member to a group
    AddMember {
        /// The group's name
        name: String,
        /// A local user; for the group "administrators" also NAME@DOMAIN, a user or group of the directory
        user: String,
    },
    /// Remove a member from a group
    RemoveMember {
        /// The group's name
        name: String,
        /// A local user; for the group "administrators" also NAME@DOMAIN, a user or group of the directory
        user: String,
    },
}

pub(crate) async fn group(command: GroupCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        GroupCommand::Create(request) => {
            let group = client.group_create(&request).await?;
            crate::accounts::warn_of_listed(client, &group.name, true).await;
            let chosen =
                if request.gid.is_none() { format!(" with gid {}", group.gid) } else { String::new() };
            out.report(&group, |group| format!("created group {}{chosen}\n", printable(&group.name)))?;
        }
        GroupCommand::List => out.report(&client.groups().await?, groups)?,
        GroupCommand::Delete { name } => {
            let warnings = crate::accounts::dependent_shares(client, &format!("@{name}")).await;
            client.group_delete(&name).await?;
            eprint!("{warnings}");
            out.done(&format!("deleted group {name}"))?;
        }
        GroupCommand::AddMember { name, user } => {
            client.group_add_member(&name, &user).await?;
            out.done(&format!("{user} is a member of {name}"))?;
            if name.eq_ignore_ascii_case(ADMINISTRATORS) && is_name_taken(&client.groups().await?) {
                eprintln!("plexus: this ordinary group gives no privileges; the built-in one is '{BUILTIN}'");
            }
        }
        GroupCommand::RemoveMember { name, user } => {
            client.group_remove_member(&name, &user).await?;
            out.done(&format!("{user} is not a member of {name}"))?;
        }
    }
    Ok(())
}

/// Whether an ordinary group from before format 8 has the short name of the built-in one.
fn is_name_taken(groups: &Groups) -> bool {
    groups.groups.iter().any(|group| group.name.eq_ignore_ascii_case(ADMINISTRATORS))
}

fn groups(groups: &Groups) -> String {
    let row =
        |group: &admin::GroupReport| [group.name.clone(), group.gid.to_string(), group.members.join(",")];
    let name = if is_name_taken(groups) { BUILTIN } else { ADMINISTRATORS };
    let builtin = [name.to_owned(), "-".to_owned(), groups.administrators.join(",")];
    table(["NAME", "GID", "MEMBERS"], &groups.groups.iter().map(row).chain([builtin]).collect::<Vec<_>>())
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
