//! Refuses writers, readers and depositors for a directory that exists, with the `plexus acl set` that adds them.

use crate::acl::{is_inherited, rule_text};
use crate::failure::Failure;
use admin::{AclEntry, Client, ClientError, ErrorKind, SetShare, ShareDirectory};
use std::io;
use types::right;

/// Succeeds if the lists are empty, or `request` creates a directory that does not exist.
pub(crate) async fn check(
    client: &Client,
    request: &SetShare,
    lists: &ShareDirectory,
) -> Result<(), Failure> {
    let wanted = lists.entries();
    if wanted.is_empty() {
        return Ok(());
    }
    let why = match existing_directory(client, request).await? {
        Some((path, present)) => {
            let mut command = format!("plexus acl set {}", quoted(&path));
            command.push_str(&options(client, &wanted, &present).await?);
            if !lists.writers.is_empty() || !lists.readers.is_empty() {
                command.push_str(" --below inherit");
            }
            let name = quoted(&request.name);
            let option =
                if lists.depositors.is_empty() { "" } else { " but with --access-based-enumeration" };
            format!(
                "{path} exists, so nothing was changed; add the rights with `{command}`, set the share without them{option}, \
                 and check it with `plexus share access {name}`"
            )
        }
        None if request.create_directory.is_some() => return Ok(()),
        None => "--writers, --readers and --depositors need --create-directory".to_owned(),
    };
    Err(io::Error::other(why).into())
}

/// The directory that the share would serve, as `FILESYSTEM/PATH`, and its entries.
async fn existing_directory(
    client: &Client,
    request: &SetShare,
) -> Result<Option<(String, Vec<AclEntry>)>, ClientError> {
    let shares = client.shares().await?.shares;
    let share = shares.iter().find(|share| share.name.to_lowercase() == request.name.to_lowercase());
    let filesystem = request.filesystem.as_ref().or(share.map(|share| &share.filesystem));
    let path = request.path.as_ref().or(share.map(|share| &share.path));
    let (Some(filesystem), Some(path)) = (filesystem, path) else { return Ok(None) };
    let path = format!("{filesystem}/{}", path.trim_matches('/'));
    match client.acl(&path).await {
        Ok(acl) => Ok(acl.directory.then_some((path, acl.entries))),
        Err(ClientError::Refused(error))
            if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Invalid) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The options that add `wanted` to `present`. An option replaces its account's own entries, so these are repeated.
async fn options(client: &Client, wanted: &[AclEntry], present: &[AclEntry]) -> Result<String, ClientError> {
    let mut options: Vec<String> = Vec::new();
    for new in wanted {
        let who = client.principal(&new.who).await?.who;
        // A writer who also becomes a depositor may still delete.
        if !new.allow
            && present.iter().any(|old| old.who == who && old.allow && old.mask & right::DELETE != 0)
        {
            continue;
        }
        let is_replaced =
            |old: &&AclEntry| old.who == who && old.allow == new.allow && old.mask != 0 && !is_inherited(old);
        for entry in present.iter().filter(is_replaced).chain([new]) {
            let kind = if entry.allow { "allow" } else { "deny" };
            let option = format!(" --{kind} {}", quoted(&rule_text(&new.who, entry)));
            if !options.contains(&option) {
                options.push(option);
            }
        }
    }
    Ok(options.concat())
}

/// As one word of a shell.
fn quoted(text: &str) -> String {
    if text.chars().all(|c| c.is_alphanumeric() || "@=,-_./:".contains(c)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
