//! Synonyms of verbs, added as hidden aliases to every noun of the command tree.
//!
//! A synonym stays within its kind: reading, creating, changing or deleting. It never hides a verb that the noun
//! has. Where `set` both creates and changes, `create` stands for it only if the object does not exist, and `update`
//! only if it does.

use crate::archive::ArchiveCommand;
use crate::arguments::{Arguments, Command, ExportCommand, S3Command};
use crate::audit::AuditCommand;
use crate::bucket::BucketCommand;
use crate::failure::Failure;
use crate::s3_role::S3RoleCommand;
use crate::share::ShareCommand;
use crate::snapshot::{ScheduleCommand, SnapshotCommand};
use crate::tier::TierCommand;
use admin::{Client, SetBucket, SetExport};
use clap::{CommandFactory, FromArgMatches};
use std::io;

const HELP: &str = "Verbs have synonyms: create, add, new; delete, remove, rm, del; set, update, modify, change, edit;\n\
    list, ls, show, status, get, info.";

const CREATING: &[&str] = &["create", "add", "new"];
const DELETING: &[&str] = &["delete", "remove", "rm", "del"];

/// Synonyms, and the verbs that they may stand for. The first of those that a noun has gets them.
type Rule = (&'static [&'static str], &'static [&'static str]);

/// The nouns whose `set` also creates. [`check_existence`] covers each but `quota`, where `add` adds a limit.
const CREATED_BY_SET: [&str; 9] =
    ["archive", "audit", "bucket", "export", "quota", "role", "schedule", "share", "tier"];

/// The rules for a noun with the verbs for which `has` holds.
fn rules(has: impl Fn(&str) -> bool, set_creates: bool) -> Vec<Rule> {
    let mut rules: Vec<Rule> = vec![
        (&["list", "ls"], &["list", "show", "status"]),
        (&["show", "status", "get", "info"], &["show", "status", "list"]),
        (&["update", "modify", "change", "edit"], &["set"]),
    ];
    // Only collections: `cluster add` does not mean `cluster create`.
    if has("list") || has("delete") || has("remove") {
        rules.push((CREATING, if set_creates { &["create", "add", "set"] } else { &["create", "add"] }));
    }
    // `archive delete` and `archive remove` differ, so `archive rm` would be a guess.
    if !(has("delete") && has("remove")) {
        // `revoke` deletes a token, but not a directory.
        rules.push((
            DELETING,
            if has("create") { &["delete", "remove", "revoke"] } else { &["delete", "remove"] },
        ));
    }
    rules
}

fn with_synonyms(noun: clap::Command, created_by_set: &[&str]) -> clap::Command {
    let set_creates = created_by_set.contains(&noun.get_name());
    let names = noun.get_subcommands().flat_map(|verb| verb.get_all_aliases().chain([verb.get_name()]));
    let names: Vec<String> = names.map(str::to_owned).collect();
    let primary: Vec<String> = noun.get_subcommands().map(|verb| verb.get_name().to_owned()).collect();
    noun.mut_subcommands(|mut command| {
        if command.has_subcommands() {
            return with_synonyms(command, created_by_set);
        }
        // `remove-member` is the verb `remove` with the object `-member`.
        let name = command.get_name().to_owned();
        let (verb, object) = name.split_at(name.find('-').unwrap_or(name.len()));
        let has = |verb: &str| names.contains(&format!("{verb}{object}"));
        for (synonyms, verbs) in rules(has, set_creates && object.is_empty()) {
            if verbs.iter().copied().find(|it| primary.contains(&format!("{it}{object}"))) == Some(verb) {
                for synonym in synonyms.iter().copied().filter(|it| !has(it)) {
                    let alias: &'static str = format!("{synonym}{object}").leak();
                    command = command.alias(alias);
                }
            }
        }
        command
    })
}

fn tree(created_by_set: &[&str]) -> clap::Command {
    Arguments::command().after_help(HELP).mut_subcommands(|noun| with_synonyms(noun, created_by_set))
}

/// Parses the program's arguments, or exits with a usage message.
pub(crate) fn parse() -> Arguments {
    // clap does not report which alias was typed, so this looks at which of the trees accept the line.
    let has_synonym = Arguments::command().try_get_matches().is_err();
    let (matches, must_exist) = match tree(&[]).try_get_matches() {
        Ok(matches) => (matches, has_synonym.then_some(true)),
        Err(_) => (tree(&CREATED_BY_SET).get_matches(), Some(false)),
    };
    let mut arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    arguments.must_exist = must_exist;
    arguments
}

/// Fails if this `set` would change an object instead of creating it, or the reverse.
pub(crate) async fn check_existence(
    command: &Command,
    must_exist: bool,
    client: &Client,
) -> Result<(), Failure> {
    let (what, name, exists) = match command {
        Command::Archive(ArchiveCommand::Set { filesystem, .. }) => {
            let all = client.archives().await?.archives;
            ("the archive of", filesystem, all.iter().any(|it| it.filesystem == *filesystem))
        }
        Command::Audit(AuditCommand::Set { filesystem, .. }) => {
            let all = client.audits().await?.audits;
            ("the audit of", filesystem, all.iter().any(|it| it.filesystem == *filesystem))
        }
        Command::Bucket(BucketCommand::Set(SetBucket { name, .. })) => {
            ("bucket", name, client.buckets().await?.buckets.iter().any(|it| it.name == *name))
        }
        Command::Export(ExportCommand::Set { request: SetExport { path, .. }, .. }) => {
            let all = client.exports().await?.exports;
            ("export", path, all.iter().any(|it| it.path.trim_matches('/') == path.trim_matches('/')))
        }
        Command::S3(S3Command::Role(S3RoleCommand::Set { .. })) if must_exist => {
            return Err(io::Error::other("a role is replaced whole; give all its settings to `set`").into());
        }
        Command::S3(S3Command::Role(S3RoleCommand::Set { name, .. })) => {
            ("role", name, client.s3_roles().await?.roles.iter().any(|it| it.name.eq_ignore_ascii_case(name)))
        }
        Command::Share(ShareCommand::Set(arguments)) => {
            let (name, all) = (&arguments.request.name, client.shares().await?.shares);
            ("share", name, all.iter().any(|it| it.name.to_lowercase() == name.to_lowercase()))
        }
        Command::Snapshot(SnapshotCommand::Schedule(ScheduleCommand::Set { filesystem, name, .. })) => {
            let all = client.snapshots(filesystem).await?.schedules;
            ("schedule", name, all.iter().any(|it| it.name.to_lowercase() == name.to_lowercase()))
        }
        Command::Tier(TierCommand::Set { filesystem, .. }) => {
            let all = client.tier_status().await?.filesystems;
            let exists = all.iter().any(|it| it.filesystem == *filesystem && it.policy.is_some());
            ("the tier policy of", filesystem, exists)
        }
        _ => return Ok(()),
    };
    if exists != must_exist {
        let why = if exists {
            "already exists; change it with `set`"
        } else {
            "does not exist; add it with `create`"
        };
        return Err(io::Error::other(format!("{what} {name} {why}")).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_synonym_finds_the_verb_of_its_kind_or_none() {
        let root = tree(&CREATED_BY_SET);
        for (line, verb) in [
            ("user add", Some("create")),
            ("user rm", Some("delete")),
            ("user change-password", Some("set-password")),
            ("drive delete", Some("remove")),
            ("group delete-member", Some("remove-member")),
            ("share create", Some("set")),
            ("s3 key ls", Some("list")),
            ("admin token delete", Some("revoke")),
            ("s3 role delete", Some("remove")),
            ("acl ls", Some("show")),
            ("upgrade show", Some("status")),
            ("archive remove", Some("remove")),
            ("archive rm", None),
            ("cluster add", None),
            ("client delete", None),
            ("directory remove", None),
            ("network add", None),
            ("recycle-bin rm", None),
            ("user revoke", None),
        ] {
            let found = line.split(' ').try_fold(&root, |command, word| command.find_subcommand(word));
            assert_eq!(found.map(clap::Command::get_name), verb, "{line}");
        }
        // Panics if a name has two meanings.
        root.debug_assert();
    }
}
