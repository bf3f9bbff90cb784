//! `plexus user`: local users, who log on over SMB.

use crate::failure::Failure;
use crate::output::Output;
use crate::text::table;
use admin::{Client, CreateUser, Password, SetOwnPassword, SetPassword, SetUser, Users};
use clap::Subcommand;
use std::io::{self, BufRead};

/// More than the longest password that the daemon accepts.
const LINE_BYTES_MAX: u64 = 4096;

#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// Create a user
    Create {
        #[command(flatten)]
        request: CreateUser,
        /// A supplementary group, by id or name; may be repeated
        #[arg(long, value_name = "GROUP")]
        group: Vec<String>,
        /// Read the password from the first line of standard input
        #[arg(long, required = true)]
        password_stdin: bool,
    },
    /// List the users
    List,
    /// Change a user's full name
    Set {
        /// The logon name
        name: String,
        /// The person's name; an empty text removes it
        #[arg(long, value_name = "TEXT")]
        full_name: String,
    },
    /// End a user's sessions, suspend the S3 keys, revoke the mount tokens, and refuse further logons
    Disable {
        /// The logon name
        name: String,
    },
    /// Let a disabled user log on and use the S3 keys again
    Enable {
        /// The logon name
        name: String,
    },
    /// Change a user's password
    SetPassword {
        /// The logon name
        name: String,
        /// Read the password from the first line of standard input
        #[arg(long, required = true)]
        password_stdin: bool,
    },
    /// Change a password as its user does, with the current one
    SetOwnPassword {
        /// The logon name, or TENANT:NAME
        name: String,
        /// Read the current password from the first line of standard input, and the new one from the second
        #[arg(long, required = true)]
        password_stdin: bool,
    },
    /// Delete a user; the user's files stay
    Delete {
        /// The logon name
        name: String,
    },
}

pub(crate) async fn run(command: UserCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        UserCommand::Create { mut request, group, password_stdin: _ } => {
            for name in &group {
                request.groups.push(match name.parse::<u32>() {
                    Ok(gid) => gid,
                    Err(_) => crate::accounts::gid(client, name).await?,
                });
            }
            request.password = read_password(io::stdin().lock())?;
            let user = client.user_create(&request).await?;
            crate::accounts::warn_of_listed(client, &user.name, false).await;
            out.report(&user, |user| {
                let ids = format!(" with uid {} and gid {}", user.uid, user.gid);
                let chosen = if request.uid.is_none() || request.gid.is_none() { ids.as_str() } else { "" };
                format!("created user {}{chosen}\n", crate::printable::printable(&user.name))
            })?;
        }
        UserCommand::List => out.report(&client.users().await?, list)?,
        UserCommand::SetPassword { name, password_stdin: _ } => {
            let password = read_password(io::stdin().lock())?;
            client.user_set_password(&name, &SetPassword { password, old_password: None }).await?;
            out.done(&format!("changed the password of {name}"))?;
        }
        UserCommand::SetOwnPassword { name, password_stdin: _ } => {
            let old_password = read_password(io::stdin().lock())?;
            let password = read_password(io::stdin().lock())?;
            let request = SetOwnPassword { name, old_password, password };
            client.user_set_own_password(&request).await?;
            out.done(&format!("changed the password of {}", request.name))?;
        }
        UserCommand::Set { name, full_name } => {
            client.user_set(&name, &SetUser { full_name: Some(full_name), disabled: None }).await?;
            out.done(&format!("changed user {name}"))?;
        }
        UserCommand::Disable { name } => {
            client.user_set(&name, &SetUser { full_name: None, disabled: Some(true) }).await?;
            out.done(&format!("disabled user {name}"))?;
        }
        UserCommand::Enable { name } => {
            client.user_set(&name, &SetUser { full_name: None, disabled: Some(false) }).await?;
            out.done(&format!("enabled user {name}"))?;
        }
        UserCommand::Delete { name } => {
            let warnings = crate::accounts::dependent_shares(client, &name).await;
            client.user_delete(&name).await?;
            eprint!("{warnings}");
            out.done(&format!("deleted user {name}"))?;
        }
    }
    Ok(())
}

/// The first line, without its line ending.
pub(crate) fn read_password(mut input: impl BufRead) -> io::Result<Password> {
    let failed = |error: io::Error| io::Error::other(format!("cannot read the password: {error}"));
    // In UTF-16, the byte of a line feed can be half of another character.
    let text = if matches!(input.fill_buf().map_err(failed)?, [0xfe | 0xff, ..]) {
        config::text_file::read_text(input, LINE_BYTES_MAX)
    } else {
        input.take(LINE_BYTES_MAX).lines().next().transpose().map(Option::unwrap_or_default)
    };
    let text = text.map_err(failed)?;
    let line = text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().trim_end_matches('\r');
    if line != line.trim() {
        eprintln!("plexus: warning: the password begins or ends with a space, which is part of it");
    }
    Ok(Password(line.to_owned()))
}

fn list(users: &Users) -> String {
    let row = |user: &admin::UserReport| {
        let groups: Vec<_> = user.groups.iter().map(u32::to_string).collect();
        let state = if user.disabled { "disabled" } else { "enabled" };
        let full_name = user.full_name.clone().unwrap_or_default();
        [
            user.name.clone(),
            user.uid.to_string(),
            user.gid.to_string(),
            groups.join(","),
            state.to_owned(),
            full_name,
        ]
    };
    table(
        ["NAME", "UID", "GID", "GROUPS", "STATE", "FULL NAME"],
        &users.users.iter().map(row).collect::<Vec<_>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_line_ending_is_stripped_from_a_password() {
        for input in [" pä ss ", " pä ss \n", " pä ss \r\nsecond line\n"] {
            assert_eq!(read_password(input.as_bytes()).unwrap().0, " pä ss ");
        }
        assert!(read_password(&b"\xff\n"[..]).is_err());
    }
}
