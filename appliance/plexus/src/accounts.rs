//! Looks up the users and groups that a command names.

use crate::failure::Failure;
use crate::printable::printable;
use admin::{Client, ClientError, ErrorKind, SetShare, UserExplanation, UserGroup, UserSource};
use std::io;

fn found<T>(reply: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match reply {
        Err(ClientError::Refused(error)) if error.kind == ErrorKind::NotFound => Ok(None),
        reply => reply.map(Some),
    }
}

/// A local user or one of the directory. Those of the host differ between nodes.
async fn user(client: &Client, name: &str) -> Result<Option<UserExplanation>, ClientError> {
    Ok(found(client.explain_user(name, true).await)?.filter(|user| user.source != UserSource::Host))
}

async fn group(client: &Client, name: &str) -> Result<Option<UserGroup>, ClientError> {
    // A daemon of an earlier release has only the list.
    match client.groups().await?.groups.into_iter().find(|group| group.name == name) {
        Some(local) => Ok(Some(UserGroup { gid: local.gid, name: Some(local.name) })),
        None => found(client.explain_group(name).await),
    }
}

fn unknown(what: &str, name: &str) -> Failure {
    let message = format!("there is no local {what} {name}, and none in a directory: give its number");
    io::Error::other(printable(&message)).into()
}

/// As for `chown`, digits are a name if an account has that name, and `+N` is always a number.
async fn id(
    what: &str,
    name: &str,
    lookup: impl Future<Output = Result<Option<u32>, ClientError>>,
) -> Result<u32, Failure> {
    match name.parse() {
        Ok(id) if name.starts_with('+') => Ok(id),
        Ok(id) => match lookup.await {
            // A number works while the directory is down.
            Err(ClientError::Refused(error)) if error.kind == ErrorKind::Unavailable => Ok(id),
            found => Ok(found?.unwrap_or(id)),
        },
        Err(_) => lookup.await?.ok_or_else(|| unknown(what, name)),
    }
}

/// The id of a user that is given by number or name.
pub(crate) async fn uid(client: &Client, name: &str) -> Result<u32, Failure> {
    id("user", name, async { user(client, name).await.map(|found| found.map(|it| it.uid)) }).await
}

/// The id of a group that is given by number or name.
pub(crate) async fn gid(client: &Client, name: &str) -> Result<u32, Failure> {
    id("group", name, async { group(client, name).await.map(|found| found.map(|it| it.gid)) }).await
}

/// Warns of the users and groups of a share that admit nobody. The daemon accepts them, because they may be created
/// later. The share is already stored, so a failed lookup only ends the check.
pub(crate) async fn warn_of_unmatched(client: &Client, request: &SetShare) {
    for name in request.users.as_deref().unwrap_or_default() {
        let Ok(user) = user(client, name).await else { return };
        warn("user", name, user.map(|user| user.name));
    }
    for name in request.groups.as_deref().unwrap_or_default() {
        let name = name.strip_prefix('@').unwrap_or(name);
        let is_built_in =
            matches!(name.to_lowercase().as_str(), "administrators" | "builtin\\administrators");
        if !is_built_in && name.parse::<u32>().is_err() {
            let Ok(group) = group(client, name).await else { return };
            warn("group", name, group.and_then(|group| group.name));
        }
    }
}

/// Names the shares that list a new account already. The entry may have been made for a former one.
pub(crate) async fn warn_of_listed(client: &Client, name: &str, is_group: bool) {
    for share in client.shares().await.map(|all| all.shares).unwrap_or_default() {
        let list = if is_group { &share.groups } else { &share.users };
        if list.iter().any(|entry| entry.to_lowercase() == name.to_lowercase()) {
            let note = format!(
                "share {} already admits {name}: remove the entry if it meant another account",
                share.name
            );
            eprintln!("plexus: {}", printable(&note));
        }
    }
}

/// One warning for each share whose options name `account`, which is `USER` or `@GROUP`. Ask before deleting it.
pub(crate) async fn dependent_shares(client: &Client, account: &str) -> String {
    let mut warnings = String::new();
    for share in client.shares().await.map(|all| all.shares).unwrap_or_default() {
        let mut named = [share.users, share.read_list, share.write_list].concat();
        named.extend(share.groups.iter().chain([&share.force_group]).map(|group| format!("@{group}")));
        if named.iter().any(|entry| entry.to_lowercase() == account.to_lowercase()) {
            let note =
                format!("plexus: share {} named {account}: check it with `plexus share access`", share.name);
            warnings.push_str(&printable(&note));
            warnings.push('\n');
        }
    }
    warnings
}

fn warn(what: &str, name: &str, full_name: Option<String>) {
    let advice = match full_name {
        Some(full) if full.contains('@') && !name.contains(['@', '\\']) => format!("write {full}"),
        Some(_) => return,
        None if name.starts_with('@') => "name a group in --groups, without the @".to_owned(),
        None => format!("there is no such {what} yet"),
    };
    eprintln!("plexus: {}", printable(&format!("{name} in --{what}s admits nobody: {advice}")));
}
